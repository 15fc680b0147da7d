//! Reads and verifies published snapshots: those that are complete and have their final directory
//! name. Corresponds to SOFAJRaft's `LocalSnapshotReader`.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::advice::{ARCHIVE_FILE, IS_ARCHIVE};
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotFiles, SnapshotTable, TABLE_NAME};
use jraft_spi::storage::StorageError;

use super::root::SnapshotKey;
use super::stream::FileStream;
use super::table;
use crate::disk::{Disk, DiskFile};

/// An immutable snapshot directory.
pub(crate) struct FileSnapshot {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The snapshot's metadata and file list, which are stored in the file `TABLE_NAME`.
    table: SnapshotTable,
}

/// The reason why a snapshot could not be loaded.
pub(super) enum LoadError {
    /// A file is missing, has invalid content, or fails to read after it was opened. The message
    /// names the file and the problem.
    Corrupt(String),
    /// A file cannot be opened, but its content may be intact.
    Inaccessible(StorageError),
}

impl LoadError {
    fn in_backup(self, dir: &Path) -> StorageError {
        match self {
            Self::Corrupt(reason) => {
                StorageError::Other(format!("no valid snapshot in {}: {reason}", dir.display()))
            }
            Self::Inaccessible(error) => error,
        }
    }
}

impl FileSnapshot {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf, table: SnapshotTable) -> Self {
        Self { disk, dir, table }
    }

    /// Opens the snapshot in `dir`, checks that it matches `key`, and verifies all its files.
    pub(super) fn load(
        disk: &Arc<dyn Disk>,
        dir: PathBuf,
        key: SnapshotKey,
    ) -> Result<Self, LoadError> {
        let table = read_table(disk, &dir)?;
        let index = key.index;
        let actual = table.last.id.index;
        if actual != index {
            let reason = format!("expected snapshot index {index}, found {actual}");
            return Err(corruption_error(&dir.join(TABLE_NAME), &reason));
        }
        if table.is_checkpoint() != key.is_checkpoint {
            let reason = "the name of the directory does not match the kind of snapshot";
            return Err(corruption_error(&dir.join(TABLE_NAME), reason));
        }
        verify_files(&**disk, &dir, table.files.iter())?;
        Ok(Self::new(Arc::clone(disk), dir, table))
    }

    /// Opens and verifies a snapshot at any path, such as a backup. `optional_file` may be missing.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        optional_file: Option<&str>,
    ) -> Result<Self, StorageError> {
        let table = read_backup_table(disk, dir)?;
        let absent = optional_file.filter(|name| matches!(disk.exists(&dir.join(name)), Ok(false)));
        let files = table.files.iter().filter(|file| Some(file.name.as_str()) != absent);
        verify_files(&**disk, dir, files).map_err(|error| error.in_backup(dir))?;
        Ok(Self::new(Arc::clone(disk), dir.to_path_buf(), table))
    }

    /// Returns the table of the snapshot in `dir`, if it is readable. Does not verify the files.
    pub(crate) fn table_in(disk: &Arc<dyn Disk>, dir: &Path) -> Option<SnapshotTable> {
        read_table(disk, dir).ok()
    }

    pub(super) fn key(&self) -> SnapshotKey {
        SnapshotKey::of(&self.table)
    }
}

pub(super) fn read_backup_table(
    disk: &Arc<dyn Disk>,
    dir: &Path,
) -> Result<SnapshotTable, StorageError> {
    reject_nested_snapshots(&**disk, dir)?;
    let table = read_table(disk, dir).map_err(|error| error.in_backup(dir))?;
    if table.last.id.index.0 == 0 {
        return Err(StorageError::Other(format!(
            "{} has only the initial state, and no write. Create a backup with \
             `jraft-admin backup`",
            dir.display()
        )));
    }
    if table.is_checkpoint() {
        return Err(StorageError::Other(format!(
            "{} is a checkpoint, which does not contain the state. Create a backup with \
             `jraft-admin backup`",
            dir.display()
        )));
    }
    Ok(table)
}

fn verify_files<'a>(
    disk: &dyn Disk,
    dir: &Path,
    files: impl Iterator<Item = &'a SnapshotFile>,
) -> Result<(), LoadError> {
    for file in files {
        let path = dir.join(&file.name);
        verify_file(open(disk, &path)?, file).map_err(|reason| corruption_error(&path, &reason))?;
    }
    Ok(())
}

