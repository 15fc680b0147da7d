//! `Node`: what an application holds of a node (`com.alipay.sofa.jraft.Node`).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::{ApplyTaskMode, Cause, GroupId, LogId, LogIndex, NodeOptions, PeerId, RaftError, ReadOnlyOption, Status};
use tokio::sync::oneshot;

use super::admin_error::AdminError;
use super::proposal::{Proposal, Submitted};
use super::reads::ReadIndex;
use crate::closure::{Done, RejectedTask, Rejection, Task};
use crate::explain::Record;
use crate::node::node_impl::NodeImpl;
use crate::node::proposal_queue::WhenFull;
use crate::node::view::StatusWatch;
use crate::node_status::{NodeStatus, Role};
#[cfg(feature = "sim")]
use crate::raft::handler::inspect::Inspector;
use crate::raft::handler::replication::append::check_request;
use crate::raft::handler::snapshot::job::check_install;
use crate::raft::state::effect::ReplyTo;
use crate::raft::state::event::Event;
use crate::worker::fsm::queue::FsmCommand;

/// A handle of a node: cheap to clone, any thread may use it, dropping it stops nothing.
#[derive(Clone)]
pub struct Node {
    inner: Arc<NodeImpl>,
}

impl Node {
    pub(crate) const fn new(inner: Arc<NodeImpl>) -> Self {
        Self { inner }
    }

    pub(crate) const fn inner(&self) -> &Arc<NodeImpl> {
        &self.inner
    }

    /// Proposes. The task is queued when this returns, its closure tells how it ended.
    ///
    /// Never waits, unless `apply_task_mode` is `Blocking`: then a full queue is waited for.
    ///
    /// # Errors
    /// Gives the task back when the queue is full (EBUSY), the node shuts down (ENODESHUTDOWN), or the payload is
    /// larger than a frame may be (EINVAL): nothing happened. A group started with `start_app` or
    /// `start_forwarding` rejects every task with [`Rejection::Invalid`]; propose through its handle.
    pub fn apply(&self, task: Task) -> Result<(), RejectedTask> {
        match self.inner.check_raw_allowed() {
            Ok(()) => self.enqueue(task),
            Err(reason) => Err(RejectedTask { task: Box::new(task), reason }),
        }
    }

    /// Queues a task like [`apply`](Self::apply), also in a group that uses envelopes.
    pub(crate) fn enqueue(&self, task: Task) -> Result<(), RejectedTask> {
        let blocking = self.inner.options.apply_task_mode == ApplyTaskMode::Blocking;
        // On a loop or a lane, waiting could be waiting for oneself.
        if blocking && !self.inner.is_own_thread() {
            return self.inner.push(task, &WhenFull::Wait);
        }
        self.inner.push(task, &WhenFull::GiveBack)
    }

