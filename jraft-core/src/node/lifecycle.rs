//! Opening, starting and shutting down a node.
//!
//! A node's storage and database must have one writer, and a blocked worker cannot be interrupted.
//! A shutdown therefore never skips a worker. The node keeps its log open, and with it the lock on
//! the data directory, until the last worker has stopped. Only the caller's wait can time out.
//! The simulator checks this as the invariant `single_writer`.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_consensus::health::FsmMethod;
use jraft_consensus::log::LogBudget;
use jraft_consensus::log_event::LogEvent;
use jraft_consensus::membership::join::Seeds;
use jraft_consensus::node_state::{NodeState, RecoveredState};
use jraft_consensus::setup::Setup;
use jraft_consensus::snapshot::OpenedSnapshot;
use jraft_consensus::snapshot::checkpoint::DatabaseState;
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::{BoxFuture, Env, MonoTime, SpawnTarget};
use jraft_spi::message::StartMethod;
use jraft_spi::rpc::RaftClientService;
use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::{LogReader, RaftMeta, StorageError};
use jraft_spi::{
    Cause, Configuration, LogIndex, NodeId, NodeOptions, RaftError, Status, sim_point,
};
use tokio::sync::oneshot;

use super::driver::NodeDriver;
use super::event_loop::{EventLoop, stable_hash};
use super::metrics::node_metrics::FsmCall;
use super::node_impl::{ExtractCommand, NodeImpl, NodeStorage};
use super::snapshot::file_service::FileService;
use super::startup::database::{OpenedMachine, open_machine};
use super::startup::initial_state::InitialState;
use super::startup::recovery::{Stored, recover_meta};
use super::startup::start_method::check_start_method;
use super::view::StatusWatch;
use crate::state_machine::OpenExport;
use crate::state_machine::{HostedMachine, Position};
use crate::sync::atomic::Ordering;
use crate::sync::thread;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::fsm::waiters::Limit;
use crate::worker::fsm::{FsmHost, FsmWorker, shutdown_status};
use crate::worker::log::reader::ReadThread;
use crate::worker::log::{LogThread, OpenGroup, OpenedGroup};
use crate::worker::snapshot::{Fetcher, SnapshotCommand, SnapshotThread};

/// The maximum time that a leader waits for its leadership transfer when it shuts down.
const MAX_SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The inputs of [`NodeImpl::open`].
pub(crate) struct NodeParts {
    pub(crate) id: NodeId,
    pub(crate) options: NodeOptions,
    /// Highest application version whose commands this member can apply.
    pub(crate) app_version: u32,
    /// See [`NodeImpl::extract_command`].
    pub(crate) extract_command: Option<ExtractCommand>,
    pub(crate) initial_conf: Configuration,
    pub(crate) seeds: Option<Seeds>,
    /// See [`Setup::is_bootstrap_requested`].
    pub(crate) is_bootstrap_requested: bool,
    pub(crate) env: Env,
    pub(crate) event_loop: Arc<EventLoop>,
    pub(crate) client: Arc<dyn RaftClientService>,
    pub(crate) log: Arc<LogThread>,
    pub(crate) reader: Arc<ReadThread>,
    pub(crate) file_reader: Arc<ReadThread>,
    /// `None` disables snapshots, and with them log compaction.
    pub(crate) snapshots: Option<Box<dyn SnapshotStorage>>,
    /// Whether those snapshots are lost when the node stops.
    pub(crate) are_snapshots_volatile: bool,
    /// The database of the backup from which the node is restored, if any.
    pub(crate) restored_export: Option<OpenExport>,
    /// Serves snapshot files to followers.
    pub(crate) files: Arc<FileService>,
    pub(crate) machine: Box<dyn HostedMachine>,
}

