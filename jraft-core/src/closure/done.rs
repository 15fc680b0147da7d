//! The outcome of a task, and the completion callback that receives it.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use jraft_spi::{LogId, RaftError, Status};
use tokio::sync::oneshot;

use crate::error::Rejection;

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
