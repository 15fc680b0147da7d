//! Encodes and decodes the replies to commands, and the answers to queries.

use std::any::type_name;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::{BufMut, Bytes, BytesMut};
use jraft_spi::{LogIndex, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::MAX_DEPTH;
use super::error::{CodecError, EncodeError};
use super::marks::{self, Encoded};
use super::outline::Outline;
use super::profile::Profile;
use super::round_trip::{Form, choose_form};
use super::shape::check_depth_and_length;
use super::strict::{Decoded, UnknownFields, read};
use super::writer::{ByteLists, Depth, write};
use crate::command::FAILURE_PREFIX;
use crate::error::{CommandError, Error};

/// The start of the reply to a command that was applied, but whose reply could not be encoded. The
/// error follows. Like [`FAILURE_PREFIX`], this starts no MessagePack value.
const UNENCODABLE_PREFIX: [u8; 2] = [0xc1, 0];
/// The size of the buffer that consecutive replies share, and the free space at which it is
/// replaced.
const REPLY_BUFFER: usize = 1024;
const MIN_REPLY_BUFFER: usize = 64;

/// Encodes a reply, or an error message if it would not arrive unchanged. A reply is encoded even
/// if the command was proposed on this node, so that local and forwarded commands behave the same.
///
/// The result is split off `buffer`, which must be empty. It is one that all builds with
/// `protocol_version` can decode.
pub(crate) fn encode_reply<R: Serialize + DeserializeOwned + 'static>(
    buffer: &mut BytesMut,
    reply: &R,
    protocol_version: u32,
) -> Bytes {
    // A buffer that has grown for a large reply is not kept.
    if !(MIN_REPLY_BUFFER..=REPLY_BUFFER).contains(&buffer.capacity()) {
        *buffer = BytesMut::with_capacity(REPLY_BUFFER);
    }
    if let Err(error) = try_encode(buffer, reply, protocol_version) {
        buffer.clear();
        buffer.put_slice(&UNENCODABLE_PREFIX);
        buffer.put_slice(error.to_string().as_bytes());
    }
    buffer.split().freeze()
}

fn try_encode<R: Serialize + DeserializeOwned + 'static>(
    buffer: &mut BytesMut,
    reply: &R,
    protocol_version: u32,
) -> Result<(), EncodeError> {
    let max_depth = Depth::without_empty(MAX_DEPTH);
    let written = write(buffer.writer(), reply, ByteLists::AsLists, max_depth)?;
    if written.marks.is_empty() && !Profile::of::<R>().may_buffer {
        return Ok(());
    }

    // A panic in `Deserialize` must not halt the member, which does not need the copy.
    let choose = || choose_form(buffer, &written, || Outline::of(reply), decode_leniently::<R>);
    let form = match catch_unwind(AssertUnwindSafe(choose)) {
        // The caller fails in the same way, unless it expects another type.
        Ok(Err(EncodeError::Undecodable(_))) | Err(_) if written.marks.is_empty() => Form::Plain,
        Ok(form) => form?,
        Err(_) => return Err(EncodeError::Changed),
    };
    form.check_allowed(protocol_version)?;
    if form == Form::Marked {
        let body = buffer.split();
        buffer.put_slice(&marks::prefix(&written.marks));
        buffer.put_slice(&body);
    }
    Ok(())
}

/// Encodes the error of a command that has changed nothing. It is replicated and stored for retries
/// like a reply.
#[cfg(feature = "wal")]
pub(crate) fn encode_failure(message: &str) -> Bytes {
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
        _ => match decode_leniently(Encoded::parse(bytes)) {
            Ok(reply) => return Ok(reply.value),
            Err(error) => format!("cannot decode the reply as `{}`: {error}", type_name::<O>()),
        },
    };
    Err(Error::ReplyUnavailable { index, reason: Status::new(RaftError::EINTERNAL, message) })
}

fn decode_leniently<T: DeserializeOwned>(encoded: Encoded<'_>) -> Result<Decoded<T>, CodecError> {
    check_depth_and_length(encoded.body)?;
    read(encoded, MAX_DEPTH, UnknownFields::Skip)
}
