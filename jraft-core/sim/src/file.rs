//! [`SimFile`], which holds what a crash leaves of the database of a `StoredApp`.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use jraft_storage::sim_disk::SimDisk;
use jraft_storage::{Disk, DiskFile};

/// A simulated file that outlives the crashes of its member.
///
/// A power failure loses any subset of the changes since the last [`sync_data`](Self::sync_data).
/// Only a write within one aligned sector of 512 bytes is atomic. Clones refer to the same file.
#[derive(Clone)]
pub struct SimFile(Arc<dyn DiskFile>);

impl SimFile {
    /// Opens the only file of `disk`, and creates it if necessary.
    pub(crate) fn open(disk: &SimDisk) -> Self {
        let dir = Path::new("/");
        let path = Path::new("/database");
        let create = |_| disk.create(path).and_then(|file| disk.sync_dir(dir).map(|()| file));
        Self(disk.open(path).or_else(create).expect("a disk without faults must have room"))
    }

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Fails if the member has crashed.
    pub fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    /// Fills `buffer` with the bytes at `offset`.
    ///
    /// # Errors
    /// Fails if the member has crashed, or with [`io::ErrorKind::UnexpectedEof`] if the file is too
    /// short.
    pub fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let is_complete = self.0.read_at(offset, buffer)? == buffer.len();
        if is_complete { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Writes `bytes` at `offset`, and extends the file if necessary.
    ///
    /// # Errors
    /// Fails if the member has crashed.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Fails if the member has crashed.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    /// Makes all earlier changes durable.
    ///
    /// # Errors
    /// Fails if the member has crashed.
    pub fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimFile")
    }
}
