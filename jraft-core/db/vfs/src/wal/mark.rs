//! Records how much of the write-ahead log the database file depends on.
//!
//! A recovery ends the log at its first invalid frame, which is right after a power failure. But if
//! a checkpoint has already copied later frames, the result mixes old pages with new ones, all with
//! valid checksums. Each checkpoint therefore first persists a *mark*, in a file of its own:
//!
//! ```text
//! mark: salt of the log (8 bytes), number of frames u32, CRC-32 of both u32
//! ```
//!
//! SQLite has just persisted those frames. If a recovery does not reach them, the log is corrupt.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use super::{Salt, word_at};
use crate::system_file::WAL_INDEX_HEADERS_BYTES;

const MARK_BYTES: usize = 16;
/// The offsets of `aSalt` and `nBackfillAttempted` in the wal-index:
/// <https://sqlite.org/walformat.html#the_wal_index_header>.
const SALT_OFFSET: usize = 32;
const FRAMES_OFFSET: usize = 128;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    pub(super) salt: Salt,
    pub(super) frames: u32,
}

impl Mark {
    /// Returns the mark for the checkpoint that is running.
    pub(crate) fn from_wal_index(headers: &[u8; WAL_INDEX_HEADERS_BYTES]) -> Self {
        let has_field = "the headers must have this field";
        Self {
            salt: *headers[SALT_OFFSET..].first_chunk().expect(has_field),
            frames: u32::from_ne_bytes(*headers[FRAMES_OFFSET..].first_chunk().expect(has_field)),
        }
    }

    fn encode(self) -> Vec<u8> {
        let fields = [&self.salt[..], &self.frames.to_be_bytes()].concat();
        [&fields[..], &crc32fast::hash(&fields).to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8; MARK_BYTES]) -> Option<Self> {
        let mark = Self { salt: *bytes.first_chunk()?, frames: word_at(bytes, 8) };
        (mark.frames > 0 && mark.encode() == bytes).then_some(mark)
    }
}

/// Stays open, so that a checkpoint needs no new file descriptor.
#[derive(Debug)]
pub(crate) struct MarkFile(File);

impl MarkFile {
    /// Opens or creates the file, and returns its mark if it has an intact one. The caller must
    /// fsync the directory.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Option<Mark>)> {
        let mut options = File::options();
        let mut file =
            Self(options.read(true).write(true).create(true).truncate(false).open(path)?);
        let mut bytes = [0; MARK_BYTES];
        let mark = file.0.read_exact(&mut bytes).ok().and_then(|()| Mark::decode(&bytes));
        if mark.is_none() {
            // This only allocates the block, for a checkpoint on a full disk.
            drop(file.write(Mark::default()));
        }
        Ok((file, mark))
    }

    /// SQLite runs one checkpoint at a time, so no other call moves the position of the file.
    pub(crate) fn write(&self, mark: Mark) -> io::Result<()> {
        let mut file = &self.0;
        file.rewind()?;
        file.write_all(&mark.encode())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
