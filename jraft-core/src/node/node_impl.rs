//! `NodeImpl`: the state of a node, and what stands beside it for other threads.
//!
//! Only the turn changes the state (`turn.rs`), everybody may read it. Nothing that can wait happens under its lock.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::env::Env;
use jraft_spi::rpc::RaftClientService;
use jraft_spi::storage::LogReader;
use jraft_spi::{LogEntry, NodeId, NodeOptions, RaftError, Status};
use tokio::sync::{Semaphore, oneshot};

use super::file_service::FileService;
use super::metrics::node_metrics::NodeMetrics;
use super::metrics::recorder::Recorder;
use super::phase::Life;
use super::proposal_queue::{ProposalQueue, WhenFull};
use super::readers::Readers;
use super::timers::NodeTimers;
use super::view::ViewCell;
use crate::closure::{DoneQueue, NODE_SHUT_DOWN, RejectedTask, Rejection, Task};
use crate::node_status::NodeStatus;
use crate::raft::state::effect::Responder;
use crate::raft::state::event::Event;
use crate::raft::state::node_state::NodeState;
use crate::sync::RwLock;
use crate::timer::Timer;
use crate::worker::Inbox;
use crate::worker::fsm::queue::FsmThread;
use crate::worker::log::LogThread;
use crate::worker::log::reader::ReadThread;
use crate::worker::snapshot::SnapshotThread;

/// Extracts the application's command from the payload of a data entry. Returns `None` for an
/// internal entry, and an error message for a payload that cannot be decoded.
pub(crate) type CommandOf = fn(Bytes) -> Result<Option<Bytes>, String>;

/// How many reads of the application may be queued for the disk. Replication shares that queue.
const MAX_ENTRY_READS: usize = 4;

/// Where the log of a node lives, and who writes and reads it.
pub(crate) struct Disks {
    pub(crate) lane: Arc<LogThread>,
    pub(crate) slot: u64,
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) read_lane: Arc<ReadThread>,
    /// Nothing if there is no place for snapshots.
    pub(crate) snapshots: Option<Arc<SnapshotThread>>,
    /// Where peers read them.
    pub(crate) files: Arc<FileService>,
}

/// One node, as its loop, its lanes and its callers share it.
pub(crate) struct NodeImpl {
    pub(crate) id: NodeId,
    pub(crate) options: Arc<NodeOptions>,
    /// Removes the envelope of a command. Only `App` and `start_forwarding` groups have envelopes.
    pub(crate) envelope: Option<CommandOf>,
    pub(crate) env: Env,
    pub(crate) client: Arc<dyn RaftClientService>,
    pub(crate) disks: Disks,
    pub(crate) fsm: Arc<FsmThread>,
    pub(crate) proposals: ProposalQueue,
    pub(crate) view: Arc<ViewCell>,
    /// The one way in.
    pub(crate) inbox: Arc<Inbox>,
    pub(super) meters: NodeMetrics,
    pub(super) readers: Readers,
    /// One permit for each disk read of the application. Further callers wait.
    pub(super) entry_reads: Arc<Semaphore>,
    pub(super) recorder: Recorder,
    pub(super) timers: NodeTimers,
    pub(super) life: Life,
    /// Written by the turn, and by nobody else. Everybody may read it.
    pub(super) state: RwLock<NodeState>,
    /// How many turns there were.
    #[cfg(feature = "sim")]
    pub(super) turns: crate::sync::atomic::AtomicU64,
}

