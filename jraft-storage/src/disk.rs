//! The file system abstraction used by this crate, its real implementation, and helpers for durable
//! file updates.
//!
//! There is no buffering or memory mapping: each write is a system call, and each sync is an fsync.

use std::collections::hash_map::RandomState;
use std::ffi::OsString;
use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::hash::BuildHasher;
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError, is_disk_full};

use crate::platform::{self, private_dir, private_file};

/// A file system. [`RealDisk`] is the production implementation.
///
/// Creating, renaming or removing a file or directory is durable only after [`Disk::sync_dir`] on
/// its parent.
pub trait Disk: Send + Sync + 'static {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist, or any other I/O error.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file that may be write-protected, such as a backup.
    ///
    /// # Errors
    ///
    /// Fails like [`Disk::open`], which it calls by default.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// Creates an empty file and opens it for reading and writing.
    ///
    /// An existing file is unlinked, not truncated, because it may have other hard links.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::StorageFull`] if the disk is full, or any other I/O error.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Atomically renames a file, replacing any file at `to`. Can also rename a directory, together
    /// with its contents.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if `from` does not exist, or any other I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist, or any other I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a file and returns an open handle to it, so that the caller can free its space
    /// incrementally by truncating it.
    ///
    /// Returns `None` if the file may have other hard links, is not a regular file, or cannot be
    /// opened.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist, or any other I/O error.
    fn unlink_and_open(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>>;
    /// Returns the entry names of a directory in sorted order.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if `dir` does not exist, or any other I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;
    /// Returns whether a file or directory exists at `path`.
    ///
    /// # Errors
    ///
    /// Returns an I/O error if existence cannot be determined, for example
    /// [`io::ErrorKind::PermissionDenied`].
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns whether `path` is a directory. Does not follow a symbolic link.
    ///
    /// # Errors
    ///
    /// Returns any I/O error except [`io::ErrorKind::NotFound`], which yields `false`.
    fn is_dir(&self, path: &Path) -> io::Result<bool>;
    /// Creates a directory and any missing parents.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotADirectory`] if a parent is a file, or any other I/O error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::DirectoryNotEmpty`] if it has entries, or any other I/O error.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;
    /// Fsyncs a directory, which persists its entries.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. Recent changes to the entries may then be lost in a crash.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on `file`, creating it if necessary. Does not block.
    ///
    /// # Errors
    ///
    /// - [`StorageError::Locked`] if the lock is held, by this process or another one.
    /// - [`StorageError::Io`] if the file cannot be opened or locked.
    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError>;
    /// Measures the file system that holds `dir`.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if `dir` does not exist, or any other I/O error.
    fn space(&self, dir: &Path) -> io::Result<FileSystemSpace>;
    /// Returns the bytes that a file, or a directory with its contents, occupies. What is missing
    /// or unreadable counts as empty, because files may be deleted meanwhile.
    fn used_bytes(&self, path: &Path) -> u64;
    /// Returns whether paths on this disk are operating system paths, usable with [`std::fs`].
    fn is_real(&self) -> bool;
    /// Returns a random ID that is unique across calls and machines with high probability. A
    /// simulated disk derives it from its seed.
    fn unique_id(&self) -> u64;
}

/// The size of a file system, as returned by [`Disk::space`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemSpace {
    /// The bytes that an unprivileged process can still write.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

impl FileSystemSpace {
    /// Returns the free space below which a database on this file system rejects commands: the
    /// option `min_free_disk_bytes`, or if that is -1, its default for this size.
    pub fn reserve_bytes(&self, min_free_disk_bytes: i64) -> u64 {
        let default = (self.total_bytes / 4).min(1 << 30);
        u64::try_from(min_free_disk_bytes).unwrap_or(default)
    }
}

