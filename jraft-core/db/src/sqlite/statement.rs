//! The prepared statements of a transaction, and their rows.

use std::sync::Arc;
use std::{fmt, mem};

use jraft_core::store::CallKind;
use rusqlite::fallible_streaming_iterator::FallibleStreamingIterator;
use rusqlite::{CachedStatement, Error, Params, Result, Row};

use super::functions::{CallValues, check_has_no_fencing_token};
use super::recorder::Recorder;
use super::sql::{self, Directive};
use super::transaction::Transaction;
use super::{parameters, rules};

/// A prepared statement of a [`Transaction`]. It behaves like [`rusqlite::Statement`].
///
/// A write always runs to its end, even if its rows are not read. No other write may start while
/// the rows of a statement with `RETURNING` are being read.
pub struct Statement<'a> {
    transaction: &'a Transaction,
    prepared: Prepared<'a>,
}

enum Prepared<'a> {
    Read(CachedStatement<'a>),
    Write(Write<'a>),
    Directive(Directive),
}

struct Write<'a> {
    raw: CachedStatement<'a>,
    sql: Arc<str>,
    /// A query that returns its parameters, which are those of `raw`, if it has any.
    parameters: Option<CachedStatement<'a>>,
}

#[allow(clippy::missing_errors_doc, reason = "the errors are those of rusqlite")]
impl<'a> Statement<'a> {
    pub(super) fn prepare(transaction: &'a Transaction, sql: &str) -> Result<Self> {
        let sql = sql::trim_start(sql);
        let call = transaction.with_recorder(|recorder, writer| {
            recorder.before_statement(writer)?;
            Ok(recorder.call())
        })?;
        transaction.writer().value_limit.check_statement(sql)?;
        let may_be_directive =
            call.kind == CallKind::Migration || sql::starts_with_any_of(sql, &["analyze"]);
        if may_be_directive && let Some(directive) = Directive::parse(sql) {
            return Ok(Self { transaction, prepared: Prepared::Directive(directive) });
        }

        let db = &transaction.writer().db;
        let changes_schema = sql::changes_schema(sql);
        // A cached statement would report "already exists" as a failed write, which fails the call.
        if changes_schema {
            transaction.check_read(db.prepare_cached(sql))?.discard();
        }
        let raw = transaction.check_read(db.prepare_cached(sql))?;
        // With `IF NOT EXISTS`, a statement may write only after a later change of the schema.
        let is_write = changes_schema || (!raw.readonly() && raw.is_explain() == 0);
        if !is_write {
            return Ok(Self { transaction, prepared: Prepared::Read(raw) });
        }
        if changes_schema {
            rules::check_names(sql)?;
        }
        if CallValues::of(&call).fencing_token.is_none() {
            check_has_no_fencing_token(sql)?;
        }
        transaction.check_read(transaction.writer().check_extensions(sql, &call))?;
        let parameters = parameters::query_for(&raw).map(|query| db.prepare_cached(&query));
        let parameters = transaction.check_read(parameters.transpose())?;
        let write = Write { raw, sql: sql.into(), parameters };
        Ok(Self { transaction, prepared: Prepared::Write(write) })
    }

    pub(super) fn column_names(&self) -> Vec<String> {
        let (Prepared::Read(raw) | Prepared::Write(Write { raw, .. })) = &self.prepared else {
            return Vec::new();
        };
        column_names(raw)
    }

    /// Returns whether this is an `INSERT`, an `UPDATE` or a `DELETE`.
    pub(super) fn changes_rows(&self) -> bool {
        matches!(&self.prepared, Prepared::Write(write) if !sql::changes_schema(&write.sql))
    }

    /// Runs the statement, and returns the number of rows that it changed. Fails if it has rows.
    pub fn execute<P: Params>(&mut self, params: P) -> Result<usize> {
        if self.exists(params)? {
            return Err(Error::ExecuteReturnedResults);
        }
        Ok(self.transaction.writer().db.changes() as usize)
    }

    /// Runs an `INSERT`, and returns the ID of its row. Fails unless it has changed exactly one.
    pub fn insert<P: Params>(&mut self, params: P) -> Result<i64> {
        match self.execute(params)? {
            1 => Ok(self.transaction.writer().db.last_insert_rowid()),
            changes => Err(Error::StatementChangedRows(changes)),
        }
    }

