//! The field encodings that batch requests, client requests and the session table share.
//!
//! Integers are big-endian. A *string* is a length (u32) followed by that many bytes. A *status* is
//! an error code (i32) followed by a message string.

use bytes::{Buf, BufMut, TryGetError};
use jraft_spi::format::{Format, UnsupportedFormat};
use jraft_spi::{ParseError, Status};

use super::envelope::EnvelopeError;

/// The maximum length of the message in an encoded status. A message can quote a client's input.
const MAX_MESSAGE_LEN: usize = 700;

/// An error from decoding a request or response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedMessage {
    #[error("truncated message: expected {} more bytes, got {}", .0.requested, .0.available)]
    Truncated(#[from] TryGetError),
    #[error("{0}")]
    Format(#[from] UnsupportedFormat),
    #[error("unknown kind {0}")]
    Kind(u8),
    #[error("more than {0} items in one message")]
    TooManyItems(usize),
    #[error("the ticket does not match the pending results")]
    Ticket,
    #[error("{0}")]
    Parse(#[from] ParseError),
    #[error("{0}")]
    Result(#[from] EnvelopeError),
}

pub(crate) fn get_version(bytes: &mut &[u8], format: &Format) -> Result<(), MalformedMessage> {
    Ok(format.check(bytes.try_get_u8()?)?)
}

pub(crate) fn put_bytes(bytes: &mut Vec<u8>, value: &[u8]) {
    bytes.put_u32(value.len() as u32);
    bytes.extend_from_slice(value);
}

pub(crate) fn get_bytes<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], TryGetError> {
    let requested = bytes.try_get_u32()? as usize;
    let available = bytes.len();
    bytes.split_off(..requested).ok_or(TryGetError { requested, available })
}

pub(crate) fn put_status(bytes: &mut Vec<u8>, status: &Status) {
    bytes.put_i32(status.code());
    put_bytes(bytes, truncated_message(status));
}

pub(crate) fn truncated_message(status: &Status) -> &[u8] {
    let message = status.message();
    &message.as_bytes()[..message.floor_char_boundary(MAX_MESSAGE_LEN)]
}

pub(crate) fn get_status(bytes: &mut &[u8]) -> Result<Status, TryGetError> {
    let code = bytes.try_get_i32()?;
    let message = String::from_utf8_lossy(get_bytes(bytes)?);
    Ok(Status::from_wire(code, message))
}
