//! The future that a proposal returns.

use std::any::TypeId;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use jraft_consensus::{Outcome, Rejection};
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use crate::error::Error;
use crate::node::node_impl::NodeImpl;
use crate::node::proposal_queue::WhenFull;
use crate::tasks::Task;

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
    type Output = Result<R, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(Pin::new(&mut self.outcome_future).poll(context));
        Poll::Ready(match outcome {
            Outcome::Committed(mut committed) => {
                let reply = committed.reply.take::<R>().or_else(unit_reply);
                reply.ok_or_else(|| missing_reply_error::<R>(committed.id.index))
            }
            Outcome::Rejected(reason) => Err(Error::Rejected(reason)),
            Outcome::Unknown(status) => Err(Error::Unknown(status)),
        })
    }
}

fn missing_reply_error<R>(index: LogIndex) -> Error {
    let message = match std::any::type_name::<R>() {
        // The compiler infers this type if the caller discards the reply.
        "!" => {
            "the type of its reply was not stated: write `propose::<()>` to ignore it".to_owned()
        }
        name => format!("without a reply of type {name}"),
    };
    Error::ReplyUnavailable { index, reason: Status::new(RaftError::EINTERNAL, message) }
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
            let Self { state, node } = &mut *self;
            match state {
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
                    let when_full =
                        WhenFull::Wake { waiter_id: *waiter_id, waker: context.waker() };
                    match node.enqueue_task(retried_task, &when_full) {
                        Ok(()) => {
                            let (_, unused) = oneshot::channel();
                            *state = SubmitState::Queued(std::mem::replace(receiver, unused));
                        }
                        Err(rejected) if matches!(rejected.reason, Rejection::Busy(_)) => {
                            *task = Some(rejected.into_task());
                            return Poll::Pending;
                        }
                        Err(rejected) => *state = SubmitState::Rejected(Some(rejected.reason)),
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
