//! Encodes the commands, replies and state of an `App` as MessagePack with named fields.
//!
//! Commands and states must not contain unknown fields, because a member that dropped one would
//! diverge. Replies may contain them, because replies do not affect the state. The test
//! `only_replies_may_have_unknown_fields` checks this.

mod shape;
mod strict;

use std::any::type_name;
use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use jraft_spi::format::{Format, UnsupportedFormat};
use jraft_spi::{LogIndex, RaftError, Status};
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(test)]
pub(super) use self::shape::MAX_DEPTH;
use self::shape::{ShapeError, check_depth_and_length};
use crate::command::FAILURE_PREFIX;
use crate::error::{CommandError, Error};

/// Its version is the first byte of an encoded state.
const STATE_FORMAT: Format = Format::new("state of an `App`", 1..=1);
/// The start of the reply to a command that was applied, but whose reply could not be encoded. The
/// error follows. Like [`FAILURE_PREFIX`], this starts no MessagePack value.
const UNENCODABLE_PREFIX: [u8; 2] = [0xc1, 0];
/// The size of the buffer that consecutive replies share, and the free space at which it is
/// replaced.
const REPLY_BUFFER: usize = 1024;
const MIN_REPLY_BUFFER: usize = 64;

/// An error from decoding a command, reply or state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("{0}")]
    Format(#[from] UnsupportedFormat),
    #[error("empty input")]
    Empty,
    #[error("{0}")]
    Shape(#[from] ShapeError),
    #[error("{0}")]
    Body(#[from] rmp_serde::decode::Error),
}

/// Decodes a command. Fails if it is nested too deeply, has an unknown field or is followed by
/// extra bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    check_depth_and_length(bytes)?;
    decode_strictly(bytes)
}

/// Returns whether [`decode`] fails at a field or a variant that `T` lacks, as a newer version of
/// the application may send it.
pub(crate) fn has_unknown_name<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    check_depth_and_length(bytes).is_ok() && strict::has_unknown_name::<T, _>(&mut deserializer)
}

/// Decodes the command of a committed entry.
pub(super) fn decode_committed<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decode(bytes).map_err(|error| format!("cannot decode the command: {error}"))
}

pub(super) fn decode_strictly<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(strict::deserialize(&mut rmp_serde::Deserializer::from_read_ref(bytes))?)
}

/// Like [`decode`], but skips unknown fields.
fn decode_leniently<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    check_depth_and_length(bytes)?;
    Ok(rmp_serde::from_slice(bytes)?)
}

/// The reason why a command cannot be proposed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidCommand {
    #[error("cannot encode the command: {0}")]
    Encoding(#[from] rmp_serde::encode::Error),
    #[error("cannot decode the encoded command: {0}")]
    Decoding(#[from] CodecError),
    #[error("the command is too large")]
    TooLarge,
}

/// Appends the encoded command to `bytes` and verifies that it can be decoded.
///
/// The decoder rejects some values that the encoder accepts, such as deep nesting. Once committed,
/// such a command would halt the state machine of every member. The encoding stops as soon as
/// `bytes` would exceed `max_len`.
pub(crate) fn encode_command_into<C: Serialize + DeserializeOwned>(
    bytes: &mut Vec<u8>,
    cmd: &C,
    max_len: usize,
) -> Result<(), InvalidCommand> {
    let start = bytes.len();
    let mut output = LimitedOutput { bytes, max_len, is_full: false };
    if try_encode_with_byte_strings(&mut output, cmd) {
        return Ok(());
    }
    output.check_not_full()?;

    output.bytes.truncate(start);
    let result = rmp_serde::encode::write_named(&mut output, cmd);
    output.check_not_full()?;
    result?;
    decode::<C>(&bytes[start..])?;
    Ok(())
}

/// Appends to a vector, up to a limit.
struct LimitedOutput<'a> {
    bytes: &'a mut Vec<u8>,
    max_len: usize,
    /// Whether a write has failed. An application's `Serialize` may replace the error.
    is_full: bool,
}

impl LimitedOutput<'_> {
    const fn check_not_full(&self) -> Result<(), InvalidCommand> {
        if self.is_full { Err(InvalidCommand::TooLarge) } else { Ok(()) }
    }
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