    /// Proposes, as a future: what the state machine gave to `Entry::reply` for this entry.
    ///
    /// The proposal is queued when this returns: it needs no poll, and dropping the future gives up the receiver, not the
    /// proposal. There is one exception, `apply_task_mode = Blocking` with a full queue. Then the future waits for room
    /// and queues the proposal when it is polled; dropped before that, it proposes nothing.
    ///
    /// In a group started with `start_app` or `start_forwarding`, the future fails with
    /// [`Rejection::Invalid`]; propose through the group's handle.
    pub fn propose<R: Send + 'static>(&self, data: impl Into<Bytes>) -> Proposal<R> {
        Proposal::new(match self.inner.check_raw_allowed() {
            Ok(()) => self.submit(data.into()),
            Err(reason) => Submitted::rejected(Arc::clone(&self.inner), reason),
        })
    }

    /// Proposes a payload, also in a group that uses envelopes, and resolves to the whole outcome.
    pub(crate) fn submit(&self, data: Bytes) -> Submitted {
        let (sender, receiver) = oneshot::channel();
        let task = Task::new(data).with_done(Done::wake(sender));
        match self.inner.push(task, &WhenFull::GiveBack) {
            Ok(()) => Submitted::queued(Arc::clone(&self.inner), receiver),
            Err(RejectedTask { task, reason }) => {
                let waits = self.inner.options.apply_task_mode == ApplyTaskMode::Blocking;
                if waits && matches!(reason, Rejection::Busy(_)) {
                    return Submitted::waiting(Arc::clone(&self.inner), *task, receiver);
                }
                Submitted::rejected(Arc::clone(&self.inner), reason)
            }
        }
    }

    /// The group.
    pub fn group(&self) -> &GroupId {
        &self.inner.id.group
    }

    /// This node.
    pub fn id(&self) -> &PeerId {
        &self.inner.id.peer
    }

    /// Returns the options that this node was started with. They do not change while it runs.
    pub fn options(&self) -> &NodeOptions {
        &self.inner.options
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.inner.view.role() == Role::Leader
    }

    /// The leader that this node knows.
    pub fn leader(&self) -> Option<PeerId> {
        self.inner.view.leader()
    }

    /// A copy of the published view.
    pub fn status(&self) -> NodeStatus {
        self.inner.view.status()
    }

    /// What this node remembers: the last 1024 things that it decided or noticed about leaders, members, disks and snapshots, and how much it did in
    /// each 10 s of the last hour; the oldest one first. They are in memory, and begin with the process. [`explain`](crate::admin::explain) makes sense of them.
    pub fn recorder(&self) -> Vec<Record> {
        self.inner.records(usize::MAX, usize::MAX)
    }

    /// Follows the published view. It changes with each batch of entries, so a task that waits for long costs a busy node speed:
    /// [`watch_leader`](Self::watch_leader) wakes it less often.
    pub fn watch(&self) -> StatusWatch {
        StatusWatch::new(Arc::clone(&self.inner.view))
    }

    /// The same, but only changes of the role and of the leader count.
    pub fn watch_leader(&self) -> StatusWatch {
        self.inner.watch_leader()
    }

    /// Saves a snapshot of everything that is applied now, and resolves with its last entry. Entries go on being applied meanwhile. If
    /// one is being saved already, it is that one. If nothing was applied since the last one, it is the last one.
    ///
    /// # Errors
    /// This node has no snapshots (EINVAL), installs one of its leader (EBUSY), or the snapshot could not be written.
    pub async fn snapshot(&self) -> Result<LogId, AdminError> {
        self.check_running()?;
        let saved = self.inner.snapshot().await;
        saved.map_err(|status| AdminError::after_submit(self.inner.refusal(status)))
    }

    /// Resolves with the leader as soon as this node knows one that takes tasks.
    ///
    /// # Errors
    /// There is none `within` that time, or this node ends.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Result<PeerId, Rejection> {
        let node = Arc::clone(&self.inner);
        self.inner.wait_on_loop(async move { node.wait_for_leader(timeout).await }).await
    }

    /// Resolves when this node has applied everything that was committed before the call: then a read of its state machine is
    /// linearizable, on any member. Nothing is written to the log. The read is queued when this returns.
    ///
    /// The index is what had to be applied. The state may be newer.
    ///
    /// # Errors
    /// No leader is known, or the leader did not answer in time. Nothing happened: a read may always be repeated.
    pub fn read_index(&self) -> ReadIndex {
        self.read_index_with(self.inner.options.raft.read_only_options)
    }

    /// The same, with a say in how the leader makes sure that it is still the leader.
    ///
    /// `LeaseBased` needs a group whose members have this option, too ([`RaftOptions::read_only_options`](crate::RaftOptions)). While the
    /// leader has no lease, such a read is a safe one.
    ///
    /// # Errors
    /// As [`read_index`](Self::read_index).
    pub fn read_index_with(&self, option: ReadOnlyOption) -> ReadIndex {
        ReadIndex::new(&self.inner, option)
    }

    /// Hands leadership over to `to`, or to the follower that has most of the log, and resolves with the new leader.
    ///
    /// This node leads as before while the successor lacks entries. Then it refuses tasks for a moment ([`Rejection::Busy`]), until the
    /// last entries have reached the successor and that is elected: at most for an election timeout. If it is not elected
    /// `within` the given time, this node leads on.
    ///
    /// Dropped, the future gives up the receiver, not the transfer.
    ///
    /// # Errors
    /// This node does not lead, hands over already, changes the configuration, or leads on since the successor did not take over.
    pub async fn transfer_leadership(
        &self,
        to: Option<PeerId>,
        timeout: Duration,
    ) -> Result<PeerId, AdminError> {
        self.check_running()?;
        let node = Arc::clone(&self.inner);
        let transfer = async move { Ok(node.transfer_leadership(to, timeout, Cause::Transfer).await) };
        self.inner.wait_on_loop(transfer).await.map_err(AdminError::after_submit)?
    }

    /// Rejects an operation after shutdown. Once submitted, its outcome would be unknown instead.
    pub(super) fn check_running(&self) -> Result<(), Rejection> {
        if self.inner.view.role() == Role::Shutdown {
            return Err(Rejection::shutting_down());
        }
        Ok(())
    }

    /// Shuts the node down; all callers wait for the same end. Goes on in the background when dropped.
    pub async fn shutdown(&self) {
        self.inner.shutdown().await;
    }

    /// Looks inside, for the checks of a simulator.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn inspect<R>(&self, f: impl FnOnce(&Inspector<'_>) -> R) -> R {
        self.inner.peek(|state| f(&Inspector(state)))
    }

    /// How often the node has decided. While this number stays, `inspect` shows the same.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn iterations(&self) -> u64 {
        self.inner.turns.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Syncs that reached the disk of this node's log, term and vote; those of all groups, if several share a log engine.
    pub fn fsyncs(&self) -> u64 {
        self.inner.disks.lane.syncs()
    }

    /// The last entry that this node has applied.
    #[cfg_attr(not(feature = "app"), allow(dead_code))]
    pub(crate) fn applied(&self) -> LogIndex {
        self.inner.view.applied()
    }

    /// Runs `call` on the lane once everything up to `index` is applied here.
    #[cfg_attr(not(feature = "app"), allow(dead_code))]
    pub(crate) fn when_applied(
        &self,
        index: LogIndex,
        call: impl FnOnce(Result<(), Status>) + Send + 'static,
    ) {
        self.inner.fsm.push(FsmCommand::WhenApplied(index, Box::new(call)));
    }

    /// A request of the protocol for this node.
    pub(crate) fn handle(&self, request: RaftRequest, reply: ReplyTo) {
        let node = &self.inner;
        let arrived = node.env.clock.now();
        let checked = match &request {
            RaftRequest::AppendEntries(request) => {
                check_request(request, node.options.raft.enable_log_entry_checksum)
            }
            RaftRequest::InstallSnapshot(request) => check_install(request),
            _ => Ok(()),
        };
        if let Err(status) = checked {
            return reply.send(Err(status));
        }
        match request {
            RaftRequest::Ping => reply.send(Ok(RaftResponse::Ping)),
            RaftRequest::GetLeader(_) => reply.send(self.get_leader()),
            RaftRequest::GetFile(request) => node.disks.files.get_file(request, reply),
            RaftRequest::Cli(request) => {
                let served = self.clone().serve_cli(request.command, request.caller);
                let task = async move { reply.send(served.await.map(RaftResponse::Cli)) };
                node.env.spawn_on_loop("tool", task);
            }
            request => node.inbox.offer(Event::Request { request, reply, arrived }),
        }
    }

    fn get_leader(&self) -> Result<RaftResponse, Status> {
        let status = self.status();
        let not_member = Rejection::not_member(&status);
        let unknown = || match not_member {
            Some(reason) => reason.into(),
            None => Status::new(RaftError::EAGAIN, "Unknown leader"),
        };
        status.leader.map(RaftResponse::GetLeader).ok_or_else(unknown)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
