//! The threads that run nodes, and the resources that the nodes of one process share.
//!
//! An event loop is a thread with a single-threaded executor for drivers, timers and sockets. Its
//! groups share one RPC client, whose requests are ordinary bolt frames that leave in one write per
//! connection, so SOFAJRaft peers need no special case. Their timers fire on a common grid.
//!
//! Each data directory has threads for log writes, reads and segment preallocation
//! ([`directories`]). State machines and snapshot workers run in a [`pool`]. Further threads call
//! the application's logger, and detect a blocked event loop. With a custom `Env`, the runtime
//! starts no threads, and runs everything as tasks of that `Env`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::identity::Identity;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory, RpcError, UserMessage};
use jraft_spi::stats::PortStats;
use jraft_spi::{Endpoint, GroupId, RuntimeOptions, Status};

use super::admin::balance::spawn_rebalancer;
use super::error::StartError;
use super::logging::default_logger::default_logger;
use super::logging::details::Details;
use super::logging::logger::{LogThread, catch_logger_panics};
use super::logging::repeats::Repeats;
use super::runtime::listeners::Listeners;
use super::runtime::loop_watchdog::LoopWatchdog;
use super::runtime::members::Members;
use super::runtime::net::{NetSettings, SharedNet, Transport};
use super::runtime::os_env::LoopThread;
use crate::memory::Network;
use crate::node::{EventLoop, LimitSettings, Node, NodeManager, ProcessLimits};
use crate::sync::Mutex;

/// The threads that run nodes, and their shared listeners, log engines and clock.
///
/// By default, each service creates its own runtime. Groups that are given the same runtime share
/// its threads, and can share a port and a data directory:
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
/// Clones refer to the same runtime. Its threads stop once all clones, and all services, clients
/// and log engines that use it, have been dropped. The runtime does not use the caller's async
/// executor.
#[derive(Clone)]
#[doc(alias = "NodeManager")]
pub struct Runtime {
    inner: Arc<Inner>,
}

pub(super) struct Inner {
    loops: Vec<Loop>,
    next_loop_index: AtomicUsize,
    pub(super) manager: Arc<NodeManager>,
    pub(super) listeners: Listeners,
    pub(super) net: SharedNet,
    pub(super) options: RuntimeOptions,
    #[cfg(feature = "wal")]
    pub(super) directories: directories::Directories,
    #[cfg(feature = "wal")]
    databases: databases::Databases,
    user_client: Mutex<Option<Arc<dyn RaftClientService>>>,
    pub(super) members: Arc<Members>,
    pub(super) repeats: Arc<Repeats>,
    metrics: MetricsLevel,
    monitoring: Mutex<monitoring::CustomMonitoring>,
    overload: crate::node::LastOverload,
    /// The logging thread. `None` with a custom `Env`: a simulator has no threads, and its logger
    /// neither blocks nor needs flushing.
    log: Option<Arc<LogThread>>,
}

/// How long a stopping node waits for its last log lines to be written.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// An event loop, and the state that its nodes share.
pub(super) struct Loop {
    pub(super) env: Env,
    pub(super) shared: Arc<EventLoop>,
    thread: Option<(LoopThread, LoopWatchdog)>,
}

/// An event loop stall of at least this duration is logged.
const LOOP_STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Whether the Prometheus metrics of a runtime distinguish its groups. See
/// [`RuntimeBuilder::metrics`].
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsLevel {
    /// Each group has its own series, about 190, with the label `group`.
    #[default]
    PerGroup,
    /// Each address has one set of series: totals, and the number of groups in each state.
    Totals,
}

/// Configures and builds a [`Runtime`].
#[derive(Default)]
pub struct RuntimeBuilder {
    loops: usize,
    logger: Option<slog::Logger>,
    log_level: Option<slog::Level>,
    env: Option<Env>,
    pub(super) net: NetSettings,
    options: RuntimeOptions,
    pub(super) rebalance_interval: Option<Duration>,
    limits: LimitSettings,
    metrics: MetricsLevel,
    #[cfg(feature = "wal")]
    directories: directories::Directories,
}

impl RuntimeBuilder {
    /// Sets the number of event loop threads, to which groups and incoming connections are assigned
    /// round-robin. Default: 1, which 0 also means. `docs/develop/many-groups.md` has
    /// sizing advice.
    pub const fn loops(mut self, loops: usize) -> Self {
        self.loops = loops;
        self
    }

