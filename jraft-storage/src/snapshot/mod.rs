//! Stores each snapshot as a directory. Corresponds to SOFAJRaft's `LocalSnapshotStorage`.
//!
//! ```text
//! snapshot_<index>/    a published snapshot: its files, listed in __raft_snapshot_meta
//! checkpoint_<index>/  the same without the application's files, for a `StoredApp`
//! temp/                the draft that is being written
//! fetched/             a resumable download from the leader
//! installing           marks a snapshot from the leader until the log is truncated to match it
//! damaged_<index>/     a quarantined corrupt snapshot
//! diverged_<index>/    the state that the last repair has replaced
//! ```
//!
//! A draft is a snapshot that is not published yet. Once complete, it is *sealed* (fsynced with its
//! file list) and then published by an atomic rename, so a crash never leaves a partial
//! `snapshot_<index>`. The tests `snapshot_is_durable_before_rename` and
//! `crash_during_save_leaves_old_or_new_snapshot` check this.

mod dirs;
mod draft;
mod published;
mod recover;
mod root;
pub(crate) mod stream;
pub(crate) mod table;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use jraft_spi::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
};
use jraft_spi::storage::StorageError;
use jraft_spi::{GroupId, LogIndex};
use slog::{Logger, warn};

use crate::disk::{Context, Disk, parent_dir};
use crate::recorder;
pub(crate) use dirs::SnapshotDirs;
use draft::FileDraft;
pub(crate) use published::FileSnapshot;
use recover::find_newest_intact;
use root::{DIVERGED_PREFIX, SnapshotKey, SnapshotRoot};

/// Directory for dumps of the flight recorder (the node's history of recent events), next to the
/// snapshot directory.
const RECORDER: &str = "recorder";

/// Returns the directory of a store.
type Locate = Box<dyn Fn() -> Result<PathBuf, StorageError> + Send + Sync>;

/// A [`SnapshotStorage`] that stores each snapshot as a directory, in SOFAJRaft's format.
///
/// Snapshots are always fsynced before they are published. Opening the store verifies the newest
/// snapshot, and falls back to an older one, or to none, if it is corrupt.
pub struct FileSnapshotStorage {
    root: SnapshotRoot,
    /// Set until the directory of a store in a data directory exists. `root` is not usable before.
    locate: Option<Locate>,
    /// The name to record in each snapshot. Set for a store in a data directory.
    group: Option<GroupId>,
    recorder_dir: PathBuf,
    log: Logger,
    /// The newest published snapshot. Its index is 0 if there is none.
    newest: SnapshotKey,
    /// Published snapshots that may have readers. A snapshot is not removed while it has a reader.
    readers: BTreeMap<SnapshotKey, Weak<FileSnapshot>>,
    /// Directory of the current draft.
    draft_dir: PathBuf,
    /// The metadata and file list of the current draft. The draft stores them here when it is
    /// sealed.
    sealed_table: Arc<OnceLock<SnapshotTable>>,
}

impl std::fmt::Debug for FileSnapshotStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileSnapshotStorage").field("group", &self.group).finish_non_exhaustive()
    }
}

impl FileSnapshotStorage {
    /// Creates a store in `root`, which retains the newest snapshot and those that have readers.
    ///
    /// Performs no I/O; [`SnapshotStorage::open`] creates the directory.
    pub fn new(disk: Arc<dyn Disk>, root: impl Into<PathBuf>, log: Logger) -> Self {
        let root = SnapshotRoot::new(disk, root.into());
        Self {
            locate: None,
            group: None,
            recorder_dir: parent_dir(root.path()).join(RECORDER),
            log,
            newest: SnapshotKey::default(),
            readers: BTreeMap::new(),
            draft_dir: root.draft_dir(),
            sealed_table: Arc::default(),
            root,
        }
    }

    /// Opens the snapshot directory `dir`, which need not be in a store, and verifies its files.
    ///
    /// # Errors
    /// Fails if `dir` cannot be read, is corrupt, is a checkpoint, or contains other snapshots.
    pub fn open_backup(
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        Ok(Arc::new(FileSnapshot::open(disk, dir, /* optional_file */ None)?))
    }