/// An open file with positional I/O. There is no cursor.
pub trait DiskFile: Send + Sync {
    /// Returns the file length in bytes.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn size(&self) -> io::Result<u64>;
    /// Reads at byte `offset` and returns the number of bytes read, which is less than
    /// `buf.len()` only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error except [`io::ErrorKind::Interrupted`], which is retried. `EIO` and
    /// [`io::ErrorKind::InvalidData`] mean that the bytes may be lost.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Fills `buf` with the bytes at `offset`.
    ///
    /// # Errors
    ///
    /// Fails like [`DiskFile::read_at`], or with [`io::ErrorKind::UnexpectedEof`] if the file is
    /// too short.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let len = self.read_at(offset, buf)?;
        if len == buf.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
    /// Writes all of `bytes` at byte `offset`.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::StorageFull`] if the disk is full, or any other I/O error. Any part
    /// of `bytes` may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Truncates the file to `len` bytes, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::StorageFull`] if the disk is full, or any other I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Persists all previous writes (`fdatasync`).
    ///
    /// # Errors
    ///
    /// Returns any I/O error. Do not retry: unsynced data may be lost even if a later call
    /// succeeds.
    fn sync_data(&self) -> io::Result<()>;
    /// Evicts the file's clean pages from the page cache. Directly after an fsync, reads then
    /// return only what is durable, even if an earlier fsync has failed.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, and by default [`io::ErrorKind::Unsupported`].
    fn discard_cache(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Makes overwrites of this file, which must be empty, reuse its blocks. They then need no free
    /// space, unless a snapshot shares the block. Only btrfs has such a setting, which also turns
    /// off its checksums and compression. By default this does nothing.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. The file remains usable.
    fn disable_copy_on_write(&self) -> io::Result<()> {
        Ok(())
    }
    /// Returns whether the file lacks the setting of [`DiskFile::disable_copy_on_write`], on a file
    /// system that has it. The default is `false`.
    fn is_copy_on_write(&self) -> bool {
        false
    }
    /// Blocks for `delay` before a failed read is retried. By default it returns at once, which
    /// suits a simulated disk.
    fn back_off(&self, _delay: Duration) {}
}

/// A guard for a lock taken by [`Disk::lock`]. Dropping it releases the lock.
pub trait DiskLock: Send + Sync {
    /// Returns whether the lock file was removed from its path, for example by a mount over its
    /// directory. The lock then no longer excludes a process that opens the same path.
    fn is_removed(&self) -> bool;
}

/// The operating system's file system. On Unix, only their owner can access the files and
/// directories that it creates.
#[derive(Debug, Default)]
pub struct RealDisk {
    /// Seeded on first use, so that a runtime with another disk reads no entropy.
    random: OnceLock<RandomState>,
    id_counter: AtomicU64,
}

impl RealDisk {
    /// Creates a handle to the operating system's file system.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = private_file();
        options.create_new(true);
        let file = match options.open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                std::fs::remove_file(path)?;
                options.open(path)?
            }
            result => result?,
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
        let file = platform::unlink_and_open(path)?;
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
            Ok(metadata) => Ok(metadata.is_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        private_dir().recursive(true).create(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::open_dir(dir)?.sync_all()
    }

    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError> {
        Ok(Box::new(lock_file(file)?))
    }

    fn space(&self, dir: &Path) -> io::Result<FileSystemSpace> {
        platform::space(dir)
    }

    /// Opens no file, because closing one would release SQLite's locks on it.
    fn used_bytes(&self, path: &Path) -> u64 {
        // On Windows, `DirEntry::metadata` has an outdated length for a file that is open.
        let size_of_entry = |entry: std::fs::DirEntry| match entry.path().symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => self.used_bytes(&entry.path()),
            metadata => metadata.map_or(0, |file| platform::allocated_bytes(&file)),
        };
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(size_of_entry).sum(),
            Err(_) => path.metadata().map_or(0, |file| platform::allocated_bytes(&file)),
        }
    }

    fn is_real(&self) -> bool {
        true
    }

    fn unique_id(&self) -> u64 {
        let random = self.random.get_or_init(RandomState::new);
        random.hash_one(self.id_counter.fetch_add(1, Ordering::Relaxed))
    }
}

