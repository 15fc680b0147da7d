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
//! seeded from its log entry. Both work in defaults and triggers too.
//!
//! As in plain SQLite, the numbers come from ChaCha20, so `randomblob(16)` can be a session token.
//! Each call has its own random key of 128 bits, which the log stores. The numbers are predictable
//! until the group has reached protocol version 3, and in the conversion of a backup from before.
//!
//! # Fencing tokens
//!
//! In a [`Transaction`], `jraft_fencing_token()` is the
//! [fencing token](jraft_core::LogId::fencing_token) of the log entry, also in a default or a
//! trigger. Unlike a row ID, it does not repeat after a restore, so use it in each ID that another
//! system stores. All rows of one entry get the same token. It needs protocol version 3.
//!
//! # Statements that are refused
//!
//! Every member must compute the same result, so these fail in a [`Transaction`]:
//!
//! - `total_changes()`, `fts5_locale()`, the functions that describe the build of SQLite, and those
//!   that SQLite 3.51 lacks, such as `json_array_insert()`.
//! - The local time zone, if the statement writes.
//! - `'now'` as the argument of a date function that an index or a generated column also calls, if
//!   the statement inserts or updates rows. Pass `CURRENT_TIMESTAMP` instead.
//! - `ATTACH`, and virtual tables other than those of [FTS5 and
//!   R*Tree](#full-text-search-and-rtree).
//! - Some of the application's own [functions and collations](#functions-and-collations).
//! - A pointer as a [parameter](#parameters) of a statement that writes.
//! - The row ID 2⁶³ − 1, after which SQLite chooses row IDs at random.
//! - Outside of a migration: `BEGIN`, `COMMIT`, `ROLLBACK` and `SAVEPOINT` (use
//!   [`Transaction::savepoint`]), `VACUUM`, temporary objects, and every `PRAGMA` that changes
//!   something or describes the file.
//!
//! A [`View`] cannot write either, but may use all functions. It gets the system's time.
//!
//! # Functions and collations
//!
//! The application can add these with [`Sqlite::open_with`]. A [`View`] may use all of them. In a
//! [`Transaction`], two rules apply:
//!
//! - A function must be registered with `SQLITE_DETERMINISTIC`. Compute any other value in Rust,
//!   and pass it as a parameter.
//! - A command may write only with those that existed at the last migration, because only then are
//!   all members known to have them. To add one, raise `VERSION`, even if the schema stays the
//!   same. Use it once `context.version` has reached that version.
//!
//! # Statistics
//!
//! `ANALYZE` works in a migration, in a command and in `jraft-admin sql --write`. The leader
//! computes `sqlite_stat1`, and the log carries its rows, so all members choose the same plans.
//! Statistics are part of snapshots, backups and the hash check. There is no `sqlite_stat4`.
//!
//! # Full-text search and R*Tree
//!
//! The modules `fts5`, `fts5vocab`, `rtree` and `rtree_i32` are supported. Their indexes are
//! replicated exactly, and only they may write to the tables that store them. FTS5 stores a segment
//! for each statement, as it does outside of a transaction, so index many rows with one statement.
//!
//! Members with different versions of SQLite build different bytes from the same writes. The hash
//! check therefore compares the words and positions in a full-text index, and the IDs and auxiliary
//! columns in an R*Tree. It omits the coordinates, which those versions also round differently.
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
//! | `VACUUM`, and pragmas for tuning, such as `journal_mode` or `optimize` | none |
//!
//! # Change feed
//!
//! The module [`feed`] records the changed rows of tables, for a consumer that follows them.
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
//! No check can enforce these. The first two matter only while members run different releases.
//!
//! - Before you upgrade SQLite, use `ORDER BY` wherever the order of rows affects a write, because
//!   the new version may choose another plan. Use its new syntax only once all members have it.
//! - Do not change what a function or a collation returns. Add one with another name instead.
//!   Nor may one replace a built-in collation, or be named in the schema before it exists.
//! - Do not write the row IDs or page numbers of `sqlite_schema`, which a snapshot changes.
//!
//! # Replays that differ
//!
//! A member halts, and names the statement, if a write fails only there or changes other rows than
//! on the leader. It also compares a digest of the stored values, wherever those can differ:
//!
//! - in a statement that can call one of the application's functions or collations, also through a
//!   trigger, a view, a default, a generated column, a constraint or an index;
//! - in every statement, while the members have different versions of SQLite.
//!
//! Such a statement reads its rows once more. In both cases, each write to a table `WITHOUT ROWID`
//! also runs a small trigger, which reports its keys.
//!
//! Only the periodic hash check detects other words in a full-text index that stores no text, or
//! that `REPLACE` has deleted other rows because a unique index compares differently.
//!
//! # Limits
//!
//! A statement that exceeds one of these fails at once, in a [`Transaction`] and in a [`View`]:
//!
//! | what | limit |
//! | - | - |
//! | a string, a blob or a row, also an intermediate one | 64 MiB |
//! | a statement | 64 MiB, and 1,000,000 tokens, such as names, literals and commas |
//! | the nesting of expressions, of subqueries and views, and of triggers | 1,000 levels each |
//! | the terms of a `UNION` | 500 |
//! | the columns of a table or a result | 2,000 |
//! | the parameters of a statement | 32,766 |
//! | a pattern of `LIKE` or `GLOB` | 50,000 bytes |
//!
//! The 64 MiB rise to twice the size of the largest log entry that the options allow, and of the
//! largest row in a snapshot or an older database. A value that is stored therefore stays readable.
//!
//! These limits do not bound their product. A query with many columns of 64 MiB, or with a chain of
//! subqueries that each repeat a column of the previous one, can still exhaust the memory or the
//! stack. Do not run SQL from untrusted users.
//!
//! # Resources
//!
//! A transaction needs twice as much free disk space as the pages that it changes or adds, and
//! little memory. A command or a migration fails if the leader lacks that space. **Change or delete
//! a large table in several commands:** another member on which a command does not fit serves
//! nothing until it gets more space. SQLite's temporary files, with which it sorts rows and undoes
//! statements, are in the directory of the database.
//!
//! Pages without rows return to the file system within seconds. While space is low, the store also
//! packs the rows of partly empty pages. To pack an index, run `REINDEX` in a command.
//!
//! SQLite's write-ahead log grows for as long as some read is running. At 32 MiB, and whenever it
//! has doubled, commands wait for up to a second so that the reads can end. Once it is also larger
//! than the database, or exceeds 8 MiB while space is low, reads that last for more than two
//! seconds are interrupted. The space returns when their closures do. A group holds six open
//! files, and two for each concurrent read.
//!
//! In a [`Transaction`], query plans do not depend on the values of parameters. `LIKE ?1` therefore
//! uses no index, and a partial index needs its condition as a literal.
//!
//! # Corruption
//!
//! A failed fsync stops the member. When it starts again, it writes the affected pages again.
//!
//! Every page has a checksum, in the database and in its write-ahead log. A bad page fails the
//! read, the command or the backup that meets it, even if the application ignores the error. The
//! periodic hash check reads all pages that are in use. If another member is intact, the corrupt
//! one is repaired from it. Otherwise, nothing is deleted, and the other pages stay available.
//!
//! Other programs, such as `sqlite3`, can read the file of a stopped member. The pages that they
//! write have no checksums, and count as corrupt.
//!
//! A database from before the checksums is converted when its member starts, and keeps its row IDs.
//! That needs space for a copy. Without it, the member serves, and its status says that the
//! database is unprotected.
//!
//! An index that does not match its table is *stale*. A change to a function or a collation can
//! cause that on all members at once, so it is not treated as corruption. Statements that use the
//! index may miss rows, and one that notices fails. Its error and the status name the index, as
//! does each hash check. `REINDEX` repairs it. A member that meets a stale index in a replay
//! rebuilds it by itself, but one that gets another result from an intact index halts.
//!
//! # Versions of SQLite
//!
//! This crate accepts rusqlite 0.38 to 0.44, which bundle SQLite 3.51 to 3.55, so that Cargo can
//! choose a version that other crates accept too. Use the re-export [`rusqlite`] to get the same
//! one. `jraft-admin status` shows the version of SQLite on each member.
//!
//! The first start with another version rebuilds the partial indexes and those on computed values.

