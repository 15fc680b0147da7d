//! Snapshot storage traits, and the table that holds a snapshot's metadata and lists its files.
//!
//! A snapshot is written as a [`SnapshotDraft`], sealed with its [`SnapshotTable`], and then
//! published atomically as [`SnapshotFiles`]. These correspond to SOFAJRaft's `SnapshotStorage`,
//! `SnapshotWriter` and `SnapshotReader`.

mod names;
mod table;
mod uri;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use names::{
    CHECKPOINT_FILE, MAX_FILES, MAX_NAME_BYTES, OMITTED_FILE, TABLE_NAME, check_names,
};
pub use table::{
    FileChecksum, FileMeta, MAX_META_BYTES, SnapshotFile, SnapshotTable, read_snapshot_meta,
    sha256, snapshot_meta,
};
pub use uri::SnapshotUri;

use crate::entity::LogIndex;
use crate::storage::StorageError;

/// Stores the snapshots of one node.
///
/// The snapshot worker calls the methods one at a time. They may block.
pub trait SnapshotStorage: Send + 'static {
    /// Opens the newest complete snapshot, and removes any incomplete ones left by a crash.
    ///
    /// A corrupt snapshot should be skipped. If the log does not continue the snapshot that is
    /// returned instead, the node treats that as a data loss.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if the storage cannot be read. Any error keeps the node from
    /// starting.
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError>;

    /// Starts a new snapshot, discarding any unpublished draft.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full, and [`StorageError::Io`] for other I/O
    /// failures.
    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError>;

    /// Starts a draft for a snapshot that is fetched from the leader.
    ///
    /// The draft may already contain complete copies of some of `files`, left by an interrupted
    /// fetch, possibly before a restart. The default implementation calls [`create`](Self::create).
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full, and [`StorageError::Io`] for other I/O
    /// failures.
    fn resume(&mut self, _files: &[SnapshotFile]) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.create()
    }

    /// Atomically and durably makes a sealed draft the newest snapshot.
    ///
    /// `is_from_leader` is `true` for a snapshot from the leader, whose last entry may be beyond
    /// the local log. The storage must persist the flag and report it in
    /// [`OpenedSnapshot::is_install_pending`] until [`finish_install`](Self::finish_install) is
    /// called.
    ///
    /// The draft must [supersede](SnapshotTable::supersedes) the newest snapshot.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Other`] if the draft is not sealed or does not supersede the newest
    /// snapshot, [`StorageError::Full`] if the disk is full, and [`StorageError::Io`] for
    /// other I/O failures.
    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        is_from_leader: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError>;

    /// Marks the installation as finished. It is called once the log on disk has been adjusted to
    /// follow the newest snapshot without a gap. Must be idempotent.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if the change cannot be persisted.
    fn finish_install(&mut self) -> Result<(), StorageError>;

    /// Keeps a sealed draft for the operator, and deletes the one that it has kept before.
    ///
    /// The draft holds a state that has diverged, and that a snapshot from the leader is about to
    /// replace. The node never reads it. The default implementation discards it.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] or [`StorageError::Full`] if the draft cannot be kept. The
    /// state is then not replaced.
    fn set_aside(&mut self, _draft: Box<dyn SnapshotDraft>) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns the last index of the draft that was [set aside](Self::set_aside), if it still
    /// exists. The default implementation returns `None`.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if the storage cannot be read.
    fn index_set_aside(&mut self) -> Result<Option<LogIndex>, StorageError> {
        Ok(None)
    }

    /// Saves a dump of the node's flight recorder as a small text file.
    ///
    /// The storage may delete older dumps. The default implementation discards the text.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] or [`StorageError::Full`] if the file cannot be written.
    fn save_records(&mut self, _name: &str, _lines: &str) -> Result<(), StorageError> {
        Ok(())
    }

    /// Deletes obsolete snapshots, except those that are still being read.
    ///
    /// Large files are deleted in steps. After each step, `on_freed` is called with the number of
    /// bytes freed, and may block to leave disk bandwidth for the log. If `on_freed` fails, pruning
    /// stops.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if a deletion or `on_freed` fails.
    fn prune(&mut self, on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError>;
}

/// The result of [`SnapshotStorage::open`].
#[derive(Default)]
#[non_exhaustive]
pub struct OpenedSnapshot {
    /// The newest snapshot, if any.
    pub newest: Option<Arc<dyn SnapshotFiles>>,
    /// Whether the snapshot came from the leader and [`SnapshotStorage::finish_install`] has not
    /// been called since. If so, the log may still end before the snapshot or conflict with it.
    pub is_install_pending: bool,
}

impl std::fmt::Debug for OpenedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenedSnapshot")
            .field("is_install_pending", &self.is_install_pending)
            .finish_non_exhaustive()
    }
}

impl OpenedSnapshot {
    /// Creates a result from its parts.
    pub fn new(newest: Option<Arc<dyn SnapshotFiles>>, is_install_pending: bool) -> Self {
        Self { newest, is_install_pending }
    }
}

/// A snapshot that is being written.
pub trait SnapshotDraft: Send {
    /// Creates an empty file, and any parent directories in `name`.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::AlreadyExists`] if the file exists, [`io::ErrorKind::InvalidInput`]
    /// if [`check_names`] rejects the name, or any other I/O error.
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>>;

    /// Opens a file of this draft for reading from the start.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist, or any other I/O error.
    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>>;

    /// Returns the draft's directory, or `None` if it is not in the local file system.
    fn dir(&self) -> Option<&Path>;

    /// Writes the table and makes all files durable. The draft is not modified afterwards.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full, and [`StorageError::Io`] or
    /// [`StorageError::Other`] if a file in `table` is missing or cannot be persisted.
    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError>;
}

/// A published snapshot. The storage must not delete it while this value exists.
pub trait SnapshotFiles: Send + Sync + 'static {
    /// Returns the snapshot's table.
    fn table(&self) -> &SnapshotTable;

    /// Reads from the file `name` at `offset`, and returns the number of bytes read. That number is
    /// less than `buf.len()` only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the table does not list `name`, or any other I/O
    /// error.
    fn read_at(&self, name: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Reads the entire file `name`, passing each chunk to `consume`.
    ///
    /// # Errors
    ///
    /// Returns the first error from [`read_at`](Self::read_at) or `consume`.
    fn read_chunks(
        &self,
        name: &str,
        consume: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut offset = 0;
        let mut buffer = vec![0; 128 << 10];
        loop {
            let len = self.read_at(name, offset, &mut buffer)?;
            if len == 0 {
                return Ok(());
            }
            consume(&buffer[..len])?;
            offset += len as u64;
        }
    }

    /// Returns the snapshot's directory, or `None` if it is not in the local file system.
    fn dir(&self) -> Option<&Path>;
}
