//! Creates, locks and opens a data directory.
//!
//! `FORMAT` holds a random directory ID. The ID also appears in `END` and in every segment header,
//! so that a file from another directory is detected. The test
//! `rejects_invalid_format_file_without_changing_anything` checks this.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jraft_spi::GroupId;
use jraft_spi::env::Env;
use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use parking_lot::Mutex;
use slog::Logger;

use super::MACHINE_FILE;
use crate::database_dir::DatabaseDir;
use crate::disk::{
    Context, Disk, DiskLock, check_exists, create_dir_durable, read_small_file, removed_error,
};
use crate::snapshot::SnapshotDirs;
use crate::wal::{DATA_DIRECTORY, Wal, WalOptions};

/// The state of a `DataDirEngine`, which its `DataDir` handles share.
pub(super) struct Engine {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) options: WalOptions,
    pub(super) logger: Logger,
    pub(super) worker_env: OnceLock<Env>,
    /// Locked for long only while the directory is being opened.
    pub(super) dir: Mutex<Option<Arc<OpenDir>>>,
}

impl Engine {
    pub(super) fn dir_if_open(&self) -> Option<Arc<OpenDir>> {
        self.dir.lock().clone()
    }

    pub(super) fn open_dir(&self) -> Result<Arc<OpenDir>, StorageError> {
        let dir = &mut *self.dir.lock();
        match dir {
            Some(dir) => Ok(Arc::clone(dir)),
            None => Ok(Arc::clone(dir.insert(Arc::new(OpenDir::open(self)?)))),
        }
    }
}

/// A locked data directory and its log.
pub(super) struct OpenDir {
    pub(super) wal: Wal,
    pub(super) snapshots: SnapshotDirs,
    /// The snapshot directories of the groups that have been removed from the log.
    pub(super) removed_snapshots: Mutex<Vec<PathBuf>>,
    /// `None` on a simulated disk.
    databases: Option<DatabaseDir>,
    /// Dropped after `wal`, so that no other process can open files that are still in use.
    lock: Box<dyn DiskLock>,
}

impl OpenDir {
    /// Opens the engine's directory, creating it if necessary.
    fn open(engine: &Engine) -> Result<Self, StorageError> {
        let Engine { disk, path, options, logger, .. } = engine;
        create_dir_durable(&**disk, path)?;
        let lock = disk.lock(&path.join(LOCK))?;
        let format = path.join(FORMAT);
        if !disk.exists(&format).context("stat", &format)? {
            create(engine)?;
        }
        let id = read_id(&**disk, path)?;
        // This or an earlier process may have renamed `FORMAT` into place without an fsync.
        disk.sync_dir(path).context("fsync", path)?;
        let mut wal = Wal::open(Arc::clone(disk), path, id, options.clone(), logger.clone())?;
        if let Some(env) = engine.worker_env.get() {
            wal.preallocate_on(env.clone());
        }
        let snapshots = SnapshotDirs::new(Arc::clone(disk), path);
        let databases = disk.is_real().then(|| DatabaseDir::in_data_dir(path));
        Ok(Self { wal, snapshots, databases, removed_snapshots: Mutex::default(), lock })
    }

    /// Fails if a file was deleted while in use, for example by a temporary-file cleaner. Writes to
    /// a deleted file still succeed, but the data is lost when the file is closed.
    pub(super) fn check_files(&self, engine: &Engine) -> Result<(), StorageError> {
        if self.lock.is_removed() {
            return Err(removed_error(&engine.path.join(LOCK)));
        }
        check_exists(&*engine.disk, &engine.path.join(FORMAT))?;
        self.wal.check_files()
    }

    /// Removes a closed group from the log, if it exists, and queues its files for deletion.
    pub(super) fn remove_group(&self, group: &GroupId) -> Result<(), StorageError> {
        if let Some(databases) = &self.databases {
            // The log goes last, because only it lets a restarted process find the group.
            self.wal.closed_group(group)?;
            databases.mark_destroyed(group).context("remove a group from", &databases.0)?;
        }
        if let Some(number) = self.wal.remove_group(group)? {
            self.removed_snapshots.lock().push(self.snapshots.path(number, group));
        }
        Ok(())
    }

    /// Deletes the files of the removed groups, after `persist` has made the removals durable.
    pub(super) fn delete_removed_snapshots(
        &self,
        persist: fn(&Wal) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let dirs = std::mem::take(&mut *self.removed_snapshots.lock());
        let delete = |()| dirs.iter().try_for_each(|dir| self.snapshots.remove(dir));
        if let Err(error) = persist(&self.wal).and_then(delete) {
            // The next call tries again.
            self.removed_snapshots.lock().extend(dirs);
            return Err(error);
        }
        if let Some(databases) = &self.databases {
            databases.delete_destroyed().context("clean", &databases.0)?;
        }
        Ok(())
    }
}

