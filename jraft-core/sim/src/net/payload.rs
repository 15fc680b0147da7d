//! Payloads for the message-level simulated transport, which delivers messages without encoding
//! them as bytes. A payload is either a Raft RPC or a user-defined RPC (`User`), which carries a
//! command that is forwarded to the leader.

use std::sync::Arc;

use jraft_core::env::{BoxFuture, ready};
use jraft_core::{RaftError, Status};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftServerService, Replier, UserMessage, UserProcessors, UserRequest};

use super::links::{MessageHeader, MessageKind};

#[derive(Clone)]
pub(super) enum Request {
    Raft(RaftRequest),
    User(UserMessage),
}

#[derive(Clone)]
pub(super) enum Response {
    Raft(RaftResponse),
    User(UserMessage),
}

/// The approximate size of a request or response without entries.
pub(super) const HEADER_BYTES: u64 = 150;

impl Request {
    pub(super) fn header(&self, from: usize, to: usize) -> MessageHeader {
        match self {
            Self::Raft(request) => MessageHeader::from_request(from, to, request),
            Self::User(_) => {
                MessageHeader { from, to, kind: MessageKind::Command, term: 0, index: 0 }
            }
        }
    }

    /// Returns the approximate size on the wire in bytes, including 30 bytes of overhead per entry.
    pub(super) fn wire_size(&self) -> u64 {
        match self {
            Self::Raft(RaftRequest::AppendEntries(append)) => {
                HEADER_BYTES + 30 * append.entries.len() as u64 + self.entry_bytes()
            }
            Self::Raft(_) => HEADER_BYTES,
            Self::User(message) => HEADER_BYTES + message.body.len() as u64,
        }
    }

    /// Returns the total payload size of the request's log entries.
    pub(super) fn entry_bytes(&self) -> u64 {
        let Self::Raft(RaftRequest::AppendEntries(append)) = self else { return 0 };
        append.entries.entries().iter().map(|entry| entry.data.len() as u64).sum()
    }
}

/// The request handlers of a node.
#[derive(Clone)]
pub(super) struct RequestHandlers {
    pub(super) raft: Arc<dyn RaftServerService>,
    pub(super) user: Arc<dyn UserProcessors>,
}

impl RequestHandlers {
    pub(super) fn dispatch(
        &self,
        request: Request,
    ) -> BoxFuture<'static, Result<Response, Status>> {
        match request {
            Request::Raft(request) => {
                let response = self.raft.handle_async(request);
                Box::pin(async move { response.await.map(Response::Raft) })
            }
            Request::User(UserMessage { name, body }) => {
                let Some(processor) = self.user.find(&name) else {
                    return ready(Err(Status::new(
                        RaftError::ENOENT,
                        format!("no processor for {name}"),
                    )));
                };
                let (reply, response) = Replier::channel();
                processor.handle(UserRequest::new(body), reply);
                Box::pin(async move { response.await.map(Response::User) })
            }
        }
    }
}

impl Response {
    /// Returns the word that simulator scripts print for this response. Only RequestVote,
    /// AppendEntries and TimeoutNow responses count as accepted or rejected; any other response is
    /// printed as an error.
    pub(super) const fn summary(&self) -> &'static str {
        let is_accepted = match self {
            Self::Raft(RaftResponse::RequestVote(response)) => response.granted,
            Self::Raft(RaftResponse::AppendEntries(response)) => response.success,
            Self::Raft(RaftResponse::TimeoutNow(response)) => response.success,
            _ => return "error",
        };
        if is_accepted { "accepted" } else { "rejected" }
    }
}
