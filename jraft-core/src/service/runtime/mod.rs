//! `Runtime`: the threads that nodes run on, and what nodes of one process share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env, ready};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::rpc::{RaftClientService, RpcError, UserMessage};
use jraft_spi::stats::PortStats;
use jraft_spi::{Endpoint, RpcOptions};
use tokio::sync::oneshot;

use super::error::StartError;
use super::logging::default_logger::default_logger;
use super::logging::logger::{LogThread, guarded};
use super::runtime::listeners::Listeners;
use super::runtime::loop_watchdog::start_loop_watchdog;
use super::runtime::net::{NetSettings, SharedNet};
use super::runtime::os_env::LoopThread;
use crate::memory::Network;
use crate::node::NodeManager;
use crate::sync::Mutex;
use crate::timer::Timer;

/// The threads that nodes run on, and what the nodes of one process share: ports, log engines, the clock.
///
/// A service makes one of its own. Give several groups the same one, and they share threads and a port:
///
/// ```
/// # use jraft_core::{RaftGroupService, Runtime};
/// let runtime = Runtime::new()?;
/// let orders = RaftGroupService::builder("orders", "127.0.0.1:8081").runtime(&runtime);
/// let users = RaftGroupService::builder("users", "127.0.0.1:8081").runtime(&runtime);
/// # drop((orders, users));
/// # Ok::<(), jraft_core::StartError>(())
/// ```
///
/// Clones are the same runtime. When the last clone is gone, and the last service, client and log engine that run on it,
/// the threads end by themselves.
/// Nothing of it touches the caller's executor.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

pub(super) struct Inner {
    loops: Vec<Loop>,
    next: AtomicUsize,
    pub(super) manager: Arc<NodeManager>,
    pub(super) listeners: Listeners,
    pub(super) net: SharedNet,
    #[cfg(feature = "wal")]
    directories: Mutex<std::collections::BTreeMap<std::path::PathBuf, super::engine::WeakEngine>>,
    user_client: Mutex<Option<Arc<dyn RaftClientService>>>,
    /// By address, not by name: one that stops has freed its name, and may still be here when its successor comes.
    pub(super) members: Mutex<Vec<(usize, Stop)>>,
    /// A simulator has no threads, and its logger neither blocks nor ends too early.
    log: Option<Arc<LogThread>>,
}

/// Stops a member of the runtime, and tells when everything is given back.
pub(super) type Stop = Arc<dyn Fn() -> oneshot::Receiver<()> + Send + Sync>;

/// So long a node that ends waits until its last log lines are written.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// One loop, as groups use it.
pub(super) struct Loop {
    pub(super) env: Env,
    pub(super) timer: Timer,
    /// Its thread, and what ends the watch over it when it is dropped.
    _thread: Option<(LoopThread, Sender<()>)>,
}

/// A loop that stands still for so long is worth a line.
const LOOP_STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Makes a [`Runtime`].
#[derive(Default)]
pub struct RuntimeBuilder {
    loops: usize,
    logger: Option<slog::Logger>,
    env: Option<Env>,
    pub(super) net: NetSettings,
}

impl RuntimeBuilder {
    /// Loop threads; groups are spread over them. One by default: more pay off with many groups only.
    pub const fn loops(mut self, loops: usize) -> Self {
        self.loops = loops;
        self
    }

    /// Where log lines go. By default to the `log` crate; if that has no logger, warnings and errors go to standard error.
    ///
    /// A thread of the runtime calls the logger, which may be slow or hang: up to 4096 lines wait for it, later ones are dropped and
    /// counted.
    pub fn logger(mut self, logger: slog::Logger) -> Self {
        self.logger = Some(logger);
        self
    }

    /// Runs everything as tasks of this environment instead of making threads: for simulators.
    pub fn env(mut self, env: Env) -> Self {
        self.env = Some(env);
        self
    }

