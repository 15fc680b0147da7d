//! The handle for proposing raw byte commands in a forwarding group.

use std::fmt;
#[cfg(feature = "sim")]
use std::sync::Arc;

use jraft_spi::{ApplyTaskMode, RaftError, Status, env::MonoTime};

use super::dedup::owner::Owner;
use super::dedup::request_id::RequestId;
use super::envelope::{self, RequestKey};
#[cfg(feature = "sim")]
use super::interceptor::ClientInterceptor;
use super::member::Member;
use super::proposal::{RawProposal, ReplyFuture};
use crate::error::Rejection;
use crate::node::Node;

/// The lowest application version, which every member supports.
const INITIAL_APP_VERSION: u32 = 1;

/// Proposes commands to a [`ForwardingStateMachine`](crate::ForwardingStateMachine), on any member.
///
/// Cloning is cheap. Dropping a handle does not stop the node.
#[derive(Clone)]
pub struct RawHandle {
    member: Member,
    #[cfg(feature = "sim")]
    interceptor: Option<Arc<dyn ClientInterceptor>>,
}

impl fmt::Debug for RawHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RawHandle({:?})", self.member.node)
    }
}

impl RawHandle {
    pub(super) const fn new(member: Member) -> Self {
        Self {
            member,
            #[cfg(feature = "sim")]
            interceptor: None,
        }
    }

    /// Returns the underlying node. In a group that forwards proposals, [`Node::apply`] and
    /// [`Node::propose`] reject all tasks. Propose commands through this handle instead.
    pub const fn node(&self) -> &Node {
        &self.member.node
    }

