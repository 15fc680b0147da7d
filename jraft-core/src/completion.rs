//! Tasks, their outcomes, and the callbacks that complete proposals and reads.
//!
//! Corresponds to SOFAJRaft's `Task` and `Closure`.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use jraft_spi::{LogId, LogIndex, RaftError, ReadOnlyOption, Status, Term};
use tokio::sync::oneshot;

use crate::error::Rejection;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// A value that is attached to a task and not replicated. See [`Task::context`].
pub(crate) type Context = Box<dyn Any + Send>;

/// A command to replicate with [`Node::apply`](crate::Node::apply), and its completion callback.
///
/// If a task is dropped before a node accepts it, its callback does not run. Corresponds to
/// SOFAJRaft's `Task`.
#[must_use = "a task does nothing until it is passed to `Node::apply`"]
pub struct Task {
    pub(crate) data: Bytes,
    /// The checksum of `data`, if checksums are enabled. The proposing thread computes it, so that
    /// this work is not done under the node lock.
    pub(crate) data_checksum: Option<u64>,
    pub(crate) done: Option<Done>,
    pub(crate) expected_term: Option<Term>,
    pub(crate) context: Option<Context>,
}

impl Task {
    /// Creates a task with the payload `data`.
    pub fn new(data: impl Into<Bytes>) -> Self {
        Self {
            data: data.into(),
            data_checksum: None,
            done: None,
            expected_term: None,
            context: None,
        }
    }

    /// Sets the callback that receives the [`Outcome`], exactly once.
    ///
    /// The callback runs on the state machine's thread. Keep it short, because no further entry is
    /// applied until it returns.
    pub fn done(mut self, callback: impl FnOnce(Outcome) + Send + 'static) -> Self {
        self.done = Some(Done::new(callback));
        self
    }

    /// Makes the node reject the task unless it is the leader in exactly `term`.
    pub const fn expected_term(mut self, term: Term) -> Self {
        self.expected_term = Some(term);
        self
    }

    /// Attaches a value that the local state machine can read with
    /// [`Entry::context`](crate::Entry::context). The value is not replicated.
    pub fn context<T: Send + 'static>(mut self, value: T) -> Self {
        self.context = Some(Box::new(value));
        self
    }

    /// Like [`done`](Self::done), for a callback that is already wrapped in a [`Done`].
    pub(crate) fn with_done(mut self, done: Done) -> Self {
        self.done = Some(done);
        self
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Task({} bytes)", self.data.len())
    }
}

/// The callback and context of a task whose payload has been appended to the log.
pub(crate) struct AcceptedTask {
    pub(crate) id: LogId,
    pub(crate) done: Option<Done>,
    pub(crate) context: Option<Context>,
}

impl fmt::Debug for AcceptedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AcceptedTask")
    }
}

/// The error of [`Node::apply`](crate::Node::apply): the task was not queued and can be retried.
#[must_use = "the task's callback does not run unless the task is retried or `run_callback` is called"]
pub struct RejectedTask {
    /// Never locked. The mutex makes this error `Sync`, as `anyhow` and most boxed errors require.
    task: Box<Mutex<Task>>,
    /// Why the task was rejected.
    pub reason: Rejection,
}

impl RejectedTask {
    pub(crate) fn new(task: Task, reason: Rejection) -> Self {
        Self { task: Box::new(Mutex::new(task)), reason }
    }

    /// Returns the unchanged task, for a retry.
    pub fn into_task(self) -> Task {
        self.task.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the task's callback with [`Outcome::Rejected`] on the current thread, as SOFAJRaft
    /// does.
    pub fn run_callback(self) {
        let reason = self.reason.clone();
        if let Some(done) = self.into_task().done {
            done.run(Outcome::Rejected(reason));
        }
    }
}

impl fmt::Debug for RejectedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RejectedTask({})", self.reason)
    }
}

impl fmt::Display for RejectedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "task rejected: {}", self.reason)
    }
}

impl std::error::Error for RejectedTask {}

/// The outcome of a [`Task`](crate::task::Task).
///
/// This enum is deliberately exhaustive: callers must handle all three cases.
#[derive(Debug)]
pub enum Outcome {
    /// The task was committed, and applied by this node's state machine.
    Committed(Committed),
    /// The task did not commit and never will. It is safe to retry.
    Rejected(Rejection),
    /// The task may have been committed, or may commit later. Retry only if the command is
    /// idempotent.
    Unknown(Status),
}

/// The log position and the reply of a committed task.
#[derive(Debug)]
pub struct Committed {
    /// The index and term of the log entry.
    pub id: LogId,
    /// The reply of the state machine.
    pub reply: Reply,
}

impl Outcome {
    /// Returns the SOFAJRaft status of this outcome, which is OK if the task was committed.
    pub fn status(&self) -> &Status {
        const OK: &Status = &Status::ok();
        match self {
            Self::Committed(_) => OK,
            Self::Rejected(rejection) => rejection.status(),
            Self::Unknown(status) => status,
        }
    }