    /// Runs the built-in transport, including TLS, over this network instead of TCP: for tests on
    /// virtual time.
    #[cfg(all(feature = "sim", feature = "bolt"))]
    pub fn net(mut self, net: Arc<dyn jraft_rpc::io::Net>) -> Self {
        self.net.base = Some(net);
        self
    }

    /// Starts the threads.
    ///
    /// # Errors
    /// The operating system gave no thread.
    pub fn build(self) -> Result<Runtime, StartError> {
        let (loops, log) = match self.env {
            Some(env) => (vec![Loop::new(env)], None),
            None => {
                let log_thread = LogThread::start()?;
                let log = log_thread.relay(self.logger.unwrap_or_else(default_logger));
                let loops = (0..self.loops.max(1)).map(|number| Loop::start(number, &log));
                (loops.collect::<Result<_, _>>()?, Some(log_thread))
            }
        };
        let manager = Arc::<NodeManager>::default();
        let inner = Inner {
            net: self.net.build(&loops[0].env)?,
            loops,
            next: AtomicUsize::new(0),
            listeners: Listeners::new(Arc::clone(&manager)),
            manager,
            #[cfg(feature = "wal")]
            directories: Mutex::default(),
            user_client: Mutex::new(None),
            members: Mutex::default(),
            log,
        };
        Ok(Runtime { inner: Arc::new(inner) })
    }
}

impl Loop {
    fn new(env: Env) -> Self {
        Self { timer: Timer::start(&env), env, _thread: None }
    }

    /// On a thread of its own.
    fn start(number: usize, log: &slog::Logger) -> std::io::Result<Self> {
        let thread = LoopThread::start(number, log)?;
        let (running, ended) = channel();
        start_loop_watchdog(thread.env.clone(), LOOP_STALL_THRESHOLD, ended)?;
        let event_loop = Self::new(thread.env.clone());
        Ok(Self { _thread: Some((thread, running)), ..event_loop })
    }
}

impl Runtime {
    /// One loop, log lines to the `log` crate.
    ///
    /// # Errors
    /// The operating system gave no thread.
    pub fn new() -> Result<Self, StartError> {
        Self::builder().build()
    }

    /// The choices.
    pub fn builder() -> RuntimeBuilder {
        RuntimeBuilder { loops: 1, ..RuntimeBuilder::default() }
    }

    /// The nodes of this runtime.
    pub fn node_manager(&self) -> &NodeManager {
        &self.inner.manager
    }

    /// The seams of the first loop, for adapters and tools that run beside the nodes.
    pub fn env(&self) -> Env {
        self.inner.loops[0].env.clone()
    }

    /// What runs on each loop.
    #[cfg(feature = "http")]
    pub(crate) fn loops(&self) -> Vec<Env> {
        self.inner.loops.iter().map(|event_loop| event_loop.env.clone()).collect()
    }

    /// What each port has counted.
    pub(crate) fn port_stats(&self) -> Vec<(Endpoint, PortStats)> {
        self.inner.listeners.stats()
    }

    /// How late each loop was when it should have woken.
    pub(crate) fn event_loop_lag(&self) -> Vec<HistogramSnapshot> {
        self.inner.loops.iter().map(|event_loop| event_loop.timer.late()).collect()
    }

    /// Sends requests of the application to any port.
    pub fn user_client(&self) -> UserClient {
        let mut client = self.inner.user_client.lock();
        let client = client.get_or_insert_with(|| {
            let env = &self.inner.loops[0].env;
            match self.inner.net.factory(env, &RpcOptions::default()) {
                Some(factory) => factory.client(),
                None => Arc::new(NoTransport),
            }
        });
        UserClient { client: Arc::clone(client), _runtime: self.clone() }
    }

    /// The same for the ports of a network of this process.
    pub(crate) fn client_in(&self, network: &Network) -> UserClient {
        let client = network.factory(&self.inner.loops[0].env).client();
        UserClient { client, _runtime: self.clone() }
    }

    /// Shuts all nodes down.
    pub async fn shutdown(&self) {
        let members = self.inner.members.lock().clone();
        for (_, stop) in members {
            // An error means that its loop has ended, and the member with it.
            drop(stop().await);
        }
    }