    /// Sets the memory that all groups together may use for log entries and pending commands, in
    /// bytes. Default: 512 MiB.
    ///
    /// Above it, each group that uses more than an equal share gets backpressure, as if it had
    /// reached `max_logs_in_memory_bytes`. The other groups may still fill their shares, and a
    /// group that holds nothing always accepts one batch, so the total can exceed this value. It
    /// has no effect on a runtime with a single group.
    ///
    /// The replies that are stored for `propose_once` and remote clients may use another quarter of
    /// this value. Above that, all groups over their share evict their oldest replies. Request
    /// IDs and client sessions may also use a quarter, at about 64 bytes per ID. Above that, the
    /// groups over their share evict their oldest ones on all members, which shortens the time in
    /// which clients can retry.
    pub const fn log_memory_bytes(mut self, bytes: usize) -> Self {
        self.limits.log_memory_bytes = bytes;
        self
    }

    /// Sets how many snapshots are saved at a time, and how many are fetched. Further groups wait
    /// in FIFO order. Default: 2. A value of 0 counts as 1.
    ///
    /// Half of this number, rounded up, may be sent to each peer, and fetched from each peer. A
    /// save for a peer is part of that transfer, and does not count as a save. A leader chooses the
    /// snapshot only once both sides are ready, so waiting never causes a second transfer.
    ///
    /// An operation that has made no progress for three seconds no longer counts, so that a stuck
    /// state machine or a hung peer blocks no other group. Neither does a save below 256 KiB/s. A
    /// download below 2 MiB/s counts only against the limit for its peer.
    pub const fn snapshot_transfers(mut self, count: usize) -> Self {
        self.limits.snapshot_transfers = count;
        self
    }

    /// Sets the maximum rate at which all groups together fetch snapshots, in bytes per second.
    /// Default: 0, which means unlimited. The option of the same name limits a single group.
    pub const fn snapshot_bytes_per_sec(mut self, bytes: u64) -> Self {
        self.limits.snapshot_bytes_per_sec = bytes;
        self
    }

    /// Sets whether [`Runtime::prometheus_text`] and `/metrics` have series for each group.
    /// Default: [`MetricsLevel::PerGroup`], whatever the number of groups.
    ///
    /// Choose [`MetricsLevel::Totals`] if the runtime may have more than a few dozen groups.
    /// [`Runtime::prometheus_text_of`] then still returns the series of one group.
    pub const fn metrics(mut self, level: MetricsLevel) -> Self {
        self.metrics = level;
        self
    }

    /// Sets the logger. Default: the `log` crate, or standard error for warnings and errors if
    /// `log` has no logger.
    ///
    /// The logger is called on a dedicated thread, so it is allowed to block. Up to 4,096 lines are
    /// queued; further lines are dropped and counted.
    pub fn logger(mut self, logger: slog::Logger) -> Self {
        self.logger = Some(logger);
        self
    }

    /// Sets the lowest level that the [default logger](crate::default_logger) writes to standard
    /// error. Default: `Warning`. It has no effect on any other logger.
    pub const fn log_level(mut self, level: slog::Level) -> Self {
        self.log_level = Some(level);
        self
    }

    /// Runs everything as tasks of `env` instead of spawning threads. Intended for simulators.
    pub fn env(mut self, env: Env) -> Self {
        self.env = Some(env);
        self
    }

    /// Sets the options of the ports and data directories.
    ///
    /// ```
    /// let mut options = jraft_core::option::RuntimeOptions::default();
    /// options.max_connections = 10_000;
    /// let runtime = jraft_core::Runtime::builder().options(options).build()?;
    /// # Ok::<(), jraft_core::StartError>(())
    /// ```
    pub const fn options(mut self, options: RuntimeOptions) -> Self {
        self.options = options;
        self
    }

    /// Carries the traffic of all nodes and clients over `net` instead of TCP. TLS, if it is
    /// configured, runs on top of it. `docs/develop/threads.md#a-custom-transport` has an example.
    #[cfg(feature = "bolt")]
    pub fn transport(mut self, net: Arc<dyn jraft_rpc::Net>) -> Self {
        self.net.transport = Some(Transport::Streams(net));
        self
    }

    /// Lets ports without TLS listen on other than loopback addresses. By default, they fail to
    /// open there.
    ///
    /// **Anyone who can reach such a port can read and change all data.** Choose this only on a
    /// trusted network, for example with SOFAJRaft members that have no TLS, or with gRPC.
    /// `jraft-admin status` shows the choice.
    pub const fn insecure(mut self) -> Self {
        self.net.is_insecure = true;
        self
    }

    /// Connects all nodes and clients to `network`, without sockets or serialization.
    pub fn in_memory(mut self, network: &Network) -> Self {
        self.net.transport = Some(Transport::Memory(network.clone()));
        self
    }

    /// Replaces the RPC layer, so that tests can observe and drop protocol messages.
    pub(crate) fn rpc_factory(mut self, factory: Arc<dyn RaftRpcFactory>) -> Self {
        self.net.transport = Some(Transport::Factory(factory));
        self
    }

