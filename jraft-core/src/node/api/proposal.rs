//! The future that a proposal returns, and its error type.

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

/// The error of a failed proposal. The variant indicates whether the command was applied.
///
/// `Debug` prints the same text as `Display`, so the error is readable when `main` returns it.
#[non_exhaustive]
#[derive(Clone, thiserror::Error)]
pub enum ProposeError {
    /// The command did not commit and never will. It is safe to retry.
    #[error("rejected: {0}")]
    Rejected(Rejection),
    /// The command may have been committed, or may commit later. Retry only with the same request
    /// ID, or if the command is idempotent.
    #[error("outcome unknown: {status}")]
    Unknown {
        /// Why the outcome is unknown. `ESTALE` means that the request ID is too old for the
        /// deduplication table.
        status: Status,
    },
    /// The command was applied, but the state machine set no reply of the expected type.
    #[error("committed at {at}, but without a reply of type {expected}")]
    NoReply {
        /// The ID of the command's log entry.
        at: LogId,
        /// The name of the expected type.
        expected: &'static str,
    },
    /// An earlier [`propose_once`](crate::task::RawHandle::propose_once) with this request ID was
    /// applied, but its reply is no longer stored. After a crash, a state machine on disk has the
    /// recent replies only if it implements
    /// [`stored_reply`](crate::ForwardingStateMachine::stored_reply).
    #[error("already applied at index {at}, but the reply was evicted")]
    ReplyEvicted {
        /// The index at which the command was applied.
        at: LogIndex,
    },
    /// The request ID was already used for a different command. This command was not applied.
    ///
    /// Commands are compared by their encoding. An equal command therefore counts as different if
    /// it contains a `HashMap`, or if a new version of the application encodes it differently.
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
        /// `EINTERNAL`, with a message that describes the encoding or decoding error.
        status: Status,
    },
}

impl fmt::Debug for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ProposeError {
    /// Returns `true` for [`Rejected`](Self::Rejected), which is always safe to retry.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }

    /// Returns a suitable HTTP status code.
    ///
    /// | status | meaning | should the client retry? |
    /// | ------ | ------- | ------------------------ |
    /// | 400, 413 | not applied: invalid, too large, or the request ID was reused | no |
    /// | 409 | outcome unknown: the request ID is too old | no |
    /// | 500 | applied, but the reply is unavailable | no |
    /// | 503 | not applied | yes |
    /// | 504 | outcome unknown | with the same request ID |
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

/// Lets a function that both reads and proposes use one error type.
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

/// The future returned by [`Node::propose`](crate::Node::propose). Resolves to the state machine's
/// reply.
#[must_use = "dropping a proposal discards its result, and cancels it if it is not queued yet"]
#[derive(Debug)]
pub struct Proposal<R> {
    outcome_future: OutcomeFuture,
    reply: PhantomData<fn() -> R>,
}

impl<R: Send + 'static> Proposal<R> {
    pub(crate) const fn new(outcome_future: OutcomeFuture) -> Self {
        Self { outcome_future, reply: PhantomData }
    }
}

impl<R: Send + 'static> Future for Proposal<R> {
    type Output = Result<R, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(Pin::new(&mut self.outcome_future).poll(context));
        Poll::Ready(match outcome {
            Outcome::Committed(mut committed) => {
                let id = committed.id;
                let expected = std::any::type_name::<R>();
                let reply = committed.reply.take::<R>().or_else(unit_reply);
                reply.ok_or(ProposeError::NoReply { at: id, expected })
            }
            Outcome::Rejected(reason) => Err(ProposeError::Rejected(reason)),
            Outcome::Unknown(status) => Err(ProposeError::Unknown { status }),
        })
    }
}

/// Returns `Some(())` if `R` is `()`. A caller that expects `()` ignores the reply, so its proposal
/// succeeds even if the reply is missing or has another type.
fn unit_reply<R: 'static>() -> Option<R> {
    if TypeId::of::<R>() != TypeId::of::<()>() {
        return None;
    }
    let unit: Box<dyn std::any::Any> = Box::new(());
    unit.downcast::<R>().ok().map(|unit| *unit)
}

/// A future for the [`Outcome`] of a task.
#[derive(Debug)]
pub(crate) struct OutcomeFuture {
    state: SubmitState,
    node: Arc<NodeImpl>,
}

#[derive(Debug)]
enum SubmitState {
    /// The proposal queue is full, and the proposal waits for capacity instead of being rejected.
    /// `waiter_id` identifies this future's waker in the queue.
    Waiting {
        task: Option<Task>,
        receiver: oneshot::Receiver<Outcome>,
        waiter_id: u64,
    },
    Queued(oneshot::Receiver<Outcome>),
    /// Rejected without being queued.
    Rejected(Option<Rejection>),
}

impl OutcomeFuture {
    pub(crate) const fn queued(node: Arc<NodeImpl>, receiver: oneshot::Receiver<Outcome>) -> Self {
        Self { state: SubmitState::Queued(receiver), node }
    }

    pub(crate) const fn rejected(node: Arc<NodeImpl>, reason: Rejection) -> Self {
        Self { state: SubmitState::Rejected(Some(reason)), node }
    }

    pub(crate) fn waiting_for_capacity(
        node: Arc<NodeImpl>,
        task: Task,
        receiver: oneshot::Receiver<Outcome>,
    ) -> Self {
        let waiter_id = node.proposals.new_waiter_id();
        let state = SubmitState::Waiting { task: Some(task), receiver, waiter_id };
        Self { state, node }
    }
}

impl Future for OutcomeFuture {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            let this = &mut *self;
            match &mut this.state {
                SubmitState::Rejected(reason) => {
                    let reason = reason.take().expect("future polled after completion");
                    return Poll::Ready(Outcome::Rejected(reason));
                }
                SubmitState::Queued(receiver) => {
                    let outcome = ready!(Pin::new(receiver).poll(context));
                    return Poll::Ready(outcome.unwrap_or_else(|_| {
                        let text = "the node has shut down";
                        Outcome::Unknown(Status::new(RaftError::ESHUTDOWN, text))
                    }));
                }
                SubmitState::Waiting { task, receiver, waiter_id } => {
                    let Some(retried_task) = task.take() else { return Poll::Pending };
                    match this
                        .node
                        .enqueue_task(retried_task, &WhenFull::Wake(*waiter_id, context.waker()))
                    {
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

impl Drop for OutcomeFuture {
    /// Removes the waker of a proposal that is still waiting for queue capacity.
    fn drop(&mut self) {
        if let SubmitState::Waiting { waiter_id, .. } = self.state {
            self.node.proposals.remove_waiter(waiter_id);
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
        let status = crate::worker::fsm::replaced_by_snapshot_status();
        assert_eq!(ProposeError::Unknown { status }.http_status(), 504, "a retry can succeed");
    }
}
