//! The directory that holds a node's snapshots: naming, listing, removal and the install marker.
//!
//! The *install marker* is a file with the index of a snapshot received from the leader. It exists
//! until the log is consistent with that snapshot. The tests
//! `install_marker_is_durable_before_publish` and `install_marker_applies_only_to_its_index` check
//! this.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::LogIndex;
use jraft_spi::snapshot::SnapshotTable;
use jraft_spi::storage::StorageError;

use crate::disk::{
    Context, Disk, OnFreed, create_dir_durable, read_small_file, remove_tree, replace_atomically,
};

/// Identifies a published snapshot. A greater key is a newer snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotKey {
    pub(super) index: LogIndex,
    pub(super) is_checkpoint: bool,
}

impl SnapshotKey {
    pub(super) fn of(table: &SnapshotTable) -> Self {
        Self { index: table.last.id.index, is_checkpoint: table.is_checkpoint() }
    }
}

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

    pub(super) fn published_dir(&self, key: SnapshotKey) -> PathBuf {
        self.dir(if key.is_checkpoint { CHECKPOINT_PREFIX } else { PUBLISHED_PREFIX }, key.index)
    }

    /// Returns the published snapshots and checkpoints, newest first.
    pub(super) fn published(&self) -> Result<Vec<SnapshotKey>, StorageError> {
        let mut keys = Vec::new();
        for (prefix, is_checkpoint) in [(PUBLISHED_PREFIX, false), (CHECKPOINT_PREFIX, true)] {
            let indexes = self.indexes_newest_first(prefix)?.into_iter();
            keys.extend(indexes.map(|index| SnapshotKey { index, is_checkpoint }));
        }
        keys.sort_by_key(|key| Reverse(*key));
        Ok(keys)
    }

    /// Returns the directory that is named by `prefix` and `index`.
    pub(super) fn dir(&self, prefix: &str, index: LogIndex) -> PathBuf {
        self.path.join(format!("{prefix}{index}"))
    }

    /// Returns the directory in which a draft (an unpublished snapshot) is written. Unlike a draft
    /// in `download_dir`, it is discarded if writing is interrupted.
    pub(super) fn draft_dir(&self) -> PathBuf {
        self.path.join(DRAFT_DIR)
    }

    /// Returns the directory of a downloaded draft, which is kept so that an interrupted download
    /// can resume.
    pub(super) fn download_dir(&self) -> PathBuf {
        self.path.join(DOWNLOAD_DIR)
    }

    pub(super) fn exists(&self) -> Result<bool, StorageError> {
        self.disk.exists(&self.path).context("stat", &self.path)
    }

    pub(super) fn create_dir(&self) -> Result<(), StorageError> {
        create_dir_durable(&*self.disk, &self.path)
    }

    /// Fsyncs the directory, which persists renames and removals of snapshots.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        self.disk.sync_dir(&self.path).context("fsync", &self.path)
    }

    /// Returns the indexes of the directories with `prefix`, in descending order.
    pub(super) fn indexes_newest_first(&self, prefix: &str) -> Result<Vec<LogIndex>, StorageError> {
        let names = self.disk.list(&self.path).context("list", &self.path)?;
        let index = |name: &OsString| {
            let name = name.to_str()?;
            let index = name.strip_prefix(prefix)?.parse().ok().map(LogIndex)?;
            // Ignore non-canonical names such as `snapshot_007` and `snapshot_+7`.
            (name == format!("{prefix}{index}")).then_some(index)
        };
        let mut indexes: Vec<_> = names.iter().filter_map(index).collect();
        indexes.sort_by_key(|index| Reverse(*index));
        Ok(indexes)
    }

    /// Removes `dir` recursively and durably, if it exists.
    pub(super) fn remove(&self, dir: &Path) -> Result<(), StorageError> {
        self.remove_throttled(dir, &|_| Ok(()))
    }

    /// Like [`remove`](Self::remove), but lets the caller throttle the removal. Large files are
    /// truncated in steps, and `on_freed` is called after each step. The removal stops if
    /// `on_freed` returns an error.
    pub(super) fn remove_throttled(
        &self,
        dir: &Path,
        on_freed: OnFreed<'_>,
    ) -> Result<(), StorageError> {
        if !self.disk.exists(dir).context("stat", dir)? {
            return Ok(());
        }
        remove_tree(&*self.disk, dir, on_freed)?;
        self.sync()
    }

    pub(super) fn has_install_marker(&self) -> Result<bool, StorageError> {
        let marker = self.path.join(INSTALL_MARKER);
        self.disk.exists(&marker).context("stat", &marker)
    }

    /// Returns the index in the install marker, or `None` if the marker is missing or invalid.
    pub(super) fn read_install_marker(&self) -> Result<Option<LogIndex>, StorageError> {
        let marker = self.path.join(INSTALL_MARKER);
        if !self.has_install_marker()? {
            return Ok(None);
        }
        let bytes = read_small_file(&*self.disk, &marker, 4096)?;
        let index = str::from_utf8(&bytes).ok().and_then(|text| text.trim_end().parse().ok());
        Ok(index.map(LogIndex))
    }

    /// Persists an install marker for `index`, replacing any previous marker.
    pub(super) fn write_install_marker(&self, index: LogIndex) -> Result<(), StorageError> {
        let text = format!("{index}\n");
        replace_atomically(&*self.disk, &self.path.join(INSTALL_MARKER), text.as_bytes())
    }

    /// Removes the install marker durably.
    pub(super) fn clear_install_marker(&self) -> Result<(), StorageError> {
        let marker = self.path.join(INSTALL_MARKER);
        if self.has_install_marker()? {
            self.disk.remove(&marker).context("remove", &marker)?;
        }
        self.sync()
    }
}

/// Name prefix of a published snapshot, followed by its index.
const PUBLISHED_PREFIX: &str = "snapshot_";
/// Name prefix of a checkpoint. It differs so that a backup of `snapshot_*` cannot copy one.
const CHECKPOINT_PREFIX: &str = "checkpoint_";
/// Name prefix of a snapshot that was set aside because it is corrupt, followed by its index.
pub(super) const CORRUPT_PREFIX: &str = "damaged_";
/// Name prefix of the state that a repair has replaced, followed by its index.
pub(super) const DIVERGED_PREFIX: &str = "diverged_";
const DRAFT_DIR: &str = "temp";
const DOWNLOAD_DIR: &str = "fetched";
const INSTALL_MARKER: &str = "installing";