    /// The same logger, which can harm no node.
    pub(super) fn isolate_logger(&self, logger: slog::Logger) -> slog::Logger {
        match &self.inner.log {
            Some(thread) => thread.relay(logger),
            None => guarded(logger),
        }
    }

    /// Waits until what was logged so far is written, since the process may end next. Not for long: the logger may hang.
    pub(super) async fn flush_log(&self) {
        let Some(thread) = &self.inner.log else { return };
        let env = self.env();
        let written = thread.flush();
        let (sender, done) = oneshot::channel::<()>();
        let timer_env = env.clone();
        env.spawn_on_loop("log lines", async move {
            tokio::select! {
                biased;
                _ = written => {}
                () = timer_env.sleep(LOG_FLUSH_TIMEOUT) => {}
            }
            drop(sender);
        });
        drop(done.await);
    }

    /// The loop of the next group.
    pub(super) fn next_loop(&self) -> &Loop {
        let next = self.inner.next.fetch_add(1, Ordering::Relaxed);
        &self.inner.loops[next % self.inner.loops.len()]
    }

    pub(super) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// The engine of a directory. If it is open already, the same one: that refuses a second group, and names the first.
    #[cfg(feature = "wal")]
    pub(super) fn directory(
        &self,
        path: &std::path::Path,
        options: jraft_storage::WalOptions,
        log: &slog::Logger,
    ) -> super::engine::SharedLogEngine {
        let mut directories = self.inner.directories.lock();
        // As spelled, unless it exists: then two spellings are one directory.
        let key = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if let Some(engine) = directories.get(&key).and_then(super::engine::WeakEngine::upgrade) {
            return engine;
        }
        let disk = Arc::new(jraft_storage::RealDisk::new());
        let engine = jraft_storage::DataDirEngine::new(disk, path, options, log.clone());
        let engine = engine.preallocate_on(self.env());
        let engine = super::engine::SharedLogEngine::new(engine);
        directories.insert(key, engine.downgrade());
        engine
    }
}

impl std::fmt::Debug for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Runtime({} loops)", self.inner.loops.len())
    }
}

impl std::fmt::Debug for RuntimeBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RuntimeBuilder({} loops)", self.loops)
    }
}

/// Sends requests of the application. Keeps its runtime going.
#[derive(Clone)]
pub struct UserClient {
    client: Arc<dyn RaftClientService>,
    /// On whose loop connections are kept and calls expire.
    _runtime: Runtime,
}

impl UserClient {
    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    /// `NotConnected` means that it was certainly not handled, and so does `Remote` with ENOENT, unless a processor chose
    /// that code: nobody there has the name. `TimedOut` and `Lost` mean that it was handled, perhaps.
    pub async fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> Result<UserMessage, RpcError> {
        self.client.invoke(to, request, timeout).await
    }

    pub(crate) fn transport(&self) -> &dyn RaftClientService {
        &*self.client
    }

    /// Sends a request of the protocol.
    pub(crate) async fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, RpcError> {
        self.client.call(to, request, timeout).await
    }
}

impl std::fmt::Debug for UserClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UserClient")
    }
}

/// Stands in where no transport is built in.
struct NoTransport;

impl NoTransport {
    fn error(to: &Endpoint) -> RpcError {
        let reason = "no transport is built in (feature `bolt`)".to_owned();
        RpcError::NotConnected { to: to.clone(), reason: reason }
    }
}

impl RaftClientService for NoTransport {
    fn call(
        &self,
        to: &Endpoint,
        _: RaftRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        ready(Err(Self::error(to)))
    }

    fn invoke(
        &self,
        to: &Endpoint,
        _: UserMessage,
        _: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        ready(Err(Self::error(to)))
    }
}
pub(crate) mod listeners;
pub(crate) mod loop_watchdog;
pub(crate) mod net;
pub(crate) mod os_env;
#[cfg(feature = "tls")]
pub(crate) mod tls;