/// Appends `cmd` with each `Vec<u8>` as a byte string, instead of serde's list of numbers, which is
/// several times slower. Returns whether that encoding is safe for `cmd`.
///
/// Where serde buffers a value, it does not convert a byte string back into a list. An untagged
/// enum could then even choose another variant, such as a `String`.
fn try_encode_with_byte_strings<C: Serialize + DeserializeOwned>(
    output: &mut LimitedOutput<'_>,
    cmd: &C,
) -> bool {
    let start = output.bytes.len();
    let serializer = rmp_serde::Serializer::new(&mut *output).with_struct_map();
    if cmd.serialize(&mut serializer.with_bytes(BytesMode::ForceIterables)).is_err() {
        return false;
    }
    let encoded = &output.bytes[start..];
    if check_depth_and_length(encoded).is_err() {
        return false;
    }
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(encoded);
    let (decoded, has_untyped_bytes) = strict::deserialize_and_inspect::<C, _>(&mut deserializer);
    decoded.is_ok() && !has_untyped_bytes
}

/// Encodes a reply, or an error message if that fails. A reply is encoded even if the command was
/// proposed on this node, so that local and forwarded commands behave the same.
///
/// The result is split off `buffer`, which must be empty.
pub(crate) fn encode_reply(buffer: &mut BytesMut, reply: &impl Serialize) -> Bytes {
    // A buffer that has grown for a large reply is not kept.
    if !(MIN_REPLY_BUFFER..=REPLY_BUFFER).contains(&buffer.capacity()) {
        *buffer = BytesMut::with_capacity(REPLY_BUFFER);
    }
    if let Err(error) = rmp_serde::encode::write_named(&mut buffer.writer(), reply) {
        buffer.clear();
        buffer.put_slice(&UNENCODABLE_PREFIX);
        buffer.put_slice(error.to_string().as_bytes());
    }
    buffer.split().freeze()
}

/// Encodes the error of a command that has changed nothing. It is replicated and stored for retries
/// like a reply.
#[cfg(feature = "wal")]
pub(super) fn encode_failure(message: &str) -> Bytes {
    [&FAILURE_PREFIX, message.as_bytes()].concat().into()
}

/// Decodes the reply to the command at `index`, or the error in its place.
pub(crate) fn decode_reply<O: DeserializeOwned>(bytes: &[u8], index: LogIndex) -> Result<O, Error> {
    let message = match bytes.split_first_chunk() {
        Some((&FAILURE_PREFIX, message)) => {
            let message = match message {
                [] => "its error message is empty, or has been evicted".to_owned(),
                _ => String::from_utf8_lossy(message).into_owned(),
            };
            return Err(Error::Command(CommandError::new(index, message)));
        }
        Some((&UNENCODABLE_PREFIX, error)) => {
            format!("cannot encode the reply: {}", String::from_utf8_lossy(error))
        }
        _ => match decode_leniently(bytes) {
            Ok(reply) => return Ok(reply),
            Err(error) => format!("cannot decode the reply as `{}`: {error}", type_name::<O>()),
        },
    };
    Err(Error::ReplyUnavailable { index, reason: Status::new(RaftError::EINTERNAL, message) })
}

/// Encodes the state for a snapshot.
pub(super) fn encode_state(state: &impl Serialize) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = vec![STATE_FORMAT.newest()];
    rmp_serde::encode::write_named(&mut bytes, state)?;
    Ok(bytes)
}

