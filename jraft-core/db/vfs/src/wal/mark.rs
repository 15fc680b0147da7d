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

use jraft_spi::storage::is_disk_full;

use super::{Salt, word_at};
use crate::system_file::WalIndexHeaders;

const MARK_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    pub(super) salt: Salt,
    pub(super) frames: u32,
}

impl Mark {
    /// Returns the mark for the checkpoint that is running.
    pub(crate) fn from_wal_index(headers: &WalIndexHeaders) -> Self {
        Self { salt: headers.salt(), frames: headers.frames_in_checkpoint() }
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
///
/// It is `None` if a full disk has prevented its creation, which must not prevent a start. A
/// database without checksums, which is then not converted either, needs no marks.
#[derive(Debug)]
pub(crate) struct MarkFile(Option<File>);

impl MarkFile {
    /// Opens or creates the file, and returns its mark if it has an intact one. The caller must
    /// fsync the directory.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Option<Mark>)> {
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = match options.read(true).write(true).create(true).open(path) {
            Err(error) if is_disk_full(&error) => return Ok((Self(None), None)),
            result => result?,
        };
        let mut bytes = [0; MARK_BYTES];
        let mark = file.read_exact(&mut bytes).ok().and_then(|()| Mark::decode(&bytes));
        let is_empty = file.metadata()?.len() == 0;
        let file = Self(Some(file));
        if is_empty {
            // This only allocates the block, for a checkpoint on a full disk.
            drop(file.write(Mark::default()));
        }
        Ok((file, mark))
    }

    /// SQLite runs one checkpoint at a time, so no other call moves the position of the file.
    pub(crate) fn write(&self, mark: Mark) -> io::Result<()> {
        let Some(mut file) = self.0.as_ref() else { return Ok(()) };
        file.rewind()?;
        file.write_all(&mark.encode())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), File::sync_data)
    }
}