impl DiskFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut total = 0;
        while total < buf.len() {
            match platform::read_at(self, offset + total as u64, &mut buf[total..]) {
                Ok(0) => break,
                Ok(len) => total += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut total = 0;
        while total < bytes.len() {
            match platform::write_at(self, offset + total as u64, &bytes[total..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => total += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        Self::set_len(self, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Self::sync_data(self)
    }

    fn discard_cache(&self) -> io::Result<()> {
        platform::discard_cache(self)
    }

    fn disable_copy_on_write(&self) -> io::Result<()> {
        platform::disable_copy_on_write(self)
    }

    fn is_copy_on_write(&self) -> bool {
        platform::is_copy_on_write(self)
    }

    #[expect(clippy::disallowed_methods, reason = "a real file runs in real time")]
    fn back_off(&self, delay: Duration) {
        std::thread::sleep(delay);
    }
}

/// A lock of `flock` or `LockFileEx`. It belongs to the open file, so it also excludes other users
/// of the directory in the same process. The operating system releases it when the process exits or
/// is killed.
struct RealLock {
    file: File,
    path: PathBuf,
}

impl DiskLock for RealLock {
    /// The lock file counts as removed if its path is gone, or leads to another file. Inode numbers
    /// are not stable on some file systems, so a different one is not enough: the locked file must
    /// also have no links left, or the file at the path must be unlocked. Errors other than
    /// `NotFound` are inconclusive and yield `false`.
    fn is_removed(&self) -> bool {
        let at_path = match File::open(&self.path) {
            Ok(file) => file,
            Err(error) => return error.kind() == io::ErrorKind::NotFound,
        };
        match (platform::identify(&at_path), platform::identify(&self.file)) {
            (Ok(found), Ok(locked)) => {
                found.id != locked.id && (locked.links == 0 || at_path.try_lock().is_ok())
            }
            _ => false,
        }
    }
}

impl Drop for RealLock {
    /// Unlocks explicitly. A forked child shares the file description until it calls `exec`, so
    /// closing the file alone would leave the directory locked until then.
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
    let to_error = |error| StorageError::io(format!("lock {}", path.display()), error);
    let file = private_file().create(true).truncate(false).open(path).map_err(to_error)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let dir = path.parent().unwrap_or(path).to_path_buf();
            return Err(StorageError::Locked { path: dir, holder: holder(&file) });
        }
        Err(TryLockError::Error(error)) => return Err(to_error(error)),
    }
    // The process ID in the file is used only in error messages. Ignore write errors, so that a
    // node can start on a full disk.
    let _ = file.set_len(0).and_then(|()| (&file).write_all(process_label().as_bytes()));
    Ok(RealLock { file, path: path.to_owned() })
}

/// Describes the lock holder, using the process ID that it wrote to the lock file, if any.
fn holder(file: &File) -> String {
    let mut text = [0; 64];
    let len = DiskFile::read_at(file, 0, &mut text).unwrap_or(0);
    match str::from_utf8(&text[..len]).map(str::trim) {
        Ok(text) if text == process_label() => {
            format!("{text}, which is the ID of this process. {SAME_PROCESS_HINT}")
        }
        Ok(text) if !text.is_empty() => text.to_owned(),
        // On Windows, a lock also keeps others from reading the file.
        _ => format!("another process, or by this one. {SAME_PROCESS_HINT}"),
    }
}

/// Advice for the case that the lock holder has this process's ID. The message does not claim that
/// the holder is this process, because a process in another container can have the same ID.
const SAME_PROCESS_HINT: &str = "Each node needs its own directory. A dropped node holds the lock until it has shut down, \
 so wait for `shutdown`";

#[expect(clippy::disallowed_methods, reason = "the process ID is only used in diagnostics")]
fn process_label() -> String {
    format!("process {}", std::process::id())
}

/// Converts an I/O error to a [`StorageError`] that names the operation and the path.
pub(crate) trait Context<T> {
    fn context(self, operation: &str, path: &Path) -> Result<T, StorageError>;

    /// Like `context`, but maps a full disk to the retryable [`StorageError::Full`]. Use it only
    /// where failure leaves existing data intact: for a file that is still being created, a
    /// rename, or a write that can be repeated.
    fn context_or_disk_full(self, operation: &str, path: &Path) -> Result<T, StorageError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, operation: &str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|error| StorageError::io(format!("{operation} {}", path.display()), error))
    }

    fn context_or_disk_full(self, operation: &str, path: &Path) -> Result<T, StorageError> {
        match self {
            Err(error) if is_disk_full(&error) => {
                let dir = parent_dir(path).to_path_buf();
                let source = Arc::new(error);
                Err(StorageError::Full { dir, error: source, appended: 0 })
            }
            result => result.context(operation, path),
        }
    }
}

