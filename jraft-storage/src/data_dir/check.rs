//! Whether the files of a directory in use are still there. A cleaner of temporary files may remove them, and the system goes on to
//! write into what it will drop.

use jraft_spi::storage::StorageError;

use super::{DataDir, FORMAT, LOCK, META};
use crate::disk::{check_exists, removed_error};
use crate::meta::FileMetaStorage;

impl DataDir {
    /// All but the log, which checks itself.
    pub(super) fn check_files(&mut self) -> Result<(), StorageError> {
        if self.lock.is_removed() {
            return Err(removed_error(&self.path.join(LOCK)));
        }
        check_exists(&*self.disk, &self.path.join(FORMAT))?;
        let meta = FileMetaStorage::new(self.disk.clone(), self.path.join(META));
        if self.has_meta {
            return check_exists(&*self.disk, meta.path());
        }
        self.has_meta = meta.exists()?;
        Ok(())
    }
}
