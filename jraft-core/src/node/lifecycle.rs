//! Opening, starting and shutting down a node.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Env, Place};
use jraft_spi::rpc::RaftClientService;
use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::{LogReader, RaftMetaStorage, StorageError};
use jraft_spi::{
    ApplyMode, Configuration, LogIndex, NodeId, NodeOptions, RaftError, Status, sim_point,
};
use tokio::sync::oneshot;

use super::driver::NodeDriver;
use super::file_service::FileService;
use super::node_impl::{CommandOf, Disks, NodeImpl};
use super::recovery::checked_meta;
use super::view::StatusWatch;
use crate::closure::Rejection;
use crate::fsm::StateMachine;
use crate::node_status::{NodeStatus, Role};
use crate::raft::state::event::Event;
use crate::raft::state::ids::JobId;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::{NodeState, RecoveredState};
use crate::raft::state::setup::Setup;
use crate::raft::state::snapshot::OpenedSnapshot;
use crate::sync::atomic::Ordering;
use crate::sync::thread;
use crate::timer::Timer;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::fsm::{FsmHost, FsmWorker};
use crate::worker::log::reader::ReadThread;
use crate::worker::log::{LogThread, OpenGroup};
use crate::worker::snapshot::{Fetcher, SnapshotCommand, SnapshotThread};

/// What a node is made of.
pub(crate) struct NodeParts {
    pub(crate) id: NodeId,
    pub(crate) options: NodeOptions,
    /// Up to which version this member knows the commands of the application.
    pub(crate) app_version: u32,
    /// See [`NodeImpl::envelope`].
    pub(crate) envelope: Option<CommandOf>,
    pub(crate) initial_conf: Configuration,
    pub(crate) env: Env,
    pub(crate) timer: Timer,
    pub(crate) client: Arc<dyn RaftClientService>,
    pub(crate) lane: Arc<LogThread>,
    pub(crate) reader: Arc<ReadThread>,
    pub(crate) meta: Box<dyn RaftMetaStorage>,
    /// Without a place for snapshots the log grows for ever.
    pub(crate) snapshots: Option<Box<dyn SnapshotStorage>>,
    pub(crate) files: Arc<FileService>,
    pub(crate) machine: Box<dyn StateMachine>,
}

impl NodeImpl {
    /// Opens the storages and builds the node. It takes no part yet.
    pub(crate) async fn open(parts: NodeParts) -> Result<Arc<Self>, StorageError> {
        let NodeParts { id, options, initial_conf, env, timer, client, lane, .. } = parts;
        let open = OpenGroup { group: id.group.clone(), meta: parts.meta, sync: options.raft.sync };
        let opened = lane.open(open).await?;
        // Behind the log, which locks the directory.
        let start = |storage| SnapshotThread::start(&env, id.group.as_str(), storage);
        let snapshots = parts.snapshots.map(start);
        let found = match &snapshots {
            Some(snapshots) => snapshots.open().await.map(OpenedSnapshot::from),
            None => Ok(OpenedSnapshot::default()),
        };
        let found = found.and_then(|mut found| {
            // Without syncs a power cut may leave a log that ends before the snapshot, which is always synced. Then the snapshot replaces
            // it, as after an interrupted install.
            let has_end = opened.recovered.first <= found.last.id.index;
            found.installed |= !options.raft.sync && has_end;
            let meta = checked_meta(&id, opened.meta.as_ref(), &opened.recovered, &found)?;
            Ok((meta, found))
        });
        let (meta, snapshot) = match found {
            Ok(found) => found,
            Err(error) => {
                snapshots.iter().for_each(|lane| lane.close());
                lane.close_group(opened.slot).await;
                return Err(error);
            }
        };
        let options = Arc::new(options);
        let mut env = env;
        env.log = env.log.new(slog::o!("node" => id.to_string()));
        let slot = opened.slot;
        let reader = opened.reader;
        let disks = Disks {
            lane,
            slot,
            reader: Arc::clone(&reader),
            read_lane: parts.reader,
            snapshots,
            files: parts.files,
        };
        let has_snapshot = snapshot.last.id.index > LogIndex::ZERO;
        let state = RecoveredState { meta, recovered: opened.recovered, initial_conf, snapshot };
        let app_version = parts.app_version;
        let setup = Setup { app_version, ..Setup::new(id, Arc::clone(&options)) };
        let state = NodeState::new(setup, state, env.clock.now());
        let node = Self::new(state, options, env, &timer, client, disks, parts.envelope);
        node.disks.lane.attach(slot, Arc::clone(&node.inbox));
        node.attach_snapshots();
        node.start_fsm(parts.machine, reader);
        if has_snapshot && let Err(status) = node.load_first_snapshot().await {
            node.shutdown().await;
            return Err(StorageError::Other(status.message().to_owned()));
        }
        sim_point!("node opened");
        Ok(node)
    }

