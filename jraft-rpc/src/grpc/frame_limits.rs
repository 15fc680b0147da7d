//! Rejects long header blocks before `h2` buffers them, which would take 100 KiB per connection.
//!
//! Headers of the allowed size fit into one frame, so a client needs no CONTINUATION frames.

use std::io;

use smallvec::SmallVec;

use super::MAX_HEADER_BYTES;

/// The length of the header of an HTTP/2 frame.
pub(crate) const FRAME_HEADER_LEN: usize = 9;
const DATA: u8 = 0;
const CONTINUATION: u8 = 9;

/// Follows the frame boundaries in the bytes that a client sends after its preface.
#[derive(Default)]
pub(crate) struct FrameLimits {
    /// The bytes until the next frame starts.
    remaining: usize,
    /// What has arrived of the header of that frame.
    header: SmallVec<[u8; FRAME_HEADER_LEN]>,
}

impl FrameLimits {
    /// Checks the next bytes of the connection.
    pub(crate) fn check(&mut self, mut input: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.remaining.min(input.len());
            self.remaining -= skipped;
            let Some((byte, rest)) = input[skipped..].split_first() else { return Ok(()) };
            input = rest;
            self.header.push(*byte);
            if self.header.len() == FRAME_HEADER_LEN {
                self.start_frame()?;
            }
        }
    }

    fn start_frame(&mut self) -> io::Result<()> {
        let header = std::mem::take(&mut self.header);
        let len = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        let kind = header[3];
        if kind == CONTINUATION || (kind != DATA && len > MAX_HEADER_BYTES) {
            let message = format!("headers must fit into one frame of {MAX_HEADER_BYTES} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.remaining = len as usize;
        Ok(())
    }
}
