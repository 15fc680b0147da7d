//! Reads a captured state completely, and keeps only the checksums of its files.

use std::io;
use std::path::Path;

use jraft_spi::snapshot::{SnapshotDraft, SnapshotFile, SnapshotTable};
use jraft_spi::storage::StorageError;

use super::{ApplyError, SaveSnapshot, SnapshotWriter};

impl SaveSnapshot {
    /// Returns the files that a hash check compares, followed by those of `add_files`. A database
    /// also verifies what those omit.
    pub(crate) fn hash(
        self,
        add_files: impl FnOnce(&mut SnapshotWriter<'_>) -> io::Result<()>,
    ) -> Result<Vec<SnapshotFile>, ApplyError> {
        let mut draft = NullDraft;
        let on_write = |_: usize| Ok(());
        let mut writer = SnapshotWriter::for_hash_check(&mut draft, &on_write);
        self.run_catching_panic(&mut writer)?;
        add_files(&mut writer)?;
        Ok(writer.finish()?)
    }
}

/// A snapshot draft that discards its files.
struct NullDraft;

impl SnapshotDraft for NullDraft {
    fn create(&mut self, _: &str) -> io::Result<Box<dyn io::Write + Send>> {
        Ok(Box::new(io::sink()))
    }

    fn read(&self, _: &str) -> io::Result<Box<dyn io::Read + Send>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn dir(&self) -> Option<&Path> {
        None
    }

    fn seal(&mut self, _: &SnapshotTable) -> Result<(), StorageError> {
        Ok(())
    }
}