/// Fails if a subdirectory of `dir` is a snapshot. This happens when `cp -r` copies a new snapshot
/// to a directory that already holds an older one. Opening `dir` would silently use the older
/// snapshot, so the operator must name the intended one.
fn reject_nested_snapshots(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let names = disk.list(dir).map_err(|error| {
        let context = format!("open the backup {}", dir.display());
        if error.kind() != io::ErrorKind::NotADirectory {
            return StorageError::io(context, error);
        }
        StorageError::Other(format!(
            "cannot {context}: it is not a directory. To start from an SQLite file, convert it \
             with `jraft-admin sqlite-to-backup`"
        ))
    })?;
    if names.iter().any(|name| name == ARCHIVE_FILE) && !names.iter().any(|name| name == TABLE_NAME)
    {
        return Err(StorageError::Other(format!("{} {IS_ARCHIVE}", dir.display())));
    }
    let has_table = |path: &PathBuf| disk.exists(&path.join(TABLE_NAME)).is_ok_and(|exists| exists);
    let nested_dirs = names.iter().map(|name: &OsString| dir.join(name)).filter(has_table);
    let nested_dirs: Vec<String> = nested_dirs.map(|path| path.display().to_string()).collect();
    if nested_dirs.is_empty() {
        return Ok(());
    }
    let dir = dir.display();
    if names.iter().any(|name| name == "manifest.json") {
        return Err(StorageError::Other(format!(
            "{dir} is the backup of a sharded cluster, with a directory for each shard: restore it \
             with `jraft-admin cluster restore`. To read one shard, name {dir}/shard-N"
        )));
    }
    Err(StorageError::Other(format!(
        "{dir} contains other snapshots; specify the one to use: {}",
        nested_dirs.join(" or ")
    )))
}

impl SnapshotFiles for FileSnapshot {
    fn table(&self) -> &SnapshotTable {
        &self.table
    }

    fn read_at(&self, name: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        if self.table.find(name).is_none() {
            let text = format!("snapshot has no file {name:?}");
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let file = self.disk.open_read_only(&self.dir.join(name))?;
        // The offset may come from a peer. Check it first, because the operating system fails a
        // read at a very large offset instead of returning 0 bytes.
        if offset < file.size()? { file.read_at(offset, buf) } else { Ok(0) }
    }

    fn dir(&self) -> Option<&Path> {
        self.disk.is_real().then_some(&self.dir)
    }
}

fn read_table(disk: &Arc<dyn Disk>, dir: &Path) -> Result<SnapshotTable, LoadError> {
    let path = dir.join(TABLE_NAME);
    table::read(&*open(&**disk, &path)?).map_err(|reason| corruption_error(&path, &reason))
}

fn corruption_error(path: &Path, reason: &str) -> LoadError {
    LoadError::Corrupt(format!("{}: {reason}", path.display()))
}

/// Opens a snapshot file. Only a missing file counts as corruption. Errors such as too many open
/// files or denied permission do not, because reporting them as corruption would quarantine an
/// intact snapshot.
fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, LoadError> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    disk.open_read_only(path).map_err(|error| match error.kind() {
        NotFound | IsADirectory | NotADirectory => corruption_error(path, "file is missing"),
        _ => LoadError::Inaccessible(StorageError::io(format!("open {}", path.display()), error)),
    })
}

/// Verifies a file's size and checksum. Skips the check if `expected` has no size and checksum, as
/// in snapshots written by SOFAJRaft.
pub(super) fn verify_file(file: Arc<dyn DiskFile>, expected: &SnapshotFile) -> Result<(), String> {
    let Some((size, crc)) = expected.size_and_crc else { return Ok(()) };
    let actual = file.size().map_err(|error| error.to_string())?;
    if actual != size {
        return Err(format!("size mismatch: expected {size} bytes, found {actual}"));
    }
    let (actual_size, actual_crc) =
        FileChecksum::from_reader(FileStream::new(file)).map_err(|error| error.to_string())?;
    if actual_size != size || actual_crc != crc {
        return Err(format!("checksum mismatch: expected {crc:08x}, found {actual_crc:08x}"));
    }
    Ok(())
}
