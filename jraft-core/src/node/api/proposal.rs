//! `Proposal`: a task as a future.

use std::any::TypeId;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use jraft_spi::{LogId, LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use crate::closure::{Outcome, Rejection, Task};
use crate::node::node_impl::NodeImpl;
use crate::node::proposal_queue::WhenFull;

/// Why a proposal brought no reply.
///
/// `Debug` writes the same sentence as `Display`: a `main` that returns this error prints it so.
#[non_exhaustive]
#[derive(Clone, thiserror::Error)]
pub enum ProposeError {
    /// Certainly not written: safe to try again.
    #[error("refused: {0}")]
    Rejected(Rejection),
    /// Perhaps written.
    #[error("outcome unknown: {status}")]
    Unknown {
        /// Why.
        status: Status,
    },
    /// Committed and applied, but the state machine gave no reply of the wanted type.
    #[error("committed at {at}, but without a reply of type {expected}")]
    NoReply {
        /// Where it stands in the log.
        at: LogId,
        /// The type that was asked for.
        expected: &'static str,
    },
    /// The request was carried out before, and its reply is not kept any more
    /// ([`propose_once`](crate::task::RawHandle::propose_once)).
    #[error("committed at {at} before; its reply is not kept any more")]
    ReplyEvicted {
        /// The index of its entry.
        at: LogIndex,
    },
    /// The request ID was already used for a different command. This command was not applied.
    ///
    /// The same command also counts as different if a new version of the application encodes it
    /// differently.
    #[error(
        "request ID already used for a different command at index {at}; each command needs its own ID"
    )]
    RequestIdReused {
        /// The index of the command that first used the ID.
        at: LogIndex,
    },
    /// The command was applied, but its reply could not be encoded or decoded. Do not retry it.
    #[error("applied at index {at}, but {}", status.message())]
    InvalidReply {
        /// The index of the command.
        at: LogIndex,
        /// `EINTERNAL`, with a message that says what is wrong with the reply.
        status: Status,
    },
}

impl fmt::Debug for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ProposeError {
    /// Whether the proposal was certainly not written, so that it may be repeated blindly.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }

    /// What an HTTP service answers.
    ///
    /// | status | what happened | its client |
    /// | ------ | ------------- | ---------- |
    /// | 400, 413 | nothing: the request is wrong, or its id belongs to another one | must not repeat it |
    /// | 409 | its id is so old that nobody knows what happened | must not repeat it |
    /// | 500 | it was carried out, and the reply is lost | need not repeat it |
    /// | 503 | nothing | may repeat it |
    /// | 504 | perhaps it was carried out | may repeat it with the same id ([`propose_once`](crate::AppHandle::propose_once)) |
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Rejected(reason) => reason.http_status(),
            Self::RequestIdReused { .. } => 400,
            Self::Unknown { status } if status.is(RaftError::ESTALE) => 409,
            Self::Unknown { .. } => 504,
            Self::NoReply { .. } | Self::ReplyEvicted { .. } | Self::InvalidReply { .. } => 500,
        }
    }
}

/// Reads are refused or answered. So one error is enough for a function that reads and proposes.
impl From<Rejection> for ProposeError {
    fn from(reason: Rejection) -> Self {
        Self::Rejected(reason)
    }
}

impl From<ProposeError> for Status {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(reason) => reason.into(),
            ProposeError::Unknown { status } => status,
            ProposeError::RequestIdReused { .. } => Self::new(RaftError::EINVAL, error.to_string()),
            ProposeError::NoReply { .. }
            | ProposeError::ReplyEvicted { .. }
            | ProposeError::InvalidReply { .. } => {
                Self::new(RaftError::EINTERNAL, error.to_string())
            }
        }
    }
}

/// A proposal under way, made by [`Node::propose`](crate::node::Node::propose), which says when it is queued and what dropping it means.
#[must_use = "dropping a proposal loses its result, and withdraws it if it still waits for room"]
#[derive(Debug)]
pub struct Proposal<R> {
    submitted: Submitted,
    reply: PhantomData<fn() -> R>,
}

impl<R: Send + 'static> Proposal<R> {
    pub(crate) const fn new(submitted: Submitted) -> Self {
        Self { submitted, reply: PhantomData }
    }
}

