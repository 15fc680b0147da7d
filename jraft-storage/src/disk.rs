//! The seam to the file system: the calls that this package makes, and the real file system.
//!
//! No memory mapping and no buffers: each write goes to the operating system, each sync to the disk.

use std::collections::hash_map::RandomState;
use std::ffi::OsString;
use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::hash::BuildHasher;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};

/// A file system. Names of new, renamed and removed files are durable after [`Disk::sync_dir`] of their directory only.
pub trait Disk: Send + Sync + 'static {
    /// Opens an existing file to read and write.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Makes an empty file. An old file of that name loses the name, and keeps its bytes: it may have other names.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Gives a file another name, in place of an old file of that name; or a directory, with all that is in it.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a file, and returns it if no other name leads to it. Then it may be cut, piece by piece.
    fn unlink_and_open(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>>;
    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;
    /// Whether there is a file or a directory of this name.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Whether this is a directory. A symbolic link to one is none.
    fn is_dir(&self, path: &Path) -> io::Result<bool>;
    /// Makes a directory and those above it.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks a directory by a file in it, until the lock is dropped; [`StorageError::Locked`] if someone else has it.
    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError>;
    /// Whether the operating system knows the paths, so that code without this seam can use them.
    fn is_real(&self) -> bool;
    /// A number that was never returned before, here or anywhere. A simulator takes it from its seed.
    fn unique_id(&self) -> u64;
}

/// An open file. Calls name their place in it; there is no cursor.
pub trait DiskFile: Send + Sync {
    /// The length in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Reads up to `into.len()` bytes at `at`; fewer only at the end of the file.
    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `bytes` at `at`. After an error any part of them may be there.
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Cuts the file, or fills it up with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes all that was written durable. After an error any part may be lost, and a second call may succeed all the same.
    fn sync_data(&self) -> io::Result<()>;
}

/// A held lock; dropping it releases it.
pub trait DiskLock: Send + Sync {
    /// Whether its file was removed. Then it keeps out nobody who makes a new one.
    fn is_removed(&self) -> bool;
}

/// The file system of the machine.
#[derive(Debug, Default)]
pub struct RealDisk {
    random: RandomState,
    count: AtomicU64,
}

impl RealDisk {
    /// The file system of the machine.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let file = match options.open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                std::fs::remove_file(path)?;
                options.open(path)?
            }
            created => created?,
        };
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn unlink_and_open(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let is_file = std::fs::symlink_metadata(path)?.is_file();
        // A file that cannot be opened can still be removed.
        let file = is_file.then(|| OpenOptions::new().write(true).open(path).ok()).flatten();
        std::fs::remove_file(path)?;
        // Asked after the removal: from now on nobody can give it another name.
        let file = file.filter(|file| file.metadata().is_ok_and(|left| left.nlink() == 0));
        Ok(file.map(|file| -> Arc<dyn DiskFile> { Arc::new(file) }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            names.push(entry?.file_name());
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        match std::fs::symlink_metadata(path) {
            Ok(found) => Ok(found.is_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError> {
        Ok(Box::new(lock_file(file)?))
    }

    fn is_real(&self) -> bool {
        true
    }

    fn unique_id(&self) -> u64 {
        self.random.hash_one(self.count.fetch_add(1, Ordering::Relaxed))
    }
}

impl DiskFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match FileExt::read_at(self, &mut into[done..], at + done as u64) {
                Ok(0) => break,
                Ok(some) => done += some,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        Self::set_len(self, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Self::sync_data(self)
    }
}

/// A lock of the operating system on this opening of the file, so that it also keeps out another engine of the same
/// process. It is released when the process ends, even if that is killed.
struct RealLock {
    file: File,
    path: PathBuf,
}

impl DiskLock for RealLock {
    /// Not by the number of the file alone: some file systems change it. An error of another kind says nothing.
    fn is_removed(&self) -> bool {
        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(found), Ok(held)) => found.ino() != held.ino() && held.nlink() == 0,
            (Ok(_), Err(_)) => false,
        }
    }
}

impl Drop for RealLock {
    /// A child process holds the open file, too, until it has executed its program. If we only closed our end, the
    /// directory would stay locked for that long.
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.file.unlock();
    }
}

impl fmt::Debug for RealLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RealLock")
    }
}

fn lock_file(path: &Path) -> Result<RealLock, StorageError> {
    let failed = |error| StorageError::io(format!("lock {}", path.display()), error);
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let dir = path.parent().unwrap_or(path).to_path_buf();
            return Err(StorageError::Locked { path: dir, holder: holder(&file) });
        }
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    // This text only informs people, so a node can start on a full disk.
    let _ = file.set_len(0).and_then(|()| (&file).write_all(process_label().as_bytes()));
    Ok(RealLock { file, path: path.to_owned() })
}

