//! Frames out of bytes, and back (`RpcCommandDecoder`, `RpcCommandEncoder`).

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use super::fixed_header::{CODEC_HESSIAN, FixedHeader, FrameKind, check_limits};
use super::frame::{Accepts, Frame, RequestFrame, ResponseFrame};

/// Reads and writes the frames of one side of a connection: see the [example](super).
///
/// It holds no bytes and does no I/O. Malformed bytes give a [`FrameError`](super::FrameError) inside an [`io::Error`]
/// of kind `InvalidData`; then the connection must be closed.
#[derive(Clone, Debug)]
pub struct BoltCodec {
    accepts: Accepts,
    max_content: usize,
}

impl BoltCodec {
    /// A codec that reads `accepts` and writes anything, with contents of at most `max_content` bytes.
    pub const fn new(accepts: Accepts, max_content: usize) -> Self {
        Self { accepts, max_content }
    }
}

impl Decoder for BoltCodec {
    type Item = Frame;
    type Error = io::Error;

    /// The next frame; until it is complete, makes room for what is missing.
    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
        let fixed = FixedHeader::read(buffer, self.accepts, self.max_content)?;
        let missing = fixed.map_or(0, |fixed| fixed.frame_len().saturating_sub(buffer.len()));
        match fixed {
            Some(fixed) if missing == 0 => Ok(Some(split_frame(buffer, fixed))),
            _ => {
                reserve_for_read(buffer, missing);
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
        let fixed = FixedHeader { kind, id, codec, lens };
        out.reserve(fixed.frame_len());
        fixed.put(out);
        parts.iter().for_each(|part| out.extend_from_slice(part));
        Ok(())
    }
}

/// Cuts a complete frame off. Its parts are slices of the buffer.
fn split_frame(buffer: &mut BytesMut, fixed: FixedHeader) -> Frame {
    let mut rest = buffer.split_to(fixed.frame_len()).freeze();
    rest.advance(fixed.len());
    let [class, header, content] = fixed.lens.map(|len| rest.split_to(len));
    let FixedHeader { kind, id, codec, .. } = fixed;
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

/// Makes room for the next read: for the rest of a frame of known length, but never for much more than has come, so that a
/// length alone costs no memory. That is also faster than all the room at once, by a third for a frame of 512 KiB.
fn reserve_for_read(buffer: &mut BytesMut, missing: usize) {
    let wanted = missing.min(buffer.len().max(READ_BYTES));
    if buffer.capacity() - buffer.len() < wanted.max(MIN_SPARE) {
        buffer.reserve(wanted.max(READ_BYTES));
    }
}

/// What one read may bring.
const READ_BYTES: usize = 32 << 10;
/// Below this a read is not worth its system call.
const MIN_SPARE: usize = 4 << 10;
