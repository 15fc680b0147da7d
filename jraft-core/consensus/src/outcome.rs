//! [`Outcome`], the result of a task: committed, rejected or unknown.

use std::any::Any;
use std::fmt;

use jraft_spi::{LogId, Status};

use crate::rejection::Rejection;

/// The outcome of a `Task`.
///
/// This enum is deliberately exhaustive: callers must handle all three cases.
#[derive(Debug)]
#[doc(alias("Closure", "TaskClosure"))]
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
    #[inline]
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

/// The value that the state machine passed to `Entry::reply`, if any.
#[derive(Default)]
pub struct Reply(pub(crate) Option<Box<dyn Any + Send>>);

impl Reply {
    /// Takes the reply. Returns `None` if there is none, it was already taken, or it is not a `T`.
    pub fn take<T: 'static>(&mut self) -> Option<T> {
        match self.0.take()?.downcast() {
            Ok(value) => Some(*value),
            Err(value_of_other_type) => {
                self.0 = Some(value_of_other_type);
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
