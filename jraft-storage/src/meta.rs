//! Persists the term, vote and other Raft metadata in the file `raft_meta`. Corresponds to
//! SOFAJRaft's `LocalRaftMetaStorage`.

use std::path::PathBuf;
use std::sync::Arc;

use jraft_spi::entity::Term;
use jraft_spi::storage::{DecodeMetaError, RaftMeta, RaftMetaStorage, StorageError, SyncCallback};

use crate::disk::{
    Context, Disk, create_dir_durable, into_retryable, read_small_file, replace_atomically,
};
use crate::proto_file;

/// A [`RaftMetaStorage`] that persists [`RaftMeta`] in `<dir>/raft_meta`, in SOFAJRaft's format.
///
/// Use it with a custom log engine. [`DataDirEngine`](crate::DataDirEngine) stores the metadata in
/// its log.
///
/// Each save replaces the file atomically and fsyncs both the file and its directory. A failed save
/// leaves the old or the new content, and returns [`StorageError::Full`]: a retry repeats every
/// step with a new file. A save replaces a corrupt file.
pub struct FileMetaStorage {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
}

impl FileMetaStorage {
    /// Creates a store in `dir`. Performs no I/O; the first load creates the directory.
    pub fn new(disk: Arc<dyn Disk>, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        let path = dir.join(FILE_NAME);
        Self { disk, dir, path }
    }

    fn try_load(&self) -> Result<Option<RaftMeta>, StorageError> {
        create_dir_durable(&*self.disk, &self.dir)?;
        if !self.disk.exists(&self.path).context("stat", &self.path)? {
            return Ok(None);
        }
        let bytes = read_small_file(&*self.disk, &self.path, MAX_BYTES)?;
        let meta = decode(&bytes).map_err(|error| self.corruption_error(error.to_string()))?;
        // Rewrite the file before using it. A killed process may have left a vote that is readable
        // but not durable, and a power loss would then undo the vote. An fsync alone is not enough:
        // if an earlier fsync failed, the kernel has marked the pages clean and would not write
        // them again.
        replace_atomically(&*self.disk, &self.path, &bytes)?;
        Ok(Some(meta))
    }

    fn try_save(&self, meta: &RaftMeta) -> Result<(), StorageError> {
        if meta.term > Term::MAX {
            return Err(StorageError::Other(DecodeMetaError::TermTooLarge(meta.term).to_string()));
        }
        replace_atomically(&*self.disk, &self.path, &encode(meta))
            .map_err(|error| into_retryable(error, &self.dir))
    }

    fn corruption_error(&self, reason: String) -> StorageError {
        let file = self.path.clone();
        // The empty group name, index 0 and offset 0 all mean "unknown".
        let group = String::new();
        let index = 0.into();
        StorageError::Corrupt { file, offset: 0, group, index, reason }
    }
}

impl RaftMetaStorage for FileMetaStorage {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        self.try_load()
    }

    fn save(&mut self, meta: &RaftMeta, done: SyncCallback) {
        done.finish(self.try_save(meta));
    }
}

fn encode(meta: &RaftMeta) -> Vec<u8> {
    proto_file::encode(MESSAGE_NAME, &meta.encode())
}

fn decode(bytes: &[u8]) -> Result<RaftMeta, DecodeMetaError> {
    RaftMeta::decode(proto_file::decode(MESSAGE_NAME, bytes).map_err(DecodeMetaError::Malformed)?)
}

const FILE_NAME: &str = "raft_meta";
const MESSAGE_NAME: &str = "jraft.StablePBMeta";
/// Maximum file size. Far larger than any valid message.
const MAX_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests;
