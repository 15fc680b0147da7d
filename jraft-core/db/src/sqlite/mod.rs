//! A store on SQLite, with one database per group.
//!
//! # Statements that are refused
//!
//! Every member must compute the same result, so these fail in a [`Transaction`]:
//!
//! - `random()`, `randomblob()`, `total_changes()`, and the functions that describe the build of
//!   SQLite. Put random values into the command.
//! - The current time and the local time zone, in any date function or column default. Use
//!   [`ApplyContext::time`](jraft_core::ApplyContext::time).
//! - `BEGIN`, `COMMIT`, `ROLLBACK` and `SAVEPOINT`. Use [`Connection::attempt`].
//! - `ATTACH`, `ANALYZE`, `VACUUM`, temporary and virtual tables, and every `PRAGMA` that does not
//!   merely describe the schema.
//! - A migration that leaves a deferred foreign key, or a constraint or trigger with `ROLLBACK`.
//!   Their effect depends on which commands share a transaction.
//!
//! A [`View`] cannot write either, but may use all functions.
//!
//! # Foreign keys
//!
//! They are enforced. In a migration they are off, so that it can rebuild a table without an
//! `ON DELETE` action, and all rows are checked at its end.
//!
//! # Rules that are not enforced
//!
//! - Use `ORDER BY` wherever order matters. Another version of SQLite may choose another plan.
//! - The row ID 2⁶³ − 1 makes SQLite choose later IDs at random. Only `attempt` rejects it.
//! - Change the schema only in migrations, because only they are checked.
//! - A statement that fails with `OR ROLLBACK` halts the state machine, even in `attempt`.
//!
//! # Resources
//!
//! A transaction's changes stay in memory until it commits, and then need as much free disk space.
//! **Change or delete a large table in several commands:** a member on which a command does not fit
//! serves nothing until it gets more space.
//!
//! SQLite's write-ahead log grows for as long as some read is running. At 32 MiB, and whenever it
//! has doubled, commands wait for up to a second so that the reads can end. A group holds five open
//! files, and two for each concurrent read.
//!
//! SQLite's pages have no checksums. Only the periodic hash check detects a changed value, which a
//! snapshot can meanwhile copy to other members. Prefer a file system with checksums.

mod connection;
mod dump;
mod files;
mod rules;

use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jraft_core::ApplyError;
use jraft_core::store::{Location, MetadataChange, Store};
use parking_lot::Mutex;
pub use rusqlite;
use rusqlite::OptionalExtension;
use rusqlite::config::DbConfig;

pub use self::connection::Connection;
use self::connection::{BUSY_TIMEOUT, Pool, io_error};
pub use self::files::{FileOptions, backup_to_file, file_to_backup};
pub use self::rules::reject;
use crate::files::{DirLock, remove_if_exists};

/// The connection that `apply` and `migrate` receive.
pub type Transaction = Connection;
/// The read-only connection that a read receives.
pub type View = Connection;

const DATABASE_FILE: &str = "state.sqlite";
const WAL_FILE: &str = "state.sqlite-wal";
const WAL_INDEX_FILE: &str = "state.sqlite-shm";
/// A write-ahead log above this size is truncated. SQLite itself checkpoints at 4 MiB.
const MAX_WAL_BYTES: u64 = 8 << 20;
/// How long commands wait for the reads that have let that log grow much larger.
const MAX_WAIT_FOR_READS: Duration = Duration::from_secs(1);
/// This many unused pages of 4 KiB are kept for new rows.
const MAX_FREE_PAGES: i64 = 256;
/// How long one round of maintenance may move pages.
const MAX_VACUUM_TIME: Duration = Duration::from_millis(200);

/// The [`Store`] on SQLite.
#[derive(Debug)]
pub struct Sqlite {
    dir: PathBuf,
    /// Replaced by `clear`.
    database: Mutex<Arc<Database>>,
    lock: DirLock,
}

#[derive(Debug)]
struct Database {
    readers: Arc<Pool>,
    writer: Arc<Pool>,
    /// An fsync of this file persists all commits, without blocking the next one. SQLite fsyncs the
    /// database before it overwrites a part of the log.
    wal: File,
    /// The size of the log when commands last waited for reads in vain.
    waited_at_bytes: AtomicU64,
}