impl NodeImpl {
    /// Opens the storage and builds the node, without starting it.
    pub(crate) async fn open(parts: NodeParts) -> Result<Arc<Self>, StorageError> {
        let NodeParts { id, options, initial_conf, mut env, event_loop, client, log, .. } = parts;
        let group = id.group.clone();
        let budget = LogBudget::new(&options);
        let opened = log.open(OpenGroup { group, sync: options.raft.sync, budget }).await?;
        // Open the snapshots after the log, because opening the log locks the data directory.
        let snapshots = parts.snapshots.map(|storage| SnapshotThread::start(&env, storage));

        let start_method = parts.machine.start_method();
        let check = StorageCheck {
            id: &id,
            options: &options,
            initial_conf: &initial_conf,
            env: &env,
            log: &log,
            opened: &opened,
            snapshots: snapshots.as_deref(),
            are_snapshots_volatile: parts.are_snapshots_volatile,
        };
        let CheckedStorage { meta, snapshot, machine } = match check.run(parts.machine).await {
            Ok(checked) => checked,
            Err(error) => {
                if let Some(snapshots) = &snapshots {
                    snapshots.stop().await;
                }
                log.close_group(opened.slot).await;
                return Err(error);
            }
        };

        let restore = restore_command(&snapshot, parts.restored_export);
        let options = Arc::new(options);
        env.log = env.log.new(slog::o!("node" => id.to_string()));
        let OpenedGroup { slot, reader, recovered, .. } = opened;
        let storage = NodeStorage {
            log,
            slot,
            reader: Arc::clone(&reader),
            read_thread: parts.reader,
            file_read_thread: parts.file_reader,
            snapshots,
            file_service: parts.files,
            transfers: Default::default(),
        };
        let state = RecoveredState { meta, recovered, initial_conf, snapshot };
        let setup = Setup {
            app_version: parts.app_version,
            start_method,
            seeds: parts.seeds,
            is_bootstrap_requested: parts.is_bootstrap_requested,
            group_hash: stable_hash(id.group.as_str()),
            boot: env.clock.boot(),
            ..Setup::new(id, Arc::clone(&options))
        };
        let state = NodeState::new(setup, state, env.clock.now());
        let node =
            Self::new(state, options, env, event_loop, client, storage, parts.extract_command);

        node.storage.log.attach(slot, Arc::clone(&node.inbox));
        node.attach_snapshot_worker();
        node.start_fsm(machine.machine, machine.position.unwrap_or_default(), reader);
        if let Some(command) = restore
            && let Err(status) = node.restore(command).await
        {
            node.shutdown_without_timeout().await;
            return Err(StorageError::Other(status.message().to_owned()));
        }
        sim_point!("node opened");
        Ok(node)
    }

    fn attach_snapshot_worker(self: &Arc<Self>) {
        if let Some(snapshots) = &self.storage.snapshots {
            let fetcher = Fetcher {
                group: self.id.group.clone(),
                is_streamed: self.with_state(|state| state.has_database()),
                env: self.env.clone(),
                log: Arc::clone(&self.storage.log),
                client: Arc::clone(&self.client),
                chunk_bytes: self.options.raft.max_byte_count_per_rpc.into(),
                bytes_per_sec: self.options.raft.snapshot_bytes_per_sec,
                process_rate: Arc::clone(&self.event_loop.limits.fetch_rate),
                reuse_files: self.options.filter_before_copy_remote,
            };
            snapshots.thread.push(SnapshotCommand::Attach(Arc::clone(&self.inbox), fetcher));
        }
    }

    /// Runs the result of [`restore_command`]. This must precede applying entries.
    async fn restore(self: &Arc<Self>, command: FsmCommand) -> Result<(), Status> {
        self.fsm.push(command);
        let (sender, receiver) = oneshot::channel();
        // The receiver is dropped if the start is cancelled.
        let notify = move |result| drop(sender.send(result));
        // Every snapshot includes index 1, so that index counts as applied once the snapshot is
        // loaded. `notify` then receives the result of the load.
        self.when_applied(LogIndex(1), Limit::None, Box::new(notify));
        let stopped_error =
            |_| Err(Status::new(RaftError::ESTATEMACHINE, "the FSM worker has stopped"));
        receiver.await.unwrap_or_else(stopped_error)
    }

