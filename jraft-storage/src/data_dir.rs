//! The data directory: its layout, its lock and its random ID.
//!
//! The ID is the node's *incarnation*: it changes if the node loses its data, which lets the group
//! detect the loss. The ID also appears in every WAL segment header, so that a segment from another
//! directory is detected.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::{GroupId, LogIndex};
use jraft_spi::env::Env;
use jraft_spi::storage::{
    DATA_LOSS_REMEDY, LogEngine, OpenedLog, RaftMetaStorage, StorageError, SyncCallback,
};
use slog::Logger;

use crate::disk::{
    Context, Disk, DiskLock, create_dir_durable, read_small_file, replace_atomically,
};
use crate::meta::FileMetaStorage;
use crate::snapshot::FileSnapshotStorage;
use crate::wal::{END, WalEngine, WalOptions};

/// The data directory of a node, which holds the state of one Raft group.
///
/// ```text
/// LOCK        locked by the process that has the directory open
/// FORMAT      layout version and directory ID
/// END         how far the log is durable
/// log/        write-ahead log
/// raft_meta/  term, vote and other Raft metadata
/// snapshot/   state machine snapshots
/// recorder/   dumps of recent protocol events, for diagnosis
/// ```
///
/// [`DataDirEngine`] locks the directory and opens its log. [`DataDir::meta`] and
/// [`DataDir::snapshots`] return the other two stores.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    id: u64,
    lock: Box<dyn DiskLock>,
    /// Whether `raft_meta` existed when `check_files` last checked that the directory's files are
    /// still in place.
    has_seen_meta: bool,
}

impl DataDir {
    /// Opens and locks the directory, creating it if necessary. The lock is held until the
    /// `DataDir` is dropped, so keep it alive as long as any of the directory's files are in use.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        path: impl Into<PathBuf>,
    ) -> Result<Self, StorageError> {
        let path = path.into();
        create_dir_durable(&*disk, &path)?;
        let lock = disk.lock(&path.join(LOCK))?;
        let id = load_or_create_id(&*disk, &path)?;
        Ok(Self { disk, path, id, lock, has_seen_meta: false })
    }

    /// Returns the random ID of this directory.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Opens the log, or creates it if the directory is new.
    ///
    /// Fails if the directory has lost its log. With an empty log, the node would vote for
    /// candidates that lack entries it has acknowledged.
    pub(crate) fn open_wal(
        &self,
        options: WalOptions,
        logger: Logger,
    ) -> Result<WalEngine, StorageError> {
        self.check_log_not_lost()?;
        let options = WalOptions { directory_id: self.id, ..options };
        // The snapshot is not verified here. If it turns out to be corrupt, the node finds that its
        // log starts too late.
        let snapshot_index =
            FileSnapshotStorage::newest_index(&self.disk, self.path.join(SNAPSHOT))?;
        // `END` is outside of `log/`, so that it also reveals an old copy of that directory.
        let paths = (self.path.join(LOG), self.path.join(END));
        WalEngine::open_with(Arc::clone(&self.disk), paths, options, snapshot_index, logger)
    }

    /// Detects a lost log. The first log segment is made durable before `raft_meta` is written, so
    /// if `raft_meta` exists, the log must exist too.
    fn check_log_not_lost(&self) -> Result<(), StorageError> {
        let log = self.path.join(LOG);
        let meta = self.path.join(META);
        let meta = FileMetaStorage::new(Arc::clone(&self.disk), meta);
        if WalEngine::exists(&*self.disk, &log)? || !meta.exists()? {
            return Ok(());
        }
        Err(StorageError::Other(format!(
            "no log found in {}, but {} exists: the log was lost, or its file system is not \
             mounted. If it is lost, {DATA_LOSS_REMEDY}",
            log.display(),
            meta.path().display()
        )))
    }

    /// Detects that `raft_meta` was lost after a repair that kept no entries. The directory then
    /// looks like a new one, but it still has its old ID, so a leader would assume that the member
    /// has all its data.
    fn meta_loss_after_repair(&self) -> Result<Option<String>, StorageError> {
        if !WalEngine::was_repaired(&*self.disk, &self.path.join(LOG))? {
            return Ok(None);
        }
        let mut meta = FileMetaStorage::new(Arc::clone(&self.disk), self.path.join(META));
        match meta.load() {
            Ok(None) | Err(StorageError::Corrupt { .. }) => {
                Ok(Some(format!("{} is missing or corrupt", meta.path().display())))
            }
            result => result.map(|_| None),
        }
    }

    /// Returns the Raft metadata store of the data directory at `path`.
    ///
    /// Performs no I/O. Before using the store, open the log with [`DataDirEngine`], which locks
    /// the directory. `_group` is ignored, because a directory holds only one group.
    pub fn meta(disk: Arc<dyn Disk>, path: &Path, _group: &GroupId) -> FileMetaStorage {
        FileMetaStorage::new(disk, path.join(META))
    }

    /// Returns the snapshot store of the data directory at `path`, which retains the newest
    /// `max_snapshots` snapshots (at least one).
    ///
    /// Performs no I/O. Before using the store, open the log with [`DataDirEngine`], which locks
    /// the directory. `_group` is ignored, because a directory holds only one group.
    pub fn snapshots(
        disk: Arc<dyn Disk>,
        path: &Path,
        _group: &GroupId,
        max_snapshots: usize,
        logger: Logger,
    ) -> FileSnapshotStorage {
        FileSnapshotStorage::new(disk, path.join(SNAPSHOT), max_snapshots, logger)
    }
}

