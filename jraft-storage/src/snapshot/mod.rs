//! `FileSnapshotStorage`: the snapshots of a node, each a directory (`LocalSnapshotStorage`).
//!
//! ```text
//! snapshot_<index>/  a published snapshot: its files, and its table __raft_snapshot_meta
//! temp/              the draft
//! fetched/           a draft of a snapshot of a leader, which the next fetch may resume
//! installing         the index of a snapshot that came from a leader, until the log fits
//! damaged_<index>/   a snapshot that was damaged, set aside
//! ```

mod draft;
mod published;
mod recover;
mod root;
mod stream;
mod table;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use jraft_spi::entity::LogIndex;
use jraft_spi::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
};
use jraft_spi::storage::StorageError;
use slog::{Logger, warn};

use crate::disk::{Context, Disk, parent_dir};
use crate::records;
use draft::FileDraft;
pub(crate) use published::FileSnapshot;
use recover::newest_intact;
use root::{PUBLISHED_PREFIX, SnapshotRoot};

/// The folder beside the snapshots for what the node remembers.
const RECORDER: &str = "recorder";

/// Keeps snapshots in a directory, as the reference does, and always synced.
pub struct FileSnapshotStorage {
    root: SnapshotRoot,
    max_snapshots: usize,
    log: Logger,
    /// The last entry of the newest published snapshot; 0 if there is none.
    newest: LogIndex,
    /// Published snapshots that may be in use.
    readers: BTreeMap<LogIndex, Weak<FileSnapshot>>,
    /// The directory of the draft.
    draft: PathBuf,
    /// The table of the draft, once that is sealed. Shared with the draft.
    sealed: Arc<OnceLock<SnapshotTable>>,
}

impl FileSnapshotStorage {
    /// The snapshots in `root`, which is made when it is needed. The newest `keep` of them are kept, and always one.
    pub fn new(disk: Arc<dyn Disk>, root: impl Into<PathBuf>, max_snapshots: usize, log: Logger) -> Self {
        let root = SnapshotRoot::new(disk, root.into());
        let max_snapshots = max_snapshots.max(1);
        let readers = BTreeMap::new();
        let draft = root.draft();
        let sealed = Arc::default();
        Self { root, max_snapshots, log, newest: LogIndex::ZERO, readers, draft, sealed }
    }

    /// The snapshot is the newest one now.
    fn set_newest(&mut self, snapshot: FileSnapshot) -> Arc<dyn SnapshotFiles> {
        let snapshot = Arc::new(snapshot);
        self.newest = snapshot.index();
        self.readers.insert(self.newest, Arc::downgrade(&snapshot));
        if let Err(error) = self.prune(&|_| Ok(())) {
            warn!(self.log, "an old snapshot could not be removed"; "error" => %error);
        }
        snapshot
    }

    /// Sees to it that a restart will find out whether the snapshot was `installed`.
    fn update_install_marker(&self, index: LogIndex, installed: bool) -> Result<(), StorageError> {
        match self.root.installing()? {
            _ if installed => self.root.set_installing(index),
            // Left from an installation of the same snapshot that failed.
            Some(marked) if marked == index => self.root.clear_installing(),
            _ => Ok(()),
        }
    }
}

impl SnapshotStorage for FileSnapshotStorage {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        self.root.create_dir()?;
        // A process that was killed may have published a snapshot without making its name durable.
        self.root.sync()?;
        let newest = newest_intact(&self.root, &self.log)?;
        self.root.remove(&self.root.draft())?;
        let installed = match (&newest, self.root.installing()?) {
            (Some(newest), Some(marked)) => newest.index() == marked,
            _ => false,
        };
        if !installed {
            self.root.clear_installing()?;
        }
        let mut opened = OpenedSnapshot::new(newest.map(|newest| self.set_newest(newest)), installed);
        opened.older = self.root.indexes(PUBLISHED_PREFIX)?;
        opened.older.retain(|index| *index < self.newest);
        Ok(opened)
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        (self.draft, self.sealed) = (self.root.draft(), Arc::default());
        Ok(Box::new(FileDraft::new(self.root.clone(), Arc::clone(&self.sealed))?))
    }

    fn resume(&mut self, files: &[SnapshotFile]) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        (self.draft, self.sealed) = (self.root.fetched(), Arc::default());
        Ok(Box::new(FileDraft::resume(self.root.clone(), Arc::clone(&self.sealed), files)?))
    }

    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        installed: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        let Some(table) = self.sealed.get().cloned() else {
            return Err(StorageError::Other("the draft of the snapshot is not sealed".into()));
        };
        let index = table.last.id.index;
        let newest = self.newest;
        if index <= newest {
            return Err(StorageError::Other(format!(
                "the new snapshot ends at entry {index}, but there is one that ends at entry {newest}"
            )));
        }
        self.update_install_marker(index, installed)?;
        let from = &self.draft;
        let to = self.root.dir(PUBLISHED_PREFIX, index);
        // Left by a call that failed after it had renamed its draft.
        self.root.remove(&to)?;
        self.root.disk.rename(from, &to).context_or_full("rename", from)?;
        self.root.sync()?;
        drop(draft);
        Ok(self.set_newest(FileSnapshot::new(Arc::clone(&self.root.disk), to, table)))
    }

    fn save_records(&mut self, name: &str, lines: &str) -> Result<(), StorageError> {
        let dir = parent_dir(self.root.path()).join(RECORDER);
        records::write(&*self.root.disk, &dir, name, lines)
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        self.root.clear_installing()
    }

    fn prune(&mut self, on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        self.readers.retain(|_, snapshot| snapshot.strong_count() > 0);
        let published = self.root.indexes(PUBLISHED_PREFIX)?.into_iter();
        for index in published.filter(|index| *index <= self.newest).skip(self.max_snapshots) {
            if !self.readers.contains_key(&index) {
                self.root.remove_throttled(&self.root.dir(PUBLISHED_PREFIX, index), on_freed)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
