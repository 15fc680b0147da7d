//! Authorizes requests, based on the client's certificate.
//!
//! Every request type declares its required [`Access`], here or in `UserProcessor::access`. Access
//! is checked before the body is buffered. SECURITY.md lists who may send each request.
//!
//! The tests `certificate_names_determine_access` and `request_is_rejected_before_its_body_arrives`
//! check this.

use jraft_spi::PeerId;
use jraft_spi::identity::Access;
use jraft_spi::message::RaftRequest;

use crate::bolt::Class;
use crate::io::PeerIdentity;

/// Returns the access that a SOFAJRaft request requires. `class` is the message type, named after
/// its Java class. Returns `None` if that type is a response.
///
/// The match has no wildcard arm, so adding a request type causes a compile error until its access
/// is declared here.
pub(super) const fn required_access(class: Class) -> Option<Access> {
    match class {
        Class::PingRequest | Class::GetLeaderRequest | Class::GetPeersRequest => {
            Some(Access::Authenticated)
        }
        Class::RequestVoteRequest
        | Class::AppendEntriesRequest
        | Class::TimeoutNowRequest
        | Class::InstallSnapshotRequest
        | Class::GetFileRequest
        | Class::ReadIndexRequest => Some(Access::Member),
        Class::AddPeerRequest
        | Class::RemovePeerRequest
        | Class::ChangePeersRequest
        | Class::ResetPeerRequest
        | Class::SnapshotRequest
        | Class::TransferLeaderRequest
        | Class::AddLearnersRequest
        | Class::RemoveLearnersRequest
        | Class::ResetLearnersRequest => Some(Access::Admin),
        Class::AppendEntriesResponse
        | Class::ErrorResponse
        | Class::RequestVoteResponse
        | Class::TimeoutNowResponse
        | Class::InstallSnapshotResponse
        | Class::ReadIndexResponse
        | Class::GetFileResponse
        | Class::GetLeaderResponse
        | Class::GetPeersResponse
        | Class::AddPeerResponse
        | Class::RemovePeerResponse
        | Class::ChangePeersResponse
        | Class::LearnersOpResponse => None,
    }
}

/// Returns the maximum length of the bolt header and the content of a SOFAJRaft request.
pub(super) const fn max_body_bytes(class: Class) -> usize {
    match class {
        Class::PingRequest | Class::GetLeaderRequest | Class::GetPeersRequest => 4 << 10,
        // These carry the application's data, so only `max_frame_bytes` applies.
        Class::AppendEntriesRequest | Class::InstallSnapshotRequest | Class::ReadIndexRequest => {
            usize::MAX
        }
        _ => 64 << 10,
    }
}

/// Returns the reason to deny a request, or `None` if the client has `access`. On a connection
/// without TLS, `peer` is `None` and the client has full access.
pub(super) fn denial_reason(peer: Option<&PeerIdentity>, access: Access) -> Option<String> {
    let identity = &peer?.identity;
    let hint = "use a credential with that role, or list this certificate in the server's settings";
    let reason =
        || format!("only {access} may send this request, but the sender is {identity}; {hint}");
    (!identity.has_access(access)).then(reason)
}

/// Returns the reason to deny a request that claims to come from a host for which the client has no
/// certificate. Returns `None` if the claim is valid or is not checked.
pub(super) fn impersonation_reason(
    peer: Option<&PeerIdentity>,
    request: &RaftRequest,
) -> Option<String> {
    let peer = peer?;
    let is_valid_for_host = peer.host_check.as_ref()?;
    let sender = claimed_sender(request)?;
    let reason = || format!("{} has no certificate for {sender}", peer.identity);
    (!is_valid_for_host(sender.endpoint().host())).then(reason)
}

/// Returns the sender that the request names. As in SOFAJRaft, that field is called `server`.
const fn claimed_sender(request: &RaftRequest) -> Option<&PeerId> {
    match request {
        RaftRequest::RequestVote(vote) => Some(&vote.server),
        RaftRequest::AppendEntries(append) => Some(&append.server),
        RaftRequest::TimeoutNow(timeout_now) => Some(&timeout_now.server),
        RaftRequest::InstallSnapshot(install) => Some(&install.server),
        RaftRequest::ReadIndex(read) => Some(&read.server),
        _ => None,
    }
}
