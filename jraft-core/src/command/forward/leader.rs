//! Validates batches of commands on the leader, and submits them to its node. The leader's own
//! batches take the same path as those of other members.

use bytes::Bytes;
use jraft_consensus::admission::batch::{BatchHeader, BatchResponder, CommandBatch};
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{LogEntry, RaftError, Status};

use super::batch::{self, BatchCommand, BatchResponse, InvalidCommand};
use crate::command::envelope::{self, Content, Envelope, ForwardId};
use crate::command::member::Member;
use crate::command::versions::{self, Refusal};
use crate::state_machine::GroupTime;

/// An upper bound on the encoded size of one invalid command in a response.
const MAX_INVALID_COMMAND_BYTES: usize = 1024;
const RESPONSE_NAME: &str = "jraft.Batch";

/// Serves the batches of other members.
pub(crate) struct BatchProcessor {
    name: String,
    member: Member,
}

impl BatchProcessor {
    pub(crate) fn new(member: Member) -> Self {
        Self { name: batch::request_name(member.node.group(), member.node.id()), member }
    }
}

impl UserProcessor for BatchProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    /// Only members may forward, because a forwarded command bypasses the application's own access
    /// check.
    fn access(&self) -> Access {
        Access::Member
    }

    fn max_body_bytes(&self) -> usize {
        self.member.node.options().runtime.frame_limit()
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let respond = move |response: BatchResponse| {
            reply.send(Ok(UserMessage::new(RESPONSE_NAME, response.encode())));
        };

        let (header, commands) = match batch::decode_request(&request.body) {
            Ok(decoded) => decoded,
            Err(error) => {
                let message = format!("{} cannot decode the batch: {error}", self.member.node.id());
                respond(BatchResponse::rejected(Status::new(RaftError::EINVAL, message)));
                return;
            }
        };
        let payloads = match prepare_payloads(&self.member, &header, &commands) {
            Ok(payloads) => payloads,
            Err(response) => {
                respond(response);
                return;
            }
        };

        let node = self.member.node.inner();
        let responder =
            BatchResponder(Box::new(|outcome| respond(BatchResponse::Outcome(outcome))));
        let queued_at = node.env.clock.now();
        node.submit_batch(CommandBatch { header, payloads, queued_at, responder });
    }
}

/// Validates a batch, and returns the payloads and checksums of its entries. A batch without
/// commands becomes a fence.
pub(crate) fn prepare_payloads(
    leader: &Member,
    header: &BatchHeader,
    commands: &[BatchCommand<'_>],
) -> Result<Vec<(Bytes, Option<u64>)>, BatchResponse> {
    // An evaluated entry gets its checksum at the end of its round.
    let has_checksums = leader.node.options().raft.enable_log_entry_checksum
        && !leader.forwarding.app_info.has_store;
    let with_checksum = |payload: Bytes| {
        let checksum = has_checksums.then(|| LogEntry::data_checksum(&payload));
        (payload, checksum)
    };
    if commands.is_empty() {
        let fence = envelope::fence(ForwardId { origin: header.origin, number: header.epoch });
        return Ok(vec![with_checksum(fence.into())]);
    }
    let time = versions::timestamp(leader).map_err(BatchResponse::rejected)?;
    validate_all(leader, commands, time)?;
    let timestamp = |command: &BatchCommand<'_>| {
        if leader.forwarding.app_info.has_store {
            // The round computes the age from this, and then replaces it with its own time.
            GroupTime(time.0.saturating_sub(command.age_ms.into()))
        } else {
            leader.forwarding.entry_time(time)
        }
    };
    Ok(to_payloads(commands, header.origin, timestamp).map(with_checksum).collect())
}

/// Rejects the whole batch if any command cannot be appended. The log therefore always holds a
/// prefix of what a member has sent, which is what allows that member to resend the rest in order.
/// The test `invalid_commands_do_not_fail_or_delay_their_batch` checks this.
fn validate_all(
    leader: &Member,
    commands: &[BatchCommand<'_>],
    time: GroupTime,
) -> Result<(), BatchResponse> {
    let max_frame_bytes = leader.node.options().runtime.frame_limit();
    let space_shortage = if leader.forwarding.app_info.has_store {
        leader.node.inner().space_shortage()
    } else {
        None
    };

    let mut invalid = Vec::new();
    for command in commands {
        match validate(leader, command, time, space_shortage.as_ref()) {
            Ok(()) => {}
            Err(Refusal::Final(status)) => {
                invalid.push(InvalidCommand { number: command.number, status });
            }
            Err(Refusal::Temporary(status)) => return Err(BatchResponse::rejected(status)),
        }
    }
    invalid.truncate(max_frame_bytes / MAX_INVALID_COMMAND_BYTES);
    if invalid.is_empty() { Ok(()) } else { Err(BatchResponse::Invalid(invalid)) }
}

/// Checks that every member can apply a command.
fn validate(
    leader: &Member,
    command: &BatchCommand<'_>,
    time: GroupTime,
    space_shortage: Option<&Status>,
) -> Result<(), Refusal> {
    let Member { node, forwarding } = leader;
    let invalid = |error: &dyn std::fmt::Display| {
        let message = format!("{} cannot decode the command: {error}", node.id());
        Refusal::Final(Status::new(RaftError::EINVAL, message))
    };
    let envelope = Envelope::decode(command.envelope).map_err(|error| invalid(&error))?;
    let Envelope { content: Content::Command(start), time: None, forward_id: None, key, .. } =
        envelope
    else {
        return Err(invalid(&"only the leader may write timestamps and control entries"));
    };

    let requirements = match command.requirements {
        Some(requirements) => requirements,
        // The member that forwards a command has decoded it, so its binary must differ.
        None => (forwarding.app_info.requirements)(&command.envelope[start..]).map_err(|error| {
            let id = node.id();
            let message = format!(
                "the members run different versions, and {id} cannot decode the command: {error}; \
                 if a newer version sent it, upgrade {id} first"
            );
            Refusal::Final(Status::new(RaftError::EVERSION, message))
        })?,
    };

    node.inner().check_size(command.envelope).map_err(|error| Refusal::Final(error.into()))?;
    if let Some(key) = key {
        versions::check_key(key, time).map_err(Refusal::Final)?;
    }
    if requirements.space
        && let Some(status) = space_shortage
    {
        return Err(Refusal::Final(status.clone()));
    }
    versions::check_app_version(leader, requirements.version)?;
    versions::check_marks(leader, requirements.marks)
}

/// Adds the timestamp and the forward ID to each command. The payloads share one allocation.
fn to_payloads(
    commands: &[BatchCommand<'_>],
    origin: u64,
    timestamp: impl Fn(&BatchCommand<'_>) -> GroupTime,
) -> impl Iterator<Item = Bytes> {
    let payload_len =
        |command: &BatchCommand<'_>| command.envelope.len() + envelope::LEADER_FIELDS_LEN;
    let mut buffer = Vec::with_capacity(commands.iter().map(payload_len).sum());
    for command in commands {
        let forward_id = ForwardId { origin, number: command.number };
        let time = timestamp(command);
        envelope::put_with_leader_fields(&mut buffer, command.envelope, time, forward_id);
    }
    let mut buffer = Bytes::from(buffer);
    commands.iter().map(move |command| buffer.split_to(payload_len(command)))
}
