//! A data directory: its lock, its identity, and the log, metadata and snapshots in it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::GroupId;
use jraft_spi::env::Env;
use jraft_spi::storage::{DATA_LOSS_REMEDY, Durable, LogEngine, OpenedLog, StorageError};
use slog::Logger;

use crate::disk::{Context, Disk, DiskLock, create_dir_durable, read_small_file, replace_atomically};
use crate::meta::FileMetaStorage;
use crate::snapshot::FileSnapshotStorage;
use crate::wal::{WalEngine, WalOptions};

/// A locked data directory. The lock is held as long as this lives: longer than what is in it is used.
///
/// ```text
/// LOCK       held by the process that has it open
/// FORMAT     version of the layout, number of the directory
/// log/       the write-ahead log
/// raft_meta/ term and vote
/// snapshot/  snapshots of the state machine
/// ```
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    id: u64,
    lock: Box<dyn DiskLock>,
    /// Whether there was a `raft_meta` when the files were checked last.
    has_meta: bool,
}

impl DataDir {
    /// Opens and locks a directory, or makes one.
    pub fn open(disk: Arc<dyn Disk>, path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let path = path.into();
        create_dir_durable(&*disk, &path)?;
        let lock = disk.lock(&path.join(LOCK))?;
        let id = load_or_create_id(&*disk, &path)?;
        Ok(Self { disk, path, id, lock, has_meta: false })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The number that tells it from all others.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Opens the log, which takes one group, or makes one if the directory is new.
    ///
    /// A directory that lost its log is refused: with an empty log the node would vote for candidates that lack entries
    /// which it has acknowledged.
    pub fn wal(&self, options: WalOptions, log: Logger) -> Result<WalEngine, StorageError> {
        self.check_log()?;
        let options = WalOptions { directory_id: self.id, ..options };
        WalEngine::open(Arc::clone(&self.disk), self.path.join(LOG), options, log)
    }

    /// The first segment is durable before `raft_meta` is written: a directory with `raft_meta` once had a log.
    fn check_log(&self) -> Result<(), StorageError> {
        let log = self.path.join(LOG);
        let meta = self.path.join(META);
        let meta = FileMetaStorage::new(Arc::clone(&self.disk), meta);
        if WalEngine::exists(&*self.disk, &log)? || !meta.exists()? {
            return Ok(());
        }
        Err(StorageError::Other(format!(
            "{} holds no log, but {} says that this node has taken part in its group: the log was lost, or its file system \
             is not mounted. If it is lost, {DATA_LOSS_REMEDY}",
            log.display(),
            meta.path().display()
        )))
    }

    /// The metadata of a group in the directory `path`. There is one group, as long as the log has one.
    pub fn meta(disk: Arc<dyn Disk>, path: &Path, _group: &GroupId) -> FileMetaStorage {
        FileMetaStorage::new(disk, path.join(META))
    }

    /// The snapshots of a group in the directory `path`; the newest `keep` are kept. There is one group, as for the
    /// metadata, and as there the caller has opened the log before, which locks the directory.
    pub fn snapshots(
        disk: Arc<dyn Disk>,
        path: &Path,
        _group: &GroupId,
        max_snapshots: usize,
        log: Logger,
    ) -> FileSnapshotStorage {
        FileSnapshotStorage::new(disk, path.join(SNAPSHOT), max_snapshots, log)
    }
}

/// The log of a data directory, which is opened, and locked, with its first group.
pub struct DataDirEngine {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    options: WalOptions,
    log: Logger,
    worker_env: Option<Env>,
    /// Rust drops the log before the lock on the directory, so that no other process opens files still in use.
    opened: Option<(WalEngine, DataDir)>,
}

impl DataDirEngine {
    /// The log of the directory `path`. Nothing happens before a group is opened.
    pub fn new(disk: Arc<dyn Disk>, path: &Path, options: WalOptions, log: Logger) -> Self {
        Self { disk, path: path.to_owned(), options, log, worker_env: None, opened: None }
    }

    /// Makes segment files and takes them back on a lane of `env`, beside the writes: see [`WalEngine::preallocate_on`].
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
                let mut wal = dir.wal(self.options.clone(), self.log.clone())?;
                if let Some(env) = &self.worker_env {
                    wal.preallocate_on(env.clone());
                }
                none.insert((wal, dir))
            }
        };
        let mut opened = wal.open(group)?;
        opened.recovered.incarnation = dir.id();
        Ok(opened)
    }

    fn sync(&mut self, done: Durable) {
        match &mut self.opened {
            Some((wal, _)) => wal.sync(done),
            None => done.ok(),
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

/// Reads the identity of a directory, or gives it one. A directory that lost all else has forgotten what its member has promised: it gets a
/// new one.
fn load_or_create_id(disk: &dyn Disk, path: &Path) -> Result<u64, StorageError> {
    let file = path.join(FORMAT);
    let has_format = disk.exists(&file).context("look for", &file)?;
    let has_meta = disk.exists(&path.join(META)).context("look for", path)?;
    let is_empty = !has_meta && !WalEngine::exists(disk, &path.join(LOG))?;
    if !has_format || is_empty {
        if !has_format && disk.exists(&path.join(LOG)).context("look for", path)? {
            return Err(StorageError::Other(format!(
                "{} is missing, but a log is there: this is not a data directory of jraft, or it lost files. If it is one, {DATA_LOSS_REMEDY}",
                file.display()
            )));
        }
        let id = disk.unique_id();
        replace_atomically(disk, &file, format!("{FORMAT_PREFIX}{id:016x}\n").as_bytes())?;
        return Ok(id);
    }
    let bytes = read_small_file(disk, &file, 4096)?;
    // A process that was killed may have renamed the file without making the name durable.
    disk.sync_dir(path).context("sync", path)?;
    let text = String::from_utf8_lossy(&bytes);
    let id = text.strip_prefix(FORMAT_PREFIX).and_then(|rest| rest.strip_suffix('\n'));
    let id = id.filter(|hex| hex.len() == 16);
    id.and_then(|hex| u64::from_str_radix(hex, 16).ok()).ok_or_else(|| {
        StorageError::Other(format!(
            "{} holds {:?}; this program knows {FORMAT_PREFIX:?} and a number",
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
mod recover;
#[cfg(test)]
mod tests;
