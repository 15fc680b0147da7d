//! A published snapshot (`LocalSnapshotReader`), and the check that it is whole.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::LogIndex;
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotFiles, SnapshotTable, TABLE_NAME};
use jraft_spi::storage::StorageError;

use super::stream::FileStream;
use super::table;
use crate::disk::{Disk, DiskFile};

/// A directory that is never changed any more.
pub(crate) struct FileSnapshot {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    table: SnapshotTable,
}

/// Why a snapshot cannot be used.
pub(super) enum LoadError {
    /// It is not what was written: the file, and what is wrong with it.
    Corrupt(String),
    /// Its files cannot be opened, which says nothing about their content.
    Inaccessible(StorageError),
}

impl FileSnapshot {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf, table: SnapshotTable) -> Self {
        Self { disk, dir, table }
    }

    /// Opens the snapshot of `index` in `dir`, and reads all of it to see whether it is what was written.
    pub(super) fn load(
        disk: &Arc<dyn Disk>,
        dir: PathBuf,
        index: LogIndex,
    ) -> Result<Self, LoadError> {
        let table = read_table(disk, &dir)?;
        let found = table.last.id.index;
        if found != index {
            let reason = format!("it is the table of a snapshot of entry {found}");
            return Err(corrupt(&dir.join(TABLE_NAME), &reason));
        }
        Self::check(disk, dir, table)
    }

    /// Opens a copy of a snapshot, wherever it is.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, StorageError> {
        reject_nested_snapshots(&**disk, dir)?;
        let table = read_table(disk, dir);
        let verified = table.and_then(|table| Self::check(disk, dir.to_path_buf(), table));
        verified.map_err(|error| match error {
            LoadError::Corrupt(reason) => {
                StorageError::Other(format!("{} holds no whole snapshot: {reason}", dir.display()))
            }
            LoadError::Inaccessible(error) => error,
        })
    }

    /// Reads all files.
    fn check(disk: &Arc<dyn Disk>, dir: PathBuf, table: SnapshotTable) -> Result<Self, LoadError> {
        for file in &table.files {
            let path = dir.join(&file.name);
            check(open(&**disk, &path)?, file).map_err(|reason| corrupt(&path, &reason))?;
        }
        Ok(Self::new(Arc::clone(disk), dir, table))
    }

    /// Its last entry.
    pub(super) fn index(&self) -> LogIndex {
        self.table.last.id.index
    }
}

/// `cp -r` puts a snapshot into a folder that is there already. That may hold an older one, so a person must name the one to use.
fn reject_nested_snapshots(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    // If there is no such folder, its table is missing, too.
    let names = disk.list(dir).unwrap_or_default();
    let has_table = |path: &PathBuf| disk.exists(&path.join(TABLE_NAME)).is_ok_and(|found| found);
    let inner = names.iter().map(|name: &OsString| dir.join(name)).filter(has_table);
    let inner: Vec<String> = inner.map(|path| path.display().to_string()).collect();
    if inner.is_empty() {
        return Ok(());
    }
    let dir = dir.display();
    Err(StorageError::Other(format!(
        "{dir} has other snapshots in it. Name the one that you want: {}",
        inner.join(" or ")
    )))
}

impl SnapshotFiles for FileSnapshot {
    fn table(&self) -> &SnapshotTable {
        &self.table
    }

    fn read_at(&self, name: &str, at: u64, into: &mut [u8]) -> io::Result<usize> {
        if self.table.find(name).is_none() {
            let text = format!("the snapshot has no file {name:?}");
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let file = self.disk.open(&self.dir.join(name))?;
        // An operating system refuses offsets beyond all files, and this one may come from another machine.
        if at < file.size()? { file.read_at(at, into) } else { Ok(0) }
    }

    fn dir(&self) -> Option<&Path> {
        self.disk.is_real().then_some(&self.dir)
    }
}

fn read_table(disk: &Arc<dyn Disk>, dir: &Path) -> Result<SnapshotTable, LoadError> {
    let path = dir.join(TABLE_NAME);
    table::read(&*open(&**disk, &path)?).map_err(|reason| corrupt(&path, &reason))
}

fn corrupt(path: &Path, reason: &str) -> LoadError {
    LoadError::Corrupt(format!("{}: {reason}", path.display()))
}

/// Too many open files, or a missing permission, are no damage: the snapshot must stay where it is.
fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, LoadError> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    disk.open(path).map_err(|error| match error.kind() {
        NotFound | IsADirectory | NotADirectory => corrupt(path, "the file is missing"),
        _ => LoadError::Inaccessible(StorageError::io(format!("open {}", path.display()), error)),
    })
}

/// Compares a file with what the table says. Java's tables do not tell the content.
pub(super) fn check(file: Arc<dyn DiskFile>, expected: &SnapshotFile) -> Result<(), String> {
    let Some((size, crc)) = expected.size_and_crc else { return Ok(()) };
    let found = file.size().map_err(|error| error.to_string())?;
    if found != size {
        return Err(format!("it has {found} bytes, not {size}"));
    }
    let found = FileChecksum::from_reader(FileStream::new(file)).map_err(|error| error.to_string())?;
    if found != (size, crc) {
        return Err(format!("its checksum is {:08x}, not {crc:08x}", found.1));
    }
    Ok(())
}
