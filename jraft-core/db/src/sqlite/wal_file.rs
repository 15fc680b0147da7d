//! Direct access to SQLite's write-ahead log, beside that of the connections.

use std::fs::File;
use std::io;
use std::path::Path;

use parking_lot::RwLock;

/// The open file of a write-ahead log. Once it is closed, it counts as empty.
///
/// Only [`Self::close`] takes the lock exclusively, so an fsync delays no other call.
#[derive(Debug)]
pub(super) struct WalFile(RwLock<Option<File>>);

impl WalFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        Ok(Self(RwLock::new(Some(file))))
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        self.0.read().as_ref().map_or(Ok(0), |file| Ok(file.metadata()?.len()))
    }

    pub(super) fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.read().as_ref().map_or(Ok(()), |file| file.set_len(len))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.read().as_ref().map_or(Ok(()), File::sync_data)
    }

    /// Closes the file before it is deleted. Some file systems of Windows keep the name of a
    /// deleted file while it is open, and the next database would then take this log for its own.
    pub(super) fn close(&self) {
        *self.0.write() = None;
    }
}
