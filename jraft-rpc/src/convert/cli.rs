//! Requests and responses of the CLI service (SOFAJRaft's `CliRequests`).

use bytes::Bytes;
use jraft_spi::message::{CliCommand, CliRequest, CliResponse, PeerListChange};
use jraft_spi::snapshot::MAX_META_BYTES;
use jraft_spi::{Configuration, PeerId, pb};
use prost::Message;

use super::DecodeError;
use super::append::MAX_PEERS;
use super::encoded::EncodedRequest;
use super::fields::{group, optional_peer, parse, peer};
use crate::bolt::Class;

pub(super) fn encode(request: &CliRequest) -> EncodedRequest {
    let group_id = Some(request.group.to_string());
    // SOFAJRaft names the target `leader_id` in requests that only a leader can handle.
    let leader_id = request.peer.as_ref().map(PeerId::to_string);
    match &request.command {
        CliCommand::GetPeers { only_alive } => EncodedRequest::from_message(
            Class::GetPeersRequest,
            &pb::GetPeersRequest { group_id, leader_id, only_alive: Some(*only_alive) },
        ),
        CliCommand::AddPeer(peer) => EncodedRequest::from_message(
            Class::AddPeerRequest,
            &pb::AddPeerRequest { group_id, leader_id, peer_id: Some(peer.to_string()) },
        ),
        CliCommand::RemovePeer(peer) => EncodedRequest::from_message(
            Class::RemovePeerRequest,
            &pb::RemovePeerRequest { group_id, leader_id, peer_id: Some(peer.to_string()) },
        ),
        CliCommand::ChangePeers(peers) => EncodedRequest::from_message(
            Class::ChangePeersRequest,
            &pb::ChangePeersRequest { group_id, leader_id, new_peers: to_strings(peers) },
        ),
        CliCommand::AddLearners(learners) => EncodedRequest::from_message(
            Class::AddLearnersRequest,
            &pb::AddLearnersRequest { group_id, leader_id, learners: to_strings(learners) },
        ),
        CliCommand::RemoveLearners(learners) => EncodedRequest::from_message(
            Class::RemoveLearnersRequest,
            &pb::RemoveLearnersRequest { group_id, leader_id, learners: to_strings(learners) },
        ),
        CliCommand::ResetLearners(learners) => EncodedRequest::from_message(
            Class::ResetLearnersRequest,
            &pb::ResetLearnersRequest { group_id, leader_id, learners: to_strings(learners) },
        ),
        CliCommand::TransferLeader(to) => {
            let peer_id = to.as_ref().map(PeerId::to_string);
            let transfer = pb::TransferLeaderRequest { group_id, leader_id, peer_id };
            EncodedRequest::from_message(Class::TransferLeaderRequest, &transfer)
        }
        CliCommand::ResetPeer(peers) => EncodedRequest::from_message(
            Class::ResetPeerRequest,
            &pb::ResetPeerRequest {
                group_id,
                peer_id: leader_id,
                old_peers: Vec::new(),
                new_peers: to_strings(peers),
            },
        ),
        CliCommand::Snapshot => EncodedRequest::from_message(
            Class::SnapshotRequest,
            &pb::SnapshotRequest { group_id, peer_id: leader_id },
        ),
    }
}

pub(super) fn decode(class: Class, content: &Bytes) -> Result<CliRequest, DecodeError> {
    check_size(content)?;
    let (group_id, to, command) = match class {
        Class::GetPeersRequest => {
            let get: pb::GetPeersRequest = parse(content)?;
            let only_alive = get.only_alive.unwrap_or_default();
            let to = optional_peer("leader_id", get.leader_id.as_deref())?;
            (get.group_id, to, CliCommand::GetPeers { only_alive })
        }
        Class::AddPeerRequest => {
            let add: pb::AddPeerRequest = parse(content)?;
            let new = peer("peer_id", add.peer_id.as_deref())?;
            (add.group_id, leader(add.leader_id)?, CliCommand::AddPeer(new))
        }
        Class::RemovePeerRequest => {
            let remove: pb::RemovePeerRequest = parse(content)?;
            let old = peer("peer_id", remove.peer_id.as_deref())?;
            (remove.group_id, leader(remove.leader_id)?, CliCommand::RemovePeer(old))
        }
        Class::ChangePeersRequest => {
            let change: pb::ChangePeersRequest = parse(content)?;
            let new = peers("new_peers", &change.new_peers)?;
            (change.group_id, leader(change.leader_id)?, CliCommand::ChangePeers(new))
        }
        Class::AddLearnersRequest => {
            let add: pb::AddLearnersRequest = parse(content)?;
            let new = peers("learners", &add.learners)?;
            (add.group_id, leader(add.leader_id)?, CliCommand::AddLearners(new))
        }
        Class::RemoveLearnersRequest => {
            let remove: pb::RemoveLearnersRequest = parse(content)?;
            let old = peers("learners", &remove.learners)?;
            (remove.group_id, leader(remove.leader_id)?, CliCommand::RemoveLearners(old))
        }
        Class::ResetLearnersRequest => {
            let reset: pb::ResetLearnersRequest = parse(content)?;
            let new = peers("learners", &reset.learners)?;
            (reset.group_id, leader(reset.leader_id)?, CliCommand::ResetLearners(new))
        }
        Class::TransferLeaderRequest => {
            let transfer: pb::TransferLeaderRequest = parse(content)?;
            let to = optional_peer("peer_id", transfer.peer_id.as_deref())?;
            (transfer.group_id, leader(transfer.leader_id)?, CliCommand::TransferLeader(to))
        }
        Class::ResetPeerRequest => {
            let reset: pb::ResetPeerRequest = parse(content)?;
            let new = peers("new_peers", &reset.new_peers)?;
            let to = peer("peer_id", reset.peer_id.as_deref())?;
            (reset.group_id, Some(to), CliCommand::ResetPeer(new))
        }
        Class::SnapshotRequest => {
            let save: pb::SnapshotRequest = parse(content)?;
            (
                save.group_id,
                optional_peer("peer_id", save.peer_id.as_deref())?,
                CliCommand::Snapshot,
            )
        }
        _ => return Err(DecodeError::invalid("not a CLI request")),
    };
    Ok(CliRequest { group: group(group_id.as_deref())?, peer: to, command, caller: String::new() })
}