/// Converts an I/O error in `dir` to the retryable [`StorageError::Full`]. Use it only if the
/// operation can be repeated, whether or not it has taken effect.
pub(crate) fn into_retryable(error: StorageError, dir: &Path) -> StorageError {
    let StorageError::Io { error: source, .. } = &error else { return error };
    let source = Arc::new(io::Error::new(source.kind(), error.to_string()));
    StorageError::Full { dir: dir.to_owned(), error: source, appended: 0 }
}

/// The result of [`read_or_fill`].
pub(crate) struct Filled {
    pub(crate) len: usize,
    /// The offset at which the last unreadable page ends, if there is one.
    pub(crate) unreadable_end: Option<u64>,
}

/// Reads like [`DiskFile::read_at`], but fills each page that the disk cannot read with `0xff`. The
/// caller's checksums then report such a page like any other corruption.
pub(crate) fn read_or_fill(
    file: &dyn DiskFile,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<Filled> {
    for delay in READ_RETRY_DELAYS {
        match file.read_at(offset, buffer) {
            Err(error) if is_bad_sector(&error) => file.back_off(delay),
            result => return result.map(|len| Filled { len, unreadable_end: None }),
        }
    }
    read_or_fill_pages(file, offset, buffer)
}

/// Like [`read_or_fill`], but reads page by page, and does not retry.
pub(crate) fn read_or_fill_pages(
    file: &dyn DiskFile,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<Filled> {
    let mut filled = Filled { len: 0, unreadable_end: None };
    while filled.len < buffer.len() {
        let position = offset + filled.len as u64;
        let end = buffer.len().min(filled.len + (PAGE_BYTES - position % PAGE_BYTES) as usize);
        let page = &mut buffer[filled.len..end];
        filled.len += match file.read_at(position, page) {
            Err(error) if is_bad_sector(&error) => {
                page.fill(0xff);
                filled.unreadable_end = Some((position + 1).next_multiple_of(PAGE_BYTES));
                page.len()
            }
            result => result?,
        };
        if filled.len < end {
            break;
        }
    }
    Ok(filled)
}

/// Returns whether a read may have failed on a bad sector or on a checksum of the file system.
fn is_bad_sector(error: &io::Error) -> bool {
    platform::is_media_error(error) || error.kind() == io::ErrorKind::InvalidData
}

/// The unit in which the operating system reports unreadable data.
const PAGE_BYTES: u64 = 4096;
/// The delays between the attempts to read a page, after which it counts as unreadable.
const READ_RETRY_DELAYS: [Duration; 4] = [
    Duration::from_millis(10),
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(2),
];

/// Creates a directory and any missing parents, and persists their entries.
///
/// Each level is persisted before the next is created. If the process is killed midway, every
/// directory on the path is therefore durable, except possibly the deepest one that exists. For
/// that reason, every call starts by fsyncing the parent of the deepest existing directory.
pub(crate) fn create_dir_durable(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    check_local_path(dir).map_err(|error| StorageError::Other(error.to_string()))?;
    let mut missing = Vec::new();
    for level in dir.ancestors().filter(|level| !level.as_os_str().is_empty()) {
        if disk.exists(level).context("stat", level)? {
            match disk.sync_dir(parent_dir(level)) {
                Err(error) if is_foreign_parent(&error) => {}
                result => result.context("fsync", parent_dir(level))?,
            }
            break;
        }
        missing.push(level);
    }
    for level in missing.into_iter().rev() {
        disk.create_dir_all(level).context_or_disk_full("create", level)?;
        disk.sync_dir(parent_dir(level)).context("fsync", parent_dir(level))?;
    }
    Ok(())
}

/// Returns whether the fsync of a directory has failed because this process cannot have created
/// anything in it: it has no permission to read it, or it is part of a read-only image.
fn is_foreign_parent(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | InvalidInput | ReadOnlyFilesystem)
}

/// Checks that `path` is meant as a local one.
///
/// # Errors
/// Fails for a URL such as `s3://bucket`, for `host:/path`, for `-`, and for a `~` that no shell has
/// expanded. Each would create a directory of that name.
pub fn check_local_path(path: &Path) -> io::Result<()> {
    let Some(Component::Normal(first)) = path.components().next() else { return Ok(()) };
    let meaning = match first.as_encoded_bytes() {
        b"-" => "standard input or output",
        b"~" => "a home directory that no shell has expanded",
        [.., b':'] => "a URL or a remote path",
        _ => return Ok(()),
    };
    let path = path.display();
    let message = format!(
        "expected a local path, but `{path}` looks like {meaning}; if it is local, write `./{path}`"
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// Returns the directory that contains `dir`. Returns `.` for a relative path with one component,
/// and the root for the root.
pub(crate) fn parent_dir(dir: &Path) -> &Path {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => dir,
    }
}

/// Fails if a file in use was removed. Ignores I/O errors, which the next write will report.
pub(crate) fn check_exists(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    if disk.exists(path).unwrap_or(true) { Ok(()) } else { Err(removed_error(path)) }
}

/// Returns the error for a file that was removed while the node was running.
pub(crate) fn removed_error(path: &Path) -> StorageError {
    StorageError::Other(format!(
        "{} was removed or moved while in use, so further writes would be lost. If the \
         files were moved, move them back and restart the node. If they are lost, \
         {DATA_LOSS_REMEDY}",
        path.display()
    ))
}

/// Reads an entire file. Fails if it is larger than `limit` bytes.
pub(crate) fn read_small_file(
    disk: &dyn Disk,
    path: &Path,
    limit: u64,
) -> Result<Vec<u8>, StorageError> {
    let file = disk.open_read_only(path).context("open", path)?;
    let size = file.size().context("stat", path)?;
    if size > limit {
        return Err(StorageError::Other(format!(
            "{} is too large: {size} bytes, limit {limit}",
            path.display()
        )));
    }
    let mut bytes = vec![0; usize::try_from(size).expect("size is within the limit")];
    let len = file.read_at(0, &mut bytes).context("read", path)?;
    bytes.truncate(len);
    Ok(bytes)
}

/// Replaces a file atomically and durably: writes and fsyncs a temporary file, renames it, and
/// fsyncs the directory.
///
/// After [`StorageError::Full`], the old file is unchanged.
pub(crate) fn replace_atomically(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
) -> Result<(), StorageError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);
    let file = disk.create(temporary).context_or_disk_full("create", temporary)?;
    file.write_at(0, bytes).context_or_disk_full("write", temporary)?;
    file.sync_data().context_or_disk_full("fsync", temporary)?;
    disk.rename(temporary, path).context_or_disk_full("rename", temporary)?;
    let dir = path.parent().expect("file path has a parent");
    disk.sync_dir(dir).context("fsync", dir)
}

