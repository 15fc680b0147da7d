//! The body of a request or response: a compression flag, a length, and one message.

use bytes::{BufMut, Bytes};
use h2::RecvStream;
use http::HeaderMap;

use super::error::{CallError, Code};
use super::socket::poll_now;

/// The length of the compression flag and the big-endian length of the message.
const PREFIX_LEN: usize = 5;
const UNCOMPRESSED: u8 = 0;

pub(super) fn encode_body(content: &[u8]) -> Bytes {
    let mut body = Vec::with_capacity(PREFIX_LEN + content.len());
    body.put_u8(UNCOMPRESSED);
    body.put_u32(u32::try_from(content.len()).expect("`max_frame_bytes` fits in four bytes"));
    body.put_slice(content);
    body.into()
}

/// Collects the body of one stream as it arrives.
pub(crate) struct BodyReader {
    stream: RecvStream,
    /// A copy of the chunks, each of which would keep a whole read buffer of `h2` alive.
    received: Vec<u8>,
    max_message_len: usize,
}

impl BodyReader {
    pub(crate) const fn new(stream: RecvStream, max_message_len: usize) -> Self {
        Self { stream, received: Vec::new(), max_message_len }
    }

    /// Takes what has arrived. Returns the trailers, which may be empty, if the body has ended.
    pub(crate) fn read(&mut self) -> Result<Option<HeaderMap>, CallError> {
        while let Some(Some(chunk)) = poll_now(|context| self.stream.poll_data(context)) {
            self.received.extend_from_slice(&chunk?);
            self.check()?;
        }
        let trailers = poll_now(|context| self.stream.poll_trailers(context)).transpose()?;
        Ok(trailers.map(Option::unwrap_or_default))
    }

    /// Lets the peer send as many bytes again as this body has received since the last call.
    /// Dropping the reader also does so.
    pub(crate) fn release_window(&mut self) {
        let window = self.stream.flow_control();
        let used = window.used_capacity();
        // This fails only if the stream has been reset, which `read` reports.
        drop(window.release_capacity(used));
    }

    pub(crate) const fn received_bytes(&self) -> usize {
        self.received.len()
    }

    /// Returns the length that the body declares for its message, once the prefix has arrived.
    pub(crate) fn message_len(&self) -> Option<usize> {
        let [_flag, len @ ..] = *self.received.first_chunk::<PREFIX_LEN>()?;
        Some(u32::from_be_bytes(len) as usize)
    }

    /// Allocates the memory for the declared length. A buffer that doubles could take twice as
    /// much.
    pub(crate) fn reserve_message(&mut self, len: usize) {
        self.received.reserve_exact(PREFIX_LEN + len - self.received.len());
    }

    /// Returns the message of a body that has ended.
    pub(crate) fn take_message(&mut self) -> Result<Bytes, CallError> {
        if self.message_len().is_none_or(|len| PREFIX_LEN + len != self.received.len()) {
            return Err(CallError::malformed("the body ends before its message does"));
        }
        Ok(Bytes::from(std::mem::take(&mut self.received)).slice(PREFIX_LEN..))
    }

    fn check(&self) -> Result<(), CallError> {
        let Some(len) = self.message_len() else { return Ok(()) };
        let limit = self.max_message_len;
        if self.received[0] != UNCOMPRESSED {
            return Err(CallError::malformed("compressed messages are not supported"));
        }
        if len > limit {
            let message = format!("a message of {len} bytes exceeds `max_frame_bytes` ({limit})");
            return Err(CallError::Invalid { code: Code::ResourceExhausted, message });
        }
        if self.received.len() > PREFIX_LEN + len {
            return Err(CallError::malformed("the body continues after its message"));
        }
        Ok(())
    }
}
