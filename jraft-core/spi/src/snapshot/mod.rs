//! Ports of the place where snapshots are kept (`SnapshotStorage` and its reader and writer).

mod names;
mod table;
mod uri;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use names::{MAX_FILES, MAX_NAME_BYTES, TABLE_NAME, check_names};
pub use table::{
    FileChecksum, MAX_META_BYTES, SnapshotFile, SnapshotTable, read_snapshot_meta, sha256,
    snapshot_meta,
};
pub use uri::SnapshotUri;

use crate::entity::LogIndex;
use crate::storage::StorageError;

/// Keeps the snapshots of one node. All calls may block; they come from the snapshot lane, one at a time.
pub trait SnapshotStorage: Send + 'static {
    /// Opens the newest snapshot that is whole, and removes what a crash left half done.
    ///
    /// # Errors
    /// There are snapshots, and none of them can be read.
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError>;

    /// Begins a new snapshot. A draft that was begun earlier and not published is removed.
    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError>;

    /// As [`create`](Self::create), for a snapshot that is fetched. The draft may have some of `files` already, whole: an earlier draft of this
    /// kind, perhaps of an earlier process, has left them.
    fn resume(&mut self, _files: &[SnapshotFile]) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.create()
    }

    /// Publishes a sealed draft: from now on it is the newest snapshot, also after a crash at any moment. All or nothing.
    ///
    /// `installed` tells that the snapshot came from a leader, so that the log may not reach its end yet.
    /// [`OpenedSnapshot::installed`] repeats this after a restart, until [`settle`](Self::settle) was called.
    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        installed: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError>;

    /// The log goes on behind the newest snapshot, on the disk, too.
    fn finish_install(&mut self) -> Result<(), StorageError>;

    /// Keeps a small file of lines for people: what the node remembers of a bad moment. It may forget old ones. A storage need not do that.
    fn save_records(&mut self, _name: &str, _lines: &str) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes snapshots that are not needed any more, except those that are still being read. Large files go piece by piece:
    /// `removed` is told the bytes of each, and may wait, so that the log can use the disk. The rest stays if it fails.
    fn prune(&mut self, removed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError>;
}

/// What a [`SnapshotStorage`] found.
#[derive(Default)]
#[non_exhaustive]
pub struct OpenedSnapshot {
    /// The newest snapshot.
    pub newest: Option<Arc<dyn SnapshotFiles>>,
    /// It came from a leader, and the log may not have been made to fit before the process ended.
    pub installed: bool,
    /// The last entries of older snapshots that are kept, too. The log behind them stays.
    pub older: Vec<LogIndex>,
}

impl OpenedSnapshot {
    /// Bundles the two.
    pub fn new(newest: Option<Arc<dyn SnapshotFiles>>, installed: bool) -> Self {
        Self { newest, installed, older: Vec::new() }
    }
}

/// A snapshot that is being written.
pub trait SnapshotDraft: Send {
    /// Makes an empty file of this name, and the directories in the name.
    ///
    /// # Errors
    /// There is a file of this name already.
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>>;

    /// Reads a file that was written before, from its beginning.
    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>>;

    /// The directory of the draft, if it is one of the operating system.
    fn dir(&self) -> Option<&Path>;

    /// Adds the table, and makes everything durable. Nothing is written after this.
    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError>;
}

/// A published snapshot. It is not removed before it is dropped.
pub trait SnapshotFiles: Send + Sync + 'static {
    /// What is in it.
    fn table(&self) -> &SnapshotTable;

    /// Reads up to `into.len()` bytes of a file at `at`; fewer only at the end of the file.
    fn read_at(&self, name: &str, at: u64, into: &mut [u8]) -> io::Result<usize>;

    /// Reads a file from its beginning to its end, and gives each part to `take`.
    ///
    /// # Errors
    /// The file cannot be read, or `take` has failed.
    fn read_chunks(
        &self,
        name: &str,
        take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut at = 0;
        let mut buffer = vec![0; 128 << 10];
        loop {
            let read = self.read_at(name, at, &mut buffer)?;
            if read == 0 {
                return Ok(());
            }
            take(&buffer[..read])?;
            at += read as u64;
        }
    }

    /// The directory, if it is one of the operating system.
    fn dir(&self) -> Option<&Path>;
}