/// A callback that receives the number of bytes just freed.
pub(crate) type OnFreed<'a> = &'a dyn Fn(usize) -> io::Result<()>;

pub(crate) fn remove_tree(
    disk: &dyn Disk,
    path: &Path,
    on_freed: OnFreed<'_>,
) -> Result<(), StorageError> {
    if !disk.is_dir(path).context("stat", path)? {
        return remove_file(disk, path, on_freed).context("remove", path);
    }
    for name in disk.list(path).context("list", path)? {
        remove_tree(disk, &path.join(name), on_freed)?;
    }
    disk.remove_dir(path).context("remove", path)
}

/// Removes a file, freeing its space in steps. Freeing a large file at once stalls WAL writes on
/// the same disk, for about 250 ms per GiB on ext4.
///
/// A file that has other hard links is only unlinked. It may be a live file that the state machine
/// linked into the snapshot, and truncating it would destroy that data.
fn remove_file(disk: &dyn Disk, path: &Path, on_freed: OnFreed<'_>) -> io::Result<()> {
    // `None` means that the file was unlinked but must not be truncated.
    let Some(file) = disk.unlink_and_open(path)? else { return Ok(()) };
    shrink_in_steps(&*file, on_freed)
}

/// Truncates a file until the rest can be freed at once.
pub(crate) fn shrink_in_steps(file: &dyn DiskFile, on_freed: OnFreed<'_>) -> io::Result<()> {
    let mut remaining_bytes = file.size()?;
    while remaining_bytes > TRUNCATE_STEP_BYTES {
        remaining_bytes -= TRUNCATE_STEP_BYTES;
        file.set_len(remaining_bytes)?;
        file.sync_data()?;
        on_freed(TRUNCATE_STEP_BYTES as usize)?;
    }
    Ok(())
}

