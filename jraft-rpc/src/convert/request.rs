//! Serialization of requests.
//!
//! As in SOFAJRaft, the `server` field of a request is its sender, and the `peer` field is its
//! receiver. A [`Class`] identifies the type of a request by its Java class.

use bytes::Bytes;
use jraft_spi::message::{GetLeaderRequest, RaftRequest, RequestVoteRequest, TimeoutNowRequest};
use jraft_spi::rpc::UserMessage;
use jraft_spi::{Cause, Configuration, HistoryId, LogId, PeerId, pb};
use prost::Message;

use super::encoded::EncodedRequest;
use super::fields::{
    parse_group, parse_index, parse_message, parse_optional_peer, parse_peer, parse_term, required,
};
use super::{DecodeError, append, cli, read_index, snapshot};
use crate::bolt::{CODEC_HESSIAN, Class, RequestFrame};

/// Encodes a request. `wall_ms` is the Unix time in milliseconds, which only pings carry.
pub fn encode_request(request: &RaftRequest, wall_ms: i64) -> EncodedRequest {
    match request {
        RaftRequest::Ping => {
            let ping = pb::PingRequest { send_timestamp: Some(wall_ms) };
            EncodedRequest::from_message(Class::PingRequest, &ping)
        }
        RaftRequest::RequestVote(vote) => EncodedRequest::from_message(
            Class::RequestVoteRequest,
            &pb::RequestVoteRequest {
                group_id: Some(vote.group.to_string()),
                server_id: Some(vote.server.to_string()),
                peer_id: Some(vote.peer.to_string()),
                term: Some(vote.term.0.cast_signed()),
                last_log_term: Some(vote.last_log.term.0.cast_signed()),
                last_log_index: Some(vote.last_log.index.0.cast_signed()),
                pre_vote: Some(vote.pre_vote),
                needs_all_votes: vote.needs_all_votes.then_some(true),
                initial_conf: vote.initial_conf.as_ref().map(Configuration::to_string),
                voter_incarnation: vote.voter_incarnation,
                history_id: vote.history_id.to_wire().collect(),
            },
        ),
        RaftRequest::AppendEntries(append) => append::encode(append),
        RaftRequest::TimeoutNow(timeout_now) => EncodedRequest::from_message(
            Class::TimeoutNowRequest,
            &pb::TimeoutNowRequest {
                group_id: Some(timeout_now.group.to_string()),
                server_id: Some(timeout_now.server.to_string()),
                peer_id: Some(timeout_now.peer.to_string()),
                term: Some(timeout_now.term.0.cast_signed()),
                history_id: timeout_now.history_id.to_wire().collect(),
                cause: (timeout_now.cause != Cause::Unknown).then(|| timeout_now.cause.to_string()),
            },
        ),
        RaftRequest::GetLeader(message) => EncodedRequest::from_message(
            Class::GetLeaderRequest,
            &pb::GetLeaderRequest {
                group_id: Some(message.group.to_string()),
                peer_id: message.peer.as_ref().map(PeerId::to_string),
            },
        ),
        RaftRequest::ReadIndex(read) => read_index::encode(read),
        RaftRequest::InstallSnapshot(install) => snapshot::encode_install(install),
        RaftRequest::GetFile(message) => snapshot::encode_get_file(message),
        RaftRequest::Cli(request) => cli::encode(request),
    }
}

/// Returns a `PingRequest`. `member` is the address that the server must have, or empty.
pub(crate) fn ping_frame(id: i32, member: Bytes) -> RequestFrame {
    RequestFrame {
        id,
        one_way: false,
        codec: CODEC_HESSIAN,
        timeout_ms: 0,
        class: Bytes::from_static(Class::PingRequest.name().as_bytes()),
        header: member,
        content: pb::PingRequest { send_timestamp: Some(0) }.encode_to_vec().into(),
    }
}

/// Encodes an application request.
pub fn encode_user_request(request: UserMessage) -> EncodedRequest {
    EncodedRequest::from_content(request.name.into(), request.body)
}