    fn attach_snapshots(self: &Arc<Self>) {
        if let Some(lane) = &self.disks.snapshots {
            let fetcher = Fetcher {
                env: self.env.clone(),
                log: Arc::clone(&self.disks.lane),
                client: Arc::clone(&self.client),
                part: self.options.raft.max_byte_count_per_rpc.into(),
                rate: self.options.raft.snapshot_bytes_per_sec,
                reuses: self.options.filter_before_copy_remote,
            };
            lane.lane.push(SnapshotCommand::Attach(Arc::clone(&self.inbox), fetcher));
        }
    }

    /// Nothing can be applied before the state machine has the state that the snapshot holds.
    async fn load_first_snapshot(&self) -> Result<(), Status> {
        self.fsm.push(FsmCommand::LoadSnapshot(JobId::default()));
        let (sender, loaded) = oneshot::channel();
        // The caller waits below, unless it has given up the start.
        let tell = move |result| drop(sender.send(result));
        self.fsm.push(FsmCommand::WhenApplied(LogIndex(1), Box::new(tell)));
        let gone = |_| Err(Status::new(RaftError::ESTATEMACHINE, "the state machine has ended"));
        loaded.await.unwrap_or_else(gone)
    }

    fn start_fsm(self: &Arc<Self>, machine: Box<dyn StateMachine>, reader: Arc<dyn LogReader>) {
        let host = Arc::clone(self) as Arc<dyn FsmHost>;
        let snapshots = self.disks.snapshots.clone();
        let node = Arc::clone(&self.inbox);
        let lane = Arc::clone(&self.fsm);
        let worker = FsmWorker::new(machine, host, node, lane, reader, snapshots);
        let work = self.fsm.lane.run(worker);
        let place = match self.options.apply_mode {
            ApplyMode::Inline => Place::Loop,
            _ => Place::Thread(format!("fsm {}", self.id.group)),
        };
        let threads = Arc::clone(&self.life.own_threads);
        let run = async move {
            threads.lock().push(thread::current().id());
            work.await;
        };
        self.env.spawn.spawn("fsm", &place, Box::pin(run));
        self.watch_calls();
    }

    /// Takes part from now on, unless it is shut down already: who knows a node may do so before its start.
    pub(crate) async fn start(self: &Arc<Self>) {
        if self.life.has_turn.swap(true, Ordering::SeqCst) {
            return;
        }
        self.inbox.offer(Event::Start);
        let turn = NodeDriver::new(Arc::clone(self));
        let threads = Arc::clone(&self.life.own_threads);
        self.env.spawn_on_loop("node", async move {
            threads.lock().push(thread::current().id());
            turn.run().await;
        });
        self.watch_leader().until(|status| status.role != Role::Uninitialized).await;
    }

    /// Whether the caller is the loop or the lane of this node: it must not wait for it then.
    pub(crate) fn is_own_thread(&self) -> bool {
        self.life.own_threads.lock().contains(&thread::current().id())
    }

