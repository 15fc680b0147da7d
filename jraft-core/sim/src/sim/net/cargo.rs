//! What nodes send each other: requests of Raft, and commands that a member of a routed group brings to its leader.

use std::sync::Arc;

use jraft_core::env::{BoxFuture, ready};
use jraft_core::message::{RaftRequest, RaftResponse};
use jraft_core::rpc::{RaftServerService, Replier, UserMessage, UserProcessors, UserRequest};
use jraft_core::{RaftError, Status};

use super::links::{Kind, Travel};

/// A request.
#[derive(Clone)]
pub(super) enum Request {
    Raft(RaftRequest),
    User(UserMessage),
}

/// What is answered.
#[derive(Clone)]
pub(super) enum Response {
    Raft(RaftResponse),
    User(UserMessage),
}

/// About the bytes of a request or an answer without entries.
pub(super) const ENVELOPE: u64 = 150;

impl Request {
    pub(super) fn travel(&self, from: usize, to: usize) -> Travel {
        match self {
            Self::Raft(request) => Travel::of(from, to, request),
            Self::User(_) => Travel { from, to, kind: Kind::Command, term: 0, index: 0 },
        }
    }

    /// About its bytes: each entry has a few beside its own.
    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Raft(RaftRequest::AppendEntries(append)) => {
                ENVELOPE + 30 * append.entries.len() as u64 + self.entry_bytes()
            }
            Self::Raft(_) => ENVELOPE,
            Self::User(message) => ENVELOPE + message.body.len() as u64,
        }
    }

    pub(super) fn entry_bytes(&self) -> u64 {
        let Self::Raft(RaftRequest::AppendEntries(append)) = self else { return 0 };
        append.entries.entries().iter().map(|entry| entry.data.len() as u64).sum()
    }
}

/// The two sides of a node that answer.
#[derive(Clone)]
pub(super) struct Services {
    pub(super) raft: Arc<dyn RaftServerService>,
    pub(super) user: Arc<dyn UserProcessors>,
}

impl Services {
    pub(super) fn ask(&self, request: Request) -> BoxFuture<'static, Result<Response, Status>> {
        match request {
            Request::Raft(request) => {
                let answer = self.raft.handle_async(request);
                Box::pin(async move { answer.await.map(Response::Raft) })
            }
            Request::User(UserMessage { name, body }) => {
                let Some(processor) = self.user.find(&name) else {
                    return ready(Err(Status::new(RaftError::ENOENT, format!("no {name} here"))));
                };
                let (reply, answer) = Replier::channel();
                processor.handle(UserRequest::new(body), reply);
                Box::pin(async move { answer.await.map(Response::User) })
            }
        }
    }
}

impl Response {
    /// What a script calls it.
    pub(super) const fn in_a_word(&self) -> &'static str {
        let yes = match self {
            Self::Raft(RaftResponse::RequestVote(answer)) => answer.granted,
            Self::Raft(RaftResponse::AppendEntries(answer)) => answer.success,
            Self::Raft(RaftResponse::TimeoutNow(answer)) => answer.success,
            _ => return "an error",
        };
        if yes { "yes" } else { "no" }
    }
}
