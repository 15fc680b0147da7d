//! Keeps the frames of a client short, before `h2` sees them.
//!
//! `h2` buffers whole frames and header blocks, and never shrinks its buffers. Long ones would take
//! up to 100 KiB per connection, which the memory budget cannot see. Long DATA frames are therefore
//! split, and other long frames are rejected. Headers of the allowed size fit into one frame, so a
//! client needs no CONTINUATION frames.

use std::io;

use bytes::{BufMut, BytesMut};
use smallvec::SmallVec;

use super::MAX_HEADER_BYTES;

/// The length of the header of an HTTP/2 frame.
pub(crate) const FRAME_HEADER_LEN: usize = 9;
/// The default of `SETTINGS_MAX_FRAME_SIZE` (RFC 9113, section 6.5.2).
const MAX_DATA_BYTES: usize = 16 << 10;
/// The length of the parts of a DATA frame. They fit into the initial buffer of `h2`.
const DATA_PART_BYTES: usize = 4000;

// Frame types.
const DATA: u8 = 0;
const CONTINUATION: u8 = 9;
// Flags.
const END_STREAM: u8 = 1;
const PADDED: u8 = 8;

/// Follows the frame boundaries in the bytes that a client sends after its preface.
#[derive(Default)]
pub(crate) struct FrameLimits {
    /// The current frame. Its length excludes the parts that have been started.
    frame: FrameHeader,
    /// The bytes until the current part of that frame ends.
    part_remaining: usize,
    /// What has arrived of the header of the next frame.
    next_header: SmallVec<u8, FRAME_HEADER_LEN>,
}

#[derive(Default)]
struct FrameHeader {
    len: usize,
    kind: u8,
    flags: u8,
    stream_id: [u8; 4],
}

impl FrameLimits {
    /// Replaces the next bytes of the connection with the input for `h2`.
    pub(crate) fn apply(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        let received = buffer.to_vec();
        buffer.clear();
        let mut input = &received[..];
        while let Some(&first_byte) = input.first() {
            if self.part_remaining > 0 {
                let (payload, rest) = input.split_at(self.part_remaining.min(input.len()));
                buffer.put_slice(payload);
                self.part_remaining -= payload.len();
                input = rest;
            } else if self.frame.len > 0 {
                self.start_part(buffer);
            } else {
                self.next_header.push(first_byte);
                input = &input[1..];
                if let Ok(header) = self.next_header[..].try_into() {
                    self.frame = FrameHeader::parse(header)?;
                    self.next_header.clear();
                    self.start_part(buffer);
                }
            }
        }
        Ok(())
    }

    fn start_part(&mut self, output: &mut BytesMut) {
        let frame = &mut self.frame;
        let is_last = !frame.can_split() || frame.len <= DATA_PART_BYTES;
        self.part_remaining = if is_last { frame.len } else { DATA_PART_BYTES };
        frame.len -= self.part_remaining;
        output.put_uint(self.part_remaining as u64, 3);
        output.put_u8(frame.kind);
        output.put_u8(if is_last { frame.flags } else { frame.flags & !END_STREAM });
        output.put_slice(&frame.stream_id);
    }
}

impl FrameHeader {
    fn parse(bytes: [u8; FRAME_HEADER_LEN]) -> io::Result<Self> {
        let [high, middle, low, kind, flags, stream_id @ ..] = bytes;
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        let header = Self { len, kind, flags, stream_id };
        let max_len = if header.can_split() { MAX_DATA_BYTES } else { MAX_HEADER_BYTES as usize };
        let message = match kind {
            CONTINUATION => format!("headers must fit into one frame of {max_len} bytes"),
            _ if len > max_len => format!("an HTTP/2 frame of type {kind} exceeds {max_len} bytes"),
            _ => return Ok(header),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    const fn can_split(&self) -> bool {
        self.kind == DATA && self.flags & PADDED == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data_frame(flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&len[1..], &[DATA, flags, 0, 0, 0, 7], payload].concat()
    }

    #[test]
    fn long_data_frame_is_split_wherever_the_reads_end() {
        let payload: Vec<u8> = (0..251).cycle().take(DATA_PART_BYTES + 5).collect();
        let (first, last) = payload.split_at(DATA_PART_BYTES);
        let empty = data_frame(END_STREAM, &[]);
        let input = [data_frame(END_STREAM, &payload), empty.clone()].concat();
        let expected = [data_frame(0, first), data_frame(END_STREAM, last), empty].concat();
        for read_len in [1, 7, FRAME_HEADER_LEN + DATA_PART_BYTES, input.len()] {
            let mut limits = FrameLimits::default();
            let mut output = Vec::new();
            for read in input.chunks(read_len) {
                let mut buffer = BytesMut::from(read);
                limits.apply(&mut buffer).unwrap();
                output.extend(buffer);
            }
            assert!(output == expected, "reads of {read_len} bytes");
        }
    }
}