    /// Returns `true` if the task was committed and applied.
    pub const fn is_committed(&self) -> bool {
        matches!(self, Self::Committed(_))
    }

    /// Returns `true` if the task did not commit and never will.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }
}

/// The value that the state machine passed to [`Entry::reply`](crate::Entry::reply), if any.
#[derive(Default)]
pub struct Reply(Option<Box<dyn Any + Send>>);

impl Reply {
    pub(crate) fn new(value: Option<Box<dyn Any + Send>>) -> Self {
        Self(value)
    }

    pub(crate) const fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Takes the reply. Returns `None` if there is none, it was already taken, or it is not a `T`.
    pub fn take<T: 'static>(&mut self) -> Option<T> {
        match self.0.take()?.downcast() {
            Ok(value) => Some(*value),
            Err(other) => {
                self.0 = Some(other);
                None
            }
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reply({})", if self.0.is_some() { "a value" } else { "none" })
    }
}

/// Runs the callbacks of tasks that were dropped before they had an outcome.
pub(crate) trait DoneQueue: Send + Sync {
    /// Queues `callback` on the state machine (FSM) worker, after the work that is already queued.
    fn enqueue(&self, callback: Callback, outcome: Outcome);
}

/// The receiver of an outcome.
pub(crate) enum Callback {
    /// A closure passed to `Task::done`.
    Closure(Box<dyn FnOnce(Outcome) + Send>),
    /// The channel of a `Proposal` future.
    Channel(oneshot::Sender<Outcome>),
}

impl Callback {
    pub(crate) fn run(self, outcome: Outcome) {
        match self {
            Self::Closure(callback) => callback(outcome),
            // The caller may have dropped its future, which does not cancel the task.
            Self::Channel(sender) => drop(sender.send(outcome)),
        }
    }
}

/// A completion callback that runs exactly once.
///
/// If a `Done` is dropped after a node has accepted its task, the callback runs on the state
/// machine worker with [`Outcome::Unknown`].
pub(crate) struct Done {
    callback: Option<Callback>,
    queue: Option<Arc<dyn DoneQueue>>,
}

impl Done {
    pub(crate) fn new(callback: impl FnOnce(Outcome) + Send + 'static) -> Self {
        Self { callback: Some(Callback::Closure(Box::new(callback))), queue: None }
    }

    pub(crate) fn from_sender(sender: oneshot::Sender<Outcome>) -> Self {
        Self { callback: Some(Callback::Channel(sender)), queue: None }
    }

    /// Marks the task as accepted. From now on, the callback runs even if `self` is dropped.
    pub(crate) fn mark_accepted(&mut self, queue: &Arc<dyn DoneQueue>) {
        self.queue = Some(Arc::clone(queue));
    }

    /// Runs the callback on the current thread.
    pub(crate) fn run(mut self, outcome: Outcome) {
        if let Some(callback) = self.callback.take() {
            callback.run(outcome);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let (Some(callback), Some(queue)) = (self.callback.take(), self.queue.take()) {
            let text = "the node dropped the task before its outcome was known";
            queue.enqueue(callback, Outcome::Unknown(Status::new(RaftError::ECANCELED, text)));
        }
    }
}

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Done")
    }
}

/// The result of a read: the read index, which this node has already applied, or the reason why the
/// read failed.
pub(crate) type ReadResult = Result<LogIndex, Status>;

/// A pending read. It counts against the node's limit on pending reads until it is completed or
/// dropped.
pub(crate) struct Reader {
    sender: oneshot::Sender<ReadResult>,
    option: ReadOnlyOption,
    _permit: Permit,
}

/// One unit of the limit on pending reads, released on drop.
struct Permit(Arc<AtomicUsize>);

impl Reader {
    /// Creates a read and counts it in `pending`. Returns `sender` as the error if `max_pending`
    /// reads are already pending.
    pub(crate) fn new(
        sender: oneshot::Sender<ReadResult>,
        option: ReadOnlyOption,
        pending: &Arc<AtomicUsize>,
        max_pending: usize,
    ) -> Result<Self, oneshot::Sender<ReadResult>> {
        let permit = Permit(Arc::clone(pending));
        if pending.fetch_add(1, Ordering::Relaxed) < max_pending {
            Ok(Self { sender, option, _permit: permit })
        } else {
            Err(sender)
        }
    }

    /// Returns how the leader confirms its leadership for this read: by quorum or by lease.
    pub(crate) const fn option(&self) -> ReadOnlyOption {
        self.option
    }

    /// Completes the read. This wakes an application task, so do not call it under a lock.
    pub(crate) fn complete(self, result: ReadResult) {
        drop(self.sender.send(result));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reader")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
