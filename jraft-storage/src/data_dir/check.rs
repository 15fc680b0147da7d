//! Detects files that were deleted while the directory is in use, for example by a temporary-file
//! cleaner. Writes to a deleted file still succeed, but the data is lost when the file is closed.

use jraft_spi::storage::StorageError;

use super::{DataDir, FORMAT, LOCK, META};
use crate::disk::{check_exists, removed_error};
use crate::meta::FileMetaStorage;

impl DataDir {
    /// Fails if `LOCK`, `FORMAT` or `raft_meta` was removed. The WAL checks its own segments.
    pub(super) fn check_files(&mut self) -> Result<(), StorageError> {
        if self.lock.is_removed() {
            return Err(removed_error(&self.path.join(LOCK)));
        }
        check_exists(&*self.disk, &self.path.join(FORMAT))?;
        let meta = FileMetaStorage::new(self.disk.clone(), self.path.join(META));
        // A new node has no `raft_meta` yet. The file is therefore required only if an earlier call
        // found it.
        if self.has_seen_meta {
            return check_exists(&*self.disk, meta.path());
        }
        self.has_seen_meta = meta.exists()?;
        Ok(())
    }
}
