//! The request that carries a batch of commands to the leader, and its response.
//!
//! ```text
//! request:  01, term u64, history ID u64, origin u64, epoch u64, sequence u64, sender string,
//!           then for each command: number u64, age in milliseconds u32, envelope string
//!           A request without commands is a fence.
//! response: 00, index u64, term u64                  committed up to this entry
//!           01, status                               rejected
//!           02, status                               outcome unknown
//!           03, then for each: number u64, status    rejected because of these commands
//! ```
//!
//! [`wire`](super::wire) describes the fields.

use bytes::{Buf, BufMut, Bytes};
use jraft_consensus::admission::batch::{BatchHeader, BatchOutcome};
use jraft_spi::format::Format;
use jraft_spi::{GroupId, HistoryId, LogId, LogIndex, PeerId, Status, Term};
use smol_str::ToSmolStr;

use crate::command::requirements::Requirements;
use crate::command::wire::{
    MalformedMessage, get_bytes, get_status, get_version, put_bytes, put_status,
};

/// The maximum number of commands in a batch.
pub(crate) const MAX_COMMANDS: usize = 1024;
/// The bytes that a request adds to each command.
pub(crate) const COMMAND_OVERHEAD: usize = 16;
const FORMAT: Format = Format::new("batch of forwarded commands", 1..=1);

// The first byte of a response.
const COMMITTED: u8 = 0;
const REJECTED: u8 = 1;
const UNKNOWN: u8 = 2;
const INVALID: u8 = 3;
const COMMITTED_LEN: usize = 1 + 8 + 8;

/// Returns the name of the RPC that carries batches to `leader`.
pub(crate) fn request_name(group: &GroupId, leader: &PeerId) -> String {
    format!("jraft.Batch/{group}/{leader}")
}

/// One command of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchCommand<'a> {
    /// Identifies the command among those of its origin.
    pub(crate) number: u64,
    /// How long its caller had waited when the batch was sent.
    pub(crate) age_ms: u32,
    /// The command, in an envelope without a timestamp or forward ID.
    pub(crate) envelope: &'a [u8],
    /// What the command requires, if this process has validated it.
    pub(crate) requirements: Option<Requirements>,
}

/// With many groups, most batches are short.
pub(crate) type BatchCommands<'a> = smallvec::SmallVec<BatchCommand<'a>, 4>;

pub(crate) fn encode_request(header: &BatchHeader, commands: &[BatchCommand<'_>]) -> Vec<u8> {
    let len: usize = commands.iter().map(|command| COMMAND_OVERHEAD + command.envelope.len()).sum();
    let BatchHeader { term, history_id, sender, origin, epoch, sequence } = header;
    let numbers = [term.0, history_id.current, *origin, *epoch, *sequence];
    let sender = sender.to_smolstr();
    // With spare capacity, the conversion to `Bytes` would allocate again.
    let header_len = 1 + size_of_val(&numbers) + size_of::<u32>() + sender.len();
    let mut bytes = Vec::with_capacity(header_len + len);
    bytes.put_u8(FORMAT.newest());
    for number in numbers {
        bytes.put_u64(number);
    }
    put_bytes(&mut bytes, sender.as_bytes());
    for command in commands {
        bytes.put_u64(command.number);
        bytes.put_u32(command.age_ms);
        put_bytes(&mut bytes, command.envelope);
    }
    bytes
}

pub(crate) fn decode_request(
    mut bytes: &[u8],
) -> Result<(BatchHeader, BatchCommands<'_>), MalformedMessage> {
    get_version(&mut bytes, &FORMAT)?;
    let header = BatchHeader {
        term: Term(bytes.try_get_u64()?),
        history_id: HistoryId::new(bytes.try_get_u64()?),
        origin: bytes.try_get_u64()?,
        epoch: bytes.try_get_u64()?,
        sequence: bytes.try_get_u64()?,
        sender: String::from_utf8_lossy(get_bytes(&mut bytes)?).parse()?,
    };
    let mut commands = BatchCommands::new();
    while !bytes.is_empty() {
        if commands.len() == MAX_COMMANDS {
            return Err(MalformedMessage::TooManyItems(MAX_COMMANDS));
        }
        let number = bytes.try_get_u64()?;
        let age_ms = bytes.try_get_u32()?;
        let envelope = get_bytes(&mut bytes)?;
        commands.push(BatchCommand { number, age_ms, envelope, requirements: None });
    }
    Ok((header, commands))
}

/// The leader's response to a batch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum BatchResponse {
    Outcome(BatchOutcome),
    /// No command was appended, because these ones must not be. The sender fails them, and resends
    /// the others.
    Invalid(Vec<InvalidCommand>),
}