    /// Stores data directories on `disk` instead of the file system. Intended for fault injection.
    #[cfg(all(feature = "sim", feature = "wal"))]
    pub fn disk(mut self, disk: Arc<dyn jraft_storage::Disk>) -> Self {
        self.directories.disk = disk;
        self
    }

    /// Builds the runtime and starts its threads.
    ///
    /// # Errors
    /// Returns [`StartError::Threads`] if a thread cannot be spawned, [`StartError::Options`] if
    /// an option is out of range, or [`StartError::Tls`] if the TLS files are invalid.
    pub fn build(self) -> Result<Runtime, StartError> {
        self.options.validate()?;
        let limits = ProcessLimits::new(self.limits);
        let details = Details::default();
        let (loops, log) = match self.env {
            Some(env) => (vec![Loop::new(env, &limits)], None),
            None => {
                let log_thread = LogThread::start()?;
                let level = self.log_level.unwrap_or(slog::Level::Warning);
                let logger = self.logger.unwrap_or_else(|| default_logger(level));
                let log = details.filter(log_thread.wrap_logger(logger));
                let loops = (0..self.loops.max(1)).map(|number| Loop::start(number, &log, &limits));
                (loops.collect::<Result<_, _>>()?, Some(log_thread))
            }
        };

        let manager = Arc::<NodeManager>::default();
        if let Some(interval) = self.rebalance_interval {
            spawn_rebalancer(&loops[0].env, &manager, interval);
        }
        let loop_envs = loops.iter().map(|event_loop| event_loop.env.clone()).collect();
        let net = self.net.build(loop_envs, &self.options)?;
        let inner = Arc::new_cyclic(|inner| Inner {
            repeats: Repeats::new(&loops[0].env, details),
            net,
            options: self.options,
            loops,
            next_loop_index: AtomicUsize::new(0),
            listeners: Listeners::new(Arc::clone(&manager), monitoring::process_reader(inner)),
            manager,
            #[cfg(feature = "wal")]
            directories: self.directories,
            #[cfg(feature = "wal")]
            databases: databases::Databases::default(),
            user_client: Mutex::new(None),
            members: Arc::default(),
            metrics: self.metrics,
            monitoring: Mutex::default(),
            overload: Default::default(),
            log,
        });
        Ok(Runtime { inner })
    }
}

impl Loop {
    fn new(env: Env, limits: &Arc<ProcessLimits>) -> Self {
        Self { shared: EventLoop::new(env.clone(), Arc::clone(limits)), env, thread: None }
    }

    /// Starts an event loop on its own thread.
    fn start(
        number: usize,
        log: &slog::Logger,
        limits: &Arc<ProcessLimits>,
    ) -> std::io::Result<Self> {
        let thread = LoopThread::start(number, log)?;
        let watchdog = LoopWatchdog::start(thread.env.clone(), LOOP_STALL_THRESHOLD)?;
        let event_loop = Self::new(thread.env.clone(), limits);
        Ok(Self { thread: Some((thread, watchdog)), ..event_loop })
    }
}

impl Runtime {
    /// Creates a runtime with one event loop and the default logger.
    ///
    /// # Errors
    /// Returns [`StartError::Threads`] if a thread cannot be spawned.
    pub fn new() -> Result<Self, StartError> {
        Self::builder().build()
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> RuntimeBuilder {
        RuntimeBuilder { loops: 1, ..RuntimeBuilder::default() }
    }

    /// Returns the nodes that run in this runtime, sorted by group.
    pub fn nodes(&self) -> Vec<Node> {
        self.inner.manager.all()
    }

    /// Returns the nodes of `group` that run in this runtime. Usually there is at most one.
    pub fn nodes_of(&self, group: &GroupId) -> Vec<Node> {
        self.inner.manager.nodes_of(group)
    }

    /// Returns the registry that routes requests to the nodes.
    pub(crate) fn node_manager(&self) -> &NodeManager {
        &self.inner.manager
    }

    /// Returns the clock, spawner and logger of the first event loop, for adapters and tools that
    /// run alongside the nodes.
    pub fn env(&self) -> Env {
        self.inner.loops[0].env.clone()
    }

    pub(crate) fn first_loop(&self) -> &EventLoop {
        &self.inner.loops[0].shared
    }

    /// Returns the identity that other processes see in this one's certificate, if it uses TLS.
    pub(crate) fn own_identity(&self) -> Option<Arc<Identity>> {
        self.inner.net.own_identity()
    }

    #[cfg(feature = "bolt")]
    pub(crate) fn exposure(&self) -> &exposure::Exposure {
        &self.inner.net.exposure
    }

    /// Runs `work`, but fails with `ETIMEDOUT` once an event loop has been blocked for 20 s. No
    /// timer of that loop could end the wait.
    pub(crate) async fn unless_blocked<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let watchdogs = self.inner.loops.iter().filter_map(|event_loop| event_loop.thread.as_ref());
        let mut blocked: FuturesUnordered<_> =
            watchdogs.map(|(_, watchdog)| watchdog.blocked()).collect();
        tokio::select! {
            biased;
            output = work => Ok(output),
            Some(error) = blocked.next() => Err(error),
        }
    }