    /// Proposes a command from any member. The returned future resolves to the state machine's
    /// reply.
    ///
    /// The command is queued before this method returns, and a follower forwards it to the leader.
    /// The commands of one member are applied in the order of the calls, also across leader
    /// changes, except for those that fail. Rejected commands are retried until
    /// `request_timeout_ms` expires. If the leader fails, this member determines from the log
    /// whether a command can still commit, and retries only if it cannot, so the command is applied
    /// at most once.
    ///
    /// The reply comes from this member's own state machine. Once the command is committed here, it
    /// waits for that state machine without a timeout.
    ///
    /// A member holds at most `disruptor_buffer_size` pending commands (default 16,384), and at
    /// most 64 MiB of them. Further commands are rejected immediately with
    /// [`Busy`](crate::Rejection::Busy). If `apply_task_mode` is `Blocking`, their futures wait for
    /// room instead, and keep their order.
    ///
    /// # Errors
    /// - [`Rejected`](crate::Error::Rejected): the command was not applied. The queue is
    ///   full (`EBUSY`), the timeout expired, or a retry cannot help: the command is too large or
    ///   malformed (`EINVAL`), or the node is shut down (`ENODESHUTDOWN`), has failed or halted, or
    ///   is [not a member](crate::Rejection::NotMember).
    /// - [`Unknown`](crate::Error::Unknown): the command may have been applied. This node
    ///   stopped, its state machine [halted](crate::status::NodeStatus::halted), it installed a
    ///   snapshot that may include the command, or it could not reach a quorum before the timeout.
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable): the command was applied, but its
    ///   reply is not of type `Bytes`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the command only if it still waits for room in the queue.
    pub fn propose(&self, command: impl AsRef<[u8]>) -> RawProposal {
        self.send(None, command.as_ref(), INITIAL_APP_VERSION)
    }

    /// Proposes a command with an idempotency key.
    ///
    /// The command is applied at most once. A retry with the same `id`, on any member and after any
    /// restart, returns the original reply. The group keeps an ID for ten minutes from its creation
    /// time, unless 262,144 newer IDs arrive first, or the runtime of a member is
    /// [short of memory](crate::RuntimeBuilder::log_memory_bytes). It keeps replies of up to
    /// 64 KiB.
    ///
    /// # Errors
    /// In addition to the errors of [`propose`](Self::propose):
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable) with `ENOENT`: the command was
    ///   applied earlier, but its reply is no longer stored.
    /// - [`RequestIdReused`](crate::Rejection::RequestIdReused): a different command, or a
    ///   remote client with other certificate names, has used `id`. This one is not applied.
    /// - [`Unknown`](crate::Error::Unknown) with `ESTALE`: `id` is older than every ID that
    ///   the group keeps.
    /// - [`Rejected`](crate::Error::Rejected) with `EINVAL`: `id` is too far ahead of the
    ///   group time.
    pub fn propose_once(&self, id: RequestId, command: impl AsRef<[u8]>) -> RawProposal {
        self.send(Some(id), command.as_ref(), INITIAL_APP_VERSION)
    }

    fn send(&self, id: Option<RequestId>, command: &[u8], version: u32) -> RawProposal {
        let mut bytes = envelope::header(id.map(RequestKey::Id));
        bytes.extend_from_slice(command);
        RawProposal::new(self.submit_encoded(id, bytes, version))
    }

    /// Generates a request ID from this member's estimate of the group time.
    ///
    /// A member that is not ready may have no estimate yet, and then uses its wall clock.
    pub fn new_request_id(&self) -> RequestId {
        self.member.new_request_id()
    }

    /// Returns the highest application version that all members support, according to the log.
    pub(crate) fn common_version(&self) -> u32 {
        self.member.forwarding.recorded_app_version()
    }

    /// Submits a command that already starts with an envelope header. `id` is the request ID in
    /// that header, and `version` is the application version that the command requires.
    pub(crate) fn submit_encoded(
        &self,
        id: Option<RequestId>,
        command: Vec<u8>,
        version: u32,
    ) -> ReplyFuture {
        #[cfg(feature = "sim")]
        if let Some(interceptor) = &self.interceptor {
            let (reply_future, callback) = ReplyFuture::intercepted();
            interceptor.propose(
                id,
                &command[envelope::header(id.map(RequestKey::Id)).len()..],
                version,
                callback,
            );
            return reply_future;
        }
        // Only the simulator needs the ID.
        let _ = id;
        ReplyFuture::start(
            &self.member,
            command,
            version,
            self.node().options().apply_task_mode,
            None,
        )
    }

    /// Submits the encoded command of a remote client. It is retried only until `retry_until`.
    pub(crate) fn submit_remote(
        &self,
        key: RequestKey,
        owner: Owner,
        command: &[u8],
        retry_until: MonoTime,
    ) -> ReplyFuture {
        match (self.member.forwarding.app_info.required_version)(command) {
            Ok(version) => {
                let mut bytes = envelope::header_with_owner(Some(key), owner);
                bytes.extend_from_slice(command);
                // A client that retries could otherwise add blocked commands without limit.
                ReplyFuture::start(
                    &self.member,
                    bytes,
                    version,
                    ApplyTaskMode::NonBlocking,
                    Some(retry_until),
                )
            }
            Err(error) => {
                let message = format!("{} cannot decode the command: {error}", self.node().id());
                ReplyFuture::rejected(Rejection::Invalid(Status::new(RaftError::EINVAL, message)))
            }
        }
    }

    /// Returns a future that fails with `error`, for a command that was rejected before submission.
    pub(crate) fn reject(&self, error: Rejection) -> ReplyFuture {
        #[cfg(feature = "sim")]
        if let Some(interceptor) = &self.interceptor {
            interceptor.rejected(&error);
        }
        ReplyFuture::rejected(error)
    }
}

/// Hooks for the simulator.
#[cfg(feature = "sim")]
impl RawHandle {
    /// Returns a handle whose calls go through `interceptor`.
    #[must_use]
    pub fn with_interceptor(&self, interceptor: Arc<dyn ClientInterceptor>) -> Self {
        Self { member: self.member.clone(), interceptor: Some(interceptor) }
    }

    /// Moves this member's estimate of the group time forward to `time`, if it has an estimate.
    pub fn advance_group_time(&self, time: crate::GroupTime) {
        // No node is leader in term 0, so this report has no other effect.
        self.member.node.inner().report_log_time(jraft_spi::Term::ZERO, time);
    }

    /// Proposes a command that requires application version `version`. Behaves like
    /// [`propose_once`](Self::propose_once) if `id` is set, and like [`propose`](Self::propose)
    /// otherwise.
    pub fn propose_requiring_version(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
    ) -> RawProposal {
        self.send(id, command, version)
    }

    /// Reports the start of a read to the interceptor. Returns a callback to run when the read
    /// observes the state.
    pub(crate) fn begin_read(&self) -> impl FnOnce() + Send + use<> {
        let on_read = self.interceptor.as_ref().map(|interceptor| interceptor.read());
        move || on_read.into_iter().for_each(|on_read| on_read())
    }
}