    fn start_fsm(
        self: &Arc<Self>,
        machine: Box<dyn HostedMachine>,
        replay_until: Position,
        reader: Arc<dyn LogReader>,
    ) {
        let host = Arc::clone(self) as Arc<dyn FsmHost>;
        let snapshots = self.storage.snapshots.clone();
        let inbox = Arc::clone(&self.inbox);
        let handle = Arc::clone(&self.fsm);
        let worker = FsmWorker::new(machine, replay_until, host, inbox, handle, reader, snapshots);
        // `run` only creates the worker's future, which is spawned below.
        let mut worker_task = Box::pin(self.fsm.thread.run(worker));
        let fsm_thread = Arc::clone(&self.lifecycle.fsm_thread);
        let task = poll_fn(move |context| {
            *fsm_thread.lock() = Some(thread::current().id());
            let poll = worker_task.as_mut().poll(context);
            *fsm_thread.lock() = None;
            poll
        });
        self.env.spawn.spawn("fsm", &SpawnTarget::Pool, Box::pin(task));
        self.register_periodic_checks();
    }

    /// Starts the node driver. Does nothing if the node was already started or shut down.
    pub(crate) async fn start(self: &Arc<Self>) {
        if self.lifecycle.driver_started.swap(true, Ordering::SeqCst) {
            return;
        }
        self.inbox.send(Event::Start);
        NodeDriver::start(self);
        self.watch_leader().until_or_shutdown(|status| status.role != Role::Uninitialized).await;
    }

    /// Returns whether the current thread is this node's event loop or FSM worker. These threads
    /// must not block on the node.
    pub(crate) fn is_on_event_loop_or_fsm_worker(&self) -> bool {
        let current = Some(thread::current().id());
        *self.lifecycle.loop_thread.lock() == current
            || *self.lifecycle.fsm_thread.lock() == current
    }

    /// Starts a graceful shutdown: saves a final checkpoint, transfers leadership, and
    /// waits for the pending commands of a forwarding group.
    ///
    /// The node stays active meanwhile, so it can vote for its successor and redirect clients.
    /// Concurrent callers wait until the first call completes.
    pub(crate) async fn prepare_shutdown(&self) {
        let mut is_prepared = self.lifecycle.is_shutdown_prepared.lock().await;
        if *is_prepared {
            return;
        }
        *is_prepared = true;
        if self.with_state(|state| state.has_database()) {
            self.save_before_shutdown().await;
        }

        let status = self.view.status();
        let has_other_voters = status.conf.peers().len() > 1;
        let timeout = self.election_timeout().min(MAX_SHUTDOWN_TRANSFER_TIMEOUT);
        if status.role == Role::Leader
            && has_other_voters
            && let Err(reason) = self.transfer_leadership(None, timeout, Cause::ShutDown).await
        {
            slog::info!(self.env.log, "leadership transfer before shutdown failed";
                "error" => %reason);
        }

        let subscriber = self.lifecycle.drain_subscriber.lock().take();
        let (guard, drained) = oneshot::channel();
        if let Some(subscriber) = subscriber
            && subscriber.send(guard).is_ok()
        {
            self.env.timeout(timeout, drained).await;
        }
    }

