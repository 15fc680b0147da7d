//! A command under way, from any member.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::command_result::{Answer, Ending};
use super::forward::route;
#[cfg(feature = "sim")]
use super::interceptor::Tell;
use super::member::Member;
use super::versions::Needs;
use crate::closure::{Outcome, Rejection};
use crate::node::{ProposeError, Submitted};
use crate::sync::atomic::{AtomicBool, Ordering};

/// A command under way. See [`RawHandle::propose`](super::RawHandle::propose).
#[must_use = "dropping it loses the result of the command"]
#[derive(Debug)]
pub struct RawProposal(Delivery);

impl RawProposal {
    pub(super) const fn new(delivery: Delivery) -> Self {
        Self(delivery)
    }

    /// The reply, and the index of the entry: who has read that far sees the command.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn with_index(self) -> Result<(Bytes, LogIndex), ProposeError> {
        self.0.await.map(|Answer { at, reply }| (reply, at))
    }
}

impl Future for RawProposal {
    type Output = Result<Bytes, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|answer| answer.map(|Answer { reply, .. }| reply))
    }
}

/// A command in its envelope, on its way into the log and back.
pub(crate) struct Delivery {
    state: State,
    needs: Needs,
    member: Member,
}

enum State {
    /// Proposed here. Refused, it goes to the leader.
    Here(Submitted, Bytes),
    There(Routed),
    Refused(Rejection),
}

/// On its way to the leader.
struct Routed {
    answer: oneshot::Receiver<Result<Answer, ProposeError>>,
    /// Whether somebody may be about to write it.
    sent: Arc<AtomicBool>,
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Delivery({:?})", self.member.node)
    }
}

impl Delivery {
    pub(super) fn start(member: Member, command: Bytes, needs: Needs) -> Self {
        let node = &member.node;
        let state = if let Err(why) = node.inner().check_size(&command) {
            State::Refused(why)
        } else if node.is_leader() && needs.check(&member).is_ok() {
            let told = member.routing.clock.tell(node, command.clone());
            State::Here(node.submit(told), command)
        } else {
            State::There(forward(&member, command, needs))
        };
        Self { state, needs, member }
    }

    #[cfg(feature = "app")]
    pub(super) const fn refused(member: Member, why: Rejection) -> Self {
        Self { state: State::Refused(why), needs: Needs::new(1, None), member }
    }

    /// An escort has the command, and tells what became of it.
    #[cfg(feature = "sim")]
    pub(super) fn escorted(member: Member) -> (Self, Tell) {
        let (sender, answer) = oneshot::channel();
        let state = State::There(Routed { answer, sent: Arc::new(AtomicBool::new(true)) });
        let tell: Tell = Box::new(move |told| {
            // The client may have dropped its future.
            drop(sender.send(told.map(|(reply, at)| Answer { at, reply })));
        });
        (Self { state, needs: Needs::new(1, None), member }, tell)
    }

    /// The task that had the command is gone.
    fn loop_ended(&self, sent: bool) -> ProposeError {
        let text = "the node's loop has ended";
        if sent {
            return ProposeError::Unknown { status: Status::new(RaftError::ESHUTDOWN, text) };
        }
        let status = Status::new(RaftError::ENODESHUTDOWN, text);
        ProposeError::Rejected(self.member.node.inner().refusal(status))
    }
}

fn forward(member: &Member, command: Bytes, needs: Needs) -> Routed {
    let (sender, answer) = oneshot::channel();
    let sent = Arc::new(AtomicBool::new(false));
    let routed = Routed { answer, sent: Arc::clone(&sent) };
    let env = member.node.inner().env.clone();
    let member = member.clone();
    env.spawn_on_loop("routed proposal", async move {
        // The caller may have dropped its future; the command goes on.
        drop(sender.send(route(member, command, needs, sent).await));
    });
    routed
}

impl Future for Delivery {
    type Output = Result<Answer, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(self.poll_answer(context));
        if let Ok(Answer { at, .. }) = answer {
            self.member.routing.answer(at);
        }
        Poll::Ready(answer)
    }
}

impl Delivery {
    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Result<Answer, ProposeError>> {
        loop {
            match &mut self.state {
                State::Here(submitted, command) => {
                    match ready!(Pin::new(submitted).poll(context)) {
                        Outcome::Rejected(why) if is_final(&why) => {
                            return Poll::Ready(Err(ProposeError::Rejected(why)));
                        }
                        Outcome::Rejected(_) => {
                            let command = command.clone();
                            self.state = State::There(forward(&self.member, command, self.needs));
                        }
                        outcome => {
                            let refused = |status| self.member.node.inner().refusal(status);
                            return Poll::Ready(Ending::of(outcome).into_result(refused));
                        }
                    }
                }
                State::There(Routed { answer, sent }) => {
                    let answer = ready!(Pin::new(answer).poll(context));
                    let sent = sent.load(Ordering::Acquire);
                    return Poll::Ready(answer.unwrap_or_else(|_| Err(self.loop_ended(sent))));
                }
                State::Refused(why) => {
                    return Poll::Ready(Err(ProposeError::Rejected(why.clone())));
                }
            }
        }
    }
}

/// Refused for a reason that another member would name, too.
const fn is_final(why: &Rejection) -> bool {
    matches!(why, Rejection::TooLarge(_) | Rejection::Invalid(_) | Rejection::ShuttingDown(_))
}
