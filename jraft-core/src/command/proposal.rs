//! The futures of proposed commands, in a group whose members forward commands to the leader.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use jraft_consensus::Rejection;
use jraft_spi::{ApplyTaskMode, RaftError, Status};
use tokio::sync::oneshot;

use super::forward::queue::{Command, MAX_PENDING_BYTES, ProposeResult, Pushed};
#[cfg(feature = "sim")]
use super::interceptor::ProposalCallback;
use super::member::{ForwardingState, Member};
use super::remote_wait::RemoteWait;
use super::requirements::Requirements;
#[cfg(feature = "sim")]
use super::result::AppliedReply;
use crate::error::Error;
use crate::rejection;
use crate::worker::fsm::shutdown_status;

/// The future of a command in the queue of a member.
pub(crate) struct ReplyFuture {
    result: oneshot::Receiver<ProposeResult>,
    /// Set if the command had to wait for capacity.
    blocked_in: Option<BlockedIn>,
}

/// Where a command waits for capacity, so that dropping its future can withdraw it.
struct BlockedIn {
    forwarding: Arc<ForwardingState>,
    number: u64,
}

impl fmt::Debug for ReplyFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplyFuture")
    }
}

impl ReplyFuture {
    /// Queues a command, which must start with an [`envelope::header`](super::envelope::header).
    pub(super) fn start(
        member: &Member,
        envelope: Vec<u8>,
        requirements: Requirements,
        mode: ApplyTaskMode,
        remote_wait: Option<RemoteWait>,
    ) -> Self {
        let node = member.node.inner();
        let reject = |rejection: Rejection| {
            node.record_failed_command(&rejection.clone().into());
            Self::rejected(rejection)
        };
        if let Err(error) = node.check_size(&envelope) {
            return reject(error);
        }

        let (sender, result) = oneshot::channel();
        let mut command = Command::new(envelope, requirements, node.env.clock.now(), sender);
        command.retry_until = remote_wait.map(|wait| wait.retry_until);
        command.max_queue_time = remote_wait.map(|wait| wait.max_queue_time);
        match member.forwarding.queue.push(command, mode, node) {
            Pushed::Queued => Self { result, blocked_in: None },
            Pushed::Blocked(number) => {
                let forwarding = Arc::clone(&member.forwarding);
                Self { result, blocked_in: Some(BlockedIn { forwarding, number }) }
            }
            Pushed::Closed => reject(rejection::shutting_down()),
            Pushed::Full => {
                // Without a leader, the queue fills up under any load.
                if node.view.leader().is_some() {
                    member.forwarding.app_info.status.overload.record(&node.env);
                }
                reject(full_queue_rejection(member))
            }
            Pushed::Overloaded(pending) => {
                member.forwarding.app_info.status.overload.record(&node.env);
                reject(rejection::overloaded(member.node.id(), pending))
            }
        }
    }

    pub(crate) fn rejected(error: Rejection) -> Self {
        let (sender, result) = oneshot::channel();
        drop(sender.send(Err(Error::Rejected(error))));
        Self { result, blocked_in: None }
    }

    /// Returns a future and the callback that completes it. Used when the simulator intercepts a
    /// proposal instead of submitting it to the node.
    #[cfg(feature = "sim")]
    pub(super) fn intercepted() -> (Self, ProposalCallback) {
        let (sender, result) = oneshot::channel();
        let callback: ProposalCallback = Box::new(move |result| {
            // The client may have dropped its future.
            drop(sender.send(result.map(|(reply, index)| AppliedReply { index, reply })));
        });
        (Self { result, blocked_in: None }, callback)
    }
}

/// Returns the rejection for a full queue, which names the limits that apply.
fn full_queue_rejection(member: &Member) -> Rejection {
    let node = member.node.inner();
    let (max_bytes, origin) = match node.event_loop.limits.memory.share() {
        Some(share) if share < MAX_PENDING_BYTES => {
            (share, ", which is its share of the runtime's `log_memory_bytes`")
        }
        _ => (MAX_PENDING_BYTES, ""),
    };
    let message = format!(
        "{} has too many pending commands (limits: {} commands, which is option \
         `disruptor_buffer_size`, and {max_bytes} bytes{origin})",
        member.node.id(),
        node.options.raft.disruptor_buffer_size
    );
    Rejection::Busy(Status::new(RaftError::EBUSY, message))
}

impl Future for ReplyFuture {
    type Output = ProposeResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.result).poll(context));
        self.blocked_in = None;
        Poll::Ready(result.unwrap_or_else(|_| Err(Error::Unknown(shutdown_status()))))
    }
}

impl Drop for ReplyFuture {
    fn drop(&mut self) {
        if let Some(BlockedIn { forwarding, number }) = &self.blocked_in {
            forwarding.queue.cancel_if_blocked(*number);
        }
    }
}
