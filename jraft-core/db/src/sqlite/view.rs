//! The views that reads receive: their connections, their interruption, and what they find corrupt.

use std::io::{self, Write};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use jraft_core::store::Interrupt;
use jraft_sqlite_vfs::check_pages_of;
use parking_lot::Mutex;
use rusqlite::{CachedStatement, Connection, Params, Result, Row};

use super::connection::Connector;
use super::errors::{corruption, io_error, is_corruption};
use super::integrity::Integrity;
use super::limits::{ValueLimit, lift_value_limit};
use super::profile::Profile;
use super::rules::Rules;
use super::{sql, virtual_tables};

/// The number of unused connections that outlast a round of maintenance.
const KEPT_CONNECTIONS: usize = 4;
/// How many instructions SQLite executes between two checks for an interrupt. No query is shorter,
/// so all later ones fail too. `sqlite3_interrupt` would end only the running ones.
const INTERRUPT_CHECK_INTERVAL: i32 = 4;

/// The read-only connection that a read receives. It dereferences to [`rusqlite::Connection`].
///
/// The methods here behave like those of rusqlite, but cache their statements, and explain why one
/// is [refused](super#statements-that-are-refused).
///
/// All queries fail with "interrupted" once the caller has left, or the read has kept the
/// [write-ahead log](super#resources) large for too long. In the second case, the read
/// itself then fails with that reason.
#[derive(Debug)]
pub struct View {
    /// `None` only in the destructor.
    reader: Option<Reader>,
    read: Arc<Read>,
    /// Lives as long as the handler that checks for an interrupt. With an older rusqlite, a read
    /// can replace that.
    handler: Weak<Arc<Read>>,
    readers: Weak<Readers>,
}

#[derive(Debug)]
struct Reader {
    db: Connection,
    rules: Arc<Rules>,
    value_limit: Arc<ValueLimit>,
    profile: Profile,
}

/// The state of one view that other threads change. The connection's next view gets a new one.
#[derive(Debug, Default)]
struct Read {
    is_interrupted: AtomicBool,
    /// Whether the application reads the view. Otherwise it is that of an export.
    is_interruptible: AtomicBool,
    /// Whether an earlier round of maintenance has found the read running.
    is_old: AtomicBool,
    /// Whether the store has interrupted the read, as opposed to its caller.
    is_too_old: AtomicBool,
    /// Whether the interrupt has failed a query.
    has_failed: AtomicBool,
}

impl Read {
    /// Returns whether the running query must fail.
    fn check_interrupt(&self) -> bool {
        let is_interrupted = self.is_interrupted.load(Ordering::Relaxed);
        if is_interrupted {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        is_interrupted
    }

    fn is_interruptible(&self) -> bool {
        self.is_interruptible.load(Ordering::Relaxed)
    }
}

#[allow(clippy::missing_errors_doc, reason = "the errors are those of rusqlite")]
impl View {
    /// Prepares one statement.
    pub fn prepare(&self, sql: &str) -> Result<CachedStatement<'_>> {
        let Reader { db, rules, value_limit, .. } = self.reader();
        value_limit.check_statement(sql)?;
        rules.take_refusal();
        db.prepare_cached(sql::trim_start(sql)).map_err(|error| rules.explain(error))
    }

    /// Runs one statement, and converts its first row.
    pub fn query_row<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<T>
    where
        P: Params,
        F: FnOnce(&Row<'_>) -> Result<T>,
    {
        self.prepare(sql)?.query_row(params, convert)
    }
}

impl View {
    /// Makes this view interruptible, and limits its values. Neither applies to that of an export.
    pub(super) fn start_read(&self) -> Interrupt {
        self.reader().value_limit.apply(self);
        self.reader().profile.start_call();
        self.read.is_interruptible.store(true, Ordering::Relaxed);
        let read = Arc::clone(&self.read);
        Box::new(move || read.is_interrupted.store(true, Ordering::Relaxed))
    }

    /// Fails if a query has met a bad page, or if the store has interrupted one. SQLite's own error
    /// does not say why.
    pub(super) fn end_read(&self) -> io::Result<()> {
        self.unless_bad_page(Ok(()))?;
        let Read { is_too_old, has_failed, .. } = &*self.read;
        if is_too_old.load(Ordering::Relaxed) && has_failed.load(Ordering::Relaxed) {
            let message = "the read was interrupted, because it kept the write-ahead log large for \
                           too long; divide it into shorter reads";
            return Err(io::Error::new(io::ErrorKind::Interrupted, message));
        }
        Ok(())
    }

    /// Returns whether the last read has left the connection as it found it.
    pub(super) fn is_reusable(&self) -> bool {
        !self.read.is_interrupted.load(Ordering::Relaxed)
            && self.handler.strong_count() > 0
            && !self.is_autocommit()
            && !self.is_busy()
            && check_pages_of(self).is_ok()
    }

    pub(super) fn slowest_statement(&self) -> Option<String> {
        self.reader().profile.slowest_statement()
    }

    /// Checks the current state of the database, unless that is closed. See [`Integrity::verify`].
    pub(super) fn verify(&self) -> io::Result<()> {
        let Some(readers) = self.readers.upgrade() else { return Ok(()) };
        readers.check_not_corrupt()?;
        readers.integrity.verify().inspect_err(|error| readers.remember_corruption(error))
    }

    pub(super) fn export_for_hash(&self, output: &mut dyn Write) -> io::Result<()> {
        let Reader { db, rules, .. } = self.reader();
        self.unless_bad_page(rules.suspended(|| virtual_tables::export_for_hash(db, output)))
    }