mod bindable;
mod compaction;
mod connection;
mod conversion;
mod database;
mod directory;
mod divergence;
mod dump;
mod errors;
mod extensions;
mod failing_writes;
pub mod feed;
mod files;
mod functions;
mod header_table;
mod integrity;
mod limits;
mod operator;
mod parameters;
mod prepare;
mod profile;
mod query;
mod random;
mod recorder;
mod recording;
mod retained;
mod rules;
mod schema;
mod sql;
mod statement;
mod statistics;
mod transaction;
mod view;
mod virtual_tables;
mod wal_file;
mod writer;

use std::fmt;
use std::io::{self, BufRead, Write};
use std::sync::Arc;

use jraft_core::ApplyError;
use jraft_core::admin::SqlResult;
use jraft_core::store::{Call, Interrupt, Location, Recording, Store};
use parking_lot::Mutex;
pub use rusqlite;

use self::connection::BUSY_TIMEOUT;
use self::database::Database;
pub(crate) use self::directory::DATABASE_FILE;
use self::directory::{Directory, Replacement};
use self::divergence::reserve_kind;
use self::errors::{corruption, is_corruption, retry_if_transient};
pub use self::files::{FileOptions, backup_to_file, file_to_backup};
pub use self::query::Query;
use self::recording::OtherValues;
pub(crate) use self::recording::describe;
pub use self::statement::{MappedRows, Rows, Statement};
pub use self::transaction::Transaction;
pub use self::view::View;