/// A command that the leader does not append, and the reason.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct InvalidCommand {
    pub(crate) number: u64,
    pub(crate) status: Status,
}

impl BatchResponse {
    pub(crate) const fn rejected(status: Status) -> Self {
        Self::Outcome(BatchOutcome::Rejected(status))
    }

    pub(crate) const fn unknown(status: Status) -> Self {
        Self::Outcome(BatchOutcome::Unknown(status))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(COMMITTED_LEN);
        match self {
            Self::Outcome(BatchOutcome::Committed(last)) => {
                bytes.put_u8(COMMITTED);
                bytes.put_u64(last.index.0);
                bytes.put_u64(last.term.0);
            }
            Self::Outcome(BatchOutcome::Rejected(status)) => {
                bytes.put_u8(REJECTED);
                put_status(&mut bytes, status);
            }
            Self::Outcome(BatchOutcome::Unknown(status)) => {
                bytes.put_u8(UNKNOWN);
                put_status(&mut bytes, status);
            }
            Self::Invalid(commands) => {
                bytes.put_u8(INVALID);
                for InvalidCommand { number, status } in commands {
                    bytes.put_u64(*number);
                    put_status(&mut bytes, status);
                }
            }
        }
        bytes.into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, MalformedMessage> {
        Ok(match bytes.try_get_u8()? {
            COMMITTED => {
                let index = LogIndex(bytes.try_get_u64()?);
                let term = Term(bytes.try_get_u64()?);
                Self::Outcome(BatchOutcome::Committed(LogId::new(index, term)))
            }
            REJECTED => Self::rejected(get_status(&mut bytes)?),
            UNKNOWN => Self::unknown(get_status(&mut bytes)?),
            INVALID => {
                let mut commands = Vec::new();
                while !bytes.is_empty() && commands.len() < MAX_COMMANDS {
                    let number = bytes.try_get_u64()?;
                    let status = get_status(&mut bytes)?;
                    commands.push(InvalidCommand { number, status });
                }
                Self::Invalid(commands)
            }
            kind => return Err(MalformedMessage::Kind(kind)),
        })
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::RaftError;

    use super::*;

    fn header() -> BatchHeader {
        let (history_id, sender) = (HistoryId::new(2), "a:1".parse().unwrap());
        BatchHeader { term: Term(1), history_id, sender, origin: 3, epoch: 4, sequence: 5 }
    }

    const COMMAND: BatchCommand<'_> =
        BatchCommand { number: 6, age_ms: 7, envelope: b"\x01\x00body", requirements: None };

    #[test]
    fn request_encoding_is_stable() {
        let numbers = [1_u64, 2, 3, 4, 5].map(u64::to_be_bytes).concat();
        let rest = b"\0\0\0\x03a:1\0\0\0\0\0\0\0\x06\0\0\0\x07\0\0\0\x06\x01\x00body";
        let bytes = [&[1][..], &numbers, rest].concat();
        assert_eq!(encode_request(&header(), &[COMMAND]), bytes);
        assert_eq!(decode_request(&bytes).unwrap(), (header(), [COMMAND].into()));
        let valid_prefixes = (0..bytes.len()).filter(|len| decode_request(&bytes[..*len]).is_ok());
        assert_eq!(valid_prefixes.collect::<Vec<_>>(), [encode_request(&header(), &[]).len()]);
    }

    #[test]
    fn rejects_too_many_commands() {
        let request = |count| encode_request(&header(), &vec![COMMAND; count]);
        assert!(decode_request(&request(MAX_COMMANDS)).is_ok());
        assert!(decode_request(&request(MAX_COMMANDS + 1)).is_err());
    }

    #[test]
    fn responses_round_trip() {
        let status = Status::new(RaftError::EBUSY, "busy");
        for response in [
            BatchResponse::Outcome(BatchOutcome::Committed(LogId::new(LogIndex(7), Term(2)))),
            BatchResponse::rejected(status.clone()),
            BatchResponse::unknown(status.clone()),
            BatchResponse::Invalid(vec![
                InvalidCommand { number: 3, status: status.clone() },
                InvalidCommand { number: 5, status },
            ]),
        ] {
            let bytes = response.encode();
            assert_eq!(BatchResponse::decode(&bytes).unwrap(), response);
            assert!(BatchResponse::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