    /// Returns `result`, unless a query of this view has met a bad page.
    pub(super) fn unless_bad_page(&self, result: io::Result<()>) -> io::Result<()> {
        check_pages_of(self).and(result)
    }

    /// Adds what the store knows about the cause of an error of a query.
    pub(super) fn explain(&self, error: rusqlite::Error) -> rusqlite::Error {
        self.reader().value_limit.explain(error)
    }

    const fn reader(&self) -> &Reader {
        self.reader.as_ref().expect("only the destructor takes the connection")
    }
}

impl Deref for View {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.reader().db
    }
}

impl Drop for View {
    fn drop(&mut self) {
        // SQLite may have ignored a bad page, and kept what it has loaded without it.
        if let Some(reader) = self.reader.take()
            && check_pages_of(&reader.db).is_ok()
            && let Some(readers) = self.readers.upgrade()
            && let Err(error) = readers.give_back(reader)
            && let Err(error) = readers.integrity.explain(io_error(error))
        {
            readers.remember_corruption(&error);
        }
    }
}

/// Opens the views of one database file, and keeps their connections for reuse.
#[derive(Debug)]
pub(super) struct Readers {
    connector: Connector,
    pub(super) integrity: Integrity,
    idle: Mutex<Vec<Reader>>,
    /// The open views, which the library limits in number.
    reads: Mutex<Vec<Weak<Read>>>,
    /// The first malformed page that a view has found. The VFS records the bad ones.
    corruption: OnceLock<String>,
}

#[allow(unused_mut, reason = "only newer versions of rusqlite need it")]
impl Readers {
    pub(super) fn new(connector: Connector) -> Arc<Self> {
        Arc::new(Self {
            integrity: Integrity::new(connector.clone()),
            connector,
            idle: Mutex::default(),
            reads: Mutex::default(),
            corruption: OnceLock::new(),
        })
    }

    pub(super) fn view(self: &Arc<Self>) -> io::Result<View> {
        let read = Arc::new(Read::default());
        let checked_read = Arc::new(Arc::clone(&read));
        let handler = Arc::downgrade(&checked_read);
        let reader = self
            .begin(move || checked_read.check_interrupt())
            .map_err(|error| self.connector.io_error(error));
        let reader = reader.inspect_err(|error| self.remember_corruption(error))?;
        let mut reads = self.reads.lock();
        reads.retain(|read| read.strong_count() > 0);
        reads.push(Arc::downgrade(&read));
        drop(reads);
        Ok(View { reader: Some(reader), read, handler, readers: Arc::downgrade(self) })
    }

    /// Fails if any connection has met a bad page, or a view a malformed one.
    pub(super) fn check_not_corrupt(&self) -> io::Result<()> {
        self.connector.vfs.check_pages()?;
        match self.corruption.get() {
            Some(message) => Err(corruption(message)),
            None => Ok(()),
        }
    }

    pub(super) fn has_open_export(&self) -> bool {
        let reads = self.reads.lock();
        reads.iter().filter_map(Weak::upgrade).any(|read| !read.is_interruptible())
    }

    /// Interrupts the reads that were already running at the previous call. Returns whether one
    /// is still running although it had been interrupted before.
    pub(super) fn interrupt_old_reads(&self) -> bool {
        let reads = self.reads.lock();
        let mut is_any_stuck = false;
        for read in reads.iter().filter_map(Weak::upgrade).filter(|read| read.is_interruptible()) {
            if read.is_old.swap(true, Ordering::Relaxed) {
                read.is_too_old.store(true, Ordering::Relaxed);
                is_any_stuck |= read.is_interrupted.swap(true, Ordering::Relaxed);
            }
        }
        is_any_stuck
    }

    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    /// Closes the connections that a burst of reads has left. Opening one parses the schema.
    pub(super) fn close_surplus(&self) {
        let mut idle = self.idle.lock();
        let count = idle.len().saturating_sub(KEPT_CONNECTIONS);
        let surplus: Vec<_> = idle.drain(..count).collect();
        drop(idle);
        drop(surplus);
    }

    fn begin(&self, must_interrupt: impl FnMut() -> bool + Send + 'static) -> Result<Reader> {
        let idle = self.idle.lock().pop();
        let mut reader = match idle {
            Some(reader) => reader,
            None => {
                let mut db = self.connector.read_only()?;
                let value_limit = Arc::clone(&self.connector.value_limit);
                let profile = Profile::install(&mut db)?;
                Reader { rules: Rules::install(&mut db)?, db, value_limit, profile }
            }
        };
        lift_value_limit(&reader.db);
        reader.rules.control(&reader.db, "BEGIN")?;
        // SQLite chooses the state at the first read, not at `BEGIN`.
        reader.db.prepare_cached("SELECT 1 FROM sqlite_schema")?.exists([])?;
        reader.db.progress_handler(INTERRUPT_CHECK_INTERVAL, Some(must_interrupt))?;
        Ok(reader)
    }

    fn give_back(&self, mut reader: Reader) -> Result<()> {
        reader.db.progress_handler(0, None::<fn() -> bool>)?;
        // The store does not see the errors of the application's queries. But unlike `ROLLBACK`,
        // this statement fails if any query of the transaction has found corruption.
        reader.rules.control(&reader.db, "COMMIT")?;
        if !reader.db.is_busy() {
            self.idle.lock().push(reader);
        }
        Ok(())
    }

    fn remember_corruption(&self, error: &io::Error) {
        if is_corruption(error) {
            self.corruption.get_or_init(|| error.to_string());
        }
    }
}
