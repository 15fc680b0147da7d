//! The [write-ahead log](https://sqlite.org/fileformat.html#the_write_ahead_log) of a database.
//!
//! SQLite verifies its frames only in a recovery. Each later read is therefore compared with the
//! checksum that was written, which [`Frames`] keeps in memory.

pub(crate) mod file;
pub(crate) mod mark;
pub(crate) mod recovery;

use crate::page::ByteOrder;

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;

/// The random value that distinguishes the frames of a log from those before its last reset.
type Salt = [u8; 8];

/// What the frames of the log must contain.
#[derive(Debug)]
pub(crate) struct Frames {
    order: ByteOrder,
    page_bytes: usize,
    /// In the order of the file.
    frames: Vec<Frame>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Frame {
    page_number: u32,
    checksum: u32,
}

impl Frames {
    /// Returns the state of a log that has only this header.
    fn after_header(header: &[u8]) -> Self {
        let is_big_endian = word_at(header, 0) & 1 == 1;
        let order = if is_big_endian { ByteOrder::Big } else { ByteOrder::Little };
        Self { order, page_bytes: word_at(header, 8) as usize, frames: Vec::new() }
    }

    /// Returns the position of the frame that contains `offset`, which must be after the header.
    const fn position_at(&self, offset: u64) -> usize {
        ((offset - HEADER_BYTES as u64) / (FRAME_HEADER_BYTES + self.page_bytes) as u64) as usize
    }

    fn set(&mut self, position: usize, frame: Frame) {
        if position >= self.frames.len() {
            self.frames.resize(position + 1, Frame::default());
        }
        self.frames[position] = frame;
    }
}

impl Default for Frames {
    fn default() -> Self {
        Self::after_header(&[0; HEADER_BYTES])
    }
}

/// Decodes a field of a header.
fn word_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes(*bytes[offset..].first_chunk().expect("a header must have this field"))
}
