//! The connections that the application receives, and their reuse.

use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{CachedStatement, Error, OpenFlags, Params, Result, Row, ffi};

use super::rules::{Rules, is_deterministic, reject};

const MAX_IDLE_CONNECTIONS: usize = 4;
const CACHED_STATEMENTS: usize = 128;
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_millis(20);

/// With `cache_spill` off and temporary files in memory, only a commit writes. A full disk
/// therefore cannot fail a statement of the application, which might take that for a rejection.
const WRITER_SETTINGS: &str = "
    PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON;
    PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY;";

/// A connection with an open transaction. It dereferences to [`rusqlite::Connection`].
///
/// The methods here behave like those of rusqlite, but cache their statements, and explain why one
/// is [refused](super#statements-that-are-refused).
#[derive(Debug)]
pub struct Connection {
    /// `None` only in the destructor.
    raw: Option<rusqlite::Connection>,
    rules: Arc<Rules>,
    pool: Weak<Pool>,
}

#[allow(clippy::missing_errors_doc, reason = "the errors are those of rusqlite")]
impl Connection {
    /// Prepares one statement.
    pub fn prepare(&self, sql: &str) -> Result<CachedStatement<'_>> {
        self.rules.explain(|| self.prepare_cached(sql))
    }

    /// Runs one statement, and returns the number of rows that it changed.
    pub fn execute(&self, sql: &str, params: impl Params) -> Result<usize> {
        self.prepare(sql)?.execute(params)
    }

    /// Runs several statements without parameters.
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        self.rules.explain(|| (**self).execute_batch(sql))
    }

    /// Runs one statement, and converts its first row.
    pub fn query_row<T>(
        &self,
        sql: &str,
        params: impl Params,
        convert: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<T> {
        let mut statement = self.prepare(sql)?;
        let is_write = !statement.readonly();
        let mut rows = statement.query(params)?;
        let value = convert(rows.next()?.ok_or(Error::QueryReturnedNoRows)?)?;
        // A statement with `RETURNING` can still fail after its last row.
        while is_write && rows.next()?.is_some() {}
        Ok(value)
    }

    /// Runs `f`, and undoes its writes if it fails for a reason that is the same on every member.
    ///
    /// Such a reason is a violated constraint, a missing row, a value of the wrong type, invalid
    /// SQL, or the error from [`reject`]. Its message becomes the inner error, for the reply.
    ///
    /// # Errors
    /// The outer error means that this member's database has failed. Return it from `apply`.
    pub fn attempt<T>(&self, f: impl FnOnce() -> Result<T>) -> Result<Result<T, String>> {
        // Without a transaction, releasing the savepoint would commit.
        self.check_not_rolled_back()?;
        self.control("SAVEPOINT attempt")?;
        let result = match self.rules.reject_max_row_id(f) {
            Ok(value) => Ok(value),
            Err(error) if !is_deterministic(&error) => return Err(error),
            Err(error) => {
                self.check_not_rolled_back()?;
                self.control("ROLLBACK TO attempt")?;
                Err(error.to_string())
            }
        };
        self.control("RELEASE attempt")?;
        Ok(result)
    }

    pub(super) fn check_not_rolled_back(&self) -> Result<()> {
        if self.is_autocommit() {
            Err(reject("a statement has rolled the transaction back: use ABORT, not ROLLBACK"))
        } else {
            Ok(())
        }
    }

    /// Runs a statement of the store, such as one that controls the transaction.
    pub(super) fn control(&self, sql: &str) -> Result<()> {
        // The comment keeps the application from finding the authorized statement in the cache.
        self.unrestricted(|db| db.execute(&["/* jraft */", sql].concat(), []).map(drop))
    }

    /// Runs statements of the store itself, to which the rules do not apply.
    pub(super) fn unrestricted<T>(&self, f: impl FnOnce(&Self) -> T) -> T {
        self.rules.suspended(|| f(self))
    }
}

pub(super) fn io_error(error: Error) -> io::Error {
    match error.sqlite_error().map(|error| error.extended_code.get()) {
        Some(ffi::SQLITE_FULL | ffi::SQLITE_IOERR_SHMSIZE) => io::ErrorKind::StorageFull.into(),
        Some(ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB | ffi::SQLITE_IOERR_CORRUPTFS) => {
            let remedy = "move its directory aside and restart, to get a snapshot from the leader";
            io::Error::new(io::ErrorKind::InvalidData, format!("{error}; {remedy}"))
        }
        _ => io::Error::other(error),
    }
}

impl Deref for Connection {
    type Target = rusqlite::Connection;

    fn deref(&self) -> &Self::Target {
        self.raw.as_ref().expect("only the destructor takes the connection")
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let is_reusable = self.is_autocommit() || self.control("ROLLBACK").is_ok();
        if is_reusable && let Some(pool) = self.pool.upgrade() {
            let mut idle = pool.idle.lock();
            if idle.len() < MAX_IDLE_CONNECTIONS
                && let Some(raw) = self.raw.take()
            {
                idle.push(IdleConnection { raw, rules: Arc::clone(&self.rules) });
            }
        }
    }
}

/// Opens connections to one file, and keeps a few for reuse.
#[derive(Debug)]
pub(super) struct Pool {
    path: PathBuf,
    is_writable: bool,
    idle: Mutex<Vec<IdleConnection>>,
}

#[derive(Debug)]
struct IdleConnection {
    raw: rusqlite::Connection,
    rules: Arc<Rules>,
}

impl Pool {
    pub(super) fn writable(path: &Path) -> Arc<Self> {
        Arc::new(Self { path: path.to_owned(), is_writable: true, idle: Mutex::default() })
    }

    pub(super) fn read_only(path: &Path) -> Arc<Self> {
        Arc::new(Self { path: path.to_owned(), is_writable: false, idle: Mutex::default() })
    }

    pub(super) fn connect(self: &Arc<Self>) -> io::Result<Connection> {
        let idle = self.idle.lock().pop();
        let IdleConnection { raw, rules } = match idle {
            Some(idle) => idle,
            None => self.open().map_err(io_error)?,
        };
        Ok(Connection { raw: Some(raw), rules, pool: Arc::downgrade(self) })
    }

    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    fn open(&self) -> Result<IdleConnection> {
        let access = if self.is_writable {
            OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE
        } else {
            OpenFlags::SQLITE_OPEN_READ_ONLY
        };
        let is_new = !self.path.metadata().is_ok_and(|file| file.len() > 0);
        let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut db = rusqlite::Connection::open_with_flags(&self.path, flags)?;
        // Closing would otherwise delete the log by its name, which may belong to a newer database.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        if self.is_writable {
            // This statement writes, so it would keep a member on a full disk from starting.
            if is_new {
                db.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
            }
            db.execute_batch(WRITER_SETTINGS)?;
            db.busy_timeout(BUSY_TIMEOUT)?;
        }
        let rules = Rules::install(&mut db, self.is_writable)?;
        Ok(IdleConnection { raw: db, rules })
    }
}
