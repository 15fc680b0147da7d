//! The futures of proposed commands, in a group whose members forward commands to the leader.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::command_result::{AppliedReply, CommandResult};
use super::envelope;
use super::forward::forward_with_retry;
#[cfg(feature = "sim")]
use super::interceptor::ProposalCallback;
use super::member::Member;
use super::versions::Requirements;
use crate::closure::{Outcome, Rejection};
use crate::node::{OutcomeFuture, ProposeError};
use crate::sync::atomic::{AtomicBool, Ordering};

/// The future of a proposed command. See [`RawHandle::propose`](super::RawHandle::propose).
#[must_use = "dropping the future loses the result of the command"]
#[derive(Debug)]
pub struct RawProposal(ReplyFuture);

impl RawProposal {
    pub(super) const fn new(reply_future: ReplyFuture) -> Self {
        Self(reply_future)
    }

    /// Waits for the reply and also returns the command's log index. The effect of the command is
    /// visible on every member that has applied this index.
    ///
    /// # Errors
    /// Returns the [`ProposeError`] described at [`RawHandle::propose`](super::RawHandle::propose).
    pub async fn with_index(self) -> Result<(Bytes, LogIndex), ProposeError> {
        self.0.await.map(|AppliedReply { index, reply }| (reply, index))
    }
}

impl Future for RawProposal {
    type Output = Result<Bytes, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|response| response.map(|AppliedReply { reply, .. }| reply))
    }
}

/// The future of a command that is already wrapped in its [`envelope`], the header that this
/// library adds. The command is either submitted to the local node or forwarded to the leader.
pub(crate) struct ReplyFuture {
    state: State,
    /// The versions that the group must support before the command may be appended.
    requirements: Requirements,
    member: Member,
}

enum State {
    /// Submitted to the local node. The command is kept so that it can still be forwarded if the
    /// local node rejects it, for example after losing leadership.
    Local(OutcomeFuture, Bytes),
    Remote(Forwarded),
    Rejected(Rejection),
}

/// A command that a background task is forwarding.
struct Forwarded {
    response: oneshot::Receiver<Result<AppliedReply, ProposeError>>,
    /// Whether the command may have reached a leader, and so may be committed. If the background
    /// task is dropped, this flag decides what the caller gets: an unknown outcome if it is set,
    /// and a rejection otherwise.
    may_commit: Arc<AtomicBool>,
}

impl fmt::Debug for ReplyFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplyFuture({:?})", self.member.node)
    }
}

impl ReplyFuture {
    /// Submits `command`, which must start with an [`envelope::proposal_header`].
    pub(super) fn start(member: Member, mut command: Vec<u8>, requirements: Requirements) -> Self {
        let node = &member.node;
        let state = if let Err(error) = node.inner().check_size(&command) {
            State::Rejected(error)
        } else if node.is_leader() && requirements.check(&member).is_ok() {
            let command = match member.forwarding.clock.group_time(node) {
                Some(time) => {
                    envelope::set_time(&mut command, time);
                    command.into()
                }
                None => envelope::without_time(command),
            };
            State::Local(node.submit(Bytes::clone(&command)), command)
        } else {
            State::Remote(spawn_forwarding(&member, envelope::without_time(command), requirements))
        };
        Self { state, requirements, member }
    }

    #[cfg(feature = "app")]
    pub(super) const fn rejected(member: Member, error: Rejection) -> Self {
        // The requirements are a placeholder: they are never checked in this state.
        Self { state: State::Rejected(error), requirements: Requirements::new(1, None), member }
    }

    /// Returns a future and the callback that completes it. Used when the simulator intercepts a
    /// proposal instead of submitting it to the node.
    #[cfg(feature = "sim")]
    pub(super) fn intercepted(member: Member) -> (Self, ProposalCallback) {
        let (sender, response) = oneshot::channel();
        let state =
            State::Remote(Forwarded { response, may_commit: Arc::new(AtomicBool::new(true)) });
        let callback: ProposalCallback = Box::new(move |result| {
            // The client may have dropped its future.
            drop(sender.send(result.map(|(reply, index)| AppliedReply { index, reply })));
        });
        // The requirements are a placeholder: they are never checked in this state.
        (Self { state, requirements: Requirements::new(1, None), member }, callback)
    }

    /// Returns the error for a command whose forwarding task was dropped because the node's event
    /// loop stopped.
    fn loop_stopped_error(&self, may_commit: bool) -> ProposeError {
        let message = "the node's event loop has stopped";
        if may_commit {
            return ProposeError::Unknown { status: Status::new(RaftError::ESHUTDOWN, message) };
        }
        let status = Status::new(RaftError::ENODESHUTDOWN, message);
        ProposeError::Rejected(self.member.node.inner().rejection(status))
    }
}

fn spawn_forwarding(member: &Member, command: Bytes, requirements: Requirements) -> Forwarded {
    let (sender, response) = oneshot::channel();
    let may_commit = Arc::new(AtomicBool::new(false));
    let forwarded = Forwarded { response, may_commit: Arc::clone(&may_commit) };
    let env = member.node.inner().env.clone();
    let member = member.clone();
    env.spawn_on_loop("forwarded proposal", async move {
        // The command proceeds even if the caller has dropped its future.
        drop(sender.send(forward_with_retry(member, command, requirements, may_commit).await));
    });
    forwarded
}

impl Future for ReplyFuture {
    type Output = Result<AppliedReply, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        loop {
            match &mut this.state {
                State::Local(submitted, command) => {
                    match ready!(Pin::new(submitted).poll(context)) {
                        Outcome::Rejected(error) if is_final(&error) => {
                            return Poll::Ready(Err(ProposeError::Rejected(error)));
                        }
                        Outcome::Rejected(_) => {
                            let command = envelope::without_time(command.to_vec());
                            this.state = State::Remote(spawn_forwarding(
                                &this.member,
                                command,
                                this.requirements,
                            ));
                        }
                        outcome => {
                            let to_rejection = |status| this.member.node.inner().rejection(status);
                            return Poll::Ready(
                                CommandResult::from_outcome(outcome).into_result(to_rejection),
                            );
                        }
                    }
                }
                State::Remote(Forwarded { response, may_commit }) => {
                    let response = ready!(Pin::new(response).poll(context));
                    let may_commit = may_commit.load(Ordering::Acquire);
                    return Poll::Ready(
                        response.unwrap_or_else(|_| Err(this.loop_stopped_error(may_commit))),
                    );
                }
                State::Rejected(error) => {
                    return Poll::Ready(Err(ProposeError::Rejected(error.clone())));
                }
            }
        }
    }
}

/// Returns whether a rejection by the local node is final, so that the command is not forwarded.
const fn is_final(error: &Rejection) -> bool {
    matches!(error, Rejection::TooLarge(_) | Rejection::Invalid(_) | Rejection::ShuttingDown(_))
}