/// Returns the class of the response to `command`.
pub(super) const fn response_class(command: &CliCommand) -> Class {
    match command {
        CliCommand::GetPeers { .. } => Class::GetPeersResponse,
        CliCommand::AddPeer(_) => Class::AddPeerResponse,
        CliCommand::RemovePeer(_) => Class::RemovePeerResponse,
        CliCommand::ChangePeers(_) => Class::ChangePeersResponse,
        CliCommand::AddLearners(_)
        | CliCommand::RemoveLearners(_)
        | CliCommand::ResetLearners(_) => Class::LearnersOpResponse,
        CliCommand::TransferLeader(_) | CliCommand::ResetPeer(_) | CliCommand::Snapshot => {
            Class::ErrorResponse
        }
    }
}

fn leader(text: Option<String>) -> Result<Option<PeerId>, DecodeError> {
    peer("leader_id", text.as_deref()).map(Some)
}

/// Limits the message size, because an empty string takes 2 bytes on the wire but 24 in memory.
fn check_size(content: &Bytes) -> Result<(), DecodeError> {
    if content.len() > MAX_META_BYTES {
        return Err(DecodeError::invalid(format!(
            "CLI message is too large: {} bytes",
            content.len()
        )));
    }
    Ok(())
}

fn peers(field: &str, ids: &[String]) -> Result<Vec<PeerId>, DecodeError> {
    if ids.len() > MAX_PEERS {
        let text = format!("{field} has {} peers, the maximum is {MAX_PEERS}", ids.len());
        return Err(DecodeError::invalid(text));
    }
    ids.iter().map(|text| peer(field, Some(text))).collect()
}

fn to_strings(peers: &[PeerId]) -> Vec<String> {
    peers.iter().map(PeerId::to_string).collect()
}

/// Encodes a response, and returns its class and content.
pub(super) fn encode_response(response: &CliResponse) -> (Class, Vec<u8>) {
    let (class, [first, second]) = match response {
        CliResponse::Done => return (Class::ErrorResponse, done().encode_to_vec()),
        CliResponse::Members(conf) => (Class::GetPeersResponse, [conf.peers(), conf.learners()]),
        CliResponse::AddPeer(voters) => (Class::AddPeerResponse, voters.lists()),
        CliResponse::RemovePeer(voters) => (Class::RemovePeerResponse, voters.lists()),
        CliResponse::ChangePeers(voters) => (Class::ChangePeersResponse, voters.lists()),
        CliResponse::Learners(learners) => (Class::LearnersOpResponse, learners.lists()),
    };
    // A Java client never completes a call whose response is empty, so add error code 0 (success).
    let error_response = (first.is_empty() && second.is_empty()).then(done);
    let lists =
        Lists { old_learners: to_strings(first), new_learners: to_strings(second), error_response };
    (class, lists.encode_to_vec())
}

/// Decodes a response. The caller must check the embedded error that is returned with it.
pub(super) fn decode_response(
    class: Class,
    content: &Bytes,
) -> Result<(CliResponse, Option<pb::ErrorResponse>), DecodeError> {
    if class == Class::ErrorResponse {
        return Ok((CliResponse::Done, None));
    }
    check_size(content)?;
    let lists: Lists = parse(content)?;
    let old = peers("field 1", &lists.old_learners)?;
    let new = peers("field 2", &lists.new_learners)?;
    let response = match class {
        Class::GetPeersResponse => CliResponse::Members(Configuration::new(old, new)),
        Class::AddPeerResponse => CliResponse::AddPeer(PeerListChange { old, new }),
        Class::RemovePeerResponse => CliResponse::RemovePeer(PeerListChange { old, new }),
        Class::ChangePeersResponse => CliResponse::ChangePeers(PeerListChange { old, new }),
        _ => CliResponse::Learners(PeerListChange { old, new }),
    };
    Ok((response, lists.error_response))
}

/// Every response except `Done` has this layout: peer lists in fields 1 and 2, and an optional
/// error.
type Lists = pb::LearnersOpResponse;

const fn done() -> pb::ErrorResponse {
    pb::ErrorResponse { error_code: Some(0), error_msg: None }
}