/// Decodes the state from a snapshot. Fails if it has an unknown field.
pub(super) fn decode_state<A: DeserializeOwned>(bytes: &[u8]) -> Result<A, CodecError> {
    let (version, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    STATE_FORMAT.check(*version)?;
    decode_strictly(body)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, VecDeque};
    use std::fmt::Debug;
    use std::net::IpAddr;

    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Add {
        amount: i64,
        #[serde(default)]
        note: String,
    }

    #[test]
    fn decodes_command_from_older_version() {
        #[derive(Serialize, Deserialize)]
        struct OldAdd {
            amount: i64,
        }
        let mut bytes = Vec::new();
        encode_command_into(&mut bytes, &OldAdd { amount: 5 }, usize::MAX).unwrap();
        assert_eq!(decode::<Add>(&bytes).unwrap(), Add { amount: 5, note: String::new() });
    }

    #[test]
    fn encoding_stops_at_limit() {
        fn assert_stops<C: Serialize + DeserializeOwned>(command: &C) {
            let mut bytes = Vec::new();
            let result = encode_command_into(&mut bytes, command, 1000);
            assert!(matches!(result, Err(InvalidCommand::TooLarge)), "{result:?}");
            assert!(bytes.capacity() <= 2000);
        }
        assert_stops(&vec![7_u8; 1 << 20]);
        assert_stops(&"x".repeat(1 << 20));
        assert_stops(&vec![Some(-1); 1 << 20]);
        assert!(encode_command_into(&mut Vec::new(), &vec![200_u8; 997], 1000).is_ok());
    }

    /// Checks that `command` survives its encoding, and returns the length of that.
    fn round_trip<C: Serialize + DeserializeOwned + PartialEq + Debug>(command: &C) -> usize {
        let mut bytes = b"header".to_vec();
        encode_command_into(&mut bytes, command, usize::MAX).unwrap();
        let encoded = bytes.strip_prefix(b"header").unwrap();
        assert_eq!(&decode::<C>(encoded).unwrap(), command);
        encoded.len()
    }

    #[test]
    fn bytes_of_a_command_need_no_annotation() {
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        enum Command {
            Put { value: Option<Vec<u8>> },
        }
        // In a list, each of these numbers would take two bytes.
        let len = round_trip(&Command::Put { value: Some(vec![255; 1000]) });
        assert!(len < 1050, "{len}");
    }

    #[test]
    fn other_collections_of_bytes_survive_their_encoding() {
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        struct Level(u8);
        round_trip(&([1_u8, 2], BTreeSet::from([1_u8, 2]), VecDeque::from([1_u8, 2])));
        round_trip(&(vec![Level(1)], vec![Some(1_u8), None], vec![vec![1_u8], vec![]]));
        round_trip(&(Box::<[u8]>::from([1, 2]), IpAddr::from([10, 0, 0, 1])));
    }

    #[test]
    fn bytes_survive_where_serde_buffers_them() {
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        #[serde(untagged)]
        enum Value {
            Small(u8),
            Bytes(Vec<u8>),
            Text(String),
        }
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        #[serde(tag = "type")]
        enum Command {
            Put { value: Vec<u8> },
        }
        round_trip(&Value::Bytes(b"also valid text".to_vec()));
        round_trip(&vec![Value::Small(1), Value::Text("not a byte".to_owned())]);
        round_trip(&Command::Put { value: vec![1, 2] });
    }

    #[test]
    fn only_replies_may_have_unknown_fields() {
        #[derive(Deserialize, Debug)]
        struct OldAdd {
            amount: i64,
        }
        let add = Add { amount: 5, note: "new".to_owned() };
        let reply = encode_reply(&mut BytesMut::new(), &add);
        assert_eq!(decode_reply::<OldAdd>(&reply, LogIndex(1)).unwrap().amount, 5);
        assert!(decode::<OldAdd>(&reply).is_err());
        assert!(decode_state::<OldAdd>(&encode_state(&add).unwrap()).is_err());
    }

    #[test]
    fn tells_unknown_names_from_other_mismatches() {
        use serde_json::json;

        #[derive(Deserialize)]
        enum Plain {
            Add(#[expect(dead_code, reason = "it is only decoded")] Add),
        }
        #[derive(Deserialize)]
        #[serde(tag = "type", deny_unknown_fields)]
        enum Tagged {
            Clear {},
        }
        let encode = |value| rmp_serde::to_vec_named(&value).unwrap();
        assert!(has_unknown_name::<Plain>(&encode(json!("Double"))));
        assert!(has_unknown_name::<Plain>(&encode(json!({"Set": 1}))));
        assert!(has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": 1, "new": 2}}))));
        assert!(has_unknown_name::<Tagged>(&encode(json!({"type": "Double"}))));
        assert!(!has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": "one"}}))));
        assert!(!has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": 1}}))));
        assert!(!has_unknown_name::<Plain>(&[0xc1]));
    }

    #[test]
    fn rejects_malformed_bytes() {
        // In MessagePack: no value, an invalid marker, a truncated array, and an empty array
        // followed by an extra byte.
        for bytes in [&[][..], &[0xc1], &[0x93, 1], &[0x90, 1]] {
            assert!(decode::<Add>(bytes).is_err(), "{bytes:?}");
            assert!(decode_reply::<Add>(bytes, LogIndex(1)).is_err(), "{bytes:?}");
            assert!(decode_state::<Add>(bytes).is_err(), "{bytes:?}");
        }
    }
}
