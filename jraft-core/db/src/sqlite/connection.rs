//! Opens connections to a database file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use jraft_core::GroupId;
use jraft_core::internal::platform::private_file;
use jraft_sqlite_vfs::Vfs;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, Result};

use super::errors::{io_error, is_corruption};
use super::functions::declare_fencing_token;
use super::limits::ValueLimit;
use super::prepare::{Prepare, prepare_without_writes};

pub(super) const BUSY_TIMEOUT: Duration = Duration::from_millis(20);
const CACHED_STATEMENTS: usize = 128;
/// The version of SQLite that the oldest accepted rusqlite bundles, without its patch level.
const OLDEST_SQLITE: i32 = 3_051_000;

/// Opens connections to one file.
#[derive(Clone)]
pub(super) struct Connector {
    path: PathBuf,
    pub(super) group: GroupId,
    pub(super) vfs: Vfs,
    pub(super) value_limit: Arc<ValueLimit>,
    prepare: Arc<Prepare>,
}

impl Connector {
    pub(super) fn new(path: PathBuf, group: GroupId, vfs: Vfs, prepare: Arc<Prepare>) -> Self {
        Self { path, group, vfs, value_limit: Arc::default(), prepare }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn read_only(&self) -> Result<Connection> {
        let db = self.open(OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        prepare_without_writes(db, &*self.prepare)
    }

    pub(super) fn writable(&self) -> Result<Connection> {
        let db = self.open(OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        prepare_without_writes(db, &*self.prepare)
    }

    /// Creates the file, and returns a connection with these `settings`.
    pub(super) fn create(&self, settings: &str) -> io::Result<Connection> {
        // SQLite would let everyone read a new file, and gives its mode to the write-ahead log.
        private_file().create_new(true).open(&self.path)?;
        let connect = || {
            let db = self.open(OpenFlags::SQLITE_OPEN_READ_WRITE)?;
            // The first write fixes the page size, which the application must not change.
            db.execute_batch(&format!("{settings}; PRAGMA auto_vacuum = INCREMENTAL"))?;
            let db = prepare_without_writes(db, &*self.prepare)?;
            db.execute_batch(settings).map(|()| db)
        };
        connect().map_err(io_error)
    }

    /// Converts the error of a connection that is already closed, and names its bad page.
    pub(super) fn io_error(&self, error: rusqlite::Error) -> io::Error {
        let error = io_error(error);
        self.vfs.check_pages().err().filter(|_| is_corruption(&error)).unwrap_or(error)
    }

    fn open(&self, access: OpenFlags) -> Result<Connection> {
        let db = self.vfs.connect(&self.path, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        // Closing would otherwise delete the log by its name, which may belong to a newer database.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        declare_fencing_token(&db)?;
        Ok(db)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Fails if the program has linked an old SQLite.
pub(super) fn check_sqlite_version() -> io::Result<()> {
    check_version(rusqlite::version_number(), rusqlite::version())
}

fn check_version(number: i32, text: &str) -> io::Result<()> {
    if number >= OLDEST_SQLITE {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "this program has linked SQLite {text}, but jraft needs 3.{} or newer: build it without \
         LIBSQLITE3_SYS_USE_PKG_CONFIG, to get the bundled version",
        OLDEST_SQLITE / 1000 % 1000
    )))
}

/// Returns the first column of a pragma.
pub(super) fn pragma(db: &Connection, name: &str) -> Result<i64> {
    db.query_row(&format!("PRAGMA {name}"), [], |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_sqlite_is_refused() {
        let error = check_version(3_050_004, "3.50.4").unwrap_err().to_string();
        assert!(error.contains("SQLite 3.50.4, but jraft needs 3.51 or newer"), "{error}");
        assert!(check_version(3_051_001, "3.51.1").is_ok());
    }
}
