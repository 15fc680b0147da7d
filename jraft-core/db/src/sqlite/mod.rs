//! A store on SQLite, with one database per group.
//!
//! The leader runs the application, and records the statements that write, with their parameters.
//! Every member then executes those statements. The application's Rust code may therefore do
//! anything, but **its SQL must be deterministic**.
//!
//! # Time and random numbers
//!
//! In a [`Transaction`], `CURRENT_TIMESTAMP` and `'now'` are the
//! [group time](jraft_core::ApplyContext::time) of the command. `random()` and `randomblob()` are
//! seeded from its log entry. Both work in defaults and triggers too. The numbers are predictable,
//! so generate a secret in Rust, and pass it as a parameter.
//!
//! # Statements that are refused
//!
//! Every member must compute the same result, so these fail in a [`Transaction`]:
//!
//! - The local time zone, `total_changes()`, and the functions that describe the build of SQLite.
//! - `'now'` as the argument of a date function that an index or a generated column also calls, if
//!   the statement writes. Pass `CURRENT_TIMESTAMP` instead.
//! - `ATTACH` and virtual tables.
//! - A pointer as a [parameter](#parameters) of a statement that writes.
//! - The row ID 2⁶³ − 1, after which SQLite chooses row IDs at random.
//! - Outside of a migration: `BEGIN`, `COMMIT`, `ROLLBACK` and `SAVEPOINT` (use
//!   [`Transaction::savepoint`]), `ANALYZE`, `VACUUM`, temporary objects, and every `PRAGMA` that
//!   changes something or describes the file.
//!
//! A [`View`] cannot write either, but may use all functions. It gets the system's time.
//!
//! # Parameters
//!
//! The log carries the exact value of each parameter of a write. It cannot carry a pointer, such as
//! the array that rusqlite passes to `rarray(?1)`. A write with one fails the whole call, but a
//! query may use it if [`Sqlite::open_with`] loads the module. To write with a list of values, pass
//! it as JSON text, such as `[1, 2, 3]`:
//!
//! ```text
//! DELETE FROM users WHERE id NOT IN (SELECT value FROM json_each(?1))
//! ```
//!
//! rusqlite's `ZeroBlob` takes its full length in the log entry. The SQL `zeroblob(?1)` does not.
//!
//! # Migrations
//!
//! Scripts that were written for plain SQLite run with [`Transaction::execute_batch`]:
//!
//! | statement | effect in a migration |
//! | - | - |
//! | `BEGIN`, `COMMIT`, `ROLLBACK`, `SAVEPOINT` | as usual, but the whole migration is atomic, and commits what is still open |
//! | temporary tables, views and triggers | dropped at the end of the migration; `AUTOINCREMENT` is refused |
//! | `PRAGMA user_version`, `application_id` | replicated, and part of a backup |
//! | `PRAGMA foreign_keys`, `defer_foreign_keys`, `legacy_alter_table`, `recursive_triggers`, `ignore_check_constraints` | until the end of the migration |
//! | `VACUUM`, `ANALYZE`, and pragmas for tuning, such as `journal_mode` or `optimize` | none |
//!
//! # Foreign keys
//!
//! Commands enforce them. A deferred key is checked at the end of each command.
//!
//! A migration starts with foreign keys off, which is SQLite's default, so that it can rebuild a
//! table without an `ON DELETE` action. It fails if any row violates a key at its end.
//!
//! # Rules that are not enforced
//!
//! - Use `ORDER BY` wherever the order of rows affects a write. Another version of SQLite may
//!   choose another plan.
//! - Functions and collations from [`Sqlite::open_with`] must be deterministic, and must not change
//!   between releases. Write with a new one only once all members have it, for example by raising
//!   `VERSION` and checking `context.version`.
//! - Do not write the row IDs or page numbers of `sqlite_schema`, which a snapshot changes.
//!
//! A member halts, and names the statement, if a write changes other rows than on the leader. Only
//! the periodic hash check detects other values in the same rows.
//!
//! # Resources
//!
//! A transaction needs as much free disk space as the pages that it changes, and twice as much as
//! those that it adds. A command or a migration fails if the leader lacks that space. **Change or
//! delete a large table in several commands:** another member on which a command does not fit
//! serves nothing until it gets more space. A migration or a restore also needs room for SQLite's
//! temporary files, in `SQLITE_TMPDIR`, `TMPDIR` or `/var/tmp`.
//!
//! Pages without rows return to the file system within seconds. While space is low, the store also
//! packs the rows of partly empty pages. To pack an index, run `REINDEX` in a command.
//!
//! SQLite's write-ahead log grows for as long as some read is running. At 32 MiB, and whenever it
//! has doubled, commands wait for up to a second so that the reads can end. Once it is also larger
//! than the database, or exceeds 8 MiB while space is low, reads that last for more than two
//! seconds are interrupted. The space returns when their closures do. A group holds five open
//! files, and two for each concurrent read.
//!
//! In a [`Transaction`], query plans do not depend on the values of parameters. `LIKE ?1` therefore
//! uses no index, and a partial index needs its condition as a literal.
//!
//! # Corruption
//!
//! A member stops if any read finds a malformed page, or the periodic hash check finds an index
//! that does not match its table. But SQLite's pages have no checksums. Only the hash check detects
//! a changed value, which a snapshot can meanwhile copy to other members. Prefer a file system with
//! checksums.

mod compaction;
mod connection;
mod database;
mod dump;
mod files;
mod functions;
mod parameters;
mod query;
mod recorder;
mod recording;
mod retained;
mod rules;
mod sql;
mod statement;
mod transaction;
mod view;
mod writer;

use std::fs::{self, File};
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use jraft_core::ApplyError;
use jraft_core::store::{Call, Interrupt, Location, Recording, Store};
use parking_lot::Mutex;
pub use rusqlite;

