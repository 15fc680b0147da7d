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
use super::versions::Needs;
#[cfg(feature = "app")]
use crate::closure::Rejection;
use crate::node::Node;

/// Proposes to a [`StateMachine`](crate::StateMachine) on any member. Cheap to clone; dropping it stops nothing.
#[derive(Clone)]
pub struct RawHandle {
    member: Member,
    #[cfg(feature = "sim")]
    escort: Option<Arc<dyn ClientInterceptor>>,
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
            escort: None,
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
    pub(crate) fn answered(&self) -> LogIndex {
        self.member.routing.answered()
    }

    #[cfg(feature = "app")]
    pub(crate) fn common_version(&self) -> u32 {
        self.member.routing.version()
    }

    /// Sends a command in its envelope, which has this id, if any. It needs this version of the application.
    pub(crate) fn deliver(
        &self,
        id: Option<RequestId>,
        command: Vec<u8>,
        version: u32,
    ) -> Delivery {
        #[cfg(feature = "sim")]
        if let Some(escort) = &self.escort {
            let (delivery, tell) = Delivery::escorted(self.member.clone());
            escort.propose(id, &command[envelope::begin(id).len()..], version, tell);
            return delivery;
        }
        Delivery::start(self.member.clone(), command.into(), Needs::new(version, id))
    }

    #[cfg(feature = "app")]
    pub(crate) fn refuse(&self, why: Rejection) -> Delivery {
        #[cfg(feature = "sim")]
        self.escort.iter().for_each(|escort| escort.refused(&why));
        Delivery::refused(self.member.clone(), why)
    }
}

/// What a simulator needs.
#[cfg(feature = "sim")]
impl RawHandle {
    /// The same handle for a client with an escort.
    #[must_use]
    pub fn with_interceptor(&self, escort: Arc<dyn ClientInterceptor>) -> Self {
        Self { member: self.member.clone(), escort: Some(escort) }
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
        let seen = self.escort.as_ref().map(|escort| escort.read());
        move || seen.into_iter().for_each(|seen| seen())
    }
}
