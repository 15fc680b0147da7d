//! The data directory: the log engine that owns it, and a handle for the snapshots in it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use jraft_spi::env::Env;
use jraft_spi::storage::{LogEngine, LogUsage, OpenedLog, StorageError, SyncCallback};
use jraft_spi::{GroupId, LogIndex};
use parking_lot::Mutex;
use slog::Logger;

use crate::disk::Disk;
use crate::snapshot::FileSnapshotStorage;
use crate::wal::{Wal, WalOptions};
use open::{Engine, OpenDir};

/// The file that identifies the data directory of a machine of `jraft-cluster`.
///
/// Such a directory has its log in a subdirectory, so a [`DataDirEngine`] refuses to use it.
pub const MACHINE_FILE: &str = "machine.json";

/// A [`LogEngine`] that stores the entries and the Raft metadata of any number of groups in one
/// write-ahead log, so that one fsync serves all of them.
///
/// ```text
/// LOCK                        locked by the process that has the directory open
/// FORMAT                      layout version and directory ID
/// END                         how far the log is durable
/// GROUPS                      a copy of the names of the groups
/// log/                        write-ahead log
/// snapshot/<number>-<group>/  state machine snapshots of one group
/// database/                   the databases of `StoredApp`s
/// recorder/                   dumps of recent protocol events, for diagnosis
/// ```
///
/// The first call that needs the directory creates and locks it. The lock is held until the engine
/// is closed or dropped. See the [crate documentation](crate) for an example.
///
/// If durable records are corrupt or missing, the engine keeps the intact prefix of each affected
/// log, sets the damaged files aside as `*.corrupt`, and reports
/// [`Recovered::data_loss`](jraft_spi::storage::Recovered::data_loss). Opening verifies only the
/// newest segment. A corrupt entry in an older one fails the read that finds it, and is repaired
/// when its group is next opened.
///
/// After a failed fsync of the newest segment, or a write to it that fails for another reason than
/// a full disk, every later operation of every group fails. Any other failed file operation gives
/// [`StorageError::Full`], and can be retried. Compaction, removal and the copying that frees their
/// space use a reserve, so that they normally succeed on a full disk.
pub struct DataDirEngine(Arc<Engine>);

impl std::fmt::Debug for DataDirEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataDirEngine").finish_non_exhaustive()
    }
}

/// A handle to the directory of a [`DataDirEngine`], for use on any thread. Cheap to clone.
///
/// It does not keep the directory open or locked.
#[derive(Clone)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: Arc<Path>,
    engine: Weak<Engine>,
}

impl std::fmt::Debug for DataDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataDir").field("path", &self.path).finish_non_exhaustive()
    }
}

impl DataDirEngine {
    /// Creates an engine for the data directory at `path`. Performs no I/O.
    pub fn new(disk: Arc<dyn Disk>, path: &Path, options: WalOptions, logger: Logger) -> Self {
        Self(Arc::new(Engine {
            disk,
            path: path.to_owned(),
            options,
            logger,
            worker_env: OnceLock::new(),
            dir: Mutex::default(),
        }))
    }

    /// Returns the groups in the data directory at `path`, in ascending order, without requiring
    /// its options. Opens the directory, which runs recovery, and closes it again. A directory that
    /// does not exist has no groups, and is not created.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Locked`] if the directory is open, and any other [`StorageError`] if
    /// its log cannot be opened.
    pub fn stored_groups(
        disk: Arc<dyn Disk>,
        path: &Path,
        logger: Logger,
    ) -> Result<Vec<GroupId>, StorageError> {
        Self::with_existing(disk, path, logger, Self::groups)
    }

    /// Permanently deletes the log, metadata and snapshots of `group` from the data directory at
    /// `path`. Opens and closes the directory as [`Self::stored_groups`] does. Does nothing if the
    /// directory or the group does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Locked`] if the directory is open, and any other [`StorageError`] if
    /// its log cannot be opened or written, or the snapshots cannot be deleted.
    pub fn destroy_stored_group(
        disk: Arc<dyn Disk>,
        path: &Path,
        group: &GroupId,
        logger: Logger,
    ) -> Result<(), StorageError> {
        Self::with_existing(disk, path, logger, |engine| {
            engine.remove(group)?;
            engine.dir().delete_removed_snapshots()
        })
    }

    /// Creates an engine with the options that the data directory at `path` has stored. Returns
    /// `None` if there is no such directory.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if the path is not accessible.
    pub fn existing(
        disk: Arc<dyn Disk>,
        path: &Path,
        logger: Logger,
    ) -> Result<Option<Self>, StorageError> {
        if !open::exists(&*disk, path)? {
            return Ok(None);
        }
        let options = open::stored_options(&disk, path);
        Ok(Some(Self::new(disk, path, options, logger)))
    }

