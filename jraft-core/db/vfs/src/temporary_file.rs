//! A temporary file, in which SQLite sorts rows or keeps the pages with which it undoes a
//! statement.
//!
//! Such a file is never fsynced, so a failed writeback would go unnoticed, and the database would
//! get its wrong bytes with valid checksums. The file is therefore accessed in blocks, whose
//! checksums are in memory.

use std::iter;
use std::ops::Range;

use rusqlite::ffi;

use crate::system_file::{Result, SystemFile};

const BLOCK_BYTES: usize = 4096;

pub(crate) struct TemporaryFile {
    len: u64,
    /// By the index of the block. One that was never written has none, and consists of zeros.
    checksums: Vec<Option<u32>>,
    /// The index of the block in `buffer`, which is newer than the one in the file.
    buffered: Option<usize>,
    buffer: Box<[u8; BLOCK_BYTES]>,
}

/// The part of an access that lies in one block.
struct Part {
    block: usize,
    in_block: Range<usize>,
    in_access: Range<usize>,
}

impl TemporaryFile {
    pub(crate) fn new() -> Self {
        Self { len: 0, checksums: Vec::new(), buffered: None, buffer: Box::new([0; BLOCK_BYTES]) }
    }

    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn read(&self, file: &SystemFile, output: &mut [u8], offset: u64) -> Result<()> {
        for Part { block, in_block, in_access } in split(offset, output.len()) {
            let output = &mut output[in_access];
            if self.buffered == Some(block) {
                output.copy_from_slice(&self.buffer[in_block]);
            } else if output.len() == BLOCK_BYTES {
                read_block(file, &self.checksums, block, output)?;
            } else {
                let mut whole = [0; BLOCK_BYTES];
                read_block(file, &self.checksums, block, &mut whole)?;
                output.copy_from_slice(&whole[in_block]);
            }
        }
        let is_short = offset + output.len() as u64 > self.len;
        if is_short { Err(ffi::SQLITE_IOERR_SHORT_READ) } else { Ok(()) }
    }

    pub(crate) fn write(&mut self, file: &SystemFile, bytes: &[u8], offset: u64) -> Result<()> {
        for Part { block, in_block, in_access } in split(offset, bytes.len()) {
            self.buffer_block(file, block, /* keeps_contents */ in_block.len() < BLOCK_BYTES)?;
            self.buffer[in_block].copy_from_slice(&bytes[in_access]);
        }
        self.len = self.len.max(offset + bytes.len() as u64);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, file: &SystemFile, len: u64) -> Result<()> {
        let blocks = len.div_ceil(BLOCK_BYTES as u64) as usize;
        self.buffered.take_if(|block| *block >= blocks);
        self.checksums.truncate(blocks);
        let kept_bytes = (len % BLOCK_BYTES as u64) as usize;
        if kept_bytes > 0 {
            self.buffer_block(file, blocks - 1, /* keeps_contents */ true)?;
            self.buffer[kept_bytes..].fill(0);
        }
        self.len = len;
        file.truncate((blocks * BLOCK_BYTES) as u64)
    }

    /// Writes the buffer to the file, unless it already has `block`, and then gives it that block.
    fn buffer_block(
        &mut self,
        file: &SystemFile,
        block: usize,
        keeps_contents: bool,
    ) -> Result<()> {
        match self.buffered {
            Some(buffered) if buffered == block => return Ok(()),
            Some(buffered) => {
                file.write(&*self.buffer, offset_of(buffered))?;
                self.checksums.resize(self.checksums.len().max(buffered + 1), None);
                self.checksums[buffered] = Some(crc32fast::hash(&*self.buffer));
                self.buffered = None;
            }
            None => {}
        }
        if keeps_contents {
            read_block(file, &self.checksums, block, &mut *self.buffer)?;
        }
        self.buffered = Some(block);
        Ok(())
    }
}

fn read_block(
    file: &SystemFile,
    checksums: &[Option<u32>],
    block: usize,
    output: &mut [u8],
) -> Result<()> {
    let Some(checksum) = checksums.get(block).copied().flatten() else {
        output.fill(0);
        return Ok(());
    };
    // With their own codes, SQLite would take a short read for zeros, and `EIO` for a corrupt
    // database.
    let is_intact =
        file.read(output, offset_of(block)).is_ok() && crc32fast::hash(output) == checksum;
    if is_intact { Ok(()) } else { Err(ffi::SQLITE_IOERR_DATA) }
}

const fn offset_of(block: usize) -> u64 {
    block as u64 * BLOCK_BYTES as u64
}

/// Divides an access of `len` bytes at `offset` at the boundaries of the blocks.
fn split(offset: u64, len: usize) -> impl Iterator<Item = Part> {
    let mut done = 0;
    iter::from_fn(move || {
        let position = offset + done as u64;
        let start = (position % BLOCK_BYTES as u64) as usize;
        let part_len = (len - done).min(BLOCK_BYTES - start);
        let part = Part {
            block: (position / BLOCK_BYTES as u64) as usize,
            in_block: start..start + part_len,
            in_access: done..done + part_len,
        };
        done += part_len;
        (part_len > 0).then_some(part)
    })
}
