//! What nodes tell tools of themselves. SOFAJRaft has no requests for that, so they travel as requests of the application, which every port
//! answers. Answers are MessagePack with names, so a later version may add fields.

use std::sync::Arc;

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::status::find_node;
use crate::node::{Node, NodeManager};

/// Asks for a [`NodeReport`](crate::report::NodeReport).
pub(crate) const REPORT: &str = "jraft.Report";

/// Answers one question for all nodes of a runtime.
pub(in crate::service) struct Tells<T> {
    /// The name of the request.
    pub(in crate::service) question: &'static str,
    pub(in crate::service) manager: Arc<NodeManager>,
    pub(in crate::service) tell: fn(&Node) -> T,
}

impl<T: Serialize + 'static> UserProcessor for Tells<T> {
    fn request_name(&self) -> &str {
        self.question
    }

    fn access(&self) -> Access {
        Access::MemberOrAdmin
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let node = std::str::from_utf8(&request.body).unwrap_or_default();
        let answer = find_node(&self.manager, node).and_then(|node| {
            let told = rmp_serde::to_vec_named(&(self.tell)(&node));
            told.map_err(|error| Status::new(RaftError::EINTERNAL, error.to_string()))
        });
        reply.send(answer.map(|told| UserMessage::new(self.question, told)));
    }
}

/// Asks a node.
pub(crate) fn ask_node(question: &str, group: &GroupId, peer: &PeerId) -> UserMessage {
    UserMessage::new(question, format!("{group} {peer}"))
}

/// No node says more than this about itself, in bytes.
pub(in crate::service) const MOST: usize = 1 << 20;

/// Reads its answer.
///
/// # Errors
/// The answer is too long, or is none.
pub(crate) fn read_told<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    if body.len() > MOST {
        return Err(format!("an answer of {} bytes: {MOST} are allowed", body.len()));
    }
    rmp_serde::from_slice(body).map_err(|error| format!("an answer that cannot be read: {error}"))
}