/// A [`LogEngine`] that runs a [`WalEngine`] in the `log/` subdirectory of a [`DataDir`].
///
/// The first [`LogEngine::open`] creates and locks the directory. The lock is held until the engine
/// is closed or dropped. See the [crate documentation](crate) for an example.
pub struct DataDirEngine {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    options: WalOptions,
    logger: Logger,
    worker_env: Option<Env>,
    /// The tuple order matters: the log is dropped before the directory lock, so that no other
    /// process can open files that are still in use.
    opened: Option<(WalEngine, DataDir)>,
}

impl DataDirEngine {
    /// Creates an engine for the data directory at `path`. Performs no I/O until a group is opened.
    pub fn new(disk: Arc<dyn Disk>, path: &Path, options: WalOptions, logger: Logger) -> Self {
        Self { disk, path: path.to_owned(), options, logger, worker_env: None, opened: None }
    }

    /// Preallocates and recycles segment files on a worker thread of `env`, concurrently with
    /// writes. See [`WalEngine::preallocate_on`].
    pub fn preallocate_on(self, env: Env) -> Self {
        Self { worker_env: Some(env), ..self }
    }
}

impl LogEngine for DataDirEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let (wal, dir) = match &mut self.opened {
            Some(opened) => opened,
            none => {
                let dir = DataDir::open(Arc::clone(&self.disk), &self.path)?;
                let mut wal = dir.open_wal(self.options.clone(), self.logger.clone())?;
                if let Some(env) = &self.worker_env {
                    wal.preallocate_on(env.clone());
                }
                none.insert((wal, dir))
            }
        };
        let mut opened_log = wal.open(group)?;
        let recovered = &mut opened_log.recovered;
        recovered.incarnation = dir.id();
        if recovered.last == LogIndex::ZERO && recovered.data_loss.is_none() {
            recovered.data_loss = dir.meta_loss_after_repair()?;
        }
        Ok(opened_log)
    }

    fn sync(&mut self, done: SyncCallback) {
        match &mut self.opened {
            Some((wal, _)) => wal.sync(done),
            None => done.succeed(),
        }
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.opened.as_mut().map_or(Ok(()), |(wal, _)| wal.flush())
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.opened.as_mut().map_or(Ok(()), |(wal, dir)| {
            dir.check_files()?;
            wal.check_files()
        })
    }

    fn sync_count(&self) -> u64 {
        self.opened.as_ref().map_or(0, |(wal, _)| wal.sync_count())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.opened.take().map_or(Ok(()), |mut opened| opened.0.close())
    }
}

/// Reads the directory ID, or generates one for a new directory.
///
/// An existing directory with neither log nor metadata also gets a new ID: the node has lost its
/// votes and the entries that it acknowledged, so it must rejoin as a new incarnation.
fn load_or_create_id(disk: &dyn Disk, path: &Path) -> Result<u64, StorageError> {
    let file = path.join(FORMAT);
    let has_format = disk.exists(&file).context("stat", &file)?;
    let has_meta = disk.exists(&path.join(META)).context("stat", path)?;
    let is_empty = !has_meta && !WalEngine::exists(disk, &path.join(LOG))?;
    if !has_format || is_empty {
        if !has_format && disk.exists(&path.join(LOG)).context("stat", path)? {
            return Err(StorageError::Other(format!(
                "{} is missing, but a log exists: this is not a jraft data directory, or it \
                 has lost files. In the latter case, {DATA_LOSS_REMEDY}",
                file.display()
            )));
        }
        let end = path.join(END);
        if disk.exists(&end).context("stat", &end)? {
            disk.remove(&end).context("remove", &end)?;
        }
        let id = disk.unique_id();
        replace_atomically(disk, &file, format!("{FORMAT_PREFIX}{id:016x}\n").as_bytes())?;
        return Ok(id);
    }
    // The content needs no checksum of its own: the text is fixed, and the ID must match the
    // segment headers.
    let bytes = read_small_file(disk, &file, 4096)?;
    // An earlier process may have been killed after it renamed `FORMAT` into place but before it
    // fsynced the directory. Make the ID durable before it is used.
    disk.sync_dir(path).context("fsync", path)?;
    let text = String::from_utf8_lossy(&bytes);
    let id = text.strip_prefix(FORMAT_PREFIX).and_then(|rest| rest.strip_suffix('\n'));
    let id = id.filter(|hex| hex.len() == 16);
    id.and_then(|hex| u64::from_str_radix(hex, 16).ok()).ok_or_else(|| {
        StorageError::Other(format!(
            "unsupported format in {}: expected {FORMAT_PREFIX:?} and 16 hex digits, found {:?}. \
             If another version of jraft wrote it, use that version. If it is corrupt, \
             {DATA_LOSS_REMEDY}",
            file.display(),
            text.chars().take(80).collect::<String>()
        ))
    })
}

const LOCK: &str = "LOCK";
const FORMAT: &str = "FORMAT";
const LOG: &str = "log";
const META: &str = "raft_meta";
const SNAPSHOT: &str = "snapshot";
const FORMAT_PREFIX: &str = "jraft data directory, format 1, number ";

mod check;
#[cfg(test)]
mod corruption_tests;
mod recover;
#[cfg(test)]
mod tests;
