//! The transaction through which the application writes.

use std::cell::RefCell;
use std::io;
use std::sync::Weak;

use jraft_core::ApplyError;
use jraft_core::store::{Call, Recording};
use parking_lot::Mutex;
use rusqlite::{Params, Result, Row};

use super::errors::{io_error, sql_error};
use super::recorder::Recorder;
use super::sql;
use super::statement::Statement;
use super::writer::Writer;

/// What `apply` and `migrate` write through. It records each write for the other members.
///
/// The methods behave like those of [`rusqlite::Connection`], but cache their statements, and
/// explain why one is [refused](super#statements-that-are-refused). This type does not
/// dereference to a connection, because writes through that would not be recorded. To port a
/// function that takes a `&Connection`, change the type of that parameter.
///
/// The application may handle a violated constraint, a failed query, and a statement that cannot be
/// prepared. Any other failed write fails the whole call, even if its error is ignored. So do
/// `OR ROLLBACK` and `RAISE(ROLLBACK)`, and exceeding the limit on time or size.
#[derive(Debug)]
pub struct Transaction {
    /// `None` only in the destructor.
    writer: Option<Writer>,
    /// Where the connection waits for the next transaction.
    idle_writer: Weak<Mutex<Option<Writer>>>,
    /// Set during a call of the application. Never borrowed while the application's code runs.
    recorder: RefCell<Option<Recorder>>,
}

#[allow(clippy::missing_errors_doc, reason = "the errors are those of rusqlite")]
impl Transaction {
    /// Runs one statement, and returns the number of rows that it changed.
    pub fn execute<P: Params>(&self, sql: &str, params: P) -> Result<usize> {
        self.prepare(sql)?.execute(params)
    }

    /// Runs several statements without parameters, and discards their rows.
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        for text in sql::statements(sql) {
            let mut statement = self.prepare(text)?;
            let mut rows = statement.query([])?;
            while rows.next()?.is_some() {}
        }
        Ok(())
    }

    /// Runs one statement, and converts its first row.
    pub fn query_row<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<T>
    where
        P: Params,
        F: FnOnce(&Row<'_>) -> Result<T>,
    {
        self.prepare(sql)?.query_row(params, convert)
    }

    /// Prepares one statement.
    pub fn prepare(&self, sql: &str) -> Result<Statement<'_>> {
        Statement::prepare(self, sql)
    }

    /// The same as [`prepare`](Self::prepare), which always uses the cache.
    pub fn prepare_cached(&self, sql: &str) -> Result<Statement<'_>> {
        self.prepare(sql)
    }

    /// Returns the row ID of the last row that this call has inserted, or -1 if there is none.
    pub fn last_insert_rowid(&self) -> i64 {
        // An error fails the call.
        drop(self.with_recorder(Recorder::before_statement));
        self.writer().db.last_insert_rowid()
    }

    /// Returns the number of rows that the last `INSERT`, `UPDATE` or `DELETE` of this call has
    /// changed, or 1 if there is none.
    pub fn changes(&self) -> u64 {
        // An error fails the call.
        drop(self.with_recorder(Recorder::before_statement));
        self.writer().db.changes()
    }

    /// Runs `f`, and undoes its writes if it returns an error or panics. Savepoints can be nested.
    ///
    /// Use this for a refusal that belongs in the reply. An error of `apply` itself undoes the
    /// whole command, and needs no savepoint.
    pub fn savepoint<T, E>(&self, f: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        // An error fails the call, and each statement of `f` reports that.
        let Ok(depth) = self.with_recorder(Recorder::start_closure) else { return f() };
        let mut savepoint = OpenSavepoint { transaction: self, depth, is_ok: false };
        let result = f();
        savepoint.is_ok = result.is_ok();
        drop(savepoint);
        result
    }
}

impl Transaction {
    pub(super) const fn new(writer: Writer, idle_writer: Weak<Mutex<Option<Writer>>>) -> Self {
        Self { writer: Some(writer), idle_writer, recorder: RefCell::new(None) }
    }

    pub(super) fn record(
        &self,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        let writer = self.writer();
        writer.check_not_aborted().map_err(io_error)?;
        writer.discard_unclaimed()?;
        if call.max_bytes < usize::MAX {
            writer.value_limit.make_room_for(call.max_bytes as u64);
        }
        writer.profile.start_call();
        *self.recorder.borrow_mut() = Some(Recorder::new(call, writer));
        let result = run();
        let recorder = self.recorder.take().expect("calls of `record` must not be nested");
        let recording =
            writer.unless_bad_page(recorder.finish(writer, result).map_err(io_error))?;
        if let Recording::Writes(writes) = &recording {
            writer.retained.borrow_mut().add(writes);
        }
        Ok(recording)
    }

    pub(super) const fn writer(&self) -> &Writer {
        self.writer.as_ref().expect("only the destructor takes the connection")
    }

    pub(super) fn with_recorder<T>(
        &self,
        f: impl FnOnce(&mut Recorder, &Writer) -> Result<T>,
    ) -> Result<T> {
        let mut recorder = self.recorder.borrow_mut();
        let Some(recorder) = recorder.as_mut() else {
            return Err(sql_error("a transaction can be used only within `Store::record`"));
        };
        f(recorder, self.writer())
    }

    /// Passes the error of a statement that has written nothing to the recorder.
    pub(super) fn check_read<T>(&self, result: Result<T>) -> Result<T> {
        result.or_else(|error| {
            self.with_recorder(|recorder, writer| Err(recorder.on_read_error(writer, error)))
        })
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if std::thread::panicking() || self.recorder.get_mut().is_some() {
            // A call may have changes that are in no recording.
            self.writer().abort();
        }
        // A bad page, or a statement that the application has leaked, makes the connection
        // unusable.
        let writer = self.writer.take().filter(|writer| writer.retain_or_reset().is_ok());
        if let Some(writer) = writer
            && !writer.db.is_busy()
            && writer.unless_bad_page(Ok(())).is_ok()
            && let Some(idle_writer) = self.idle_writer.upgrade()
        {
            *idle_writer.lock() = Some(writer);
        }
    }
}

/// Closes a savepoint, also if its closure panics and the application catches that panic.
struct OpenSavepoint<'a> {
    transaction: &'a Transaction,
    depth: usize,
    is_ok: bool,
}

impl Drop for OpenSavepoint<'_> {
    fn drop(&mut self) {
        let Self { transaction, depth, is_ok } = *self;
        // An error fails the call.
        drop(transaction.with_recorder(|recorder, db| recorder.end_closure(db, depth, is_ok)));
    }
}