    /// Returns the environment of each event loop.
    #[cfg(feature = "http")]
    pub(crate) fn loop_envs(&self) -> Vec<Env> {
        self.inner.loops.iter().map(|event_loop| event_loop.env.clone()).collect()
    }

    /// Returns the log worker of each data directory that is in use.
    #[cfg(all(feature = "http", feature = "wal"))]
    pub(crate) fn directory_logs(
        &self,
    ) -> impl Iterator<Item = (std::path::PathBuf, Arc<crate::worker::log::LogThread>)> {
        self.inner.directories.workers_in_use().into_iter()
    }

    pub(crate) fn metrics_level(&self) -> MetricsLevel {
        self.inner.metrics
    }

    /// Returns the statistics of each listener.
    pub(crate) fn port_stats(&self) -> Vec<(Endpoint, PortStats)> {
        self.inner.listeners.stats()
    }

    /// Returns a histogram of timer lateness for each event loop.
    pub(crate) fn event_loop_lag(&self) -> Vec<HistogramSnapshot> {
        self.inner.loops.iter().map(|event_loop| event_loop.shared.timer.lag()).collect()
    }

    pub(crate) fn options(&self) -> &RuntimeOptions {
        &self.inner.options
    }

    /// Returns a client that sends application requests to any address.
    pub fn user_client(&self) -> UserClient {
        let mut client = self.inner.user_client.lock();
        let client = client.get_or_insert_with(|| self.inner.net.factory(&self.env()).client());
        UserClient { client: Arc::clone(client), _runtime: self.clone() }
    }

    /// Wraps `logger` so that its panics do not affect nodes. If there is a logging thread,
    /// `logger` is called there, so it cannot block nodes either.
    pub(super) fn wrap_user_logger(&self, logger: slog::Logger) -> slog::Logger {
        match &self.inner.log {
            Some(thread) => thread.wrap_logger(logger),
            None => catch_logger_panics(logger),
        }
    }

    /// Waits until the queued log lines are written, since the process may exit right after a node
    /// stops. Gives up after [`LOG_FLUSH_TIMEOUT`], because the logger may be blocked.
    #[inline(never)]
    pub(super) fn flush_logger(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(thread) = &self.inner.log else { return };
            self.env().timeout(LOG_FLUSH_TIMEOUT, thread.flush()).await;
        })
    }

    /// Selects the event loop for a new group, round-robin.
    pub(super) fn next_loop(&self) -> &Loop {
        let next_loop_index = self.inner.next_loop_index.fetch_add(1, Ordering::Relaxed);
        &self.inner.loops[next_loop_index % self.inner.loops.len()]
    }

    pub(super) fn inner(&self) -> &Arc<Inner> {
        &self.inner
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

/// A client for application requests. Keeps its runtime alive.
#[derive(Clone)]
pub struct UserClient {
    client: Arc<dyn RaftClientService>,
    /// Keeps alive the event loop that drives the client's connections and timeouts.
    _runtime: Runtime,
}

impl UserClient {
    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// - [`RpcError::NotConnected`]: the request was not handled.
    /// - [`RpcError::Remote`] with `ENOENT`: either the server has no processor registered for the
    ///   request's name, or the processor itself returned `ENOENT`.
    /// - [`RpcError::TimedOut`] or [`RpcError::ConnectionLost`]: the request may have been handled.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be handled.
    pub async fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> Result<UserMessage, RpcError> {
        self.client.invoke(to, request, timeout).await
    }

    pub(crate) const fn transport(&self) -> &Arc<dyn RaftClientService> {
        &self.client
    }

    /// Sends a Raft protocol request.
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

#[cfg(feature = "wal")]
pub(super) mod database_disk;
#[cfg(feature = "wal")]
pub(super) mod databases;
#[cfg(feature = "wal")]
pub(super) mod directories;
#[cfg(feature = "bolt")]
mod exposure;
mod hosting;
pub(crate) mod listeners;
pub(crate) mod loop_watchdog;
pub(super) mod members;
pub(super) mod monitoring;
pub(crate) mod net;
pub(crate) mod os_env;
mod pool;
#[cfg(feature = "tls")]
pub(crate) mod tls;