/// The [`Store`] on SQLite.
pub struct Sqlite {
    location: Location,
    state: Mutex<State>,
    /// Why the database has no checksums, if its conversion has failed.
    conversion_failure: Mutex<Option<String>>,
    /// Dropped last, because it has the lock.
    directory: Directory,
}

#[derive(Clone, Debug)]
enum State {
    Open(Arc<Database>),
    /// The files are too corrupt to be opened, as this message describes.
    Corrupt(String),
    /// A replacement of the files has begun, and has yet to succeed.
    Closed,
}

impl Sqlite {
    /// Opens the store like [`Store::open`], and calls `prepare` on each connection that it opens.
    ///
    /// Call this from [`StoredApp::open`](jraft_core::StoredApp::open) to add SQL functions or
    /// collations, which must follow [some rules](self#functions-and-collations). Commands, reads,
    /// repairs and restores all get them. `prepare` cannot write. The store ignores or
    /// overrides its pragmas for the journal, fsyncs, checkpoints, locking, memory mapping,
    /// vacuuming, `optimize` and `foreign_keys`.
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
    /// Fails if `prepare` does, sets `case_sensitive_like` or selects an encoding other than UTF-8,
    /// if the database is in use, if its file was not created by this store, or if the
    /// program has linked an SQLite before 3.51.
    pub fn open_with(
        location: &Location,
        prepare: impl Fn(&rusqlite::Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let directory = Directory::lock(location, Arc::new(prepare))?;
        let state = match directory.open_database() {
            Err(error) if is_corruption(&error) => State::Corrupt(error.to_string()),
            result => State::Open(result?),
        };
        Ok(Self {
            location: location.clone(),
            state: Mutex::new(state),
            conversion_failure: Mutex::default(),
            directory,
        })
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        match &*self.state.lock() {
            State::Open(database) => Ok(Arc::clone(database)),
            State::Corrupt(description) => Err(corruption(description)),
            State::Closed => {
                Err(io::Error::new(io::ErrorKind::ResourceBusy, "the database is being replaced"))
            }
        }
    }

    /// Deletes the database. Open views continue to read it.
    fn delete_database(&self) -> io::Result<()> {
        let database = self.database().ok();
        // The new files may need the space and the file descriptors of the old ones.
        database.iter().for_each(|database| database.close_idle());
        // A log without its database is discarded, but the reverse could be a corrupt state.
        self.directory.delete_database()?;
        self.close();
        self.directory.delete_wal()
    }

    fn close(&self) {
        let previous = std::mem::replace(&mut *self.state.lock(), State::Closed);
        if let State::Open(database) = previous {
            database.close_idle();
            database.wal.close();
        }
    }

    fn open_in_place_of_closed(&self, database: io::Result<Arc<Database>>) -> io::Result<()> {
        *self.state.lock() = State::Open(database?);
        Ok(())
    }

    /// Builds a copy with checksums, and empties the log so that the copy can take over.
    fn prepare_conversion(&self, database: &Database) -> io::Result<Replacement> {
        let copy = conversion::copy(database, &self.directory, &self.location)?;
        database.readers.close_idle();
        if !database.truncate_wal(BUSY_TIMEOUT)? {
            return Err(io::Error::other("another program is reading the database"));
        }
        Ok(copy)
    }
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        if let State::Open(database) = self.state.get_mut() {
            database.empty_wal_if_written();
        }
    }
}

impl fmt::Debug for Sqlite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sqlite({})", self.directory.path().display())
    }
}

impl Sqlite {
    fn replay_with(
        &self,
        transaction: &Transaction,
        writes: &[u8],
        other_values: OtherValues,
    ) -> io::Result<()> {
        let writer = transaction.writer();
        let result = writer.unless_bad_page(writer.replay(writes, other_values));
        let Err(error) = result else { return Ok(()) };
        let error = self.database()?.on_failed_replay(transaction, error);
        Err(retry_if_transient(reserve_kind(error)))
    }
}

impl Store for Sqlite {
    type Transaction = Transaction;
    type View = View;