impl Database {
    fn open(dir: &Path, lock: &DirLock) -> io::Result<Arc<Self>> {
        let path = dir.join(DATABASE_FILE);
        let readers = Pool::read_only(&path);
        let writer = Pool::writable(&path);
        writer.connect()?.unrestricted(create_internal_tables).map_err(io_error)?;
        lock.sync()?;
        let wal = File::open(dir.join(WAL_FILE))?;
        Ok(Arc::new(Self { readers, writer, wal, waited_at_bytes: AtomicU64::new(0) }))
    }
}

impl Sqlite {
    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.database.lock())
    }

    fn with_writer<T>(&self, f: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> io::Result<T> {
        self.database().writer.connect()?.unrestricted(f).map_err(io_error)
    }

    /// Returns `false` if a read outlasts `timeout`.
    fn truncate_wal(&self, timeout: Duration) -> io::Result<bool> {
        self.with_writer(|db| {
            db.busy_timeout(timeout)?;
            let is_busy = pragma(db, "wal_checkpoint(TRUNCATE)");
            // The timeout is restored even if the checkpoint has failed.
            db.busy_timeout(BUSY_TIMEOUT)?;
            Ok(is_busy? == 0)
        })
    }

    /// Overlapping reads keep SQLite from ever restarting its log, but none starts during this
    /// call. Returns whether the log is small afterwards.
    fn truncate_large_wal(&self) -> io::Result<bool> {
        let Database { wal, waited_at_bytes, .. } = &*self.database();
        let bytes = wal.metadata()?.len();
        let must_wait = bytes / 2 > waited_at_bytes.load(Ordering::Relaxed).max(2 * MAX_WAL_BYTES);
        let timeout = if must_wait { MAX_WAIT_FOR_READS } else { BUSY_TIMEOUT };
        let is_small = bytes <= MAX_WAL_BYTES || self.truncate_wal(timeout)?;
        if is_small {
            waited_at_bytes.store(0, Ordering::Relaxed);
        } else if must_wait {
            waited_at_bytes.store(bytes, Ordering::Relaxed);
        }
        Ok(is_small)
    }
}

impl Store for Sqlite {
    type Transaction = Transaction;
    type View = View;

    fn open(location: &Location) -> io::Result<Self> {
        let dir = location.dir()?;
        let lock = DirLock::acquire(&dir)?;
        Ok(Self { database: Mutex::new(Database::open(&dir, &lock)?), dir, lock })
    }

    fn begin(&self) -> io::Result<Transaction> {
        let db = self.database().writer.connect()?;
        db.control("BEGIN IMMEDIATE").map_err(io_error)?;
        Ok(db)
    }

    fn commit(&self, db: Transaction, metadata: &MetadataChange) -> io::Result<()> {
        db.check_not_rolled_back().map_err(io_error)?;
        let result = db.unrestricted(|db| write_metadata(db, metadata));
        let result = result.and_then(|()| db.control("COMMIT")).map_err(io_error);
        drop(db);
        if result.is_err() {
            // Release the space that the failed transaction has taken.
            drop(self.truncate_wal(BUSY_TIMEOUT));
        }
        result
    }

    fn metadata(&self, min_key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let sql = "SELECT key, value FROM jraft_metadata WHERE key >= ?1 ORDER BY key LIMIT 1";
        let entry = |row: &rusqlite::Row<'_>| Ok((i64::cast_unsigned(row.get(0)?), row.get(1)?));
        self.with_writer(|db| db.query_row(sql, [min_key.cast_signed()], entry).optional())
    }

    fn view(&self) -> io::Result<View> {
        let db = self.database().readers.connect()?;
        db.control("BEGIN").map_err(io_error)?;
        // SQLite chooses the state at the first read, not at `BEGIN`.
        db.query_row("SELECT 1 FROM sqlite_schema", [], |_| Ok(())).map_err(io_error)?;
        Ok(db)
    }

