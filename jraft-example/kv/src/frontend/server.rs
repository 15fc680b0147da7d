//! The state that all connections share.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jraft_cluster::Cluster;
use jraft_core::members::Endpoint;
use sha2::{Digest, Sha256};
use slog::Logger;

use super::metrics::Metrics;
use super::scripts::ScriptCache;
use super::shards::count_keys;
use super::tls::Tls;
use crate::api::ShardApi;
use crate::memory::{Account, Budget};
use crate::router::Router;

/// How often the keys are counted for the metrics.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of the port for clients.
pub struct Config {
    /// The Raft address of this machine.
    pub me: Endpoint,
    /// The password of the user `default`. Without one, clients need not authenticate.
    pub password: Option<String>,
    /// The maximum number of connections.
    pub max_clients: usize,
    /// The memory for the requests and replies of all connections, in bytes.
    pub memory_bytes: usize,
    /// How long a command may be queued, and how long it is then retried. `None` stands for the
    /// default of the cluster's client.
    pub timeout: Option<Duration>,
    /// If present, clients must use TLS.
    pub tls: Option<Tls>,
}

/// The state that all connections share.
pub struct Server {
    pub(super) config: Config,
    pub(super) budget: Arc<Budget>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) scripts: ScriptCache,
    pub(super) started_at: Instant,
    pub(super) log: Logger,
    router: OnceLock<Router>,
}

impl Server {
    /// Creates a server that replies `LOADING` until [`open`](Self::open) is called.
    pub fn new(config: Config, log: Logger) -> Self {
        let budget = Budget::new(config.memory_bytes);
        Self {
            metrics: Metrics::new(Arc::clone(&budget)),
            budget,
            config,
            scripts: ScriptCache::default(),
            started_at: Instant::now(),
            log,
            router: OnceLock::new(),
        }
    }

    /// Starts to execute commands.
    pub fn open(self: &Arc<Self>, cluster: &Cluster<ShardApi>) {
        let timeout = self.config.timeout.unwrap_or_else(|| cluster.client().timeout());
        self.router.get_or_init(|| Router::start(cluster, timeout));
        self.metrics.register(cluster.runtime());

        let server = Arc::clone(self);
        let account = Account::new(&self.budget, /* id */ 0);
        tokio::spawn(async move {
            while let Some(router) = server.router() {
                let keys = count_keys(router, &account, 0..router.shards.len()).await.ok();
                *server.metrics.keys.lock() = keys;
                tokio::time::sleep(COUNT_INTERVAL).await;
            }
        });
    }

    pub(super) fn router(&self) -> Option<&Router> {
        self.router.get()
    }

    /// Compares hashes, so that the time taken reveals nothing about the password.
    pub(super) fn is_password(&self, attempt: &[u8]) -> bool {
        let password = self.config.password.as_ref();
        password.is_none_or(|password| Sha256::digest(password) == Sha256::digest(attempt))
    }
}
