//! A file as the standard library's reader and writer.

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;

/// Reads or writes a file from its beginning on, without a buffer.
///
/// It syncs what it writes from time to time. A large snapshot that is synced at once keeps the disk busy for seconds, and the
/// log of the same disk waits.
pub(super) struct FileStream {
    file: Arc<dyn DiskFile>,
    at: u64,
    /// Up to here it is synced.
    synced: u64,
}

/// The most bytes of a file that wait to be synced.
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
