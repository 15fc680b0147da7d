//! Reads one commit of a file with a separate, read-only instance of redb.
//!
//! That bypasses the cache of the instance that writes. It also needs neither the system tables of
//! redb nor the end of the file, so it can read a file that is too corrupt to write.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use redb::{BackendError, ConcurrencyMode, ReadOnlyDatabase};

use super::backend::FileAccess;
use super::bad_page;

/// The position of the flags in the header of redb, and the one that a writer sets while it has the
/// file open. See "Database header" in the design document of redb.
const FLAGS_POSITION: usize = 9;
const RECOVERY_REQUIRED: u8 = 2;

/// A durable state of a file. The owner must keep the writer from reusing its pages.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    file: Arc<File>,
    pub(super) access: Arc<FileAccess>,
    header: Vec<u8>,
}

impl Commit {
    /// Returns the last commit. No other may be in progress.
    pub(super) fn last(file: &Arc<File>, access: &Arc<FileAccess>) -> io::Result<Self> {
        let mut header = access.read_header(file)?;
        // The backend writes a header only after its pages are durable, so none needs a recovery.
        header[FLAGS_POSITION] &= !RECOVERY_REQUIRED;
        Ok(Self { file: Arc::clone(file), access: Arc::clone(access), header })
    }

    pub(super) fn open(&self, cache_bytes: usize) -> Result<ReadOnlyDatabase, redb::DatabaseError> {
        // In this mode, a reader expects that another instance writes.
        redb::Builder::new()
            .set_concurrency_mode(ConcurrencyMode::SingleWriter)
            .set_cache_size(cache_bytes)
            .open_read_only_with_backend(self.clone())
    }
}

/// The header never changes, so no lock is needed, and all are granted.
impl redb::StorageBackend for Commit {
    fn len(&self) -> Result<u64, BackendError> {
        // redb only checks that there is a header.
        Ok(self.header.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            out.copy_from_slice(&self.header[..out.len()]);
            return Ok(());
        }
        Ok(self.access.read_pages(&self.file, offset, out).map_err(bad_page::raise)?)
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn try_lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }

    fn unlock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }

    fn query_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(false)
    }
}
