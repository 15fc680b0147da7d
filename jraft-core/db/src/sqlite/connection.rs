//! Opens connections to a database file, and classifies their errors.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use jraft_core::GroupId;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, Error, ErrorCode, OpenFlags, Result, ffi};

use super::rules;

const CACHED_STATEMENTS: usize = 128;
/// The error numbers `ENFILE` and `EMFILE`.
const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];

/// The function with which the application prepares each connection.
pub(super) type Prepare = dyn Fn(&Connection) -> Result<()> + Send + Sync;

/// Opens connections to one file.
#[derive(Clone)]
pub(super) struct Connector {
    path: PathBuf,
    pub(super) group: GroupId,
    prepare: Arc<Prepare>,
}

impl Connector {
    pub(super) fn new(path: PathBuf, group: GroupId, prepare: Arc<Prepare>) -> Self {
        Self { path, group, prepare }
    }

    /// Returns a connector for another file in the same directory.
    pub(super) fn for_file(&self, name: &str) -> Self {
        Self { path: self.path.with_file_name(name), ..self.clone() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn read_only(&self) -> Result<Connection> {
        let db = self.open(OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        rules::prepare_without_writes(db, &*self.prepare)
    }

    /// Creates the file if it is missing. Does not change an existing one.
    pub(super) fn writable(&self) -> Result<Connection> {
        let db = self.open(OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE)?;
        // This statement writes, so it would keep a member on a full disk from starting.
        if self.path.metadata().is_ok_and(|file| file.len() == 0) {
            db.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
        }
        rules::prepare_without_writes(db, &*self.prepare)
    }

    fn open(&self, access: OpenFlags) -> Result<Connection> {
        let db = Connection::open_with_flags(&self.path, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        // Closing would otherwise delete the log by its name, which may belong to a newer database.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        Ok(db)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Returns the first column of a pragma.
pub(super) fn pragma(db: &Connection, name: &str) -> Result<i64> {
    db.query_row(&format!("PRAGMA {name}"), [], |row| row.get(0))
}

/// Creates an error that the application's SQL has caused.
pub(super) fn sql_error(message: impl Into<String>) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(message.into()))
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
        Some(ffi::SQLITE_FULL | ffi::SQLITE_IOERR_SHMSIZE) => io::ErrorKind::StorageFull.into(),
        Some(code) if matches!(code & 0xff, ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB) => {
            corruption(&error.to_string())
        }
        Some(ffi::SQLITE_IOERR_CORRUPTFS) => corruption(&error.to_string()),
        _ => io::Error::other(error),
    }
}

fn extended_code(error: &Error) -> Option<i32> {
    error.sqlite_error().map(|error| error.extended_code.into())
}

pub(super) fn corruption(symptom: &str) -> io::Error {
    let remedy = "move its directory aside and restart, to get a snapshot from the leader";
    io::Error::new(io::ErrorKind::InvalidData, format!("{symptom}; {remedy}"))
}

/// Reports an error that passes by itself as a busy resource, after which the library retries.
///
/// These are a lack of file descriptors, which SQLite reports as a file that it cannot open, a lack
/// of a directory for temporary files, and a lock that another process holds.
pub(super) fn retry_if_transient(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    let is_transient = match cause.and_then(extended_code) {
        Some(ffi::SQLITE_IOERR_GETTEMPPATH) => true,
        Some(code) => {
            matches!(code & 0xff, ffi::SQLITE_CANTOPEN | ffi::SQLITE_BUSY | ffi::SQLITE_PROTOCOL)
        }
        None => error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code)),
    };
    if is_transient { io::Error::new(io::ErrorKind::ResourceBusy, error) } else { error }
}
