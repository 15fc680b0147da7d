//! Frame encoding and decoding for Bolt, SOFAJRaft's wire protocol. Corresponds to Bolt's
//! `RpcCommandEncoder` and `RpcCommandDecoder`.
//!
//! A frame is a fixed-size header followed by three parts of variable length: `class` (the Java
//! class name of the message), `header` and `content`. The frame's `codec` field identifies the
//! serializer of the content, and is unrelated to [`BoltCodec`].

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use super::fixed_header::{CODEC_HESSIAN, FixedHeader, FrameKind, check_limits};
use super::frame::{Accepts, Frame, RequestFrame, ResponseFrame};

/// A [`tokio_util::codec`] for one side of a Bolt connection.
///
/// The codec is stateless and performs no I/O. The [module documentation](super) has an example.
///
/// # Errors
/// Decoding malformed bytes, or encoding an oversized frame, returns an [`io::Error`] of kind
/// `InvalidData` that wraps a [`FrameError`](super::FrameError). Close the connection after a
/// decoding error.
#[derive(Clone, Debug)]
pub struct BoltCodec {
    accepts: Accepts,
    max_content: usize,
}

impl BoltCodec {
    /// Creates a codec that decodes the frame types in `accepts` and encodes all types.
    ///
    /// `max_content` is the maximum content length in bytes, in both directions.
    pub const fn new(accepts: Accepts, max_content: usize) -> Self {
        Self { accepts, max_content }
    }
}

impl Decoder for BoltCodec {
    type Item = Frame;
    type Error = io::Error;

    /// Decodes the next frame. If it is incomplete, reserves buffer space and returns `None`.
    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
        let fixed_header = FixedHeader::read(buffer, self.accepts, self.max_content)?;
        let missing_bytes = fixed_header
            .map_or(0, |fixed_header| fixed_header.frame_len().saturating_sub(buffer.len()));
        match fixed_header {
            Some(fixed_header) if missing_bytes == 0 => Ok(Some(split_frame(buffer, fixed_header))),
            _ => {
                reserve_for_read(buffer, missing_bytes, MIN_RESERVE_BYTES);
                Ok(None)
            }
        }
    }
}

impl Encoder<Frame> for BoltCodec {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, out: &mut BytesMut) -> io::Result<()> {
        let (kind, id, codec, parts) = match frame {
            Frame::Request(frame) => {
                let RequestFrame { id, one_way, codec, timeout_ms, class, header, content } = frame;
                (FrameKind::Request { one_way, timeout_ms }, id, codec, [class, header, content])
            }
            Frame::Response(frame) => {
                let ResponseFrame { id, codec, status, class, header, content } = frame;
                (FrameKind::Response(status), id, codec, [class, header, content])
            }
            Frame::Heartbeat { id } => {
                (FrameKind::Heartbeat, id, CODEC_HESSIAN, Default::default())
            }
            Frame::HeartbeatAck { id } => {
                (FrameKind::HeartbeatAck, id, CODEC_HESSIAN, Default::default())
            }
        };
        let lens = parts.each_ref().map(Bytes::len);
        check_limits(lens, self.max_content)?;
        let fixed_header = FixedHeader { kind, id, codec, lens };
        out.reserve(fixed_header.frame_len());
        fixed_header.put(out);
        for part in &parts {
            out.extend_from_slice(part);
        }
        Ok(())
    }
}

/// Removes a complete frame from `buffer`, without copying its parts.
pub(crate) fn split_frame(buffer: &mut BytesMut, fixed_header: FixedHeader) -> Frame {
    let mut rest = buffer.split_to(fixed_header.frame_len()).freeze();
    rest.advance(fixed_header.len());
    let [class, header, content] = fixed_header.lens.map(|len| rest.split_to(len));
    let FixedHeader { kind, id, codec, .. } = fixed_header;
    match kind {
        FrameKind::Request { one_way, timeout_ms } => {
            Frame::Request(RequestFrame { id, one_way, codec, timeout_ms, class, header, content })
        }
        FrameKind::Response(status) => {
            Frame::Response(ResponseFrame { id, codec, status, class, header, content })
        }
        FrameKind::Heartbeat => Frame::Heartbeat { id },
        FrameKind::HeartbeatAck => Frame::HeartbeatAck { id },
    }
}

/// Reserves space for the next read, at least `min_bytes` at a time.
///
/// The buffer grows with the data actually received, at most doubling each time, so a peer cannot
/// force a large allocation by declaring a large frame. For a 512 KiB frame, gradual growth is also
/// a third faster than reserving the full length at once.
pub(crate) fn reserve_for_read(buffer: &mut BytesMut, missing_bytes: usize, min_bytes: usize) {
    let wanted_bytes = missing_bytes.min(buffer.len().max(min_bytes));
    if buffer.capacity() - buffer.len() < wanted_bytes.max(MIN_SPARE_BYTES) {
        buffer.reserve(wanted_bytes.max(min_bytes));
    }
}

/// The usual minimum number of bytes to reserve at a time.
pub(crate) const MIN_RESERVE_BYTES: usize = 32 << 10;
/// Minimum spare capacity that justifies a `read` system call.
const MIN_SPARE_BYTES: usize = 4 << 10;
