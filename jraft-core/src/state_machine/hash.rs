//! Reads a captured state completely, and keeps only the checksums of its files.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports these"))]

use std::io;
use std::path::Path;

use jraft_spi::snapshot::{SnapshotDraft, SnapshotFile, SnapshotTable};
use jraft_spi::storage::StorageError;

use super::{ApplyError, SaveSnapshot, Shapes, SnapshotWriter};

/// How much a hash check does. Both give the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckDepth {
    /// Only hashes the state.
    Quick,
    /// Also verifies what the hash omits of a database, and that the digest of an `App` survives a
    /// snapshot.
    Thorough,
}

impl SaveSnapshot {
    /// Returns the files that a hash check compares, followed by those of `add_files`, and the
    /// structs in the state of an `App`.
    pub(crate) fn hash(
        self,
        depth: CheckDepth,
        add_files: impl FnOnce(&mut SnapshotWriter<'_>) -> io::Result<()>,
    ) -> Result<(Vec<SnapshotFile>, Shapes), ApplyError> {
        let mut draft = NullDraft;
        let on_write = |_: usize| Ok(());
        let mut writer = SnapshotWriter::for_hash_check(&mut draft, &on_write, depth);
        self.run_catching_panic(&mut writer)?;
        add_files(&mut writer)?;
        let shapes = std::mem::take(&mut writer.shapes);
        Ok((writer.finish()?, shapes))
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