    fn sync(&self) -> io::Result<()> {
        self.database().wal.sync_data().map_err(io::Error::other)
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        dump::export(view, output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        // The import changes settings, so it does not use the application's connection.
        let db = Pool::writable(&self.dir.join(DATABASE_FILE)).connect()?;
        db.unrestricted(|db| dump::import(db, input))
    }

    /// Deletes the files, which open views can continue to read.
    fn clear(&self) -> io::Result<()> {
        // SQLite discards a log without its database, but the reverse could be a corrupt state.
        remove_if_exists(&self.dir.join(DATABASE_FILE))?;
        self.lock.sync()?;
        remove_if_exists(&self.dir.join(WAL_FILE))?;
        remove_if_exists(&self.dir.join(WAL_INDEX_FILE))?;
        self.lock.sync()?;

        // The new files may need the space of the old ones.
        let old = self.database();
        old.readers.close_idle();
        old.writer.close_idle();
        let new = Database::open(&self.dir, &self.lock)?;
        *self.database.lock() = new;
        Ok(())
    }

    fn maintain(&self) -> io::Result<()> {
        if !self.truncate_large_wal()? {
            return Ok(());
        }
        let deadline = Instant::now() + MAX_VACUUM_TIME;
        let file_bytes = self.dir.join(DATABASE_FILE).metadata()?.len().cast_signed();
        self.with_writer(|db| {
            while pragma(db, "freelist_count")? > MAX_FREE_PAGES && Instant::now() < deadline {
                db.pragma(None, "incremental_vacuum", MAX_FREE_PAGES, |_| Ok(()))?;
            }
            // Only a checkpoint truncates the file.
            if pragma(db, "page_count")? * pragma(db, "page_size")? < file_bytes {
                pragma(db, "wal_checkpoint")?;
            }
            Ok(())
        })
    }

    fn before_entry(&self, db: &Transaction) -> io::Result<()> {
        // Only a statement can set these two values without unsafe code.
        if db.last_insert_rowid() == -1 && db.changes() == 1 {
            return Ok(());
        }
        db.check_not_rolled_back().map_err(io_error)?;
        db.control("REPLACE INTO jraft_metadata VALUES(-1, NULL)").map_err(io_error)
    }

    fn run_migration(
        &self,
        db: &Transaction,
        migration: &dyn Fn() -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        // Unlike the pragma, this works within a transaction.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
        let result = migration();
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        result?;
        check_migration(db)
    }

    fn check_conversion(&self, db: &Transaction) -> io::Result<()> {
        let Some(table) = dump::table_with_implicit_row_ids(db).map_err(io_error)? else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "the rows of table {table} would get other row IDs on each member: declare it WITHOUT \
             ROWID, or give it an INTEGER PRIMARY KEY whose values come from the state"
        )))
    }
}

fn create_internal_tables(db: &Connection) -> rusqlite::Result<()> {
    // Table `t` leaves the table `sqlite_sequence`, which an export always includes.
    let sql = "BEGIN; CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE t;
               CREATE TABLE jraft_metadata(key INTEGER PRIMARY KEY, value BLOB); COMMIT";
    if db.table_exists(None, "jraft_metadata")? { Ok(()) } else { db.execute_batch(sql) }
}

fn write_metadata(db: &Connection, change: &MetadataChange) -> rusqlite::Result<()> {
    if !change.delete.is_empty() {
        let keys = [change.delete.start, change.delete.end - 1].map(u64::cast_signed);
        db.execute("DELETE FROM jraft_metadata WHERE key BETWEEN ?1 AND ?2", keys)?;
    }
    for (key, value) in &change.put {
        db.execute("REPLACE INTO jraft_metadata VALUES(?1, ?2)", (key.cast_signed(), value))?;
    }
    Ok(())
}

/// Returns the first column of a pragma. Bypasses the statement cache, in which the application
/// would find the statement already authorized.
fn pragma(db: &rusqlite::Connection, name: &str) -> rusqlite::Result<i64> {
    db.query_row(&format!("PRAGMA {name}"), [], |row| row.get(0))
}

/// Checks the existing rows, and the clauses of the schema that the authorizer does not see.
fn check_migration(db: &Connection) -> Result<(), ApplyError> {
    for sql in dump::strings(db, "SELECT upper(sql) FROM sqlite_schema WHERE sql NOT NULL", [])? {
        if let Some(clause) = refused_clause(&sql) {
            return Err(format!("not allowed in a replicated database: {clause} in {sql}").into());
        }
    }
    dump::check_virtual_columns(db)?;
    match dump::strings(db, "SELECT * FROM pragma_foreign_key_check LIMIT 1", [])?.pop() {
        Some(table) => Err(format!("a row of table {table} violates a foreign key").into()),
        None => Ok(()),
    }
}

/// Returns the first clause whose effect depends on which commands share a transaction. `sql` must
/// be in upper case.
fn refused_clause(sql: &str) -> Option<String> {
    let is_separator = |symbol: char| symbol.is_whitespace() || "(),".contains(symbol);
    let words: Vec<_> = sql.split(is_separator).filter(|word| !word.is_empty()).collect();
    for pair in words.windows(2) {
        if let ["INITIALLY", "DEFERRED"] | ["CONFLICT" | "RAISE" | "OR", "ROLLBACK"] = pair {
            return Some(pair.join(" "));
        }
    }
    None
}
