//! Responses that are ready to be sent.

use jraft_spi::message::RaftResponse;
use jraft_spi::rpc::UserMessage;
use jraft_spi::{RaftError, Status};

use super::slots::ConnectionKind;
use crate::bolt::{FixedHeader, FrameKind, MAX_PART_LEN, RequestFrame, ResponseStatus};
use crate::convert::{encode_error, encode_response};
use crate::out_queue::OutQueue;

/// The fields of a request that its response needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyTo {
    pub(super) id: i32,
    pub(super) codec: u8,
    pub(super) one_way: bool,
}

impl ReplyTo {
    pub(super) const fn for_request(request: &RequestFrame) -> Self {
        Self { id: request.id, codec: request.codec, one_way: request.one_way }
    }
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) reply_to: ReplyTo,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    Raft(RaftResponse),
    User(UserMessage),
    Error(Status),
    /// A response that consists only of a status code of Bolt, SOFAJRaft's RPC protocol.
    BoltStatus(ResponseStatus),
    /// The request timed out, so nothing is sent.
    Expired,
}

impl Response {
    /// Appends the response frame to `out`, unless the request was one-way or has expired.
    pub(super) fn write_to(self, out: &mut OutQueue, max_content: usize) {
        let ReplyTo { id, codec, one_way } = self.reply_to;
        if one_way {
            return;
        }
        match self.content {
            Content::Raft(response) => encode_response(out.tail(), id, codec, &response),
            Content::User(message) if is_too_long(&message, max_content) => {
                let reason = format!(
                    "response of {} bytes exceeds `max_frame_bytes` ({max_content})",
                    message.body.len()
                );
                let status = Status::new(RaftError::EINTERNAL, reason);
                encode_error(out.tail(), id, codec, &status);
            }
            Content::User(message) => {
                FixedHeader::put_success(out.tail(), id, codec, &message.name, message.body.len());
                out.put_bytes(message.body);
            }
            Content::Error(status) => encode_error(out.tail(), id, codec, &status),
            Content::BoltStatus(status) => {
                FixedHeader::without_body(FrameKind::Response(status), id).put(out.tail())
            }
            Content::Expired => {}
        }
    }
}

impl Content {
    /// Infers from this response whether the connection belongs to a member or to a client. Only a
    /// member receives a granted vote, or a successful AppendEntries or TimeoutNow response.
    pub(super) const fn connection_kind(&self) -> ConnectionKind {
        let is_to_member = match self {
            Self::Raft(RaftResponse::RequestVote(vote)) => vote.granted,
            Self::Raft(RaftResponse::AppendEntries(append)) => append.success,
            Self::Raft(RaftResponse::TimeoutNow(timeout_now)) => timeout_now.success,
            _ => false,
        };
        if is_to_member { ConnectionKind::Member } else { ConnectionKind::Client }
    }
}

fn is_too_long(message: &UserMessage, max_content: usize) -> bool {
    message.name.len() > MAX_PART_LEN || message.body.len() > max_content
}
