//! The request with which members before protocol version 4 forward one command at a time.
//!
//! It is used only during a rolling upgrade from such a version: by old members, and by new members
//! while the leader is old. It applies a command at most once, but does not preserve the order of
//! commands.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, RaftError, Status, Term};

use super::fences::Fences;
use super::processor::{decode_error, validate};
use crate::closure::{Done, Task};
use crate::forwarding::batch::BatchCommand;
use crate::forwarding::command_result::CommandResult;
use crate::forwarding::envelope::{self, Content, Envelope, ForwardId};
use crate::forwarding::member::Member;
use crate::forwarding::versions::Admission;
use crate::forwarding::wire::MalformedMessage;

/// Returns the name of the RPC that forwards one command to `leader`.
pub(in crate::forwarding) fn request_name(group: &GroupId, leader: &PeerId) -> String {
    format!("jraft.Call/{group}/{leader}")
}

/// A request to append one command or fence. The response is a [`CommandResult`].
pub(in crate::forwarding) struct ForwardRequest {
    /// The payload is appended in this term or not at all.
    pub(in crate::forwarding) term: Term,
    pub(in crate::forwarding) epoch: u64,
    /// An envelope with a forward ID.
    pub(in crate::forwarding) payload: Bytes,
}

impl ForwardRequest {
    pub(in crate::forwarding) fn encode(&self) -> Vec<u8> {
        [&self.term.0.to_be_bytes()[..], &self.epoch.to_be_bytes(), &self.payload].concat()
    }

    pub(in crate::forwarding) fn decode(mut bytes: Bytes) -> Result<Self, MalformedMessage> {
        Ok(Self { term: Term(bytes.try_get_u64()?), epoch: bytes.try_get_u64()?, payload: bytes })
    }
}

/// Serves [`ForwardRequest`]s on the leader.
pub(in crate::forwarding) struct UnbatchedProcessor {
    name: Arc<str>,
    member: Member,
    fences: Fences,
}

/// A forwarded command or fence that has passed validation.
struct ValidatedRequest {
    term: Term,
    /// The origin of the sender, and its epoch as the `number`.
    sender: ForwardId,
    is_fence: bool,
    payload: Bytes,
}

impl UnbatchedProcessor {
    pub(in crate::forwarding) fn new(member: Member) -> Self {
        let name = request_name(member.node.group(), member.node.id()).into();
        Self { name, member, fences: Fences::default() }
    }

    /// Decodes and validates a request, and adds a timestamp to its command.
    fn validate(&self, request: Bytes) -> Result<ValidatedRequest, Status> {
        let mut admission = Admission::new(&self.member);
        let ForwardRequest { term, epoch, payload } =
            ForwardRequest::decode(request).map_err(|error| decode_error(&admission, &error))?;
        self.check_term(term)?;
        if let Ok(Envelope { content: Content::Fence(fence), .. }) = Envelope::decode(&payload) {
            let sender = ForwardId { origin: fence.origin, number: epoch };
            return Ok(ValidatedRequest { term, sender, is_fence: true, payload });
        }
        let command = BatchCommand { number: 0, envelope: &payload, app_version: None };
        let forward_id = validate(&mut admission, &command)?.forward_id;
        let sender = ForwardId { origin: forward_id.map_or(0, |id| id.origin), number: epoch };
        let payload = match admission.time {
            Some(time) => envelope::with_time(&payload, time).into(),
            None => payload,
        };
        Ok(ValidatedRequest { term, sender, is_fence: false, payload })
    }

    /// Rejects a request for any term but the current one. Without this check, a single request for
    /// a future term would block all forwarding in the current term: [`Fences`] remembers the
    /// highest term that it has seen, and rejects lower ones.
    fn check_term(&self, term: Term) -> Result<(), Status> {
        let node = &self.member.node;
        let current_term = node.inner().view.term();
        if term == current_term {
            return Ok(());
        }
        let message =
            format!("the request is for term {term}, but {} is in term {current_term}", node.id());
        Err(Status::new(RaftError::EPERM, message))
    }

    /// Queues the request for the log, unless a fence has invalidated it.
    fn enqueue(&self, validated: ValidatedRequest, reply: Replier) {
        let ValidatedRequest { term, sender, is_fence, payload } = validated;
        let permit = match self.fences.admit(term, sender, is_fence) {
            Ok(permit) => permit,
            Err(error) => return respond(&self.name, reply, &CommandResult::Rejected(error)),
        };
        let name = Arc::clone(&self.name);
        let done =
            Done::new(move |outcome| respond(&name, reply, &CommandResult::from_outcome(outcome)));
        let task = Task::new(payload).expected_term(term).with_done(done);
        // The permit holds a lock until `enqueue` returns. A fence therefore cannot be admitted
        // between the admission of this request and its insertion into the queue.
        if let Err(rejected) = permit.run(|| self.member.node.enqueue(task)) {
            rejected.run_callback();
        }
    }
}

impl UserProcessor for UnbatchedProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    fn access(&self) -> Access {
        Access::Member
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match self.validate(request.body) {
            Ok(validated) => self.enqueue(validated, reply),
            Err(error) => respond(&self.name, reply, &CommandResult::Rejected(error)),
        }
    }
}

fn respond(name: &str, reply: Replier, result: &CommandResult) {
    reply.send(Ok(UserMessage::new(name, result.encode())));
}
