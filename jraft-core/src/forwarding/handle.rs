//! `RawHandle`: commands for a routed `StateMachine`, on any member.

use std::fmt;
#[cfg(feature = "sim")]
use std::sync::Arc;

#[cfg(feature = "app")]
use jraft_spi::LogIndex;

use super::envelope;
#[cfg(feature = "sim")]
use super::interceptor::ClientInterceptor;
use super::member::Member;
use super::proposal::{Delivery, RawProposal};
use super::request_id::RequestId;
use super::versions::Requirements;
#[cfg(feature = "app")]
use crate::closure::Rejection;
use crate::node::Node;

/// Proposes to a [`StateMachine`](crate::StateMachine) on any member. Cheap to clone; dropping it stops nothing.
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

    /// Returns the underlying node. Its `apply` and `propose` are rejected in this group.
    pub const fn node(&self) -> &Node {
        &self.member.node
    }

    /// Proposes a command through the leader, from any member, and returns what the state machine replied. Queued when this returns, with the
    /// exception that [`Node::propose`] names.
    ///
    /// A *refused* command is sent again until `rpc_default_timeout` is over, unless it is the command that is wrong
    /// (EINVAL: too large, or unreadable), this node is shut down (ENODESHUTDOWN), or it is no member of the group
    /// ([`Rejection::NotMember`](crate::Refusal::NotMember)). If the leader dies with a command, this member finds out whether anybody will apply it, and sends it again if not.
    /// The outcome is *unknown* only if this node ends, its state machine has [halted](crate::status::NodeStatus::halted), it has loaded a snapshot that may
    /// hold the command, or for so long it hears of no majority, or is not heard.
    pub fn propose(&self, command: impl AsRef<[u8]>) -> RawProposal {
        self.send(None, command.as_ref(), 1)
    }

    /// The same for a request that its sender may repeat: with the same `id`, at any member, after any restart. It counts once, and each attempt
    /// gets the reply of the first one.
    ///
    /// The group remembers the last 262,144 ids, and no reply above 64 KiB. A repetition whose reply is gone ends with
    /// [`ReplyEvicted`](crate::ProposeError::ReplyEvicted), one that is older than all remembered ids with `Unknown` (ESTALE).
    ///
    /// The id alone decides: if two different commands have the same one, the second is not applied.
    pub fn propose_once(&self, id: RequestId, command: impl AsRef<[u8]>) -> RawProposal {
        self.send(Some(id), command.as_ref(), 1)
    }

    fn send(&self, id: Option<RequestId>, command: &[u8], version: u32) -> RawProposal {
        let mut bytes = envelope::begin(id);
        bytes.extend_from_slice(command);
        RawProposal::new(self.deliver(id, bytes, version))
    }

    /// An id for a request, from the clock of this member.
    pub fn new_request_id(&self) -> RequestId {
        self.member.new_request_id()
    }

    /// The newest entry whose reply a caller of this member has. This member may apply it later.
    #[cfg(feature = "app")]
    pub(crate) fn last_replied(&self) -> LogIndex {
        self.member.forwarding.last_replied()
    }

    #[cfg(feature = "app")]
    pub(crate) fn common_version(&self) -> u32 {
        self.member.forwarding.version()
    }

    /// Sends a command in its envelope, which has this id, if any. It needs this version of the application.
    pub(crate) fn deliver(
        &self,
        id: Option<RequestId>,
        command: Vec<u8>,
        version: u32,
    ) -> Delivery {
        #[cfg(feature = "sim")]
        if let Some(interceptor) = &self.interceptor {
            let (delivery, callback) = Delivery::intercepted(self.member.clone());
            interceptor.propose(id, &command[envelope::begin(id).len()..], version, callback);
            return delivery;
        }
        Delivery::start(self.member.clone(), command.into(), Requirements::new(version, id))
    }

    #[cfg(feature = "app")]
    pub(crate) fn reject(&self, error: Rejection) -> Delivery {
        #[cfg(feature = "sim")]
        self.interceptor.iter().for_each(|interceptor| interceptor.rejected(&error));
        Delivery::rejected(self.member.clone(), error)
    }
}

/// What a simulator needs.
#[cfg(feature = "sim")]
impl RawHandle {
    /// The same handle for a client with an escort.
    #[must_use]
    pub fn with_interceptor(&self, interceptor: Arc<dyn ClientInterceptor>) -> Self {
        Self { member: self.member.clone(), interceptor: Some(interceptor) }
    }

    /// As [`propose`](Self::propose), or as [`propose_once`](Self::propose_once) if there is an id, for a command that needs this version of the
    /// application.
    pub fn propose_version(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
    ) -> RawProposal {
        self.send(id, command, version)
    }

    /// What to call when the read sees the state that begins now.
    #[cfg(feature = "app")]
    pub(crate) fn begin_read(&self) -> impl FnOnce() + Send + use<> {
        let seen = self.interceptor.as_ref().map(|interceptor| interceptor.read());
        move || seen.into_iter().for_each(|seen| seen())
    }
}
