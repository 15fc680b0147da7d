//! The state that all connections share.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jraft_core::Runtime;
use sha2::{Digest, Sha256};
use slog::Logger;

use crate::memory::Budget;
use crate::placement::{Directory, Placement, Survey};
use crate::router::Router;

/// How long the leaders that `CLUSTER` reports are reused.
const SURVEY_LIFETIME: Duration = Duration::from_secs(1);

/// The settings of the port for clients.
pub struct Config {
    /// The password of the user `default`. Without one, clients need not authenticate.
    pub password: Option<String>,
    /// The maximum number of connections.
    pub max_clients: usize,
    /// The memory for the requests and replies of all connections, in bytes.
    pub memory_bytes: usize,
}

/// The state that all connections share.
pub struct Server {
    pub(super) config: Config,
    pub(super) directory: Arc<Directory>,
    pub(super) budget: Arc<Budget>,
    pub(super) clients: AtomicUsize,
    pub(super) started_at: Instant,
    pub(super) log: Logger,
    runtime: Runtime,
    router: OnceLock<Arc<Router>>,
    survey: tokio::sync::Mutex<Option<Arc<RecentSurvey>>>,
}

/// A survey, and the placement that it is based on.
pub(super) struct RecentSurvey {
    pub(super) placement: Arc<Placement>,
    pub(super) survey: Survey,
    taken_at: Instant,
}

impl Server {
    /// Creates a server that replies `LOADING` until [`open`](Self::open) is called.
    pub fn new(
        config: Config,
        runtime: &Runtime,
        directory: &Arc<Directory>,
        log: &Logger,
    ) -> Self {
        Self {
            budget: Budget::new(config.memory_bytes),
            config,
            directory: Arc::clone(directory),
            clients: AtomicUsize::new(0),
            started_at: Instant::now(),
            log: log.clone(),
            runtime: runtime.clone(),
            router: OnceLock::new(),
            survey: tokio::sync::Mutex::default(),
        }
    }

    /// Starts to execute commands.
    pub fn open(&self, router: Arc<Router>) {
        self.router.get_or_init(|| router);
    }

    pub(super) fn router(&self) -> Option<&Router> {
        self.router.get().map(Arc::as_ref)
    }

    /// Compares hashes, so that the time taken reveals nothing about the password.
    pub(super) fn is_password(&self, attempt: &[u8]) -> bool {
        let password = self.config.password.as_ref();
        password.is_none_or(|password| Sha256::digest(password) == Sha256::digest(attempt))
    }

    pub(super) async fn survey(&self) -> Arc<RecentSurvey> {
        // Concurrent callers wait for the same survey.
        let mut cached = self.survey.lock().await;
        if let Some(recent) = cached.as_ref().filter(|it| it.taken_at.elapsed() < SURVEY_LIFETIME) {
            return Arc::clone(recent);
        }
        let placement = self.directory.current();
        let survey = Survey::take(&self.runtime, &placement).await;
        Arc::clone(cached.insert(Arc::new(RecentSurvey {
            placement,
            survey,
            taken_at: Instant::now(),
        })))
    }
}