    /// Opens the directory at `path` for one `call`, unless it does not exist.
    fn with_existing<T: Default>(
        disk: Arc<dyn Disk>,
        path: &Path,
        logger: Logger,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let Some(mut engine) = Self::existing(disk, path, logger)? else { return Ok(T::default()) };
        let value = call(&mut engine)?;
        match engine.close() {
            // `call` has persisted its changes. The next recovery repeats the rest.
            Err(error) if error.is_full() => Ok(value),
            result => result.map(|()| value),
        }
    }

    /// Preallocates and recycles segment files on a worker thread of `env`, concurrently with
    /// writes. Call it once, before the engine is used.
    ///
    /// The thread exists only while there is work. If this method is not called, the work runs
    /// after each sync and delays the next one.
    ///
    /// `env` also runs the timer that records the durable end of the log once a second. Without it,
    /// corruption of the last entries before a crash is mistaken for a torn write.
    pub fn preallocate_on(self, env: Env) -> Self {
        self.0.worker_env.get_or_init(|| env);
        self
    }

    /// Returns a handle to the engine's directory.
    pub fn dir(&self) -> DataDir {
        let engine = &self.0;
        DataDir {
            disk: Arc::clone(&engine.disk),
            path: engine.path.as_path().into(),
            engine: Arc::downgrade(engine),
        }
    }
}

impl LogEngine for DataDirEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.0.open_dir()?.wal.open_group(group, /* initial_meta */ &[])
    }

    fn groups(&mut self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.0.open_dir()?.wal.groups())
    }

    fn stored_meta(&self) -> Vec<Bytes> {
        self.0.dir_if_open().map(|dir| dir.wal.stored_meta()).unwrap_or_default()
    }

    fn remove(&mut self, group: &GroupId) -> Result<(), StorageError> {
        self.0.open_dir()?.remove_group(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        match self.0.dir_if_open() {
            Some(dir) => dir.wal.sync(done),
            None => done.succeed(),
        }
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        match self.0.dir_if_open() {
            Some(dir) => dir.wal.flush(),
            None => Ok(()),
        }
    }

    fn can_retry_full_sync(&self) -> bool {
        true
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        match self.0.dir_if_open() {
            Some(dir) => dir.check_files(&self.0),
            None => Ok(()),
        }
    }

    fn maintain(&mut self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        match self.0.dir_if_open() {
            Some(dir) => dir.wal.maintain(),
            None => Ok(Vec::new()),
        }
    }

    fn usage(&self) -> LogUsage {
        self.0.dir_if_open().map(|dir| dir.wal.usage()).unwrap_or_default()
    }

    fn sync_count(&self) -> u64 {
        self.0.dir_if_open().map_or(0, |dir| dir.wal.sync_count())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        let dir = self.0.dir.lock().take();
        match dir {
            Some(dir) => dir.delete_removed_snapshots(Wal::close),
            None => Ok(()),
        }
    }
}

impl DataDir {
    /// Returns the snapshot store of `group`.
    ///
    /// Performs no I/O. Before using the store, open the group with the engine and sync it.
    pub fn snapshots(&self, group: &GroupId, logger: Logger) -> FileSnapshotStorage {
        let locate = {
            let dir = self.clone();
            let group = group.clone();
            Box::new(move || {
                dir.snapshot_dir(&group).ok_or_else(|| {
                    let path = dir.path.display();
                    StorageError::Other(format!("the log of group {group} in {path} is not open"))
                })
            })
        };
        let disk = Arc::clone(&self.disk);
        FileSnapshotStorage::in_data_dir(disk, &self.path, group.clone(), locate, logger)
    }

    /// Returns the directory for the snapshots of `group`, which exists only after the first one.
    /// Returns `None` unless the engine has the directory open and stores the group.
    pub fn snapshot_dir(&self, group: &GroupId) -> Option<PathBuf> {
        let dir = self.dir_if_open()?;
        Some(dir.snapshots.path(dir.wal.group_number(group)?, group))
    }

    /// Deletes the snapshots of the groups that [`LogEngine::remove`] has removed. Blocks until
    /// they are gone. Closing or opening the engine deletes any that are left.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if the log has failed or a file cannot be deleted.
    pub fn delete_removed_snapshots(&self) -> Result<(), StorageError> {
        match self.dir_if_open() {
            Some(dir) => dir.delete_removed_snapshots(Wal::sync_now),
            None => Ok(()),
        }
    }

    fn dir_if_open(&self) -> Option<Arc<OpenDir>> {
        self.engine.upgrade()?.dir_if_open()
    }
}

#[cfg(test)]
mod corruption_tests;
mod open;
pub(crate) mod recover;
#[cfg(test)]
mod tests;
