//! Term and vote in the reference's file `raft_meta` (`LocalRaftMetaStorage`), always synced, file and directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::Term;
use jraft_spi::storage::{DecodeMetaError, Durable, RaftMeta, RaftMetaStorage, StorageError};

use crate::disk::{Context, Disk, make_dir, read_small, replace_small};
use crate::proto_file;

/// Keeps a [`RaftMeta`] in `<dir>/raft_meta`, byte for byte as Java does.
pub struct FileMetaStorage {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    failed: Option<StorageError>,
}

impl FileMetaStorage {
    /// The metadata in `dir`, which is made when it is needed.
    pub fn new(disk: Arc<dyn Disk>, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        let path = dir.join(FILE_NAME);
        Self { disk, dir, path, failed: None }
    }

    /// Where it is kept.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether anything was ever saved.
    pub fn exists(&self) -> Result<bool, StorageError> {
        self.disk.exists(&self.path).context("look for", &self.path)
    }

    fn try_load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        make_dir(&*self.disk, &self.dir)?;
        if !self.exists()? {
            return Ok(None);
        }
        let bytes = read_small(&*self.disk, &self.path, MAX_BYTES)?;
        let decoded = decode(&bytes);
        if let Err(DecodeMetaError::SkippedEntry(index)) = decoded {
            return Err(StorageError::Other(format!(
                "{} lists entry {index} for `jraft-admin skip`, which this version does not \
                 support: applying the entry would make this member diverge. Start the previous \
                 version, finish the `skip` if it was interrupted, run `jraft-admin snapshot` for \
                 this member (`max_snapshots` times, with a write in between), and upgrade \
                 again. Or, if the leader has already skipped the entry, start this member with \
                 an empty data directory",
                self.path.display()
            )));
        }
        let meta = decoded.map_err(|error| self.damaged(error.to_string()))?;
        // A vote that a killed process wrote but did not sync would be believed here and lost at a later power
        // cut; and a page that failed to reach the disk once counts as clean. So it is written and synced anew.
        replace_small(&*self.disk, &self.path, &bytes)?;
        Ok(Some(meta))
    }

    fn try_save(&self, meta: &RaftMeta) -> Result<(), StorageError> {
        if meta.term > Term::MAX {
            return Err(StorageError::Other(DecodeMetaError::TermTooLarge(meta.term).to_string()));
        }
        replace_small(&*self.disk, &self.path, &encode(meta))
    }

    fn damaged(&self, what: String) -> StorageError {
        let file = self.path.clone();
        let group = String::new();
        let index = 0.into();
        StorageError::Corrupt { file, offset: 0, group, index, reason: what }
    }

    /// Runs `call` unless an earlier one failed: after a failure the storage is not used again. A full disk is no such failure.
    fn guarded<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let result = call(self);
        self.failed = result.as_ref().err().filter(|error| !error.is_full()).cloned();
        result
    }
}

impl RaftMetaStorage for FileMetaStorage {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        self.guarded(Self::try_load)
    }

    fn save(&mut self, meta: &RaftMeta, done: Durable) {
        let result = self.guarded(|this| this.try_save(meta));
        done.finish(result);
    }
}

fn encode(meta: &RaftMeta) -> Vec<u8> {
    proto_file::write(MESSAGE_NAME, &meta.encode())
}

fn decode(bytes: &[u8]) -> Result<RaftMeta, DecodeMetaError> {
    RaftMeta::decode(proto_file::read(MESSAGE_NAME, bytes).map_err(DecodeMetaError::Malformed)?)
}

const FILE_NAME: &str = "raft_meta";
const MESSAGE_NAME: &str = "jraft.StablePBMeta";
/// Far above the longest text of a peer.
const MAX_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests;