    /// Reads the table of the snapshot directory `dir`, without verifying the other files.
    ///
    /// # Errors
    /// Fails like [`open_backup`](Self::open_backup).
    pub fn read_backup_table(
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<SnapshotTable, StorageError> {
        published::read_backup_table(disk, dir)
    }

    /// Creates the store of a group in the data directory `data_dir`. `locate` returns the store's
    /// directory once the group exists. That directory is created with the first snapshot, so that
    /// a group without one needs no file and no fsync.
    pub(crate) fn in_data_dir(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        group: GroupId,
        locate: Locate,
        log: Logger,
    ) -> Self {
        Self {
            locate: Some(locate),
            group: Some(group),
            recorder_dir: data_dir.join(RECORDER),
            ..Self::new(disk, PathBuf::new(), log)
        }
    }

    /// Makes `root` usable. Returns `false` if its directory does not exist and `create` is unset.
    fn prepare_root(&mut self, create: bool) -> Result<bool, StorageError> {
        let Some(locate) = &self.locate else { return Ok(true) };
        let root = SnapshotRoot::new(Arc::clone(&self.root.disk), locate()?);
        if !create && !root.exists()? {
            return Ok(false);
        }
        root.create_dir()?;
        self.root = root;
        self.locate = None;
        Ok(true)
    }

    fn sealed_table(&self) -> Result<SnapshotTable, StorageError> {
        let unsealed = || StorageError::Other("cannot publish an unsealed snapshot draft".into());
        self.sealed_table.get().cloned().ok_or_else(unsealed)
    }

    /// Durably renames the directory of the current `draft`.
    fn move_draft(&self, draft: Box<dyn SnapshotDraft>, to: &Path) -> Result<(), StorageError> {
        let from = &self.draft_dir;
        // The target exists if an earlier call failed after its rename, or has an initial state.
        self.root.remove(to)?;
        self.root.disk.rename(from, to).context_or_disk_full("rename", from)?;
        self.root.sync()?;
        drop(draft);
        Ok(())
    }

    /// Records a published snapshot.
    fn add(&mut self, snapshot: FileSnapshot) -> Arc<dyn SnapshotFiles> {
        let snapshot = Arc::new(snapshot);
        self.newest = snapshot.key();
        self.readers.insert(snapshot.key(), Arc::downgrade(&snapshot));
        snapshot
    }

    fn prune_or_warn(&mut self) {
        let no_throttling = |_freed_bytes: usize| Ok(());
        if let Err(error) = self.prune(&no_throttling) {
            warn!(self.log, "failed to remove old snapshot"; "error" => %error);
        }
    }

    /// Persists whether the snapshot at `index` was installed from a leader, so that an interrupted
    /// installation can be completed after a restart.
    fn update_install_marker(
        &self,
        index: LogIndex,
        is_from_leader: bool,
    ) -> Result<(), StorageError> {
        match self.root.read_install_marker()? {
            _ if is_from_leader => self.root.write_install_marker(index),
            // This snapshot was saved locally. The marker was left by a failed installation of a
            // snapshot with the same index.
            Some(marker_index) if marker_index == index => self.root.clear_install_marker(),
            _ => Ok(()),
        }
    }
}

impl SnapshotStorage for FileSnapshotStorage {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        if self.locate.is_none() {
            self.root.create_dir()?;
        } else if !self.prepare_root(/* create */ false)? {
            return Ok(OpenedSnapshot::new(None, /* is_install_pending */ false));
        }
        // A killed process may have published a snapshot without fsyncing the directory.
        self.root.sync()?;
        let newest = find_newest_intact(&self.root, &self.log)?;
        self.root.remove(&self.root.draft_dir())?;
        // An installation is pending if the newest snapshot came from the leader and
        // `finish_install` has not been called for it.
        let is_install_pending = match (&newest, self.root.read_install_marker()?) {
            (Some(newest), Some(marker_index)) => newest.key().index == marker_index,
            _ => false,
        };
        if !is_install_pending {
            self.root.clear_install_marker()?;
        }

        let Some(newest) = newest else { return Ok(OpenedSnapshot::new(None, is_install_pending)) };
        let newest = self.add(newest);
        self.prune_or_warn();
        Ok(OpenedSnapshot::new(Some(newest), is_install_pending))
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.prepare_root(/* create */ true)?;
        self.draft_dir = self.root.draft_dir();
        self.sealed_table = Arc::default();
        let draft = FileDraft::new(
            self.root.clone(),
            self.root.draft_dir(),
            Arc::clone(&self.sealed_table),
        )?;
        Ok(Box::new(draft.of_group(self.group.clone())))
    }

    fn resume(&mut self, files: &[SnapshotFile]) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.prepare_root(/* create */ true)?;
        self.draft_dir = self.root.download_dir();
        self.sealed_table = Arc::default();
        let draft = FileDraft::resume(self.root.clone(), Arc::clone(&self.sealed_table), files)?;
        Ok(Box::new(draft.of_group(self.group.clone())))
    }

    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        is_from_leader: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        let table = self.sealed_table()?;
        let key = SnapshotKey::of(&table);
        let index = key.index;
        let newest = self.newest.index;
        if key <= self.newest && newest > LogIndex::ZERO {
            return Err(StorageError::Other(format!(
                "cannot publish a snapshot that ends at entry {index}: the newest ends at {newest}"
            )));
        }

        // At the index of the newest snapshot, a marker belongs to that snapshot.
        if index > newest {
            self.update_install_marker(index, is_from_leader)?;
        }
        let to = self.root.published_dir(key);
        self.move_draft(draft, &to)?;
        let snapshot = self.add(FileSnapshot::new(Arc::clone(&self.root.disk), to, table));
        self.prune_or_warn();
        Ok(snapshot)
    }

    fn set_aside(&mut self, draft: Box<dyn SnapshotDraft>) -> Result<(), StorageError> {
        let index = self.sealed_table()?.last.id.index;
        self.move_draft(draft, &self.root.dir(DIVERGED_PREFIX, index))?;
        let copies = self.root.indexes_newest_first(DIVERGED_PREFIX)?.into_iter();
        let mut others = copies.filter(|other| *other != index);
        others.try_for_each(|other| self.root.remove(&self.root.dir(DIVERGED_PREFIX, other)))
    }

    fn index_set_aside(&mut self) -> Result<Option<LogIndex>, StorageError> {
        if !self.prepare_root(/* create */ false)? {
            return Ok(None);
        }
        Ok(self.root.indexes_newest_first(DIVERGED_PREFIX)?.first().copied())
    }

    /// Saves a dump of the flight recorder.
    fn save_records(&mut self, name: &str, lines: &str) -> Result<(), StorageError> {
        recorder::write(&*self.root.disk, &self.recorder_dir, name, lines)
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        if self.locate.is_some() { Ok(()) } else { self.root.clear_install_marker() }
    }

    fn prune(&mut self, on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        if self.locate.is_some() {
            return Ok(());
        }
        self.readers.retain(|_, snapshot| snapshot.strong_count() > 0);
        // The keys are in descending order, so `skip` retains the newest snapshot.
        let published = self.root.published()?.into_iter();
        for key in published.filter(|key| *key <= self.newest).skip(1) {
            if !self.readers.contains_key(&key) {
                self.root.remove_throttled(&self.root.published_dir(key), on_freed)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
