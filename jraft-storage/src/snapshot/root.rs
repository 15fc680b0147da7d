//! The directory that holds the snapshots of a node, and the names in it.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::StorageError;

use crate::disk::{Context, Disk, create_dir_durable, read_small_file, replace_atomically};

/// The directory and its disk.
#[derive(Clone)]
pub(super) struct SnapshotRoot {
    pub(super) disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl SnapshotRoot {
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self { disk, path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of a snapshot that is or was published.
    pub(super) fn dir(&self, prefix: &str, index: LogIndex) -> PathBuf {
        self.path.join(format!("{prefix}{index}"))
    }

    /// The directory of the draft.
    pub(super) fn draft(&self) -> PathBuf {
        self.path.join(DRAFT)
    }

    /// The directory of a draft that can be resumed.
    pub(super) fn fetched(&self) -> PathBuf {
        self.path.join(FETCHED)
    }

    pub(super) fn create_dir(&self) -> Result<(), StorageError> {
        create_dir_durable(&*self.disk, &self.path)
    }

    /// Makes the names of all snapshots durable.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        self.disk.sync_dir(&self.path).context("sync", &self.path)
    }

    /// The indexes of the directories with this prefix, the highest first.
    pub(super) fn indexes(&self, prefix: &str) -> Result<Vec<LogIndex>, StorageError> {
        let names = self.disk.list(&self.path).context("list", &self.path)?;
        let index = |name: &OsString| {
            let name = name.to_str()?;
            let index = name.strip_prefix(prefix)?.parse().ok().map(LogIndex)?;
            // Not `snapshot_007`, nor `snapshot_+7`.
            (name == format!("{prefix}{index}")).then_some(index)
        };
        let mut indexes: Vec<_> = names.iter().filter_map(index).collect();
        indexes.sort_by(|a, b| b.cmp(a));
        Ok(indexes)
    }

    /// Removes a directory in it and all that is in that, durably. Does nothing if there is none.
    pub(super) fn remove(&self, dir: &Path) -> Result<(), StorageError> {
        self.remove_throttled(dir, &|_| Ok(()))
    }

    /// As [`remove`](Self::remove). Tells `removed` the bytes of each piece of a file, and stops if that fails.
    pub(super) fn remove_throttled(
        &self,
        dir: &Path,
        on_freed: OnFreed<'_>,
    ) -> Result<(), StorageError> {
        if !self.disk.exists(dir).context("look for", dir)? {
            return Ok(());
        }
        remove_tree(&*self.disk, dir, on_freed)?;
        self.sync()
    }

    /// The snapshot that was being installed, if there is a mark.
    pub(super) fn installing(&self) -> Result<Option<LogIndex>, StorageError> {
        let marker = self.path.join(INSTALLING);
        if !self.disk.exists(&marker).context("look for", &marker)? {
            return Ok(None);
        }
        let bytes = read_small_file(&*self.disk, &marker, 4096)?;
        let index = str::from_utf8(&bytes).ok().and_then(|text| text.trim_end().parse().ok());
        Ok(index.map(LogIndex))
    }

    /// Marks a snapshot as being installed, durably. There is one mark.
    pub(super) fn set_installing(&self, index: LogIndex) -> Result<(), StorageError> {
        let text = format!("{index}\n");
        replace_atomically(&*self.disk, &self.path.join(INSTALLING), text.as_bytes())
    }

    /// Removes the mark, durably.
    pub(super) fn clear_installing(&self) -> Result<(), StorageError> {
        let marker = self.path.join(INSTALLING);
        if self.disk.exists(&marker).context("look for", &marker)? {
            self.disk.remove(&marker).context("remove", &marker)?;
        }
        self.sync()
    }
}

/// Is told how many bytes are gone.
type OnFreed<'a> = &'a dyn Fn(usize) -> io::Result<()>;

fn remove_tree(disk: &dyn Disk, path: &Path, on_freed: OnFreed<'_>) -> Result<(), StorageError> {
    if !disk.is_dir(path).context("look at", path)? {
        return remove_file(disk, path, on_freed).context("remove", path);
    }
    for name in disk.list(path).context("list", path)? {
        remove_tree(disk, &path.join(name), on_freed)?;
    }
    disk.remove_dir(path).context("remove", path)
}

/// Removes a file. If nothing else leads to it, its bytes go piece by piece: a file system may give back a large file in one go, and the
/// log of the same disk waits meanwhile, a quarter of a second for 1 GiB on ext4.
///
/// A state machine may have put links to its own files into a snapshot. Those files stay as they are.
fn remove_file(disk: &dyn Disk, path: &Path, on_freed: OnFreed<'_>) -> io::Result<()> {
    let Some(file) = disk.unlink_and_open(path)? else { return Ok(()) };
    let mut left = file.size()?;
    while left > TRUNCATE_STEP_BYTES {
        left -= TRUNCATE_STEP_BYTES;
        file.set_len(left)?;
        file.sync_data()?;
        on_freed(TRUNCATE_STEP_BYTES as usize)?;
    }
    Ok(())
}

/// The most bytes that a file system gives back at a time.
const TRUNCATE_STEP_BYTES: u64 = 16 << 20;

/// The prefix of published snapshots; their index follows.
pub(super) const PUBLISHED_PREFIX: &str = "snapshot_";
/// The prefix of damaged snapshots that were set aside; their index follows.
pub(super) const CORRUPT_PREFIX: &str = "damaged_";
const DRAFT: &str = "temp";
const FETCHED: &str = "fetched";
const INSTALLING: &str = "installing";
