//! The handle that submits encoded commands to a forwarding group.

use std::fmt;
#[cfg(feature = "sim")]
use std::sync::Arc;

use jraft_consensus::Rejection;
use jraft_spi::{ApplyTaskMode, env::MonoTime};

use super::dedup::owner::Owner;
use super::dedup::request_id::RequestId;
use super::envelope::{self, RequestKey};
#[cfg(feature = "sim")]
use super::interceptor::ClientInterceptor;
use super::member::Member;
use super::proposal::ReplyFuture;
use super::remote_wait::RemoteWait;
use super::requirements::Requirements;
use super::versions;
use crate::node::Node;

/// The part of an `AppHandle` that does not depend on the application's types.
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

    /// Returns whether this member has rejected a command because of an overload since `time`.
    pub(crate) fn has_shed_since(&self, time: MonoTime) -> bool {
        self.member.forwarding.queue.has_shed_since(time)
    }

    /// Waits until this member's database has a schema, which a new group gets from its log.
    pub(crate) async fn wait_for_schema(&self) -> Result<(), Rejection> {
        if !self.member.forwarding.awaits_first_migration() {
            return Ok(());
        }
        let member = self.member.clone();
        self.node().inner().run_on_event_loop(versions::wait_for_schema(member)).await
    }

    /// Submits a command that already starts with an envelope header. `id` is the request ID in
    /// that header.
    pub(crate) fn submit_encoded(
        &self,
        id: Option<RequestId>,
        command: Vec<u8>,
        requirements: Requirements,
    ) -> ReplyFuture {
        #[cfg(feature = "sim")]
        if let Some(interceptor) = &self.interceptor {
            let (reply_future, callback) = ReplyFuture::intercepted();
            interceptor.propose(
                id,
                &command[envelope::header(id.map(RequestKey::Id)).len()..],
                requirements.version,
                callback,
            );
            return reply_future;
        }
        // Only the simulator needs the ID.
        let _ = id;
        ReplyFuture::start(
            &self.member,
            command,
            requirements,
            self.node().options().apply_task_mode,
            None,
        )
    }

    /// Submits the encoded command of a remote client.
    pub(crate) fn submit_remote(
        &self,
        key: RequestKey,
        owner: Owner,
        command: &[u8],
        requirements: Requirements,
        wait: RemoteWait,
    ) -> ReplyFuture {
        let mut bytes = envelope::header_with_owner(Some(key), owner);
        bytes.extend_from_slice(command);
        // A client that retries could otherwise add blocked commands without limit.
        let mode = ApplyTaskMode::NonBlocking;
        ReplyFuture::start(&self.member, bytes, requirements, mode, Some(wait))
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
    /// Returns what an encoded command requires, or why it cannot be decoded.
    pub(crate) fn requirements(&self, command: &[u8]) -> Result<Requirements, String> {
        (self.member.forwarding.app_info.requirements)(command)
    }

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

    /// Reports the start of a read to the interceptor. Returns a callback to run when the read
    /// observes the state.
    pub(crate) fn begin_read(&self) -> impl FnOnce() + Send + use<> {
        let on_read = self.interceptor.as_ref().map(|interceptor| interceptor.read());
        move || {
            if let Some(on_read) = on_read {
                on_read();
            }
        }
    }
}
