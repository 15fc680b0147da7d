//! Adapts a [`DiskFile`] to [`io::Read`] and [`io::Write`].

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;

/// An unbuffered sequential reader or writer.
///
/// Writes are fsynced periodically. A single fsync of a large snapshot would occupy the disk for
/// seconds and stall WAL writes.
pub(super) struct FileStream {
    file: Arc<dyn DiskFile>,
    at: u64,
    /// Offset up to which writes have been fsynced.
    synced: u64,
}

/// Number of unsynced bytes that triggers an fsync.
const MAX_UNSYNCED_BYTES: u64 = 1 << 20;

impl FileStream {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, at: 0, synced: 0 }
    }
}

impl io::Read for FileStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(self.at, into)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl io::Write for FileStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.at, bytes)?;
        self.at += bytes.len() as u64;
        if self.at - self.synced >= MAX_UNSYNCED_BYTES {
            self.file.sync_data()?;
            self.synced = self.at;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
