//! How an `App` looks as bytes: MessagePack with the names of fields.

use bytes::Bytes;
use jraft_spi::{RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::shape::{ShapeError, check_shape};

/// The first byte of a state: the version of this encoding.
const VERSION: u8 = 1;
/// The first byte of a reply that has no encoding. MessagePack never uses it. The reason follows.
const UNENCODABLE_REPLY: u8 = 0xc1;

/// Why bytes make no sense.
#[derive(Debug, thiserror::Error)]
pub(super) enum CodecError {
    #[error("version {0} of the encoding is not known; is a newer program in the group?")]
    Version(u8),
    #[error("no bytes")]
    Empty,
    #[error("{0}")]
    Shape(#[from] ShapeError),
    #[error("{0}")]
    Body(#[from] rmp_serde::decode::Error),
}

/// A command, or a reply.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    check_shape(bytes)?;
    Ok(rmp_serde::from_slice(bytes)?)
}

/// Why a command cannot be proposed.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidCommand {
    #[error("the command has no encoding: {0}")]
    Encoding(#[from] rmp_serde::encode::Error),
    #[error("the command cannot be read back from its encoding: {0}")]
    Decoding(#[from] CodecError),
}

/// Writes a command that all members will be able to read. Read back here, since a decoder refuses some of what
/// its encoder takes, deep nesting for example, and a committed command that no member can read halts the state machines of all.
pub(super) fn write_command<C: Serialize + DeserializeOwned>(
    bytes: &mut Vec<u8>,
    cmd: &C,
) -> Result<(), InvalidCommand> {
    let start = bytes.len();
    rmp_serde::encode::write_named(bytes, cmd)?;
    read::<C>(&bytes[start..])?;
    Ok(())
}

/// A reply as it reaches the caller, on this member as on all others.
pub(super) fn write_reply(out: &impl Serialize) -> Bytes {
    match rmp_serde::to_vec_named(out) {
        Ok(bytes) => bytes.into(),
        Err(error) => [&[UNENCODABLE_REPLY][..], error.to_string().as_bytes()].concat().into(),
    }
}

/// # Errors
/// The command is applied, but its reply did not survive the way.
pub(super) fn read_reply<O: DeserializeOwned>(bytes: &[u8]) -> Result<O, Status> {
    let text = match bytes.split_first() {
        Some((&UNENCODABLE_REPLY, error)) => {
            format!("the reply has no encoding: {}", String::from_utf8_lossy(error))
        }
        _ => match read(bytes) {
            Ok(out) => return Ok(out),
            Err(error) => format!("the reply cannot be read back from its encoding: {error}"),
        },
    };
    Err(Status::new(RaftError::EINTERNAL, text))
}

/// The state of an app, as it stands in a snapshot.
pub(super) fn encode_state(state: &impl Serialize) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = vec![VERSION];
    rmp_serde::encode::write_named(&mut bytes, state)?;
    Ok(bytes)
}

pub(super) fn decode_state<A: DeserializeOwned>(bytes: &[u8]) -> Result<A, CodecError> {
    match bytes {
        [VERSION, body @ ..] => Ok(rmp_serde::from_slice(body)?),
        [version, ..] => Err(CodecError::Version(*version)),
        [] => Err(CodecError::Empty),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Add {
        by: i64,
        #[serde(default)]
        note: String,
    }

    #[test]
    fn decodes_command_from_older_version() {
        #[derive(Serialize, Deserialize)]
        struct Older {
            by: i64,
        }
        let mut bytes = Vec::new();
        write_command(&mut bytes, &Older { by: 5 }).unwrap();
        assert_eq!(read::<Add>(&bytes).unwrap(), Add { by: 5, note: String::new() });
    }

    #[test]
    fn rejects_malformed_bytes() {
        for bytes in [&[][..], &[0xc1], &[0x93, 1], &[0x90, 1]] {
            assert!(read::<Add>(bytes).is_err(), "{bytes:?}");
            assert!(read_reply::<Add>(bytes).is_err(), "{bytes:?}");
            assert!(decode_state::<Add>(bytes).is_err(), "{bytes:?}");
        }
    }
}
