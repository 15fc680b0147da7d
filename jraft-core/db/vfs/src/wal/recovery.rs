//! Reads a write-ahead log as SQLite's recovery will, before any connection is open.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

use super::mark::Mark;
use super::{FRAME_HEADER_BYTES, Frame, Frames, HEADER_BYTES, Salt, word_at};
use crate::page::{self, ByteOrder};

/// The first word of a log, without the bit for the byte order.
const MAGIC: u32 = 0x377f_0682;
const MAX_PAGE_BYTES: usize = 64 << 10;
const BUFFER_BYTES: usize = 256 << 10;

/// Returns the valid frames of the log at `path`.
///
/// Fails with [`io::ErrorKind::InvalidData`] if they end before `mark`.
pub(crate) fn recover(path: &Path, mark: Option<Mark>) -> io::Result<Frames> {
    let mut input = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Frames::default()),
        result => BufReader::with_capacity(BUFFER_BYTES, result?),
    };
    let mut header = [0; HEADER_BYTES];
    let is_complete = read_if_complete(&mut input, &mut header)?;
    let Some(mut log) = Log::after_header(&header).filter(|_| is_complete) else {
        input.rewind()?;
        return match mark {
            Some(mark) if contains(&mut input, mark.salt)? => Err(corrupt(path, "the header")),
            _ => Ok(Frames::default()),
        };
    };

    let mut frame = vec![0; FRAME_HEADER_BYTES + log.frames.page_bytes];
    while read_if_complete(&mut input, &mut frame)? && log.add_if_valid(&frame) {}
    let count = log.frames.frames.len();
    if mark.is_some_and(|mark| mark.salt == log.salt && count < mark.frames as usize) {
        return Err(corrupt(path, &format!("frame {}", count + 1)));
    }
    Ok(log.frames)
}

/// The valid start of a log.
struct Log {
    salt: Salt,
    checksum: RunningChecksum,
    frames: Frames,
}

impl Log {
    fn after_header(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let frames = Frames::after_header(header);
        let (fields, stored) = header.split_at(24);
        let checksum = RunningChecksum::default().after(fields, frames.order);
        let is_valid = word_at(header, 0) & !1 == MAGIC
            && page::is_page(frames.page_bytes)
            && frames.page_bytes <= MAX_PAGE_BYTES
            && checksum.matches(stored);
        is_valid.then_some(Self { salt: *fields.last_chunk()?, checksum, frames })
    }

    fn add_if_valid(&mut self, frame: &[u8]) -> bool {
        let (header, page) = frame.split_at(FRAME_HEADER_BYTES);
        let order = self.frames.order;
        let checksum = self.checksum.after(&header[..8], order).after(page, order);
        let is_valid = header[8..16] == self.salt && checksum.matches(&header[16..]);
        if is_valid {
            self.checksum = checksum;
            let page_number = word_at(header, 0);
            self.frames.frames.push(Frame { page_number, checksum: page::stored_checksum(page) });
        }
        is_valid
    }
}

/// SQLite's [checksum](https://sqlite.org/fileformat.html#checksum_algorithm) of a log so far.
#[derive(Clone, Copy, Default)]
struct RunningChecksum(u32, u32);

impl RunningChecksum {
    fn after(mut self, bytes: &[u8], order: ByteOrder) -> Self {
        let (words, _) = bytes.as_chunks();
        for [first, second] in words.as_chunks().0 {
            self.0 = self.0.wrapping_add(order.decode(*first)).wrapping_add(self.1);
            self.1 = self.1.wrapping_add(order.decode(*second)).wrapping_add(self.0);
        }
        self
    }

    fn matches(self, stored: &[u8]) -> bool {
        self.0 == word_at(stored, 0) && self.1 == word_at(stored, 4)
    }
}

/// Returns whether any header in `input` has `salt`. Its offset is always a multiple of its size.
fn contains(input: &mut impl Read, salt: Salt) -> io::Result<bool> {
    let mut word = Salt::default();
    while read_if_complete(input, &mut word)? {
        if word == salt {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fills `buffer`, or returns `false` at the end of `input`.
fn read_if_complete(input: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    match input.read_exact(buffer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        result => result.map(|()| true),
    }
}

fn corrupt(path: &Path, part: &str) -> io::Error {
    let message = format!("{part} of {} is invalid, although it was durable", path.display());
    io::Error::new(io::ErrorKind::InvalidData, message)
}