impl NodeImpl {
    pub(crate) fn new(
        state: NodeState,
        options: Arc<NodeOptions>,
        env: Env,
        timer: &Timer,
        client: Arc<dyn RaftClientService>,
        disks: Disks,
        envelope: Option<CommandOf>,
    ) -> Arc<Self> {
        let id = state.id().clone();
        let queue = options.raft.disruptor_buffer_size as usize;
        let fsm = Arc::new(FsmThread::new(queue));
        let home = Arc::clone(&fsm) as Arc<dyn DoneQueue>;
        let status = NodeStatus::new(id.group.clone(), id.peer.clone());
        let written = disks.snapshots.as_ref().map(|lane| Arc::clone(&lane.written));
        let inbox = Arc::new(Inbox::default());
        Arc::new(Self {
            timers: NodeTimers::new(&inbox, &id, &options, &env, timer),
            proposals: ProposalQueue::new(queue, home, Arc::clone(&env.clock)),
            meters: NodeMetrics::new(env.clock.now()),
            id,
            options,
            envelope,
            env,
            client,
            disks,
            fsm,
            readers: Readers::new(queue),
            entry_reads: Arc::new(Semaphore::new(MAX_ENTRY_READS)),
            recorder: Recorder::default(),
            view: Arc::new(ViewCell::new(status, written.unwrap_or_default())),
            inbox,
            life: Life::default(),
            state: RwLock::new(state),
            #[cfg(feature = "sim")]
            turns: crate::sync::atomic::AtomicU64::new(0),
        })
    }

    /// Puts a task into the queue of proposals.
    pub(super) fn push(
        &self,
        mut task: Task,
        when_full: &WhenFull<'_>,
    ) -> Result<(), RejectedTask> {
        if let Err(why) = self.check_size(&task.data) {
            return Err(RejectedTask { task: Box::new(task), reason: why });
        }
        if self.options.raft.enable_log_entry_checksum && task.data_checksum.is_none() {
            task.data_checksum = Some(LogEntry::data_checksum(&task.data));
        }
        match self.proposals.push(task, when_full) {
            Ok(true) => self.inbox.offer(Event::Tasks),
            Ok(false) => {}
            Err(rejected) => {
                self.meters.callers.busy.add(1);
                return Err(rejected);
            }
        }
        Ok(())
    }

    /// Rejects payloads without an envelope in groups that need one. Such an entry would commit and
    /// halt the state machine of every member.
    pub(super) fn check_raw_allowed(&self) -> Result<(), Rejection> {
        if self.envelope.is_none() {
            return Ok(());
        }
        let text = "a group started with `start_app` or `start_forwarding` does not accept raw \
                    proposals: use `service.handle().propose(..)`";
        Err(Rejection::Invalid(Status::new(RaftError::EINVAL, text)))
    }

    /// No payload may be too long for the frames that take it to the peers.
    pub(crate) fn check_size(&self, payload: &[u8]) -> Result<(), Rejection> {
        let limit = self.options.rpc.max_frame_bytes as usize / 2;
        if payload.len() <= limit {
            return Ok(());
        }
        let text = format!(
            "a command of {} bytes is too large: {limit} are allowed, half of the option `max_frame_bytes`",
            payload.len()
        );
        Err(Rejection::TooLarge(Status::new(RaftError::EINVAL, text)))
    }

    /// Why this node does not do what it was asked for, with what helps the caller: who leads, or who the members are.
    pub(crate) fn refusal(&self, status: Status) -> Rejection {
        Rejection::new(status, &self.view.status())
    }

    /// Asks the node for something, and resolves when that is done or refused.
    pub(super) async fn ask(
        &self,
        event: impl FnOnce(Responder) -> Event,
    ) -> Result<(), Rejection> {
        let (sender, answer) = oneshot::channel();
        self.inbox.offer(event(Responder(sender)));
        let gone = |_| Err(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN));
        answer.await.unwrap_or_else(gone).map_err(|status| self.refusal(status))
    }

    /// Looks, and changes nothing. Does not wait for a turn that decides.
    pub(super) fn glance<R>(&self, look: impl FnOnce(&NodeState) -> R) -> Option<R> {
        self.state.try_read().map(|state| look(&state))
    }

    /// Looks, and changes nothing.
    pub(crate) fn peek<R>(&self, look: impl FnOnce(&NodeState) -> R) -> R {
        look(&self.state.read())
    }
}

impl fmt::Debug for NodeImpl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node{}", self.id)
    }
}
