//! The state that all connections share.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use jraft_core::members::Endpoint;
use sha2::{Digest, Sha256};
use slog::Logger;

use crate::memory::Budget;
use crate::router::Router;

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
}

/// The state that all connections share.
pub struct Server {
    pub(super) config: Config,
    pub(super) budget: Arc<Budget>,
    pub(super) clients: AtomicUsize,
    pub(super) started_at: Instant,
    pub(super) log: Logger,
    router: OnceLock<Router>,
}

impl Server {
    /// Creates a server that replies `LOADING` until [`open`](Self::open) is called.
    pub fn new(config: Config, log: Logger) -> Self {
        Self {
            budget: Budget::new(config.memory_bytes),
            config,
            clients: AtomicUsize::new(0),
            started_at: Instant::now(),
            log,
            router: OnceLock::new(),
        }
    }

    /// Starts to execute commands.
    pub fn open(&self, router: Router) {
        self.router.get_or_init(|| router);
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