    /// Shuts the node down and waits for completion. Concurrent calls wait for the same shutdown.
    /// Fails if a worker is still running after the timeout.
    #[inline(never)]
    pub(crate) fn shutdown(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move {
            let node = Arc::clone(self);
            let stopped = async move { node.shutdown_without_timeout().await };
            let result = self.await_shutdown(stopped).await;
            if let Err(error) = &result {
                slog::warn!(self.env.log, "shutdown timed out"; "reason" => %error);
                // A blocked worker cannot fail its waiters.
                self.fsm.waiters.close(&shutdown_status());
            }
            result
        })
    }

    /// Shuts the node down, and waits until its workers have stopped and its log is closed.
    pub(crate) async fn shutdown_without_timeout(self: &Arc<Self>) {
        if !self.lifecycle.is_stopping.swap(true, Ordering::SeqCst) {
            let node = Arc::clone(self);
            self.env.spawn_on_loop("shutdown", async move { node.run_shutdown().await });
        }
        self.watch_leader().until_or_shutdown(|status| status.role == Role::Shutdown).await;
    }

    async fn run_shutdown(self: &Arc<Self>) {
        self.prepare_shutdown().await;
        self.proposals.close();
        let timeout = Duration::from_millis(self.options.shutdown_timeout_ms);
        let deadline = self.env.clock.now() + timeout;
        self.lifecycle.shutdown_deadline_nanos.store(deadline.as_nanos(), Ordering::Release);
        // After the last command, so that a restart replays none.
        self.save_final_snapshot(timeout).await;
        self.inbox.close();
        if !self.lifecycle.driver_started.swap(true, Ordering::SeqCst) {
            // The driver never started. Run it for one step, to complete any proposals that
            // are already queued.
            NodeDriver::start(self);
        }
    }

    /// Saves the state of an `App`, unless that is needless or would take longer than `limit`.
    async fn save_final_snapshot(&self, limit: Duration) {
        let applied = self.view.applied();
        let now = self.env.clock.now();
        if !self.lifecycle.is_being_destroyed.load(Ordering::SeqCst)
            && self.with_state(|state| state.should_save_at_shutdown(applied, limit, now))
        {
            self.save_before_shutdown().await;
        }
    }

    /// Skips the snapshot at shutdown, because the node's data is about to be deleted.
    pub(crate) fn prepare_destruction(&self) {
        self.lifecycle.is_being_destroyed.store(true, Ordering::SeqCst);
    }

    /// Stops the timers and workers, and then closes the log. Called after the last step of the
    /// node driver.
    pub(super) async fn close(&self) {
        sim_point!("driver stopped");
        self.timers.destroy();
        if let Some(snapshots) = &self.storage.snapshots {
            snapshots.stop().await;
        }
        let (sender, receiver) = oneshot::channel();
        self.fsm.push(FsmCommand::Shutdown(sender));
        // An error means that the worker has already stopped.
        drop(receiver.await);
        self.warn_if_unapplied();
        self.fsm.waiters.close(&shutdown_status());
        self.fsm.thread.close();
        self.fsm.thread.wait_stopped().await;
        sim_point!("state machine stopped");
        self.storage.log.close_group(self.storage.slot).await;
        sim_point!("log closed");
    }

    fn warn_if_unapplied(&self) {
        let status = self.view.status();
        let unapplied = status.committed.0.saturating_sub(status.applied.0);
        if unapplied > 0 {
            slog::warn!(
                self.env.log,
                "shutting down with unapplied committed entries; they are applied on the next \
                 start, and their proposals complete with an unknown outcome";
                "entries" => unapplied
            );
        }
    }

    /// Waits until the node fails or shuts down. Returns the error, or OK after a clean shutdown.
    #[inline(never)]
    pub(crate) fn stopped(&self) -> BoxFuture<'_, Status> {
        Box::pin(async move {
            let has_failed = |status: &NodeStatus| status.role == Role::Error;
            self.watch_leader().until_or_shutdown(has_failed).await.error.unwrap_or_else(Status::ok)
        })
    }

    /// Returns a watch that wakes when this node's role changes, or when the leader changes.
    pub(super) fn watch_leader(&self) -> StatusWatch {
        StatusWatch::for_leadership(Arc::clone(&self.view))
    }
}

/// The settings and the opened log of a node that has not been built yet.
struct StorageCheck<'a> {
    id: &'a NodeId,
    options: &'a NodeOptions,
    initial_conf: &'a Configuration,
    env: &'a Env,
    log: &'a LogThread,
    opened: &'a OpenedGroup,
    snapshots: Option<&'a SnapshotThread>,
    are_snapshots_volatile: bool,
}

/// The state with which a node starts, besides its log.
struct CheckedStorage {
    meta: RaftMeta,
    snapshot: OpenedSnapshot,
    machine: OpenedMachine,
}