impl<R: Send + 'static> Future for Proposal<R> {
    type Output = Result<R, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(Pin::new(&mut self.submitted).poll(context));
        Poll::Ready(match outcome {
            Outcome::Committed(mut committed) => {
                let at = committed.id;
                let expected = std::any::type_name::<R>();
                let reply = committed.reply.take::<R>().or_else(unit);
                reply.ok_or(ProposeError::NoReply { at, expected })
            }
            Outcome::Rejected(reason) => Err(ProposeError::Rejected(reason)),
            Outcome::Unknown(status) => Err(ProposeError::Unknown { status }),
        })
    }
}

/// `R = ()` accepts any reply, and none.
fn unit<R: 'static>() -> Option<R> {
    if TypeId::of::<R>() != TypeId::of::<()>() {
        return None;
    }
    let unit: Box<dyn std::any::Any> = Box::new(());
    unit.downcast::<R>().ok().map(|unit| *unit)
}

/// A task under way, whatever it brings.
#[derive(Debug)]
pub(crate) struct Submitted {
    state: SubmitState,
    node: Arc<NodeImpl>,
}

#[derive(Debug)]
enum SubmitState {
    /// Blocking mode, and the queue is full: waits for room under this number.
    Waiting { task: Option<Task>, receiver: oneshot::Receiver<Outcome>, waiter_id: u64 },
    /// Taken in.
    Queued(oneshot::Receiver<Outcome>),
    /// Refused at once.
    Rejected(Option<Rejection>),
}

impl Submitted {
    pub(crate) const fn queued(node: Arc<NodeImpl>, receiver: oneshot::Receiver<Outcome>) -> Self {
        Self { state: SubmitState::Queued(receiver), node }
    }

    pub(crate) const fn rejected(node: Arc<NodeImpl>, reason: Rejection) -> Self {
        Self { state: SubmitState::Rejected(Some(reason)), node }
    }

    pub(crate) fn waiting(
        node: Arc<NodeImpl>,
        task: Task,
        receiver: oneshot::Receiver<Outcome>,
    ) -> Self {
        let waiter_id = node.proposals.number_future();
        let state = SubmitState::Waiting { task: Some(task), receiver, waiter_id };
        Self { state, node }
    }
}

impl Future for Submitted {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            let this = &mut *self;
            match &mut this.state {
                SubmitState::Rejected(reason) => {
                    let reason = reason.take().expect("a future is not polled after its end");
                    return Poll::Ready(Outcome::Rejected(reason));
                }
                SubmitState::Queued(receiver) => {
                    let outcome = ready!(Pin::new(receiver).poll(context));
                    return Poll::Ready(outcome.unwrap_or_else(|_| {
                        let text = "the node is gone";
                        Outcome::Unknown(Status::new(RaftError::ESHUTDOWN, text))
                    }));
                }
                SubmitState::Waiting { task, receiver, waiter_id } => {
                    let Some(waiting) = task.take() else { return Poll::Pending };
                    match this.node.push(waiting, &WhenFull::Wake(*waiter_id, context.waker())) {
                        Ok(()) => {
                            let (_, unused) = oneshot::channel();
                            this.state = SubmitState::Queued(std::mem::replace(receiver, unused));
                        }
                        Err(rejected) if matches!(rejected.reason, Rejection::Busy(_)) => {
                            *task = Some(*rejected.task);
                            return Poll::Pending;
                        }
                        Err(rejected) => this.state = SubmitState::Rejected(Some(rejected.reason)),
                    }
                }
            }
        }
    }
}

impl Drop for Submitted {
    /// Given up while it waits for room, it must not leave its waker behind.
    fn drop(&mut self) {
        if let SubmitState::Waiting { waiter_id, .. } = self.state {
            self.node.proposals.forget_future(waiter_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_errors_to_http_status() {
        let unknown = |error| ProposeError::Unknown { status: Status::new(error, "") };
        let errors = [RaftError::EINTERNAL, RaftError::ESTALE, RaftError::ETIMEDOUT].map(unknown);
        assert_eq!(errors.map(|error| error.http_status()), [504, 409, 504]);
        assert_eq!(ProposeError::RequestIdReused { at: LogIndex(1) }.http_status(), 400);
        let evicted = ProposeError::ReplyEvicted { at: LogIndex(1) };
        assert_eq!(evicted.http_status(), 500);
    }
}