    /// Runs the statement, and returns its rows.
    pub fn query<P: Params>(&mut self, params: P) -> Result<Rows<'_>> {
        let transaction = self.transaction;
        let raw = match &mut self.prepared {
            Prepared::Write(write) => return write.start(transaction, params),
            Prepared::Read(raw) => {
                transaction.with_recorder(Recorder::before_statement)?;
                Some(raw.query(params)?)
            }
            Prepared::Directive(directive) => {
                // A directive has no parameters, and only a statement can tell if `params` has any.
                let db = &transaction.writer().db;
                drop(transaction.check_read(db.prepare_cached("VALUES(0)"))?.query(params)?);
                transaction.with_recorder(|recorder, db| recorder.run_directive(db, directive))?;
                None
            }
        };
        Ok(Rows { transaction, raw, is_writing: false, is_ahead: false })
    }

    /// Runs the statement, and converts its first row.
    pub fn query_row<T, P, F>(&mut self, params: P, convert: F) -> Result<T>
    where
        P: Params,
        F: FnOnce(&Row<'_>) -> Result<T>,
    {
        let mut rows = self.query(params)?;
        let value = convert(rows.next()?.ok_or(Error::QueryReturnedNoRows)?)?;
        rows.end_write()?;
        Ok(value)
    }

    /// Runs the statement, and returns an iterator that converts its rows.
    pub fn query_map<T, P, F>(&mut self, params: P, convert: F) -> Result<MappedRows<'_, F>>
    where
        P: Params,
        F: FnMut(&Row<'_>) -> Result<T>,
    {
        Ok(MappedRows { rows: self.query(params)?, convert })
    }

    /// Runs the statement, and returns whether it has a row.
    pub fn exists<P: Params>(&mut self, params: P) -> Result<bool> {
        let mut rows = self.query(params)?;
        let has_row = rows.next()?.is_some();
        rows.end_write()?;
        Ok(has_row)
    }
}

#[allow(clippy::useless_conversion, reason = "older versions of rusqlite return a vector")]
pub(super) fn column_names(statement: &rusqlite::Statement<'_>) -> Vec<String> {
    statement.column_names().into_iter().map(str::to_owned).collect()
}

impl fmt::Debug for Statement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Statement").finish_non_exhaustive()
    }
}

impl Write<'_> {
    fn start<'a>(&'a mut self, tx: &'a Transaction, params: impl Params) -> Result<Rows<'a>> {
        // Binding runs the application's conversions, so nothing is recorded until it succeeds.
        let values = match &mut self.parameters {
            Some(parameters) => Some(parameters.query(params)?),
            None => self.raw.query(params).map(|_| None)?,
        };
        let has_digest = tx.with_recorder(|recorder, writer| {
            recorder.start_write(writer, &self.sql, values, &mut self.raw)
        })?;

        let mut raw = self.raw.raw_query();
        let result = tx.writer().run_write(&self.sql, &mut raw, has_digest);
        let mut rows = Rows { transaction: tx, raw: Some(raw), is_writing: true, is_ahead: true };
        rows.after_step(result)?;
        Ok(rows)
    }
}

/// The rows of a [`Statement`]. They behave like [`rusqlite::Rows`].
#[must_use = "a query runs only when its rows are read"]
pub struct Rows<'a> {
    transaction: &'a Transaction,
    /// `None` for a statement that the store handles itself.
    raw: Option<rusqlite::Rows<'a>>,
    /// Whether these are the rows of a write that has not ended.
    is_writing: bool,
    /// Whether `raw` has made a step that the application has not asked for yet.
    is_ahead: bool,
}

impl<'a> Rows<'a> {
    /// Returns the next row, or `None` after the last.
    ///
    /// # Errors
    /// Fails if the statement does.
    #[allow(clippy::should_implement_trait, reason = "a row borrows from its iterator")]
    pub fn next(&mut self) -> Result<Option<&Row<'a>>> {
        if !mem::take(&mut self.is_ahead) {
            self.step()?;
        }
        Ok(self.current())
    }

    fn current(&self) -> Option<&Row<'a>> {
        self.raw.as_ref().and_then(FallibleStreamingIterator::get)
    }

    /// Skips the remaining rows of a write, which can still fail after its last one.
    fn end_write(&mut self) -> Result<()> {
        while self.is_writing {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        let result = self.raw.as_mut().map_or(Ok(()), FallibleStreamingIterator::advance);
        self.after_step(result)
    }

    fn after_step(&mut self, result: Result<()>) -> Result<()> {
        if self.is_writing && self.current().is_none() {
            self.is_writing = false;
            self.transaction.with_recorder(|recorder, writer| recorder.end_write(writer, result))
        } else {
            self.transaction.check_read(result)
        }
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        // The application never sees this error, and would take the write for a success.
        if let Err(error) = self.end_write() {
            drop(self.transaction.with_recorder(|recorder, db| Ok(recorder.fail(db, error))));
        }
    }
}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}

/// The iterator that [`Statement::query_map`] returns.
#[must_use = "a query runs only when its rows are read"]
pub struct MappedRows<'a, F> {
    rows: Rows<'a>,
    convert: F,
}

impl<T, F: FnMut(&Row<'_>) -> Result<T>> Iterator for MappedRows<'_, F> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Result<T>> {
        match self.rows.next() {
            Ok(Some(row)) => Some((self.convert)(row)),
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

impl<F> fmt::Debug for MappedRows<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MappedRows").finish_non_exhaustive()
    }
}
