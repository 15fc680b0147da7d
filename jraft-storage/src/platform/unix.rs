//! The file operations of Linux and macOS.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, SeekFrom, seek};
use rustix::io::Errno;

use super::FileIdentity;
use crate::disk::FileSystemSpace;

/// Whether a rename can replace a file that is open.
pub const CAN_REPLACE_OPEN_FILE: bool = true;

/// Returns the options with which a new file is accessible only to its owner.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

/// Returns the builder with which a new directory is accessible only to its owner.
pub fn private_dir() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Opens a directory, so that [`File::sync_all`] can persist its entries.
pub fn open_dir(dir: &Path) -> io::Result<File> {
    File::open(dir)
}

pub(crate) fn read_at(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

pub(crate) fn write_at(file: &File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// Extends a file to `len` bytes, and reserves the disk space for them.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)?)
}

/// Implements [`Disk::unlink_and_open`](crate::Disk::unlink_and_open).
pub(crate) fn unlink_and_open(path: &Path) -> io::Result<Option<File>> {
    let is_file = fs::symlink_metadata(path)?.is_file();
    // A file that cannot be opened can still be removed.
    let file = if is_file { OpenOptions::new().write(true).open(path).ok() } else { None };
    fs::remove_file(path)?;
    // Check the link count only after unlinking: the path is gone by then, so no hard link can be
    // added after the check.
    Ok(file.filter(|file| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)))
}

pub(crate) fn identify(file: &File) -> io::Result<FileIdentity> {
    let metadata = file.metadata()?;
    Ok(FileIdentity { id: (metadata.dev(), metadata.ino()), links: metadata.nlink() })
}

/// Returns the disk space that a file occupies, which is less than its length if it has holes.
pub fn allocated_bytes(file: &Metadata) -> u64 {
    file.blocks() * 512
}

/// Returns the disk space that writing the first `len` bytes of a file would add: that of its
/// holes, and of what lies beyond its end. Moves the file's cursor, which no caller uses.
pub fn unallocated_bytes(file: &File, len: u64) -> io::Result<u64> {
    let mut data_bytes = 0;
    let mut offset = 0;
    while offset < len {
        let start = match seek(file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            result => result?,
        };
        offset = seek(file, SeekFrom::Hole(start))?;
        data_bytes += offset.min(len).saturating_sub(start);
    }
    Ok(len - data_bytes)
}

pub(crate) fn space(dir: &Path) -> io::Result<FileSystemSpace> {
    let system = rustix::fs::statvfs(dir)?;
    Ok(FileSystemSpace {
        free_bytes: system.f_bavail * system.f_frsize,
        total_bytes: system.f_blocks * system.f_frsize,
    })
}

/// Returns whether the device has failed to read or write.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Returns whether the process or the system has too many open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether a file could not be deleted because it is open, or not be read because it is
/// locked. Unix allows both.
pub const fn is_in_use(_error: &io::Error) -> bool {
    false
}