    fn open(location: &Location) -> io::Result<Self> {
        Self::open_with(location, |_| Ok(()))
    }

    fn upgrade(&self, log: &slog::Logger) -> io::Result<()> {
        let database = self.database()?;
        if database.has_checksums() {
            return Ok(());
        }
        slog::info!(log, "adding checksums to the database"; "bytes" => self.directory.size());
        let copy = match self.prepare_conversion(&database) {
            Ok(copy) => copy,
            Err(error) => {
                *self.conversion_failure.lock() = Some(error.to_string());
                return Ok(());
            }
        };
        drop(database);
        self.close();
        let database = self.directory.replace(copy).or_else(|error| {
            *self.conversion_failure.lock() = Some(error.to_string());
            self.directory.open_database()
        });
        self.open_in_place_of_closed(database)
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.database()?.begin_with_retained().map_err(reserve_kind).map_err(retry_if_transient)
    }

    fn record(
        &self,
        transaction: &Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        let database = self.database()?;
        let result = transaction.record(call, run).and_then(|recording| {
            database.check_room_to_commit(transaction, &recording, &self.location)?;
            Ok(recording)
        });
        if matches!(result, Err(_) | Ok(Recording::Aborted(_) | Recording::Paused(_))) {
            // If this fails, the next maintenance frees the space.
            drop(database.abort(transaction));
        }
        // The next leader would meet a stale index too, so that fails only this call.
        let result = result.or_else(|error| {
            let message = database.readers.integrity.explain(error)?;
            Ok(Recording::Aborted(ApplyError::new(message)))
        });
        result.map_err(retry_if_transient)
    }

    fn replay(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        self.replay_with(transaction, writes, OtherValues::Fail)
    }

    fn replay_as_reference(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        self.replay_with(transaction, writes, OtherValues::Keep)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        self.database()?
            .commit(transaction, header)
            .map_err(reserve_kind)
            .map_err(retry_if_transient)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        self.database()?.header()
    }

    fn view(&self) -> io::Result<View> {
        self.database()?.readers.view()
    }

    fn sync(&self) -> io::Result<()> {
        // Without an open database, no commit waits for this.
        self.database().map_or_else(|_| self.directory.fsyncs.check(), |database| database.sync())
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        view.unless_bad_page(dump::export(view, output))
    }

    fn export_for_hash(view: &View, output: &mut dyn Write) -> io::Result<()> {
        view.export_for_hash(output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        let mut import = || {
            let fsyncs = self.directory.fsyncs.clone();
            let replacement = self.directory.build(fsyncs, |db| directory::import(db, input))?;
            self.delete_database()?;
            self.open_in_place_of_closed(self.directory.replace(replacement))
        };
        import().map_err(retry_if_transient)
    }

    fn clear(&self) -> io::Result<()> {
        let result = self.delete_database();
        let result =
            result.and_then(|()| self.open_in_place_of_closed(self.directory.open_database()));
        result.map_err(retry_if_transient)
    }

    fn maintain(&self) -> io::Result<()> {
        let is_low_on_space = self.location.disk_space().is_ok_and(|space| space.is_low);
        self.database()?.maintain(is_low_on_space).map_err(retry_if_transient)
    }

    fn start_read(view: &View) -> Interrupt {
        view.start_read()
    }

    fn end_read(view: &View) -> io::Result<()> {
        view.end_read()
    }

    fn is_reusable(view: &View) -> bool {
        view.is_reusable()
    }

    fn slowest_statement(transaction: &Transaction) -> Option<String> {
        transaction.writer().profile.slowest_statement()
    }

    fn slowest_query(view: &View) -> Option<String> {
        view.slowest_statement()
    }

    fn verify(view: &View) -> io::Result<()> {
        view.verify()
    }

    fn size(&self) -> Option<u64> {
        Some(self.directory.size())
    }

    fn engine(&self) -> Option<String> {
        Some(format!("SQLite {}", rusqlite::version()))
    }

    fn problems(&self) -> Vec<String> {
        let Ok(database) = self.database() else { return Vec::new() };
        let mut problems = database.problems();
        if let Some(reason) = self.conversion_failure.lock().as_ref()
            && !database.has_checksums()
        {
            problems.push(format!(
                "the database is unprotected: its pages have no checksums, because its conversion \
                 has failed: {reason}. The next start or repair of this member tries again"
            ));
        }
        problems
    }

    fn query_sql(view: &View, script: &str, result: &mut SqlResult) -> Result<(), ApplyError> {
        operator::query(view, script, result)
    }

    fn write_sql(db: &Transaction, script: &str, result: &mut SqlResult) -> Result<(), ApplyError> {
        operator::write(db, script, result)
    }
}
