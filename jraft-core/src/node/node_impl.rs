//! The state and resources that a node's driver, workers and API callers share.
//!
//! Only the node driver, the task that handles the node's events, writes `NodeState`. Any thread
//! may read it. Code that holds its lock must not block.
//!
//! # Where the methods of SOFAJRaft's `NodeImpl` are
//!
//! This type has the lock, the timers and the storage of its Java namesake. The Raft logic is in
//! methods of [`NodeState`], which the [driver](super::driver) calls under the lock. Paths are
//! relative to `jraft-core/consensus/src`.
//!
//! | SOFAJRaft | method of `NodeState` | file |
//! | --- | --- | --- |
//! | `handleElectionTimeout` | `on_election_timeout` | `election/campaign.rs` |
//! | `preVote` | `start_pre_vote` | `election/campaign.rs` |
//! | `handlePreVoteRequest` | `on_request_vote` | `election/vote.rs` |
//! | `handlePreVoteResponse` | `on_pre_vote_response` | `election/campaign.rs` |
//! | `electSelf` | `elect_self` | `election/campaign.rs` |
//! | `handleRequestVoteRequest` | `on_request_vote` | `election/vote.rs` |
//! | `handleRequestVoteResponse` | `on_vote_response` | `election/campaign.rs` |
//! | `handleVoteTimeout` | `on_vote_timeout` | `election/campaign.rs` |
//! | `becomeLeader` | `become_leader` | `election/become_leader.rs` |
//! | `handleStepDownTimeout` | `on_step_down_tick` | `election/step_down.rs` |
//! | `stepDown` | `step_down` | `role.rs` |
//!
//! `docs/concepts/election.md` explains how they work together. `PORTING.md` maps the rest of the
//! class.

use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use jraft_consensus::completion::DoneQueue;
use jraft_consensus::effect::Responder;
use jraft_consensus::event::Event;
use jraft_consensus::health::Blocker;
use jraft_consensus::node_state::NodeState;
use jraft_consensus::reason::Reason;
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::Env;
use jraft_spi::rpc::{RaftClientService, UserProcessor};
use jraft_spi::storage::LogReader;
use jraft_spi::{LogEntry, LogIndex, NodeId, NodeOptions, RaftError, RpcProtocol, Status};
use tokio::sync::{Semaphore, oneshot};

use super::event_loop::EventLoop;
use super::metrics::calls::Calls;
use super::metrics::node_metrics::{FsmCall, NodeCounters};
use super::metrics::recorder::Recorder;
use super::proposal_queue::{ProposalQueue, WhenFull};
use super::snapshot::file_service::FileService;
use super::snapshot::progress::Transfers;
use super::timers::NodeTimers;
use super::view::ViewCell;
use crate::rejection;
use crate::rejection::NODE_SHUT_DOWN;
use crate::sync::atomic::{AtomicBool, AtomicU64};
use crate::sync::thread::ThreadId;
use crate::sync::{Mutex, RwLock};
use crate::tasks::{RejectedTask, Task};
use crate::worker::Inbox;
use crate::worker::fsm::queue::FsmThread;
use crate::worker::log::LogThread;
use crate::worker::log::reader::ReadThread;
use crate::worker::snapshot::SnapshotThread;

/// Extracts the application's command from the payload of a data entry. Returns `None` for an
/// internal entry, and an error message for a payload that cannot be decoded.
pub(crate) type ExtractCommand = fn(Bytes) -> Result<Option<Bytes>, String>;

/// Maximum number of log reads that the application can have queued at the read worker. Replication
/// uses the same worker, and would be delayed by a longer queue.
const MAX_ENTRY_READS: usize = 4;

/// Handles to a node's storage and the workers that access it.
pub(crate) struct NodeStorage {
    pub(crate) log: Arc<LogThread>,
    /// Identifies this group within the log worker.
    pub(crate) slot: u64,
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) read_thread: Arc<ReadThread>,
    /// Reads snapshot files for peers.
    pub(crate) file_read_thread: Arc<ReadThread>,
    /// `None` if snapshots are disabled.
    pub(crate) snapshots: Option<Arc<SnapshotThread>>,
    /// Serves snapshots to peers.
    pub(crate) file_service: Arc<FileService>,
    pub(crate) transfers: Transfers,
}

