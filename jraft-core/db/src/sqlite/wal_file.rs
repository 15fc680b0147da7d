//! Direct access to SQLite's write-ahead log, beside that of the connections.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use jraft_sqlite_vfs::Fsyncs;
use parking_lot::RwLock;

const REWRITE_BUFFER_BYTES: usize = 256 << 10;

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

    /// Writes the same bytes into the log again, and persists them. After a failed fsync, its pages
    /// stay readable until they are evicted, but no later fsync writes them.
    ///
    /// This must precede the first connection, which would index pages that can still vanish.
    /// SQLite has no locks on this file, so closing it releases none.
    pub(super) fn rewrite(path: &Path, fsyncs: &Fsyncs) -> io::Result<()> {
        let mut input = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        let mut output = File::options().write(true).open(path)?;
        // `io::copy` may only clone the extents.
        let mut buffer = vec![0; REWRITE_BUFFER_BYTES];
        loop {
            match input.read(&mut buffer)? {
                0 => return fsyncs.run(|| output.sync_data()),
                len => output.write_all(&buffer[..len])?,
            }
        }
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