impl StorageCheck<'_> {
    /// Opens the snapshots and the state machine, and checks that they are consistent with the log.
    async fn run(self, machine: Box<dyn HostedMachine>) -> Result<CheckedStorage, StorageError> {
        let Self { id, options, initial_conf, env, log, opened, snapshots, .. } = self;
        let mut snapshot = OpenedSnapshot::default();
        let mut initial_state = None;
        if let Some(snapshots) = snapshots {
            let found = snapshots.open().await?;
            initial_state = found.newest.clone().filter(|_| snapshots.newest().is_none());
            snapshot = found.into();
        }
        snapshot.is_volatile = self.are_snapshots_volatile;
        // Snapshots are always fsynced, but with `sync` off the log is not. A power loss can then
        // leave a log that ends before the snapshot's last entry. Treat this case as an interrupted
        // snapshot install, for which recovery keeps the log only if it contains the snapshot's
        // last entry or starts right after it.
        let log_starts_within_snapshot = opened.recovered.first <= snapshot.last.id.index;
        snapshot.is_install_interrupted |= !options.raft.sync && log_starts_within_snapshot;

        let newest = snapshots.and_then(SnapshotThread::newest);
        check_start_method(id, &*machine, opened, newest.as_deref())?;
        let mut machine = open_machine(env, id.group.clone(), machine, newest).await?;

        let stored = Stored {
            meta: opened.meta.as_ref(),
            log: &opened.recovered,
            snapshot: &snapshot,
            bootstraps_alone: initial_conf.peers() == [id.peer.clone()],
        };
        let meta = recover_meta(id, env, log, opened, &stored).await?;
        snapshot.database = machine.check(id, options, &stored, &meta)?;

        if let Some(snapshots) = snapshots
            && machine.machine.start_method() == StartMethod::App
            && !snapshot.is_volatile
        {
            let has_entries = opened.recovered.last > LogIndex::ZERO;
            let term = meta.term;
            let state =
                InitialState { id, env, snapshots, stored: initial_state, has_entries, term };
            let prepared = state.prepare(machine.machine).await?;
            machine.machine = prepared.machine;
            snapshot.lacks_initial_state = prepared.is_missing;
        }
        Ok(CheckedStorage { meta, snapshot, machine })
    }
}

/// Returns the command that brings the state machine to the end of the latest snapshot, if any.
fn restore_command(snapshot: &OpenedSnapshot, export: Option<OpenExport>) -> Option<FsmCommand> {
    if snapshot.last.id.index == LogIndex::ZERO {
        return None;
    }
    match snapshot.database.as_ref().map(|database| &database.state) {
        None | Some(DatabaseState::BehindSnapshot) => Some(FsmCommand::LoadAtStartup(export)),
        Some(DatabaseState::Current | DatabaseState::AheadOfLog) => Some(FsmCommand::Resume),
        Some(DatabaseState::Lost(_) | DatabaseState::Corrupt(_)) => None,
    }
}

impl FsmHost for NodeImpl {
    fn set_applied(&self, index: LogIndex) {
        self.view.set_applied(index);
        self.metrics.fsm.record_applied(index, || self.env.clock.now());
    }

    fn now(&self) -> MonoTime {
        self.env.clock.now()
    }

    fn run_waiters_at(&self, time: MonoTime) {
        let timer = self.env.clock.sleep_until(time);
        let fsm = Arc::clone(&self.fsm);
        self.env.spawn_on_loop("long reads", async move {
            timer.await;
            fsm.request_waiters();
        });
    }

    fn is_shutting_down(&self) -> bool {
        // Roles are ordered, and `ShuttingDown` is followed only by `Shutdown`.
        self.view.role() >= Role::ShuttingDown
    }

    fn rejection(&self, status: Status) -> Rejection {
        // Calls the inherent method of the same name.
        self.rejection(status)
    }

    fn is_past_shutdown_deadline(&self) -> bool {
        // Called for every entry, so read the clock only during shutdown. The deadline is 0 until
        // the shutdown starts.
        let deadline = self.lifecycle.shutdown_deadline_nanos.load(Ordering::Acquire);
        deadline > 0 && self.env.clock.now().as_nanos() >= deadline
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.env.sleep(duration)
    }

    fn warn(&self, text: &str) {
        slog::warn!(self.env.log, "{}", text);
    }

    fn record_unknown_outcome(&self) {
        self.metrics.fsm.record_unknown_outcome();
    }

    fn set_running_fsm_call(&self, method: Option<FsmMethod>) {
        let now = self.env.clock.now();
        let call = method.map(|method| FsmCall { method, started_at: now, budget: Duration::ZERO });
        let previous_call = std::mem::replace(&mut *self.lifecycle.running_fsm_call.lock(), call);
        self.metrics.fsm.record_call_start_or_end(method, previous_call, now);

        let Some(returned) = previous_call else { return };
        let duration = now.since(returned.started_at);
        let slow_threshold = self.election_timeout() / 10;
        if duration > slow_threshold {
            self.recorder.add(now, LogEvent::SlowCall(self.method_name(returned.method), duration));
        }
    }
}