/// Returns whether the directory has been created, even if some of its files are missing. An
/// interrupted creation does not count.
pub(super) fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, StorageError> {
    let has = |name: &str| disk.exists(&path.join(name)).context("stat", path);
    Ok(has(FORMAT)? || !has(INCOMPLETE_FORMAT)? && Wal::exists(disk, path)?)
}

/// Returns options under which opening the directory keeps its spares and its segment size.
pub(super) fn stored_options(disk: &Arc<dyn Disk>, path: &Path) -> WalOptions {
    // Opening the directory reports any error.
    let id = read_id(&**disk, path).ok();
    let stored = id.and_then(|id| Wal::stored_segment_bytes(disk, path, id));
    let segment_bytes = stored.unwrap_or_else(|| WalOptions::default().segment_bytes);
    WalOptions { segment_bytes, target_bytes: u64::MAX, ..WalOptions::default() }
}

/// Creates the log and `FORMAT`.
///
/// `FORMAT` has a temporary name until the log is durable. A directory with `FORMAT` therefore must
/// have a log, and a log without either name is not the remains of an interrupted call.
fn create(Engine { disk, path, options, logger, .. }: &Engine) -> Result<(), StorageError> {
    if disk.exists(&path.join(MACHINE_FILE)).context("stat", path)? {
        return Err(StorageError::Other(format!(
            "{} is the data directory of a cluster's machine, whose data a single group cannot \
             use: start the machine's program, or choose an empty directory",
            path.display()
        )));
    }

    let format = path.join(FORMAT);
    let temporary = path.join(INCOMPLETE_FORMAT);
    let file = if disk.exists(&temporary).context("stat", &temporary)? {
        disk.open(&temporary).context("open", &temporary)?
    } else if Wal::exists(&**disk, path)? {
        return Err(StorageError::Other(format!(
            "{} is missing, but other files exist: this is not a jraft data directory, or it has \
             lost files. In the latter case, {DATA_LOSS_REMEDY}",
            format.display()
        )));
    } else {
        disk.create(&temporary).context_or_disk_full("create", &temporary)?
    };
    let id = disk.unique_id();
    let text = format!("{FORMAT_PREFIX}{}, number {id:016x}\n", DATA_DIRECTORY.newest());
    file.write_at(0, text.as_bytes()).context_or_disk_full("write", &temporary)?;
    file.sync_data().context_or_disk_full("fsync", &temporary)?;
    disk.sync_dir(path).context("fsync", path)?;
    Wal::create(disk, path, id, options, logger)?;
    disk.rename(&temporary, &format).context_or_disk_full("rename", &temporary)
}

/// Reads the directory ID. `FORMAT` needs no checksum: its text is fixed, and the ID must match the
/// segment headers.
fn read_id(disk: &dyn Disk, path: &Path) -> Result<u64, StorageError> {
    let file = path.join(FORMAT);
    let bytes = read_small_file(disk, &file, 4096)?;
    let text = String::from_utf8_lossy(&bytes);
    let corrupt = || {
        StorageError::Other(format!(
            "unsupported format in {}: expected {FORMAT_PREFIX:?}, a version and 16 hex digits, \
             found {:?}. If the file is corrupt, {DATA_LOSS_REMEDY}",
            file.display(),
            text.chars().take(80).collect::<String>()
        ))
    };
    let fields = text.strip_prefix(FORMAT_PREFIX).and_then(|rest| rest.split_once(','));
    let (version, rest) = fields.ok_or_else(corrupt)?;
    let unsupported = |error| StorageError::Other(format!("{}: {error}", file.display()));
    DATA_DIRECTORY.check(version.parse::<u32>().map_err(|_| corrupt())?).map_err(unsupported)?;
    let id = rest.strip_prefix(" number ").and_then(|rest| rest.strip_suffix('\n'));
    let id = id.filter(|hex| hex.len() == 16);
    id.and_then(|hex| u64::from_str_radix(hex, 16).ok()).ok_or_else(corrupt)
}

const LOCK: &str = "LOCK";
const FORMAT: &str = "FORMAT";
const INCOMPLETE_FORMAT: &str = "FORMAT.new";
const FORMAT_PREFIX: &str = "jraft data directory, format ";