/// The shared part of a node.
pub(crate) struct NodeImpl {
    pub(crate) id: NodeId,
    pub(crate) options: Arc<NodeOptions>,
    /// Strips the envelope (the header that proposal forwarding adds) from an entry's payload.
    /// `None` unless the group was started with `start_app` or `start_stored`.
    pub(crate) extract_command: Option<ExtractCommand>,
    /// The entry that had another result here than on the leader before the start, or zero.
    pub(crate) replay_differed_at: LogIndex,
    pub(crate) env: Env,
    pub(crate) event_loop: Arc<EventLoop>,
    pub(crate) client: Arc<dyn RaftClientService>,
    pub(crate) storage: NodeStorage,
    pub(crate) fsm: Arc<FsmThread>,
    pub(crate) proposals: ProposalQueue,
    /// The copy of the node's status that the driver publishes for other threads.
    pub(crate) view: Arc<ViewCell>,
    /// Events for the node driver.
    pub(crate) inbox: Arc<Inbox>,
    /// Serves the typed clients, for as long as it is registered on the node's port.
    pub(crate) client_server: Mutex<Option<Weak<dyn UserProcessor>>>,
    /// Set if the group was started with `start_app` or `start_stored`.
    pub(crate) app_status: std::sync::OnceLock<Arc<super::AppStatus>>,
    pub(super) metrics: NodeCounters,
    /// The number of linearizable reads that have not completed yet.
    pub(super) pending_reads: Arc<std::sync::atomic::AtomicUsize>,
    /// Limits the application's concurrent log reads from disk to `MAX_ENTRY_READS`.
    pub(super) entry_read_permits: Arc<Semaphore>,
    /// Keeps recent protocol events for diagnosis.
    pub(super) recorder: Recorder,
    pub(super) timers: NodeTimers,
    pub(super) lifecycle: Lifecycle,
    /// Written only by the node driver.
    pub(super) state: RwLock<NodeState>,
    /// Number of times the driver has updated the state.
    #[cfg(feature = "sim")]
    pub(super) iterations: AtomicU64,
}

/// Lifecycle flags shared between threads.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether the node driver has been started.
    pub(super) driver_started: AtomicBool,
    /// Whether `prepare_shutdown` has run, which saves a checkpoint and transfers leadership.
    /// That method holds this lock for its whole duration.
    pub(super) is_shutdown_prepared: tokio::sync::Mutex<bool>,
    /// Signals a forwarding group to complete its pending commands before a shutdown.
    pub(super) drain_subscriber: Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>,
    pub(super) is_stopping: AtomicBool,
    pub(super) is_being_destroyed: AtomicBool,
    /// Monotonic time in nanoseconds after which no more entries are applied. 0 until shutdown.
    pub(super) shutdown_deadline_nanos: AtomicU64,
    /// The thread of the node's event loop. A blocking call to the node would deadlock there.
    pub(super) loop_thread: Mutex<Option<ThreadId>>,
    /// The thread on which the FSM worker is running right now, which must not block either.
    pub(super) fsm_thread: Arc<Mutex<Option<ThreadId>>>,
    /// The call into the application that the FSM worker is running.
    pub(super) running_fsm_call: Mutex<Option<FsmCall>>,
    /// What a write to the database is waiting for.
    pub(super) database_wait: Mutex<Option<Blocker>>,
}

impl NodeImpl {
    pub(crate) fn new(
        state: NodeState,
        options: Arc<NodeOptions>,
        env: Env,
        event_loop: Arc<EventLoop>,
        client: Arc<dyn RaftClientService>,
        storage: NodeStorage,
        extract_command: Option<ExtractCommand>,
    ) -> Arc<Self> {
        let id = state.id().clone();
        // This option, which keeps its SOFAJRaft name, is the capacity of each of the node's
        // queues.
        let capacity = options.raft.disruptor_buffer_size as usize;
        let fsm = Arc::new(FsmThread::new(capacity));
        // The FSM worker also runs the completion callbacks of tasks.
        let done_queue = Arc::clone(&fsm) as Arc<dyn DoneQueue>;
        let status = NodeStatus::new(id.group.clone(), id.peer.clone());
        let snapshot_bytes =
            storage.snapshots.as_ref().map(|snapshots| Arc::clone(&snapshots.written_bytes));
        let inbox = Arc::new(Inbox::default());
        Arc::new(Self {
            timers: NodeTimers::new(&inbox, &id, &options, &event_loop),
            proposals: ProposalQueue::new(
                capacity,
                event_loop.limits.memory.charge(),
                done_queue,
                Arc::clone(&env.clock),
            ),
            metrics: NodeCounters::new(&env.clock, &env.log),
            id,
            options,
            extract_command,
            replay_differed_at: state.replay_differed_at(),
            env,
            event_loop,
            client,
            storage,
            fsm,
            client_server: Mutex::new(None),
            app_status: std::sync::OnceLock::new(),
            pending_reads: Arc::default(),
            entry_read_permits: Arc::new(Semaphore::new(MAX_ENTRY_READS)),
            recorder: Recorder::default(),
            view: Arc::new(ViewCell::new(status, snapshot_bytes.unwrap_or_default())),
            inbox,
            lifecycle: Lifecycle::default(),
            state: RwLock::new(state),
            #[cfg(feature = "sim")]
            iterations: AtomicU64::new(0),
        })
    }

