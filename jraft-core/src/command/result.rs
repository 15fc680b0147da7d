//! The result of a command, and its encoding in the response to a remote client.

use std::any::Any;

use bytes::Bytes;
use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};

use super::envelope::{ENCODING_VERSION, EnvelopeError, FORMAT};
use super::wire::truncated_message;
use crate::error::Error;
use crate::rejection;
use crate::state_machine::Slot;

/// The start of the reply to a command that has failed, and changed nothing. The message follows.
/// No MessagePack value starts with these bytes.
pub(crate) const FAILURE_PREFIX: [u8; 2] = [0xc1, 1];

// The second byte of an encoded result, which identifies its kind.
const COMMITTED: u8 = 0;
const REJECTED: u8 = 1;
const UNKNOWN: u8 = 2;
const REPLY_EVICTED: u8 = 3;
const ID_REUSED: u8 = 4;
const INVALID_REPLY: u8 = 5;

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CommandResult {
    /// The command's log index and the state machine's reply.
    Committed(LogIndex, Bytes),
    /// Applied earlier at this index, but the reply is no longer stored.
    ReplyEvicted(LogIndex),
    /// Not applied, because its request ID was already used by a different command, which is at
    /// this index.
    IdReused(LogIndex),
    /// Applied at this index, but the reply of the state machine is not `Bytes`.
    InvalidReply(LogIndex),
    /// Not applied.
    Rejected(Status),
    /// May or may not have been applied.
    Unknown(Status),
}

impl CommandResult {
    pub(crate) fn encode_into(&self, bytes: &mut Vec<u8>) {
        let mut put = |kind: u8, number: &[u8], rest: &[u8]| {
            for part in [&[ENCODING_VERSION, kind], number, rest] {
                bytes.extend_from_slice(part);
            }
        };
        match self {
            Self::Committed(index, reply) => put(COMMITTED, &index.0.to_be_bytes(), reply),
            Self::ReplyEvicted(index) => put(REPLY_EVICTED, &index.0.to_be_bytes(), &[]),
            Self::IdReused(index) => put(ID_REUSED, &index.0.to_be_bytes(), &[]),
            Self::InvalidReply(index) => put(INVALID_REPLY, &index.0.to_be_bytes(), &[]),
            Self::Rejected(status) => {
                put(REJECTED, &status.code().to_be_bytes(), truncated_message(status));
            }
            Self::Unknown(status) => {
                put(UNKNOWN, &status.code().to_be_bytes(), truncated_message(status));
            }
        }
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, EnvelopeError> {
        let (kind, body) = match &bytes[..] {
            [version, kind, body @ ..] => FORMAT.check(*version).map(|()| (*kind, body))?,
            truncated => return Err(EnvelopeError::Length(truncated.len())),
        };
        let length_error = EnvelopeError::Length(bytes.len());
        if matches!(kind, COMMITTED | REPLY_EVICTED | ID_REUSED | INVALID_REPLY) {
            let (index, reply) = body.split_first_chunk().ok_or(length_error)?;
            let index = LogIndex(u64::from_be_bytes(*index));
            return Ok(match kind {
                COMMITTED => Self::Committed(index, bytes.slice_ref(reply)),
                ID_REUSED => Self::IdReused(index),
                INVALID_REPLY => Self::InvalidReply(index),
                _ => Self::ReplyEvicted(index),
            });
        }
        let (code, message) = body.split_first_chunk().ok_or(length_error)?;
        let status = Status::from_wire(i32::from_be_bytes(*code), String::from_utf8_lossy(message));
        match kind {
            REJECTED => Ok(Self::Rejected(status)),
            UNKNOWN => Ok(Self::Unknown(status)),
            kind => Err(EnvelopeError::Kind(kind)),
        }
    }
}

/// Takes the reply that the state machine has set for a command.
pub(super) fn take_reply(slot: &mut Slot) -> Result<Bytes, Status> {
    match slot.encoded_reply.take() {
        Some(reply) => Ok(reply),
        None => reply_bytes(slot.reply.take()),
    }
}

/// Extracts the state machine's reply. In a group that forwards proposals to the leader, the reply
/// must be `Bytes` or absent, because it may be sent to another node.
fn reply_bytes(reply: Option<Box<dyn Any + Send>>) -> Result<Bytes, Status> {
    let Some(reply) = reply else { return Ok(Bytes::new()) };
    reply.downcast::<Bytes>().map(|bytes| *bytes).map_err(|_| not_bytes_error())
}

fn not_bytes_error() -> Status {
    let message = "the reply is not of type `Bytes`, which a forwarding group requires";
    Status::new(RaftError::EINTERNAL, message)
}

/// The log index and reply of an applied command.
#[derive(Clone, Debug)]
pub(crate) struct AppliedReply {
    pub(crate) index: LogIndex,
    pub(crate) reply: Bytes,
}

impl CommandResult {
    /// Converts to the caller's result. `to_rejection` turns a status into this node's `Rejection`.
    pub(crate) fn into_result(
        self,
        to_rejection: impl FnOnce(Status) -> Rejection,
    ) -> Result<AppliedReply, Error> {
        match self {
            Self::Committed(index, reply) => Ok(AppliedReply { index, reply }),
            Self::ReplyEvicted(index) => Err(Error::reply_evicted(index)),
            Self::IdReused(index) => Err(rejection::request_id_reused(index).into()),
            Self::InvalidReply(index) => {
                Err(Error::ReplyUnavailable { index, reason: not_bytes_error() })
            }
            Self::Rejected(status) => Err(Error::Rejected(to_rejection(status))),
            Self::Unknown(status) => Err(Error::Unknown(status)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_results_round_trip() {
        let status = Status::new(RaftError::EPERM, "Is not leader.");
        let results = [
            CommandResult::Committed(LogIndex(7), Bytes::from_static(b"three")),
            CommandResult::ReplyEvicted(LogIndex(8)),
            CommandResult::IdReused(LogIndex(9)),
            CommandResult::InvalidReply(LogIndex(10)),
            CommandResult::Rejected(status.clone()),
            CommandResult::Unknown(status),
        ];
        for result in results {
            let mut bytes = Vec::new();
            result.encode_into(&mut bytes);
            assert_eq!(CommandResult::decode(&bytes.into()), Ok(result));
        }
        // Empty, no kind, unknown version, unknown kind, truncated index, and missing index.
        for bytes in [&[][..], &[1], &[9, 0, 1], &[1, 7, 0, 0, 0, 0], &[1, 0, 3], &[1, 3]] {
            assert!(CommandResult::decode(&Bytes::copy_from_slice(bytes)).is_err(), "{bytes:?}");
        }
    }
}
