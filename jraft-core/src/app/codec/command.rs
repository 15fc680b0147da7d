//! Encodes and decodes commands and queries.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::MAX_DEPTH;
use super::error::{CodecError, EncodeError};
use super::ignored_fields::decode_all_fields;
use super::marks::{self, Encoded};
use super::outline::Outline;
use super::profile::Profile;
use super::round_trip::{Form, choose_form};
use super::shape::check_depth_and_length;
use super::strict::{Decoded, UnknownFields, read};
use super::writer::{ByteLists, Depth, write};
use crate::app::Application;
use crate::command::{MARKS_SINCE, MarkUse, Requirements};

/// Decodes a command. Fails if it is nested too deeply, has an unknown field or is followed by
/// extra bytes.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(decode_parts(Encoded::parse(bytes))?.value)
}

fn decode_parts<T: Serialize + DeserializeOwned>(
    encoded: Encoded<'_>,
) -> Result<Decoded<T>, CodecError> {
    check_depth_and_length(encoded.body)?;
    decode_all_fields(encoded, MAX_DEPTH)
}

/// Decodes the command of an entry at which the log records `protocol_version`.
///
/// Older builds ignored the unknown fields that serde buffers. Their entries keep that meaning.
pub(crate) fn decode_committed<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    protocol_version: u32,
) -> Result<T, String> {
    let decode_as_older_builds = || {
        check_depth_and_length(bytes)?;
        Ok(read(Encoded::unmarked(bytes), MAX_DEPTH, UnknownFields::Refuse)?.value)
    };
    let result =
        if protocol_version < MARKS_SINCE { decode_as_older_builds() } else { decode(bytes) };
    result.map_err(|error| format!("cannot decode the command: {error}"))
}

/// Decodes a command, or a state without its version. Does not detect the unknown fields that serde
/// buffers.
#[cfg(feature = "sim")]
pub(crate) fn decode_without_serialize<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    use super::depth::MAX_STATE_DEPTH;
    Ok(read(Encoded::parse(bytes), MAX_STATE_DEPTH, UnknownFields::Refuse)?.value)
}

/// Returns the MessagePack of an encoded value, in which every `Some(None)` is a `None`.
pub fn without_marks(bytes: &[u8]) -> &[u8] {
    Encoded::parse(bytes).body
}

/// Returns what the leader must check before it appends `command`, whose encoding is `bytes`.
pub(crate) fn requirements_of<A: Application>(command: &A::Command, bytes: &[u8]) -> Requirements {
    let marks = if Encoded::parse(bytes).has_marks() {
        MarkUse::InCommand
    } else if Profile::of::<A::Reply>().may_need_marks {
        MarkUse::MaybeInReply
    } else {
        MarkUse::Never
    };
    Requirements { marks, ..A::requirements(command) }
}

/// The reason why a command cannot be proposed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidCommand {
    #[error("{}", .0.describe("command"))]
    Value(#[from] EncodeError),
    #[error("the command is too large")]
    TooLarge,
}

/// Appends the encoded command to `bytes`, and verifies that decoding restores it.
///
/// The decoder rejects some values that the encoder accepts. Once committed, such a command would
/// halt the state machine of every member. The encoding stops as soon as `bytes` would exceed
/// `max_len`.
pub(crate) fn encode_command_into<C: Serialize + DeserializeOwned>(
    bytes: &mut Vec<u8>,
    cmd: &C,
    max_len: usize,
) -> Result<(), InvalidCommand> {
    let start = bytes.len();
    match try_encode(bytes, cmd, max_len, ByteLists::AsStrings) {
        Err(InvalidCommand::Value(_)) => {
            bytes.truncate(start);
            try_encode(bytes, cmd, max_len, ByteLists::AsLists)
        }
        result => result,
    }
}

fn try_encode<C: Serialize + DeserializeOwned>(
    bytes: &mut Vec<u8>,
    cmd: &C,
    max_len: usize,
    byte_lists: ByteLists,
) -> Result<(), InvalidCommand> {
    let start = bytes.len();
    let mut output = LimitedOutput { bytes, max_len, is_full: false };
    let written = write(&mut output, cmd, byte_lists, Depth::without_empty(MAX_DEPTH));
    if output.is_full {
        return Err(InvalidCommand::TooLarge);
    }
    let written = written.map_err(EncodeError::from)?;

    let decode = |encoded: Encoded<'_>| {
        let copy = decode_parts::<C>(encoded)?;
        // Where serde buffers a value, it does not convert a byte string back into a list.
        if copy.has_buffered_bytes && byte_lists == ByteLists::AsStrings {
            return Err(CodecError::BufferedBytes);
        }
        Ok(copy)
    };
    if choose_form(&bytes[start..], &written, || Outline::of(cmd), decode)? == Form::Marked {
        bytes.splice(start..start, marks::prefix(&written.marks));
    }
    if bytes.len() > max_len { Err(InvalidCommand::TooLarge) } else { Ok(()) }
}

/// Appends to a vector, up to a limit.
struct LimitedOutput<'a> {
    bytes: &'a mut Vec<u8>,
    max_len: usize,
    /// Whether a write has failed. An application's `Serialize` may replace the error.
    is_full: bool,
}

impl io::Write for LimitedOutput<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes.len() + bytes.len() > self.max_len {
            self.is_full = true;
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_of_older_build_keeps_its_meaning() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        #[serde(tag = "type")]
        enum Command {
            Add { amount: u8 },
        }
        let entry = serde_json::json!({"type": "Add", "amount": 1, "dropped": 2});
        let entry = rmp_serde::to_vec(&entry).unwrap();
        assert_eq!(decode_committed(&entry, MARKS_SINCE - 1), Ok(Command::Add { amount: 1 }));
        assert!(decode_committed::<Command>(&entry, MARKS_SINCE).unwrap_err().contains("dropped"));
    }
}