use self::connection::{Connector, io_error, retry_if_transient};
pub(crate) use self::database::DATABASE_FILE;
use self::database::{Database, WAL_FILE, WAL_INDEX_FILE};
pub use self::files::{FileOptions, backup_to_file, file_to_backup};
pub use self::query::Query;
pub use self::statement::{MappedRows, Rows, Statement};
pub use self::transaction::Transaction;
pub use self::view::View;
use crate::files::{DirLock, remove_if_exists};

/// The database that an import builds, until it is complete.
const IMPORT_FILE: &str = "state.sqlite-import";
/// An incomplete import is deleted, so it needs no journal, and writes most pages only once.
const IMPORT_SETTINGS: &str =
    "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -16384";

/// The [`Store`] on SQLite.
#[derive(Debug)]
pub struct Sqlite {
    location: Location,
    connector: Connector,
    /// Replaced by `clear` and `import`.
    database: Mutex<Arc<Database>>,
    lock: DirLock,
}

impl Sqlite {
    /// Opens the store like [`Store::open`], and calls `prepare` on each connection that it opens.
    ///
    /// Call this from [`StoredApp::open`](jraft_core::StoredApp::open) to add SQL functions or
    /// collations. Commands, reads, repairs and restores all get them. `prepare` must not write,
    /// and the store overrides its journal mode and `foreign_keys`.
    ///
    /// ```
    /// use jraft_core::store::Location;
    /// use jraft_db::sqlite::Sqlite;
    /// use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
    ///
    /// fn open(location: &Location) -> std::io::Result<Sqlite> {
    ///     Sqlite::open_with(location, |db| {
    ///         let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    ///         db.create_scalar_function("half", 1, flags, |call| Ok(call.get::<i64>(0)? / 2))
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails if `prepare` does or selects an encoding other than UTF-8, if the database is corrupt
    /// or in use, or if its file was not created by this store.
    pub fn open_with(
        location: &Location,
        prepare: impl Fn(&rusqlite::Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let dir = location.dir()?;
        let lock = DirLock::acquire(&dir)?;
        let connector = Connector::new(dir.join(DATABASE_FILE), Arc::new(prepare));
        let database = Mutex::new(Database::open(&connector)?);
        remove_if_exists(&dir.join(IMPORT_FILE))?;
        lock.sync()?;
        Ok(Self { location: location.clone(), connector, database, lock })
    }

    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.database.lock())
    }

    /// Deletes the files, which open views can continue to read. Then opens the database in the
    /// file `replacement`, or else an empty one.
    fn replace_database(&self, replacement: Option<&Path>) -> io::Result<()> {
        let path = self.connector.path();
        // SQLite discards a log without its database, but the reverse could be a corrupt state.
        remove_if_exists(path)?;
        self.lock.sync()?;
        remove_if_exists(&path.with_file_name(WAL_FILE))?;
        remove_if_exists(&path.with_file_name(WAL_INDEX_FILE))?;
        self.lock.sync()?;

        // The new files may need the space and the file descriptors of the old ones.
        self.database().close_idle();
        if let Some(replacement) = replacement {
            fs::rename(replacement, path)?;
        }
        let database = Database::open(&self.connector)?;
        self.lock.sync()?;
        *self.database.lock() = database;
        Ok(())
    }
}

impl Store for Sqlite {
    type Transaction = Transaction;
    type View = View;

    fn open(location: &Location) -> io::Result<Self> {
        Self::open_with(location, |_| Ok(()))
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.database().begin_with_retained().map_err(retry_if_transient)
    }

    fn record(
        &self,
        transaction: &Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        let database = self.database();
        let result = transaction.record(call, run).and_then(|recording| {
            database.check_room_to_commit(transaction, &recording, &self.location)?;
            Ok(recording)
        });
        if matches!(result, Err(_) | Ok(Recording::Aborted(_))) {
            // If this fails, the next maintenance frees the space.
            drop(database.abort(transaction));
        }
        result.map_err(retry_if_transient)
    }

    fn replay(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        transaction.writer().replay(writes).map_err(retry_if_transient)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        self.database().commit(transaction, header).map_err(retry_if_transient)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        self.database().header()
    }

    fn view(&self) -> io::Result<View> {
        self.database().readers.view()
    }

    fn sync(&self) -> io::Result<()> {
        self.database().sync()
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        dump::export(view, output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        let file = self.connector.for_file(IMPORT_FILE);
        let result =
            build_database(&file, input).and_then(|()| self.replace_database(Some(file.path())));
        // After a failure, a retry needs the space.
        let removal = remove_if_exists(file.path());
        result.and(removal).map_err(retry_if_transient)
    }

    fn clear(&self) -> io::Result<()> {
        self.replace_database(None).map_err(retry_if_transient)
    }

    fn maintain(&self) -> io::Result<()> {
        let is_low_on_space = self.location.disk_space().is_ok_and(|space| space.is_low);
        self.database().maintain(is_low_on_space).map_err(retry_if_transient)
    }

    fn start_read(view: &View) -> Interrupt {
        view.start_read()
    }

    fn verify(view: &View) -> io::Result<()> {
        view.verify()
    }
}

/// Writes the export in `input` into a new, durable database file.
fn build_database(file: &Connector, input: &mut dyn BufRead) -> io::Result<()> {
    remove_if_exists(file.path())?;
    let db = file.writable().map_err(io_error)?;
    db.execute_batch(IMPORT_SETTINGS).map_err(io_error)?;
    writer::create_internal_tables(&db).map_err(io_error)?;
    dump::import(&db, input)?;
    drop(db);
    File::open(file.path())?.sync_all()
}
