//! Requests and responses of the CLI service (SOFAJRaft's `CliRequests`).

use bytes::Bytes;
use jraft_spi::message::{CliCommand, CliRequest, CliResponse, PeerListChange};
use jraft_spi::{Configuration, PeerId, pb};
use prost::Message;

use super::DecodeError;
use super::append::MAX_PEERS;
use super::encoded::EncodedRequest;
use super::fields::{check_size, parse_group, parse_message, parse_optional_peer, parse_peer};
use crate::bolt::Class;

pub(super) fn encode(request: &CliRequest) -> EncodedRequest {
    let group_id = Some(request.group.to_string());
    // The peer to which the request is addressed. SOFAJRaft calls this field `leader_id` in
    // requests that only a leader can handle, and `peer_id` in the others.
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
        CliCommand::ChangePeers(peers) | CliCommand::ChangePeersIf { peers, .. } => {
            let new_peers = to_strings(peers);
            let mut message =
                pb::ChangePeersRequest { group_id, leader_id, new_peers, ..Default::default() };
            if let CliCommand::ChangePeersIf { expected, .. } = &request.command {
                message.expected_peers = to_strings(expected.peers());
                message.expected_learners = to_strings(expected.learners());
            }
            EncodedRequest::from_message(Class::ChangePeersRequest, &message)
        }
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
        CliCommand::TransferLeader(transferee) => {
            let peer_id = transferee.as_ref().map(PeerId::to_string);
            let message = pb::TransferLeaderRequest { group_id, leader_id, peer_id };
            EncodedRequest::from_message(Class::TransferLeaderRequest, &message)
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

fn decode_change_peers(message: &pb::ChangePeersRequest) -> Result<CliCommand, DecodeError> {
    let peers = parse_peers("new_peers", &message.new_peers)?;
    if message.expected_peers.is_empty() {
        return Ok(CliCommand::ChangePeers(peers));
    }
    let expected = Configuration::new(
        parse_peers("expected_peers", &message.expected_peers)?,
        parse_peers("expected_learners", &message.expected_learners)?,
    );
    Ok(CliCommand::ChangePeersIf { peers, expected })
}

pub(super) fn decode(class: Class, content: &Bytes) -> Result<CliRequest, DecodeError> {
    check_size("CLI message", content)?;
    let (group_id, target, command) = match class {
        Class::GetPeersRequest => {
            let message: pb::GetPeersRequest = parse_message(content)?;
            let only_alive = message.only_alive.unwrap_or_default();
            let target = parse_optional_peer("leader_id", message.leader_id.as_deref())?;
            (message.group_id, target, CliCommand::GetPeers { only_alive })
        }
        Class::AddPeerRequest => {
            let message: pb::AddPeerRequest = parse_message(content)?;
            let new_peer = parse_peer("peer_id", message.peer_id.as_deref())?;
            (message.group_id, parse_leader(message.leader_id)?, CliCommand::AddPeer(new_peer))
        }
        Class::RemovePeerRequest => {
            let message: pb::RemovePeerRequest = parse_message(content)?;
            let removed_peer = parse_peer("peer_id", message.peer_id.as_deref())?;
            let command = CliCommand::RemovePeer(removed_peer);
            (message.group_id, parse_leader(message.leader_id)?, command)
        }
        Class::ChangePeersRequest => {
            let message: pb::ChangePeersRequest = parse_message(content)?;
            let command = decode_change_peers(&message)?;
            (message.group_id, parse_leader(message.leader_id)?, command)
        }
        Class::AddLearnersRequest => {
            let message: pb::AddLearnersRequest = parse_message(content)?;
            let learners = parse_peers("learners", &message.learners)?;
            (message.group_id, parse_leader(message.leader_id)?, CliCommand::AddLearners(learners))
        }
        Class::RemoveLearnersRequest => {
            let message: pb::RemoveLearnersRequest = parse_message(content)?;
            let learners = parse_peers("learners", &message.learners)?;
            let command = CliCommand::RemoveLearners(learners);
            (message.group_id, parse_leader(message.leader_id)?, command)
        }
        Class::ResetLearnersRequest => {
            let message: pb::ResetLearnersRequest = parse_message(content)?;
            let learners = parse_peers("learners", &message.learners)?;
            let command = CliCommand::ResetLearners(learners);
            (message.group_id, parse_leader(message.leader_id)?, command)
        }
        Class::TransferLeaderRequest => {
            let message: pb::TransferLeaderRequest = parse_message(content)?;
            let transferee = parse_optional_peer("peer_id", message.peer_id.as_deref())?;
            let command = CliCommand::TransferLeader(transferee);
            (message.group_id, parse_leader(message.leader_id)?, command)
        }
        Class::ResetPeerRequest => {
            let message: pb::ResetPeerRequest = parse_message(content)?;
            let new_peers = parse_peers("new_peers", &message.new_peers)?;
            let target = parse_peer("peer_id", message.peer_id.as_deref())?;
            (message.group_id, Some(target), CliCommand::ResetPeer(new_peers))
        }
        Class::SnapshotRequest => {
            let message: pb::SnapshotRequest = parse_message(content)?;
            let target = parse_optional_peer("peer_id", message.peer_id.as_deref())?;
            (message.group_id, target, CliCommand::Snapshot)
        }
        _ => return Err(DecodeError::invalid("not a CLI request")),
    };
    let group = parse_group(group_id.as_deref())?;
    // The server fills in `caller`, which is not part of the message.
    Ok(CliRequest { group, peer: target, command, caller: String::new() })
}

/// Returns the Java class of the response to `command`. For a command that has no result, this is
/// `ErrorResponse`, in which error code 0 means success.
pub(super) const fn response_class(command: &CliCommand) -> Class {
    match command {
        CliCommand::GetPeers { .. } => Class::GetPeersResponse,
        CliCommand::AddPeer(_) => Class::AddPeerResponse,
        CliCommand::RemovePeer(_) => Class::RemovePeerResponse,
        CliCommand::ChangePeers(_) | CliCommand::ChangePeersIf { .. } => Class::ChangePeersResponse,
        CliCommand::AddLearners(_)
        | CliCommand::RemoveLearners(_)
        | CliCommand::ResetLearners(_) => Class::LearnersOpResponse,
        CliCommand::TransferLeader(_) | CliCommand::ResetPeer(_) | CliCommand::Snapshot => {
            Class::ErrorResponse
        }
    }
}

fn parse_leader(text: Option<String>) -> Result<Option<PeerId>, DecodeError> {
    parse_peer("leader_id", text.as_deref()).map(Some)
}

fn parse_peers(field: &str, ids: &[String]) -> Result<Vec<PeerId>, DecodeError> {
    if ids.len() > MAX_PEERS {
        let reason = format!("{field} has {} peers, the maximum is {MAX_PEERS}", ids.len());
        return Err(DecodeError::invalid(reason));
    }
    ids.iter().map(|text| parse_peer(field, Some(text))).collect()
}

fn to_strings(peers: &[PeerId]) -> Vec<String> {
    peers.iter().map(PeerId::to_string).collect()
}

/// Encodes a response, and returns its class and content.
pub(super) fn encode_response(response: &CliResponse) -> (Class, Vec<u8>) {
    let (class, [first_list, second_list]) = match response {
        CliResponse::Done => return (Class::ErrorResponse, success_response().encode_to_vec()),
        CliResponse::Members(conf) => (Class::GetPeersResponse, [conf.peers(), conf.learners()]),
        CliResponse::AddPeer(voters) => (Class::AddPeerResponse, voters.lists()),
        CliResponse::RemovePeer(voters) => (Class::RemovePeerResponse, voters.lists()),
        CliResponse::ChangePeers(voters) => (Class::ChangePeersResponse, voters.lists()),
        CliResponse::Learners(learners) => (Class::LearnersOpResponse, learners.lists()),
    };
    // A Java client never completes a call whose response has no bytes. If both lists are empty,
    // add error code 0 (success) so that the message has some content.
    let error_response = (first_list.is_empty() && second_list.is_empty()).then(success_response);
    // Despite their names, the two fields also carry lists of voters. See `PeerLists`.
    let lists = PeerLists {
        old_learners: to_strings(first_list),
        new_learners: to_strings(second_list),
        error_response,
    };
    (class, lists.encode_to_vec())
}

/// Decodes a response, and also returns its embedded `ErrorResponse`, which the caller must check.
pub(super) fn decode_response(
    class: Class,
    content: &Bytes,
) -> Result<(CliResponse, Option<pb::ErrorResponse>), DecodeError> {
    if class == Class::ErrorResponse {
        return Ok((CliResponse::Done, None));
    }
    check_size("CLI message", content)?;
    let lists: PeerLists = parse_message(content)?;
    let old = parse_peers("field 1", &lists.old_learners)?;
    let new = parse_peers("field 2", &lists.new_learners)?;
    let response = match class {
        Class::GetPeersResponse => CliResponse::Members(Configuration::new(old, new)),
        Class::AddPeerResponse => CliResponse::AddPeer(PeerListChange { old, new }),
        Class::RemovePeerResponse => CliResponse::RemovePeer(PeerListChange { old, new }),
        Class::ChangePeersResponse => CliResponse::ChangePeers(PeerListChange { old, new }),
        _ => CliResponse::Learners(PeerListChange { old, new }),
    };
    Ok((response, lists.error_response))
}

/// Every response except `Done` has the same wire layout: peer lists in fields 1 and 2, and an
/// optional error. `LearnersOpResponse` therefore encodes and decodes all of them, even if the
/// lists do not contain learners.
type PeerLists = pb::LearnersOpResponse;

const fn success_response() -> pb::ErrorResponse {
    pb::ErrorResponse { error_code: Some(0), error_msg: None }
}
