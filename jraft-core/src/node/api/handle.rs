//! The `Node` handle and its methods for proposals, reads, status, snapshots and transfers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_consensus::completion::Done;
use jraft_consensus::effect::ReplyTo;
use jraft_consensus::event::Event;
#[cfg(feature = "sim")]
use jraft_consensus::inspect::Inspector;
use jraft_consensus::replication::append::validate_append_entries;
use jraft_consensus::snapshot::SnapshotPurpose;
use jraft_consensus::snapshot::job::validate_install_snapshot;
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::BoxFuture;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::{
    ApplyTaskMode, Cause, GroupId, LogId, LogIndex, NodeOptions, PeerId, RaftError, ReadOnlyOption,
    Status,
};
use tokio::sync::oneshot;

use super::proposal::{OutcomeFuture, Proposal};
use super::reads::ReadIndex;
use crate::error::Error;
use crate::explain::Record;
use crate::node::node_impl::NodeImpl;
use crate::node::proposal_queue::WhenFull;
use crate::node::view::StatusWatch;
use crate::rejection::{self, UNKNOWN_LEADER};
use crate::tasks::{RejectedTask, Task};

/// A handle to one member of a Raft group.
///
/// Get it from [`RaftGroupService::node`](crate::RaftGroupService::node). It is cheap to clone and
/// can be used from any thread. It does not keep the node running, and dropping it does not stop
/// the node. Corresponds to SOFAJRaft's `Node`.
#[derive(Clone)]
#[doc(alias = "NodeImpl")]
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

    /// Queues a task for replication. The task's callback receives the
    /// [`Outcome`](crate::task::Outcome).
    ///
    /// Does not block, unless the queue is full and `apply_task_mode` is `Blocking`. To await the
    /// result instead, use [`propose`](Self::propose).
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::task::{Outcome, Task};
    /// # use jraft_core::Node;
    /// # fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let task = Task::new("increment").done(|outcome| match outcome {
    ///     Outcome::Committed(committed) => println!("committed at {}", committed.id),
    ///     Outcome::Rejected(reason) => println!("safe to retry: {reason}"),
    ///     Outcome::Unknown(status) => println!("may have committed: {status}"),
    /// });
    /// node.apply(task)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the task, without running its callback, with one of these reasons:
    /// - [`Rejection::Busy`] if the queue is full (backpressure).
    /// - [`Rejection::TooLarge`] if the payload exceeds half of `max_frame_bytes`.
    /// - [`Rejection::ShuttingDown`] if the node is shutting down.
    /// - [`Rejection::Invalid`] if the group was started with `start_app` or `start_stored`.
    ///   Propose through the group's handle instead.
    ///
    /// Other rejections, such as [`Rejection::NotLeader`], are passed to the callback.
    pub fn apply(&self, task: Task) -> Result<(), RejectedTask> {
        // In a group started with `start_app` or `start_stored`, every command must have a
        // header. A task passed to this method is "raw": it has no such header.
        if let Err(reason) = self.inner.check_raw_proposal_allowed() {
            return Err(RejectedTask::new(task, reason));
        }
        let is_blocking = self.inner.options.apply_task_mode == ApplyTaskMode::Blocking;
        // Blocking the event loop or the FSM worker could deadlock.
        if is_blocking && !self.inner.is_on_event_loop_or_fsm_worker() {
            return self.inner.enqueue_task(task, &WhenFull::Wait);
        }
        self.inner.enqueue_task(task, &WhenFull::Reject)
    }

    /// Proposes a command, and returns a future for the state machine's reply.
    ///
    /// `R` is the type that the state machine passes to [`Entry::reply`](crate::Entry::reply). With
    /// `R = ()`, any reply or none is accepted.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::{Node, Error};
    /// # async fn example(node: &Node) -> Result<(), Error> {
    /// let total: i64 = node.propose(5_i64.to_be_bytes().to_vec()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the command did not commit, for example on a follower. In a
    ///   group started with `start_app` or `start_stored`, this method always fails with
    ///   [`Rejection::Invalid`]; propose through `RaftGroupService::handle` instead.
    /// - [`Error::Unknown`] if the command may have committed.
    /// - [`Error::ReplyUnavailable`] if it was applied, but the reply is missing or not an `R`.
    ///
    /// # Cancel safety
    /// The command is queued when this method returns, so dropping the future discards only the
    /// reply. The exception is a full queue with `apply_task_mode = Blocking`: the future then
    /// queues the command when it is polled and there is capacity, and dropping it before that
    /// cancels the proposal.
    pub fn propose<R: Send + 'static>(&self, data: impl Into<Bytes>) -> Proposal<R> {
        Proposal::new(match self.inner.check_raw_proposal_allowed() {
            Ok(()) => self.submit(data.into()),
            Err(reason) => OutcomeFuture::rejected(Arc::clone(&self.inner), reason),
        })
    }

    /// Proposes `data`, and returns a future for its `Outcome`. Unlike `propose`, it also works in
    /// a group that was started with `start_app` or `start_stored`.
    pub(crate) fn submit(&self, data: Bytes) -> OutcomeFuture {
        let (sender, receiver) = oneshot::channel();
        let task = Task::new(data).with_done(Done::from_sender(sender));
        match self.inner.enqueue_task(task, &WhenFull::Reject) {
            Ok(()) => OutcomeFuture::queued(Arc::clone(&self.inner), receiver),
            Err(rejected) => {
                let node = Arc::clone(&self.inner);
                let is_blocking = node.options.apply_task_mode == ApplyTaskMode::Blocking;
                if is_blocking && matches!(rejected.reason, Rejection::Busy(_)) {
                    return OutcomeFuture::waiting_for_capacity(
                        node,
                        rejected.into_task(),
                        receiver,
                    );
                }
                OutcomeFuture::rejected(node, rejected.reason)
            }
        }
    }

    /// Returns the name of the group.
    #[doc(alias = "getGroupId")]
    pub fn group(&self) -> &GroupId {
        &self.inner.id.group
    }

    /// Returns the ID of this node.
    #[doc(alias = "getNodeId")]
    pub fn id(&self) -> &PeerId {
        &self.inner.id.peer
    }

    /// Returns the options that this node was started with. They do not change while it runs.
    ///
    /// For the election timeout that is in effect, use [`Self::election_timeout`].
    #[doc(alias("getOptions", "getRaftOptions"))]
    pub fn options(&self) -> &NodeOptions {
        &self.inner.options
    }

    /// Returns `true` if this node considers itself the leader.
    ///
    /// A partitioned leader may already have been replaced. For linearizable reads, use
    /// [`read_index`](Self::read_index).
    pub fn is_leader(&self) -> bool {
        // `view` is a copy of the node's status that can be read without the state lock.
        self.inner.view.role() == Role::Leader
    }

    /// Returns the current leader, if this node knows one.
    #[doc(alias = "getLeaderId")]
    pub fn leader(&self) -> Option<PeerId> {
        self.inner.view.leader()
    }

    /// Returns this node's role, term, leader, configuration and log positions.
    ///
    /// # Examples
    /// ```
    /// # fn example(node: &jraft_core::Node) {
    /// let status = node.status();
    /// println!("{} in term {}, applied index {}", status.role, status.term, status.applied);
    /// # }
    /// ```
    #[doc(alias("getLastLogIndex", "getLastCommittedIndex", "getLastAppliedLogIndex"))]
    pub fn status(&self) -> NodeStatus {
        self.inner.view.status()
    }

    /// Returns this node's recent history from its in-memory flight recorder, oldest record first.
    ///
    /// The records are the last 1024 events about elections, membership, disks and snapshots, and a
    /// load sample for every 10 s of the last hour. In a runtime with more than 16 nodes, each
    /// keeps proportionally fewer, but at least 32 events. They are not persisted. Use
    /// [`explain`](crate::admin::explain) to diagnose leader changes from them.
    pub fn recorder(&self) -> Vec<Record> {
        self.inner.records(/* max_events */ usize::MAX, /* max_samples */ usize::MAX)
    }

    /// Subscribes to changes of the [`status`](Self::status).
    ///
    /// The status changes with every batch of entries, so a long-lived subscriber slows down a busy
    /// node. Prefer [`watch_leader`](Self::watch_leader) where it is sufficient.
    pub fn watch(&self) -> StatusWatch {
        StatusWatch::new(Arc::clone(&self.inner.view))
    }

    /// Subscribes to changes of this node's role and of the leader.
    ///
    /// # Examples
    /// ```
    /// # async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Rejection> {
    /// let status = node.watch_leader().changed().await?;
    /// println!("the leader is now {:?}", status.leader);
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_leader(&self) -> StatusWatch {
        self.inner.watch_leader()
    }

    /// Saves a snapshot of the applied state, and returns the ID of its last entry.
    ///
    /// Entries continue to be applied meanwhile. If nothing was applied since the latest snapshot,
    /// the call returns the ID of that snapshot's last entry.
    ///
    /// The snapshot can be copied as a backup. Later snapshots and checkpoints do not replace it
    /// until an hour has passed, this method is called again, or the node stops.
    ///
    /// A [`StoredApp`](crate::StoredApp) saves a *checkpoint* instead: it fsyncs its database, so
    /// that the log can be compacted. A checkpoint holds no data. For a copy of the database, use
    /// [`backup`](crate::backup).
    ///
    /// # Examples
    /// ```
    /// # async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Error> {
    /// let last = node.snapshot().await?;
    /// println!("the snapshot includes index {}", last.index);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Rejected`] with [`Rejection::Invalid`] if the node does not support
    ///   snapshots, with [`Rejection::Busy`] while it installs one from the leader, or with
    ///   [`Rejection::Failed`] if the snapshot cannot be written.
    /// - [`Error::Unknown`] if the node shuts down during the call.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a snapshot that has been requested.
    pub async fn snapshot(&self) -> Result<LogId, Error> {
        self.check_running()?;
        let result = self.inner.snapshot(SnapshotPurpose::Backup).await;
        result.map_err(|status| Error::from_submitted_request(self.inner.rejection(status)))
    }

    /// Returns the files that [`snapshot`](Self::snapshot) has saved, while the node keeps them.
    /// Always returns `None` for a `StoredApp`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn backup(&self) -> Option<Arc<dyn SnapshotFiles>> {
        self.inner.storage.snapshots.as_ref()?.backup().await
    }

    /// Keeps that snapshot for `time` from now, in place of the rest of its hour.
    pub(crate) fn keep_backup_for(&self, time: Duration) {
        self.inner.inbox.send(Event::KeepBackupFor(time));
    }

    /// Returns this member's estimate of the current [group time](crate::GroupTime), or `None`
    /// until it has received one from a leader.
    ///
    /// Use it to display the time until a deadline. The estimates of the members differ by a few
    /// milliseconds, so only the timestamps in the log may decide whether a deadline has passed.
    pub fn group_time(&self) -> Option<crate::GroupTime> {
        self.inner.group_time()
    }

    /// Waits until this node knows a leader that accepts proposals, and returns its ID.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Rejection> {
    /// let leader = node.wait_for_leader(Duration::from_secs(10)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Rejection::Timeout`] after `timeout`, [`Rejection::NotMember`] if this node was
    /// removed from the group, or [`Rejection::ShuttingDown`] if it fails or shuts down.
    ///
    /// # Cancel safety
    /// Cancel safe: waiting has no side effects.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Result<PeerId, Rejection> {
        self.wait_for_leader_boxed(timeout).await
    }

    #[inline(never)]
    fn wait_for_leader_boxed(&self, timeout: Duration) -> BoxFuture<'_, Result<PeerId, Rejection>> {
        Box::pin(async move {
            let node = Arc::clone(&self.inner);
            self.inner.run_on_event_loop(async move { node.wait_for_leader(timeout).await }).await
        })
    }

    /// Waits until this node has applied everything that was committed before the call.
    ///
    /// A read of the state machine that starts afterwards is linearizable, on any member. The
    /// future returns the commit index that it waited for; the node may already have applied later
    /// entries. Nothing is written to the log (ReadIndex, Raft thesis 6.4).
    ///
    /// # Examples
    /// ```
    /// # use std::sync::Mutex;
    /// # use jraft_core::{Node, Rejection};
    /// // `total` is shared with the state machine.
    /// async fn read(node: &Node, total: &Mutex<i64>) -> Result<i64, Rejection> {
    ///     node.read_index().await?;
    ///     Ok(*total.lock().unwrap())
    /// }
    /// ```
    ///
    /// # Errors
    /// Returns [`Rejection::NotLeader`] if no leader is known, [`Rejection::Busy`] if too many
    /// reads are pending, or another [`Rejection`] if the leader does not respond, the index is not
    /// applied in time, or the state machine has halted. A read is always safe to retry.
    ///
    /// # Cancel safety
    /// The read is queued when this method returns. Dropping the future has no side effects.
    pub fn read_index(&self) -> ReadIndex {
        self.read_index_with(self.inner.options.raft.read_only_options)
    }

    /// Runs `f` as a linearizable read, between two calls of the state machine.
    ///
    /// Like [`read_index`](Self::read_index), but `f` cannot observe a half-applied batch or a
    /// half-loaded snapshot. No entries are applied while `f` runs, so keep it short.
    ///
    /// # Errors
    /// Returns the same [`Rejection`]s as `read_index`, including [`Rejection::Timeout`] if the
    /// state machine is busy for `request_timeout_ms`.
    ///
    /// # Panics
    /// A panic in `f` is propagated to the caller.
    ///
    /// # Cancel safety
    /// Cancel safe, although `f` may still run.
    pub async fn read<R: Send + 'static>(
        &self,
        f: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Rejection> {
        self.inner.read_at(self.read_index().await?, f).await
    }

    /// Like [`read_index`](Self::read_index), but `option` selects how the leader confirms that it
    /// is still the leader.
    ///
    /// [`ReadOnlyOption::LeaseBased`] requires
    /// [`RaftOptions::read_only_options`](crate::RaftOptions) to be `LeaseBased` on the members.
    /// While the leader holds no lease, the read falls back to a quorum check.
    ///
    /// # Errors
    /// Returns [`Rejection::NotLeader`] if no leader is known, and otherwise the same
    /// [`Rejection`]s as `read_index`.
    pub fn read_index_with(&self, option: ReadOnlyOption) -> ReadIndex {
        ReadIndex::new(&self.inner, option)
    }

    /// Transfers leadership to `to`, and returns the node that was elected.
    ///
    /// If `to` is `None`, the target is the most up-to-date follower. Another node can win the
    /// election if the target fails.
    ///
    /// The transfer has two phases. First, this node keeps serving while the target catches up.
    /// Second, it rejects proposals with [`Rejection::Busy`] while the target receives the
    /// remaining entries and campaigns; this phase lasts at most one election timeout. If this node
    /// is still the leader after `timeout`, it resumes serving. If it steps down, it waits up to
    /// another `timeout` to learn the new leader.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Error> {
    /// let leader = node.transfer_leadership(None, Duration::from_secs(5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Rejected`] if this node is not the leader, `to` is not a voter, another
    ///   transfer or a membership change is in progress, or the target did not catch up or declined
    ///   to campaign.
    /// - [`Error::Unknown`] if the target was asked to campaign, or this node stepped down,
    ///   but no new leader was seen in time.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a transfer that has started.
    #[doc(alias = "transferLeadershipTo")]
    pub async fn transfer_leadership(
        &self,
        to: Option<PeerId>,
        timeout: Duration,
    ) -> Result<PeerId, Error> {
        self.transfer_leadership_boxed(to, timeout).await
    }

    #[inline(never)]
    fn transfer_leadership_boxed(
        &self,
        to: Option<PeerId>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PeerId, Error>> {
        Box::pin(async move {
            self.check_running()?;
            let node = Arc::clone(&self.inner);
            let transfer =
                async move { Ok(node.transfer_leadership(to, timeout, Cause::Transfer).await) };
            self.inner.run_on_event_loop(transfer).await.map_err(Error::from_submitted_request)?
        })
    }

    /// Returns a rejection if the node has shut down. Without this check, the caller of an
    /// operation on such a node would get an unknown outcome, although nothing was done.
    pub(super) fn check_running(&self) -> Result<(), Rejection> {
        if self.inner.view.role() == Role::Shutdown {
            return Err(rejection::shutting_down());
        }
        Ok(())
    }

    /// Shuts the node down and waits until it has stopped. Concurrent callers all wait.
    ///
    /// # Errors
    /// Returns `ETIMEDOUT` if the node is blocked in its state machine or storage; see
    /// [`RaftGroupService::shutdown`](crate::RaftGroupService::shutdown).
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the shutdown continues in the background.
    pub async fn shutdown(&self) -> Result<(), Status> {
        self.inner.shutdown().await
    }

    /// Gives the simulator's invariant checks read access to the Raft state.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn inspect<R>(&self, f: impl FnOnce(&Inspector<'_>) -> R) -> R {
        self.inner.with_state(|state| f(&Inspector(state)))
    }

    /// Returns the number of event loop iterations. The Raft state cannot change unless this number
    /// increases.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn iterations(&self) -> u64 {
        self.inner.iterations.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the applied index.
    pub(crate) fn applied(&self) -> LogIndex {
        self.inner.view.applied()
    }

    /// Validates an incoming RPC, and either serves it or queues it for the event loop.
    pub(crate) fn handle(&self, request: RaftRequest, reply: ReplyTo) {
        let node = &self.inner;
        let arrived_at = node.env.clock.now();
        let validation = match &request {
            RaftRequest::AppendEntries(request) => {
                validate_append_entries(request, node.options.raft.enable_log_entry_checksum)
            }
            RaftRequest::InstallSnapshot(request) => validate_install_snapshot(request),
            _ => Ok(()),
        };
        if let Err(status) = validation {
            reply.send(Err(status));
            return;
        }

        match request {
            RaftRequest::Ping => reply.send(Ok(RaftResponse::Ping)),
            RaftRequest::GetLeader(_) => reply.send(self.get_leader()),
            RaftRequest::GetFile(request) => node.storage.file_service.get_file(request, reply),
            RaftRequest::Cli(request) => {
                let response = self.clone().serve_cli(request.command, request.caller);
                let task = async move { reply.send(response.await.map(RaftResponse::Cli)) };
                node.env.spawn_on_loop("admin request", task);
            }
            request => node.inbox.send(Event::Request { request, reply, arrived_at }),
        }
    }

    fn get_leader(&self) -> Result<RaftResponse, Status> {
        let status = self.status();
        if let Some(leader) = status.leader {
            return Ok(RaftResponse::GetLeader(leader));
        }
        if let Some(reason) = rejection::if_not_member(&status) {
            return Err(reason.into());
        }
        let message = match &status.error {
            Some(error) => format!("it has failed: {}", error.message()),
            None => UNKNOWN_LEADER.to_owned(),
        };
        Err(Status::new(RaftError::EAGAIN, message))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
