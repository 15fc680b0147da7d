//! The file operations of Windows.
//!
//! The standard library opens files so that they can be renamed and deleted while they are open. A
//! directory, however, can be renamed only while none of its files is open.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::FileIdentity;
use crate::disk::FileSystemSpace;

/// Whether a rename can replace a file that is open. Only some file systems of Windows allow that.
pub const CAN_REPLACE_OPEN_FILE: bool = false;

/// The flag of `CreateFileW` without which it does not open a directory.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

// <https://learn.microsoft.com/windows/win32/debug/system-error-codes>
const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
const ERROR_CRC: i32 = 23;
const ERROR_SECTOR_NOT_FOUND: i32 = 27;
const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_LOCK_VIOLATION: i32 = 33;
const ERROR_IO_DEVICE: i32 = 1117;
const ERROR_NO_SYSTEM_RESOURCES: i32 = 1450;

/// Returns the options for a new file. It inherits the access rules of its directory.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options
}

/// Returns the builder for a new directory. It inherits the access rules of its parent.
pub fn private_dir() -> DirBuilder {
    DirBuilder::new()
}

/// Opens a directory, so that [`File::sync_all`] can persist its entries.
pub fn open_dir(dir: &Path) -> io::Result<File> {
    // `FlushFileBuffers` needs write access.
    OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)
}

/// Also moves the file's cursor, which no caller uses.
pub(crate) fn read_at(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

/// Also moves the file's cursor, which no caller uses.
pub(crate) fn write_at(file: &File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
    file.seek_write(bytes, offset)
}

/// Extends a file to `len` bytes, and reserves the disk space for them.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    // A file has holes only if it is marked as sparse.
    file.set_len(len)
}

/// Implements [`Disk::unlink_and_open`](crate::Disk::unlink_and_open), but returns no handle.
///
/// On some file systems, a deleted file keeps its name and its link count until it is closed. There
/// is then no proof that it has no other link, whose data a truncation would destroy.
pub(crate) fn unlink_and_open(path: &Path) -> io::Result<Option<File>> {
    fs::remove_file(path).map(|()| None)
}

pub(crate) fn identify(file: &File) -> io::Result<FileIdentity> {
    let information = winapi_util::file::information(file)?;
    Ok(FileIdentity {
        id: (information.volume_serial_number(), information.file_index()),
        links: information.number_of_links(),
    })
}

/// Returns the disk space that a file occupies. This crate creates no sparse files.
pub fn allocated_bytes(file: &Metadata) -> u64 {
    file.len()
}

/// Returns the disk space that writing the first `len` bytes of a file would add.
pub fn unallocated_bytes(file: &File, len: u64) -> io::Result<u64> {
    Ok(len.saturating_sub(file.metadata()?.len()))
}

pub(crate) fn space(dir: &Path) -> io::Result<FileSystemSpace> {
    // Windows would also measure the volume of a path that does not exist.
    dir.metadata()?;
    let volume = fs4::statvfs(dir)?;
    Ok(FileSystemSpace { free_bytes: volume.available_space(), total_bytes: volume.total_space() })
}

/// Returns whether the device has failed to read or write.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ERROR_CRC | ERROR_SECTOR_NOT_FOUND | ERROR_IO_DEVICE))
}

/// Returns whether the process or the system has too many open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ERROR_TOO_MANY_OPEN_FILES | ERROR_NO_SYSTEM_RESOURCES))
}

/// Returns whether a file could not be deleted because it is open, or not be read because it is
/// locked.
pub fn is_in_use(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION))
}