/// Decodes and validates a request from the `header` and `content` sections of its Bolt frame.
///
/// # Errors
/// Returns [`DecodeError::Unparsable`] for malformed protobuf or a missing required field, and
/// [`DecodeError::Invalid`] for an invalid value.
pub fn decode_request(
    class: Class,
    header: &[u8],
    content: &Bytes,
) -> Result<RaftRequest, DecodeError> {
    let decoded = match class {
        Class::AppendEntriesRequest => {
            append::decode(header, content).map(RaftRequest::AppendEntries)
        }
        Class::PingRequest => decode_ping(content).map(|()| RaftRequest::Ping),
        Class::RequestVoteRequest => decode_vote(content).map(RaftRequest::RequestVote),
        Class::TimeoutNowRequest => decode_timeout_now(content).map(RaftRequest::TimeoutNow),
        Class::GetLeaderRequest => decode_get_leader(content).map(RaftRequest::GetLeader),
        Class::ReadIndexRequest => read_index::decode(content).map(RaftRequest::ReadIndex),
        Class::InstallSnapshotRequest => {
            snapshot::decode_install(content).map(RaftRequest::InstallSnapshot)
        }
        Class::GetFileRequest => snapshot::decode_get_file(content).map(RaftRequest::GetFile),
        _ => cli::decode(class, content).map(RaftRequest::Cli),
    };
    decoded.map_err(|error| match error {
        DecodeError::Unparsable(reason) => {
            DecodeError::Unparsable(format!("{}: {reason}", class.short_name()))
        }
        other => other,
    })
}

fn decode_ping(content: &Bytes) -> Result<(), DecodeError> {
    let ping: pb::PingRequest = parse_message(content)?;
    required("send_timestamp", ping.send_timestamp).map(drop)
}

fn decode_vote(content: &Bytes) -> Result<RequestVoteRequest, DecodeError> {
    let vote: pb::RequestVoteRequest = parse_message(content)?;
    let initial_conf = vote.initial_conf.as_deref().map(str::parse::<Configuration>).transpose();
    let invalid_conf = |error| DecodeError::invalid(format!("initial_conf: {error}"));
    Ok(RequestVoteRequest {
        peer: parse_peer("peer_id", vote.peer_id.as_deref())?,
        group: parse_group(vote.group_id.as_deref())?,
        server: parse_peer("server_id", vote.server_id.as_deref())?,
        term: parse_term("term", vote.term)?,
        last_log: LogId::new(
            parse_index("last_log_index", vote.last_log_index)?,
            parse_term("last_log_term", vote.last_log_term)?,
        ),
        pre_vote: required("pre_vote", vote.pre_vote)?,
        needs_all_votes: vote.needs_all_votes.unwrap_or_default(),
        initial_conf: initial_conf.map_err(invalid_conf)?,
        voter_incarnation: vote.voter_incarnation,
        history_id: HistoryId::from_wire(&vote.history_id),
    })
}

fn decode_timeout_now(content: &Bytes) -> Result<TimeoutNowRequest, DecodeError> {
    let timeout_now: pb::TimeoutNowRequest = parse_message(content)?;
    Ok(TimeoutNowRequest {
        peer: parse_peer("peer_id", timeout_now.peer_id.as_deref())?,
        group: parse_group(timeout_now.group_id.as_deref())?,
        server: parse_peer("server_id", timeout_now.server_id.as_deref())?,
        term: parse_term("term", timeout_now.term)?,
        history_id: HistoryId::from_wire(&timeout_now.history_id),
        cause: timeout_now.cause.map(Cause::from).unwrap_or_default(),
    })
}

fn decode_get_leader(content: &Bytes) -> Result<GetLeaderRequest, DecodeError> {
    let message: pb::GetLeaderRequest = parse_message(content)?;
    let peer = parse_optional_peer("peer_id", message.peer_id.as_deref())?;
    Ok(GetLeaderRequest { peer, group: parse_group(message.group_id.as_deref())? })
}
