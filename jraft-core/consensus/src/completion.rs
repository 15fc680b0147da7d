//! Pending proposals and reads, and the callbacks that complete them.
//!
//! Corresponds to SOFAJRaft's `Task` and `Closure`.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use jraft_spi::{LogId, LogIndex, RaftError, ReadOnlyOption, Status, Term};
use tokio::sync::oneshot;

use crate::outcome::{Outcome, Reply};

/// A value that is attached to a task and not replicated. See `Task::context`.
pub type Context = Box<dyn Any + Send>;

/// A command that is not in the log yet. This is the content of the public `Task`.
pub struct ProposedTask {
    /// The payload of the log entry.
    pub data: Bytes,
    /// The checksum of `data`, if checksums are enabled. The proposing thread computes it, so that
    /// this work is not done under the node lock.
    pub data_checksum: Option<u64>,
    /// Receives the outcome.
    pub done: Option<Done>,
    /// If set, the node rejects the task unless it is the leader in exactly this term.
    pub expected_term: Option<Term>,
    /// A value for the local state machine.
    pub context: Option<Context>,
}

impl ProposedTask {
    /// Creates a task without a callback.
    #[inline]
    pub const fn new(data: Bytes) -> Self {
        Self { data, data_checksum: None, done: None, expected_term: None, context: None }
    }
}

impl fmt::Debug for ProposedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Task({} bytes)", self.data.len())
    }
}

/// The callback and context of a task whose payload has been appended to the log.
pub struct AcceptedTask {
    /// The index and term of the task's entry.
    pub id: LogId,
    /// Receives the outcome, once the entry is applied or its leader has stepped down.
    pub done: Option<Done>,
    /// Is passed to the local state machine together with the entry.
    pub context: Option<Context>,
}

impl fmt::Debug for AcceptedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AcceptedTask")
    }
}

/// Wraps the value that a state machine has set as its reply.
#[inline]
pub fn wrap_reply(value: Option<Box<dyn Any + Send>>) -> Reply {
    Reply(value)
}

/// Runs the callbacks of tasks that were dropped before they had an outcome.
pub trait DoneQueue: Send + Sync {
    /// Queues `callback` on the state machine (FSM) worker, after the work that is already queued.
    fn enqueue(&self, callback: Callback, outcome: Outcome);
}

/// The receiver of an outcome.
pub enum Callback {
    /// A closure passed to `Task::done`.
    Closure(Box<dyn FnOnce(Outcome) + Send>),
    /// The channel of a `Proposal` future.
    Channel(oneshot::Sender<Outcome>),
}

impl Callback {
    /// Delivers `outcome` on the current thread. A closure is application code, which may block or
    /// panic.
    #[inline]
    pub fn run(self, outcome: Outcome) {
        match self {
            Self::Closure(callback) => callback(outcome),
            // The caller may have dropped its future, which does not cancel the task.
            Self::Channel(sender) => drop(sender.send(outcome)),
        }
    }
}

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closure(_) => "Closure",
            Self::Channel(_) => "Channel",
        })
    }
}

/// A completion callback that runs exactly once.
///
/// If a `Done` is dropped after a node has accepted its task, the callback runs on the state
/// machine worker with [`Outcome::Unknown`].
pub struct Done {
    callback: Option<Callback>,
    queue: Option<Arc<dyn DoneQueue>>,
}

impl Done {
    /// Creates a completion that calls `callback`. If it is dropped before its task is accepted,
    /// the callback does not run.
    pub fn new(callback: impl FnOnce(Outcome) + Send + 'static) -> Self {
        Self { callback: Some(Callback::Closure(Box::new(callback))), queue: None }
    }

    /// Creates a completion that sends the outcome to a channel, which needs no boxed closure.
    #[inline]
    pub fn from_sender(sender: oneshot::Sender<Outcome>) -> Self {
        Self { callback: Some(Callback::Channel(sender)), queue: None }
    }

    /// Marks the task as accepted. From now on, the callback runs even if `self` is dropped.
    #[inline]
    pub fn mark_accepted(&mut self, queue: &Arc<dyn DoneQueue>) {
        self.queue = Some(Arc::clone(queue));
    }

    /// Runs the callback on the current thread.
    #[inline]
    pub fn run(mut self, outcome: Outcome) {
        if let Some(callback) = self.callback.take() {
            callback.run(outcome);
        }
    }
}

impl Drop for Done {
    #[inline]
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
pub type ReadResult = Result<LogIndex, Status>;

/// A pending read. It counts against the node's limit on pending reads until it is completed or
/// dropped.
pub struct Reader {
    sender: oneshot::Sender<ReadResult>,
    option: ReadOnlyOption,
    _permit: Permit,
}

/// One unit of the limit on pending reads, released on drop.
struct Permit(Arc<AtomicUsize>);

impl Reader {
    /// Creates a read and counts it in `pending`.
    ///
    /// # Errors
    ///
    /// Returns `sender` if `max_pending` reads are already pending.
    #[inline]
    pub fn new(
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
    #[inline]
    pub fn complete(self, result: ReadResult) {
        drop(self.sender.send(result));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reader")
    }
}

impl Drop for Permit {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