/// Maximum number of bytes to free in one step.
const TRUNCATE_STEP_BYTES: u64 = 16 << 20;

/// Operations that consist of several calls. They return the first error of those.
#[allow(clippy::missing_errors_doc, reason = "the block documents them")]
impl dyn Disk {
    /// Creates a directory and any missing parents, and persists their entries.
    pub fn create_dir_durable(&self, dir: &Path) -> Result<(), StorageError> {
        create_dir_durable(self, dir)
    }

    /// Reads an entire file. Fails if it is larger than `limit` bytes.
    pub fn read_file(&self, path: &Path, limit: u64) -> Result<Vec<u8>, StorageError> {
        read_small_file(self, path, limit)
    }

    /// Replaces a file atomically and durably.
    pub fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
        replace_atomically(self, path, bytes)
    }

    /// Durably removes a file, or a directory with its contents, if it exists.
    pub fn remove_tree(&self, path: &Path) -> Result<(), StorageError> {
        if !self.exists(path).context("stat", path)? {
            return Ok(());
        }
        remove_tree(self, path, &|_| Ok(()))?;
        self.sync_dir(parent_dir(path)).context("fsync", parent_dir(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Like squashfs and EROFS, procfs fails the fsync of a directory with `EINVAL`.
    #[test]
    #[cfg(target_os = "linux")]
    fn directory_may_be_mounted_into_file_system_without_fsync() {
        let disk = RealDisk::new();
        disk.sync_dir(Path::new("/proc/self")).unwrap_err();
        create_dir_durable(&disk, Path::new("/proc/self/cwd")).unwrap();
    }

    #[test]
    fn only_local_paths_become_directories() {
        let disk = crate::sim_disk::SimDisk::new(0);
        for path in ["s3://bucket/monday", "file:///tmp/a", "me@host:/backups", "-", "~/backups"] {
            let error = create_dir_durable(&disk, Path::new(path)).unwrap_err().to_string();
            assert!(error.contains(&format!("if it is local, write `./{path}`")), "{error}");
            check_local_path(&Path::new(".").join(path)).unwrap();
        }
        for path in ["", "/s3:", "10.0.0.1:8081", "-old", "a/~", "2027-01-04T19:16:26Z"] {
            check_local_path(Path::new(path)).unwrap();
        }
    }

    #[test]
    fn reads_write_protected_file() {
        // On Linux, even root cannot open a running program for writing.
        let program = std::env::current_exe().unwrap();
        read_small_file(&RealDisk::new(), &program, u64::MAX).unwrap();
    }

    #[test]
    #[cfg(unix)] // Windows has no file modes.
    fn only_the_owner_can_access_new_files_and_directories() {
        use std::os::unix::fs::MetadataExt;

        let root = tempfile::tempdir().unwrap();
        let disk = RealDisk::new();
        disk.create_dir_all(&root.path().join("a/b")).unwrap();
        disk.create(&root.path().join("file")).unwrap();
        disk.lock(&root.path().join("LOCK")).unwrap();
        let mode = |name| root.path().join(name).metadata().unwrap().mode() & 0o777;
        assert_eq!(["a", "a/b", "file", "LOCK"].map(mode), [0o700, 0o700, 0o600, 0o600]);
    }

    #[test]
    fn drop_releases_lock_despite_inherited_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let lock = lock_file(&path).unwrap();
        // Simulates the descriptor that a child process holds between fork and exec.
        let inherited = lock.file.try_clone().unwrap();
        assert!(matches!(lock_file(&path), Err(StorageError::Locked { .. })));
        drop(lock);
        drop(lock_file(&path).unwrap());
        drop(inherited);
    }
}