    /// Resolves when the node is down. The first call starts it, all wait for the same end.
    pub(crate) async fn shutdown(self: &Arc<Self>) {
        self.start_shutdown();
        self.watch_leader().until(|status| status.role == Role::Shutdown).await;
    }

    /// The same, without waiting.
    pub(crate) fn start_shutdown(self: &Arc<Self>) {
        if !self.life.stopping.swap(true, Ordering::SeqCst) {
            let node = Arc::clone(self);
            self.env.spawn_on_loop("shutdown", async move { node.shut_down().await });
        }
    }

    async fn shut_down(self: &Arc<Self>) {
        self.prepare_shutdown().await;
        self.proposals.close();
        let patience = Duration::from_millis(self.options.shutdown_timeout_ms);
        let until = self.env.clock.now() + patience;
        self.life.applies_until.store(until.as_nanos(), Ordering::Release);
        self.inbox.close();
        if !self.life.has_turn.swap(true, Ordering::SeqCst) {
            // The node never started. Its only turn tells those whose tasks were taken in nevertheless.
            NodeDriver::new(Arc::clone(self)).run().await;
        }
    }

    /// Closes what the node has, after its last turn.
    pub(super) async fn close(&self) {
        sim_point!("turn ended");
        self.timers.destroy();
        if let Some(snapshots) = &self.disks.snapshots {
            snapshots.close();
            self.wait_to_end("a snapshot", snapshots.lane.ended()).await;
        }
        self.wait_to_end("the disk", self.disks.lane.close_group(self.disks.slot)).await;
        sim_point!("log closed");
        let (sender, done) = oneshot::channel();
        self.fsm.push(FsmCommand::Shutdown(sender));
        self.wait_to_end("the state machine", async { drop(done.await) }).await;
        sim_point!("machine stopped");
        self.say_what_is_left();
        self.fsm.lane.close();
    }

    fn say_what_is_left(&self) {
        let status = self.view.status();
        let left = status.committed.0.saturating_sub(status.applied.0);
        if left > 0 {
            slog::warn!(
                self.env.log,
                "shuts down before it has applied {} committed entries: the next start applies them, and who waits for them hears that the \
                 outcome is unknown",
                left
            );
        }
    }

    /// Resolves when the node takes no part any more, with the reason: OK after a shutdown.
    pub(crate) async fn stopped(&self) -> Status {
        let has_ended = |status: &NodeStatus| matches!(status.role, Role::Error | Role::Shutdown);
        self.watch_leader().until(has_ended).await.error.unwrap_or_else(Status::ok)
    }

    /// See `Node::watch_leader`.
    pub(super) fn watch_leader(&self) -> StatusWatch {
        StatusWatch::of_leader(Arc::clone(&self.view))
    }
}

impl FsmHost for NodeImpl {
    fn applied(&self, index: LogIndex) {
        self.view.set_applied(index);
        self.meters.fsm.applied(index, || self.env.clock.now());
    }

    fn ends(&self) -> bool {
        self.view.role() >= Role::Shutting
    }

    fn refusal(&self, status: Status) -> Rejection {
        self.refusal(status)
    }

    fn is_late(&self) -> bool {
        // Asked for each entry: the clock is only read at the end.
        let until = self.life.applies_until.load(Ordering::Acquire);
        until > 0 && self.env.clock.now().as_nanos() >= until
    }

    fn warn(&self, text: &str) {
        slog::warn!(self.env.log, "{}", text);
    }

    fn outcome_unknown(&self) {
        self.meters.fsm.record_unknown_outcome();
    }

    fn in_call(&self, method: Option<&'static str>) {
        let now = self.env.clock.now();
        let call = method.map(|method| (method, now));
        let before = std::mem::replace(&mut *self.life.call.lock(), call);
        self.meters.fsm.enter(method, before, now);
        let slow = Duration::from_millis(self.options.election_timeout_ms / 10);
        if let Some((method, since)) = before.filter(|(_, since)| now.since(*since) > slow) {
            self.recorder.add(now, LogEvent::SlowCall(method, now.since(since)));
        }
    }
}
