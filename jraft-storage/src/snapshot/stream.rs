//! Adapts a [`DiskFile`] to [`io::Read`] and [`io::Write`].

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;

/// An unbuffered sequential reader or writer.
///
/// The writer fsyncs after every [`MAX_UNSYNCED_BYTES`]. If a large snapshot were fsynced only at
/// the end, that one fsync would occupy the disk for seconds and stall WAL writes.
#[doc(hidden)]
pub struct FileStream {
    file: Arc<dyn DiskFile>,
    offset: u64,
    /// Offset up to which writes have been fsynced.
    synced_offset: u64,
}

/// Number of unsynced bytes that triggers an fsync.
const MAX_UNSYNCED_BYTES: u64 = 1 << 20;

impl FileStream {
    /// Starts at the beginning of `file`.
    pub fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, offset: 0, synced_offset: 0 }
    }
}

impl std::fmt::Debug for FileStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileStream at {}", self.offset)
    }
}

impl io::Read for FileStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(self.offset, buf)?;
        self.offset += len as u64;
        Ok(len)
    }
}

impl io::Write for FileStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        if self.offset - self.synced_offset >= MAX_UNSYNCED_BYTES {
            self.file.sync_data()?;
            self.synced_offset = self.offset;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