    /// Returns the durations of the application's commands and reads.
    pub(crate) const fn calls(&self) -> &Arc<Calls> {
        &self.metrics.calls
    }

    /// Returns the snapshot worker of a node that has snapshot storage.
    pub(super) fn snapshot_worker(&self) -> &SnapshotThread {
        self.storage.snapshots.as_ref().expect("snapshot effects require snapshot storage")
    }

    /// Checks the size of a task (a proposal), adds its checksum if enabled, and queues it.
    pub(super) fn enqueue_task(
        &self,
        mut task: Task,
        when_full: &WhenFull<'_>,
    ) -> Result<(), RejectedTask> {
        let Task(proposed) = &mut task;
        if let Err(reason) = self.check_size(&proposed.data) {
            return Err(RejectedTask::new(task, reason));
        }
        if self.options.raft.enable_log_entry_checksum && proposed.data_checksum.is_none() {
            proposed.data_checksum = Some(LogEntry::data_checksum(&proposed.data));
        }

        match self.proposals.push(task, when_full) {
            // `true` means that the driver must be woken.
            Ok(true) => self.inbox.send(Event::Tasks),
            Ok(false) => {}
            Err(rejected) => {
                self.metrics.callers.busy_rejections.add(1);
                return Err(rejected);
            }
        }
        Ok(())
    }

    /// Rejects a raw proposal (one without an envelope) if this group requires envelopes. If it
    /// were accepted, it would be committed and then halt the state machine of every member.
    pub(super) fn check_raw_proposal_allowed(&self) -> Result<(), Rejection> {
        if self.extract_command.is_none() {
            return Ok(());
        }
        let text = "a group started with `start_app` or `start_stored` does not accept raw \
                    proposals: use `service.handle().propose(..)`";
        Err(Rejection::Invalid(Status::new(RaftError::EINVAL, text)))
    }

    /// Returns the size of the largest payload that is sure to fit into a replication frame.
    pub(crate) fn max_payload_bytes(&self) -> usize {
        self.options.runtime.frame_limit() / 2
    }

    /// Rejects a payload that may not fit into a replication frame.
    pub(crate) fn check_size(&self, payload: &[u8]) -> Result<(), Rejection> {
        let len = payload.len();
        if len <= self.max_payload_bytes() { Ok(()) } else { Err(self.too_large(len)) }
    }

    /// Returns the rejection for a payload of `size` bytes.
    pub(crate) fn too_large(&self, size: impl fmt::Display) -> Rejection {
        let limit = self.max_payload_bytes();
        let condition = match self.options.runtime.rpc_protocol {
            RpcProtocol::Bolt => "",
            RpcProtocol::Grpc => {
                ", which must not exceed `jraft.grpc.max_inbound_message_size.bytes` of any Java \
                 member"
            }
        };
        let text = format!(
            "command is too large: {size} bytes, limit {limit} (half of `max_frame_bytes`{condition})"
        );
        Rejection::TooLarge(Status::new(RaftError::EINVAL, text))
    }

    /// Builds a rejection from `status`, and adds the current leader or the list of members as a
    /// hint for where to retry.
    pub(crate) fn rejection(&self, status: Status) -> Rejection {
        rejection::from_local_status(status, &self.view.status())
    }

    /// Returns the rejection for a reason of the Raft state machine.
    pub(crate) fn rejection_for(&self, reason: &Reason) -> Rejection {
        let status = reason.status();
        match reason {
            Reason::NotLeader
            | Reason::NoLeader(_)
            | Reason::SteppedDown
            | Reason::SteppedDownBecause(_)
            | Reason::TermMismatch { .. } => {
                rejection::without_leadership(status, &self.view.status())
            }
            // SOFAJRaft's code for this is `EINVAL`, although another member may accept the
            // request.
            Reason::NotActive(_, Role::ShuttingDown | Role::Shutdown) => {
                Rejection::ShuttingDown(status)
            }
            Reason::NotActive(..) => Rejection::Failed(status),
            _ => rejection::from_code(status),
        }
    }

    /// Sends a request to the node driver and waits for its result.
    pub(super) async fn request_from_driver(
        &self,
        make_event: impl FnOnce(Responder) -> Event,
    ) -> Result<(), Rejection> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(make_event(Responder(sender)));
        let shutdown_error = |_| Err(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN));
        receiver.await.unwrap_or_else(shutdown_error).map_err(|status| self.rejection(status))
    }

    /// Reads the state, or returns `None` if the driver holds the lock.
    pub(super) fn try_with_state<R>(&self, read: impl FnOnce(&NodeState) -> R) -> Option<R> {
        self.state.try_read().map(|state| read(&state))
    }

    /// Reads the state under the lock.
    pub(crate) fn with_state<R>(&self, read: impl FnOnce(&NodeState) -> R) -> R {
        read(&self.state.read())
    }
}

impl fmt::Debug for NodeImpl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node{}", self.id)
    }
}