/// What the holder of the lock wrote into the file, if it has written yet.
fn holder(file: &File) -> String {
    let mut text = [0; 64];
    let read = DiskFile::read_at(file, 0, &mut text).unwrap_or(0);
    match str::from_utf8(&text[..read]).map(str::trim) {
        Ok(text) if text == process_label() => {
            format!("{text}, and this one has that number. {SAME_PROCESS_HINT}")
        }
        Ok(text) if !text.is_empty() => text.to_owned(),
        _ => "another process".to_owned(),
    }
}

/// What may have happened if the holder is this process. A process of another container may have the same number.
const SAME_PROCESS_HINT: &str = "Each node needs a directory of its own. One that was dropped keeps it until it has shut down, so wait for `shutdown`";

#[expect(clippy::disallowed_methods, reason = "text for a human; decides nothing")]
fn process_label() -> String {
    format!("process {}", std::process::id())
}

/// Adds to the error of a call what was tried, and on which path.
pub(crate) trait Context<T> {
    fn context(self, operation: &str, path: &Path) -> Result<T, StorageError>;

    /// The same for a call that does no harm if the disk is full: on a file that is still being made, or a rename.
    fn context_or_full(self, operation: &str, path: &Path) -> Result<T, StorageError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, operation: &str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|error| StorageError::io(format!("{operation} {}", path.display()), error))
    }

    fn context_or_full(self, operation: &str, path: &Path) -> Result<T, StorageError> {
        match self {
            Err(error) if is_full(&error) => {
                let dir = above(path).to_path_buf();
                let source = Arc::new(error);
                Err(StorageError::Full { dir, source, appended: 0 })
            }
            other => other.context(operation, path),
        }
    }
}

/// Whether the disk or the quota of the user is full.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Makes a directory and those above it, and makes their names durable.
///
/// Level by level, each name durable before the next one is made: a process that is killed here leaves at most the
/// lowest directory without a durable name. The next process that finds this directory makes its name durable.
pub(crate) fn create_dir_durable(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let mut missing = Vec::new();
    for level in dir.ancestors().filter(|level| !level.as_os_str().is_empty()) {
        if disk.exists(level).context("look for", level)? {
            match disk.sync_dir(parent_dir(level)) {
                // We may not open this directory, so another user made it.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                synced => synced.context("sync", parent_dir(level))?,
            }
            break;
        }
        missing.push(level);
    }
    for level in missing.into_iter().rev() {
        disk.create_dir_all(level).context("make", level)?;
        disk.sync_dir(parent_dir(level)).context("sync", parent_dir(level))?;
    }
    Ok(())
}

/// The directory that holds the name of this file or directory.
pub(crate) fn parent_dir(dir: &Path) -> &Path {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => dir,
    }
}

/// Fails if a file that is in use has no name any more. An error of another kind says nothing: the next write will tell.
pub(crate) fn check_exists(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    if disk.exists(path).unwrap_or(true) { Ok(()) } else { Err(removed_error(path)) }
}

/// What somebody reads who removed files of a running node, or whose cleaner of temporary files did.
pub(crate) fn removed_error(path: &Path) -> StorageError {
    StorageError::Other(format!(
        "{} was removed or moved while this node used it, so what it writes would be lost. If the files are elsewhere, move them \
         back, and start the node again. If they are lost, {DATA_LOSS_REMEDY}",
        path.display()
    ))
}

/// Reads a whole small file. A file of more than `limit` bytes is refused.
pub(crate) fn read_small_file(
    disk: &dyn Disk,
    path: &Path,
    limit: u64,
) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(path).context("open", path)?;
    let size = file.size().context("ask the size of", path)?;
    if size > limit {
        return Err(StorageError::Other(format!("{} has {size} bytes: too many", path.display())));
    }
    let mut bytes = vec![0; usize::try_from(size).expect("not above the limit")];
    let read = file.read_at(0, &mut bytes).context("read", path)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Replaces a small file, all or nothing: a temporary file, synced, renamed, the directory synced.
///
/// If there is no room ([`StorageError::Full`]) the old file is what it was.
pub(crate) fn replace_atomically(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
) -> Result<(), StorageError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);
    let file = disk.create(temporary).context_or_full("make", temporary)?;
    file.write_at(0, bytes).context_or_full("write", temporary)?;
    file.sync_data().context_or_full("sync", temporary)?;
    disk.rename(temporary, path).context_or_full("rename", temporary)?;
    let dir = path.parent().expect("a file of ours lies in a directory");
    disk.sync_dir(dir).context("sync", dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_releases_lock_despite_inherited_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let lock = lock_file(&path).unwrap();
        // What a child process has between its fork and its exec.
        let inherited = lock.file.try_clone().unwrap();
        assert!(matches!(lock_file(&path), Err(StorageError::Locked { .. })));
        drop(lock);
        drop(lock_file(&path).unwrap());
        drop(inherited);
    }
}
