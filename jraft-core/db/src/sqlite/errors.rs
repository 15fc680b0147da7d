//! Creates the errors of the application's SQL, and distinguishes them from faults of the database.

use std::{fmt, io};

use jraft_core::internal::platform;
use rusqlite::{Error, ErrorCode, Row, ffi};

/// Creates the error for a statement that the store does not allow.
pub(super) fn refused(reason: &str) -> Error {
    let message = format!("not allowed in a replicated database: {reason}");
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_AUTH), Some(message))
}

/// Creates an error that the application's SQL has caused.
pub(super) fn sql_error(message: impl Into<String>) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(message.into()))
}

/// Describes a row of `PRAGMA foreign_key_check`.
pub(super) fn describe_violation(row: &Row<'_>) -> Result<String, Error> {
    let table: String = row.get(0)?;
    let parent: String = row.get(2)?;
    Ok(format!(
        "a row of table {table} violates its foreign key to table {parent}: `PRAGMA \
         foreign_key_check` lists all such rows"
    ))
}

/// Returns whether this member's database has failed, as opposed to the application's SQL.
pub(super) fn is_fault(error: &Error) -> bool {
    if is_stale_virtual_table(error) {
        return false;
    }
    matches!(
        error.sqlite_error_code(),
        Some(
            ErrorCode::CannotOpen
                | ErrorCode::DatabaseBusy
                | ErrorCode::DatabaseCorrupt
                | ErrorCode::DiskFull
                | ErrorCode::FileLockingProtocolFailed
                | ErrorCode::InternalMalfunction
                | ErrorCode::NoLargeFileSupport
                | ErrorCode::NotADatabase
                | ErrorCode::OutOfMemory
                | ErrorCode::PermissionDenied
                | ErrorCode::ReadOnly
                | ErrorCode::SystemIoFailure
        )
    )
}

/// Returns whether a full-text or R*Tree index has found itself inconsistent. Its data consists of
/// replicated rows, so all members would find the same.
pub(super) fn is_stale_virtual_table(error: &Error) -> bool {
    extended_code(error) == Some(ffi::SQLITE_CORRUPT_VTAB)
}

pub(super) fn is_missing_index_entry(error: &Error) -> bool {
    extended_code(error) == Some(ffi::SQLITE_CORRUPT_INDEX)
}

/// Returns whether `error` is from SQL that has failed on a working database.
pub(super) fn is_sql_error(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    cause.is_some_and(|cause| !is_fault(cause))
}

/// The error of a statement that has not found the entry of a row in an index.
#[derive(Debug)]
pub(super) struct MissingIndexEntry;

impl fmt::Display for MissingIndexEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an index lacks the entry of a row; do its functions always return the same?")
    }
}

impl std::error::Error for MissingIndexEntry {}

/// Returns whether `error` wraps an error of type `E`.
pub(super) fn is_caused_by<E: std::error::Error + 'static>(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<E>())
}

pub(super) fn io_error(error: Error) -> io::Error {
    match extended_code(&error) {
        Some(ffi::SQLITE_CORRUPT_VTAB) => io::Error::other(error),
        Some(ffi::SQLITE_CORRUPT_INDEX) => {
            io::Error::new(io::ErrorKind::InvalidData, MissingIndexEntry)
        }
        Some(ffi::SQLITE_INTERRUPT) => io::Error::new(io::ErrorKind::Interrupted, error),
        Some(ffi::SQLITE_TOOBIG) => io::Error::new(io::ErrorKind::FileTooLarge, error),
        Some(ffi::SQLITE_FULL | ffi::SQLITE_IOERR_SHMSIZE) => io::ErrorKind::StorageFull.into(),
        Some(code) if matches!(code & 0xff, ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB) => {
            corruption(&error.to_string())
        }
        Some(ffi::SQLITE_IOERR_CORRUPTFS) => corruption(&error.to_string()),
        Some(code) if code & 0xff == ffi::SQLITE_IOERR => io::Error::other(with_code(&error, code)),
        _ => io::Error::other(error),
    }
}

/// Adds the extended result code to the message of an I/O error.
///
/// SQLite uses the same message for all I/O errors. The code identifies the operation that failed.
fn with_code(error: &Error, code: i32) -> Error {
    let message = format!("{error} (code {code} in https://sqlite.org/rescode.html)");
    Error::SqliteFailure(ffi::Error::new(code), Some(message))
}

fn extended_code(error: &Error) -> Option<i32> {
    error.sqlite_error().map(|error| error.extended_code.into())
}

pub(super) fn corruption(symptom: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, symptom)
}

pub(super) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Reports a bad sector in the write-ahead log as corruption, as SQLite does for the database.
pub(super) fn corruption_if_unreadable(error: io::Error) -> io::Error {
    const EIO: i32 = 5;
    if cfg!(unix) && error.raw_os_error() == Some(EIO) {
        return corruption(&format!("the write-ahead log cannot be read: {error}"));
    }
    error
}

/// Reports an error that passes by itself as a busy resource, after which the library retries.
///
/// These are a lack of file descriptors, which SQLite reports as a file that it cannot open, a lock
/// that another process holds, and on Windows, a file that cannot be deleted until a view is
/// closed.
pub(super) fn retry_if_transient(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    let is_transient = match cause.and_then(extended_code) {
        Some(code) => {
            matches!(code & 0xff, ffi::SQLITE_CANTOPEN | ffi::SQLITE_BUSY | ffi::SQLITE_PROTOCOL)
        }
        None if platform::is_in_use(&error) => {
            let message = format!("a read or another program has the database open: {error}");
            return io::Error::new(io::ErrorKind::ResourceBusy, message);
        }
        None => platform::is_out_of_descriptors(&error),
    };
    if is_transient { io::Error::new(io::ErrorKind::ResourceBusy, error) } else { error }
}
