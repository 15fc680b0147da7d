//! Records the writes of one call of the application, enforces its limits, and undoes it.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::ApplyError;
use jraft_core::store::{Call, CallKind, Recording};
use rusqlite::{Error, ErrorCode, Result, Rows, Statement};

use super::bindable::bindable;
use super::errors::{is_fault, refused, sql_error};
use super::feed;
use super::functions::CallValues;
use super::query::Plain;
use super::recording::{Encoder, Format};
use super::sql::{self, Directive};
use super::writer::Writer;
use crate::deadline::Deadline;

const UNFINISHED_WRITE: &str = "a write or a savepoint before the rows of a statement with \
                                RETURNING are read or dropped; collect them first";

#[derive(Debug)]
pub(super) struct Recorder {
    call: Call,
    /// Whether a write of this call can get a digest.
    has_digests: bool,
    encoder: Encoder,
    progress: Progress,
    /// Whether a write has started, and not yet returned its last row.
    is_writing: bool,
    has_changed_schema: bool,
    has_altered_table: bool,
    savepoints: Vec<Savepoint>,
    /// Why the call fails, even if the application returns a success.
    failure: Option<String>,
    /// Set with `failure`, if the database itself has failed.
    fault: Option<Error>,
    /// Whether `failure` is about the time limit, and the application's error must start with it.
    must_report_timeout: bool,
}

/// How much of the call's set-up has run. Each part waits for the first statement that needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Unused,
    HasRead,
    /// A command has opened the savepoint that undoes it.
    HasWritten,
}

/// An open savepoint of the application. In SQLite, all have the same name.
#[derive(Debug)]
struct Savepoint {
    origin: Origin,
    /// Where its steps start in the recording.
    position: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Origin {
    /// [`Transaction::savepoint`](super::Transaction::savepoint).
    Closure,
    /// `BEGIN` in a migration.
    Begin,
    /// `SAVEPOINT` in a migration.
    Named(String),
}

impl Recorder {
    pub(super) fn new(call: &Call, writer: &Writer) -> Self {
        writer.replace_deadline(call.timeout.map(Deadline::after));
        let format = Format::at(call.protocol_version);
        let has_digests = call.is_replayed
            && format >= Format::V2
            && (call.has_mixed_engines || writer.extensions.has_deterministic());
        // The triggers do not matter to `wake_at`, and the next command would need them again.
        if call.is_replayed || call.kind != CallKind::Command {
            writer.needs_key_triggers.set(has_digests);
        }
        Self {
            call: *call,
            has_digests,
            encoder: Encoder::new(format, has_digests),
            progress: Progress::Unused,
            is_writing: false,
            has_changed_schema: false,
            has_altered_table: false,
            savepoints: Vec::new(),
            failure: None,
            fault: None,
            must_report_timeout: false,
        }
    }

    pub(super) const fn call(&self) -> Call {
        self.call
    }

    fn is_migration(&self) -> bool {
        self.call.kind == CallKind::Migration
    }

    /// Must precede each use of the connection. Fails once the call has failed.
    pub(super) fn before_statement(&mut self, writer: &Writer) -> Result<()> {
        self.check_not_failed()?;
        self.check_deadline(writer)?;
        if self.progress == Progress::Unused {
            self.progress = Progress::HasRead;
            let result = writer.start_call(self.call.kind, CallValues::of(&self.call));
            self.fail_on_error(writer, result)?;
        }
        Ok(())
    }

    /// Records a write with the parameters in `values`, and binds them to its `statement`. Returns
    /// whether it needs a digest.
    pub(super) fn start_write(
        &mut self,
        writer: &Writer,
        sql: &Arc<str>,
        values: Option<Rows<'_>>,
        statement: &mut Statement<'_>,
    ) -> Result<bool> {
        self.before_write(writer)?;
        self.encoder.add_write(sql);
        if let Some(values) = values {
            let result = self.bind(values, statement);
            self.fail_on_error(writer, result)?;
        }
        self.has_changed_schema |= sql::changes_schema(sql);
        self.has_altered_table |= sql::starts_with_any_of(sql, &["alter"]);
        self.is_writing = true;
        Ok(self.has_digests && (self.call.has_mixed_engines || writer.can_call_extension(sql)))
    }

    /// Records that the write has ended with `result`, and returns what the application gets.
    pub(super) fn end_write(&mut self, writer: &Writer, result: Result<()>) -> Result<()> {
        self.is_writing = false;
        let Some(outcome) = self.fail_on_error(writer, writer.end_write(&result))? else {
            return self.fail_on_error(writer, result);
        };
        self.encoder.add_outcome(outcome);
        if self.call.kind == CallKind::Conversion {
            self.encoder.clear();
        }
        let check = writer.check_write().and_then(|()| self.check_size(self.encoder.position()));
        self.fail_on_error(writer, check)?;
        // SQLite cannot interrupt one slow instruction, such as `LIKE` on a long text. No other
        // member should have to repeat it.
        self.check_deadline(writer)?;
        result
    }

    /// Opens the savepoint of a closure, and returns its depth.
    pub(super) fn start_closure(&mut self, writer: &Writer) -> Result<usize> {
        self.before_write(writer)?;
        self.open_savepoint(writer, Origin::Closure)?;
        Ok(self.savepoints.len() - 1)
    }

    pub(super) fn end_closure(&mut self, writer: &Writer, depth: usize, is_ok: bool) -> Result<()> {
        self.before_write(writer)?;
        if !is_ok {
            self.roll_back_to(writer, depth)?;
        }
        self.release(writer, depth)
    }

    /// Gives `directive` the effect that it has on a connection of its own.
    pub(super) fn run_directive(&mut self, writer: &Writer, directive: &Directive) -> Result<()> {
        if !self.is_migration() && !matches!(directive, Directive::Analyze(_)) {
            return Err(refused("a statement of a migration in another call"));
        }
        self.before_write(writer)?;
        // A script cannot end the savepoint of a closure that runs it.
        let closure = self.savepoints.iter().rposition(|open| open.origin == Origin::Closure);
        let outermost = closure.map_or(0, |depth| depth + 1);
        let is_in_transaction = self.savepoints.len() > outermost;

        match directive {
            Directive::Begin if is_in_transaction => {
                Err(sql_error("cannot start a transaction within a transaction"))
            }
            Directive::Begin => self.open_savepoint(writer, Origin::Begin),
            // Without `BEGIN`, a script ends the transaction in which its tool would run it.
            Directive::Commit => self.release(writer, outermost),
            Directive::Rollback if is_in_transaction => {
                self.roll_back_to(writer, outermost)?;
                self.release(writer, outermost)
            }
            Directive::Rollback => Err(sql_error("cannot rollback - no transaction is active")),
            Directive::Savepoint(name) => self.open_savepoint(writer, Origin::Named(name.clone())),
            Directive::Release(name) => {
                let depth = self.find_savepoint(name, outermost)?;
                self.release(writer, depth)
            }
            Directive::RollbackTo(name) => {
                let depth = self.find_savepoint(name, outermost)?;
                self.roll_back_to(writer, depth)
            }
            // SQLite ignores this pragma within a transaction.
            Directive::ForeignKeys(_) if is_in_transaction => Ok(()),
            Directive::ForeignKeys(is_enforced) => self.set_foreign_keys(writer, *is_enforced),
            Directive::Setting(sql) => {
                self.encoder.add_setting(sql);
                self.fail_on_error(writer, writer.change_setting(sql))
            }
            Directive::Analyze(sql) => {
                let result = self.analyze(writer, sql);
                self.fail_on_error(writer, result)
            }
            Directive::Ignored => Ok(()),
        }
    }

    /// Turns the enforcement of foreign keys on or off, until the end of the call.
    pub(super) fn set_foreign_keys(&mut self, writer: &Writer, is_enforced: bool) -> Result<()> {
        self.before_write(writer)?;
        self.encoder.add_foreign_keys(is_enforced);
        self.fail_on_error(writer, writer.set_foreign_keys(is_enforced))
    }

    /// Handles the error of a statement that has written nothing. The application may ignore it,
    /// unless it concerns the database or the time limit.
    pub(super) fn on_read_error(&mut self, writer: &Writer, error: Error) -> Error {
        if is_fault(&error) || is_interruption(&error) || writer.db.is_autocommit() {
            self.fail(writer, error)
        } else {
            writer.explain(error)
        }
    }

    /// Makes the call fail, whatever the application does with the returned error.
    pub(super) fn fail(&mut self, writer: &Writer, error: Error) -> Error {
        if is_interruption(&error) {
            return self.time_out();
        }
        let error = writer.explain(error);
        if is_fault(&error)
            && let Error::SqliteFailure(code, message) = &error
        {
            self.fault.get_or_insert_with(|| Error::SqliteFailure(*code, message.clone()));
        }
        self.failure.get_or_insert_with(|| error.to_string());
        error
    }

    /// Returns the time limit if the call has exceeded it. The caller must then report that itself.
    pub(super) fn take_timeout(&mut self) -> Option<Duration> {
        let has_timed_out = std::mem::take(&mut self.must_report_timeout);
        self.call.timeout.filter(|_| has_timed_out)
    }

    /// Ends the call, for which the application has returned `result`. Fails on a fault.
    pub(super) fn finish(
        mut self,
        writer: &Writer,
        result: Result<(), ApplyError>,
    ) -> Result<Recording> {
        let has_timed_out = self.failure.is_some() && writer.is_past_deadline();
        let deadline = writer.replace_deadline(None).filter(|_| has_timed_out);
        if self.call.kind == CallKind::Command && self.encoder.has_foreign_keys() {
            // The next command of the round uses the same transaction, even if this one has failed.
            writer.set_foreign_keys(true).inspect_err(|_| writer.abort())?;
        }
        let result = self.with_timeout_first(result).and_then(|()| {
            let writes = self.complete(writer);
            self.fail_on_error(writer, writes).map_err(|error| ApplyError::new(error.to_string()))
        });
        if let Some(fault) = self.fault.take() {
            writer.abort();
            return Err(fault);
        }
        let error = match result {
            Ok(writes) => return Ok(Recording::Writes(writes)),
            Err(error) => error,
        };

        let is_undone = self.undo(writer);
        if matches!(is_undone, Ok(true)) && !has_timed_out {
            return Ok(Recording::Failed(error));
        }
        writer.abort();
        is_undone.map(|_| match deadline {
            Some(deadline) => deadline.recording(error),
            None => Recording::Aborted(error),
        })
    }

    /// Makes the error of a call that has timed out start with that cause. The application may have
    /// ignored it, replaced it, or added its own context.
    fn with_timeout_first(&self, result: Result<(), ApplyError>) -> Result<(), ApplyError> {
        let Some(cause) = self.failure.as_ref().filter(|_| self.must_report_timeout) else {
            return result;
        };
        let message = result.err().map_or_else(|| cause.clone(), |error| error.to_string());
        if message.starts_with(cause) {
            return Err(ApplyError::new(message));
        }
        let message = message.replace(cause, "timed out");
        Err(ApplyError::new(format!("{cause}; the application reported: {message}")))
    }

    /// Runs the checks that a commit would, and returns the recording.
    fn complete(&mut self, writer: &Writer) -> Result<Vec<u8>> {
        self.check_not_failed()?;
        if self.is_writing {
            return Err(sql_error("the rows of a statement with RETURNING were leaked"));
        }
        if self.is_migration() {
            self.end_migration(writer)?;
        }
        if self.progress != Progress::HasWritten {
            // A migration that does nothing else may still have recorded the extensions.
            return Ok(self.encoder.finish(self.call.kind, &writer.inputs.lock()));
        }

        writer.flush()?;
        if self.has_changed_schema {
            writer.unrestricted(|db| feed::check_schema(&Plain(db)))?;
        }
        if self.has_altered_table {
            writer.check_virtual_columns()?;
            writer.check_indexes_with_quotes()?;
        }
        if self.is_migration() {
            writer.check_foreign_keys()?;
        }
        writer.check_indexes_on_virtual_tables()?;
        writer.check_deferred_keys()?;
        let writes = self.encoder.finish(self.call.kind, &writer.inputs.lock());
        self.check_size(writes.len())?;
        if self.call.kind == CallKind::Command {
            writer.control("RELEASE jraft_call")?;
        }
        Ok(writes)
    }

    fn end_migration(&mut self, writer: &Writer) -> Result<()> {
        self.before_statement(writer)?;
        self.release(writer, 0)?;
        if let Some(keys) = writer.changed_extensions()? {
            self.encoder.add_extensions(&keys);
            writer.record_extensions(&keys)?;
        }
        writer.end_migration()
    }

    fn analyze(&mut self, writer: &Writer, sql: &str) -> Result<()> {
        let statistics = writer.analyze(sql)?;
        self.encoder.add_statistics(&statistics);
        writer.set_statistics(&statistics)
    }

    /// Undoes the call. Returns `false` if only dropping the transaction can.
    fn undo(&self, writer: &Writer) -> Result<bool> {
        if self.progress == Progress::Unused {
            return Ok(true);
        }
        if self.call.kind != CallKind::Command || self.is_writing || writer.db.is_autocommit() {
            return Ok(false);
        }
        if self.progress == Progress::HasWritten {
            writer.roll_back_to("jraft_call")?;
            writer.control("RELEASE jraft_call")?;
        }
        Ok(true)
    }

    fn before_write(&mut self, writer: &Writer) -> Result<()> {
        self.before_statement(writer)?;
        if self.is_writing {
            return Err(self.fail(writer, refused(UNFINISHED_WRITE)));
        }
        // Nothing follows a failed migration or conversion, whose savepoint would copy many pages.
        if self.progress == Progress::HasRead && self.call.kind == CallKind::Command {
            self.fail_on_error(writer, writer.control("SAVEPOINT jraft_call"))?;
        }
        self.progress = Progress::HasWritten;
        Ok(())
    }

    fn bind(&mut self, mut values: Rows<'_>, statement: &mut Statement<'_>) -> Result<()> {
        let mut parameter = 0_usize;
        while let Some(row) = values.next()? {
            let query: &Statement<'_> = row.as_ref();
            for column in 0..query.column_count() {
                let value = row.get_ref(column)?;
                self.check_size(self.encoder.position() + value.as_bytes().map_or(0, <[u8]>::len))?;
                self.encoder.add_value(value);
                parameter += 1;
                statement.raw_bind_parameter(parameter, bindable(value))?;
            }
        }
        assert_eq!(parameter, statement.parameter_count(), "each parameter must be recorded");
        Ok(())
    }

    fn open_savepoint(&mut self, writer: &Writer, origin: Origin) -> Result<()> {
        self.fail_on_error(writer, writer.control("SAVEPOINT jraft_inner"))?;
        self.savepoints.push(Savepoint { origin, position: self.encoder.position() });
        Ok(())
    }

    fn find_savepoint(&self, name: &str, min_depth: usize) -> Result<usize> {
        let origin = Origin::Named(name.to_owned());
        let depth = self.savepoints.iter().rposition(|open| open.origin == origin);
        let depth = depth.filter(|depth| *depth >= min_depth);
        depth.ok_or_else(|| sql_error(format!("no such savepoint: {name}")))
    }

    /// Undoes the writes since the savepoint at `depth`, which stays open.
    fn roll_back_to(&mut self, writer: &Writer, depth: usize) -> Result<()> {
        self.release(writer, depth + 1)?;
        self.fail_on_error(writer, writer.flush())?;
        self.fail_on_error(writer, writer.roll_back_to("jraft_inner"))?;
        let savepoint = &mut self.savepoints[depth];
        self.encoder.roll_back_to(savepoint.position);
        savepoint.position = self.encoder.position();
        Ok(())
    }

    /// Closes the savepoints from `depth` on, and keeps their writes. A replay needs none of them.
    fn release(&mut self, writer: &Writer, depth: usize) -> Result<()> {
        while self.savepoints.len() > depth {
            self.savepoints.pop();
            self.fail_on_error(writer, writer.control("RELEASE jraft_inner"))?;
        }
        Ok(())
    }

    fn fail_on_error<T>(&mut self, writer: &Writer, result: Result<T>) -> Result<T> {
        result.map_err(|error| self.fail(writer, error))
    }

    fn check_deadline(&mut self, writer: &Writer) -> Result<()> {
        if writer.is_past_deadline() {
            return Err(self.time_out());
        }
        Ok(())
    }

    fn check_not_failed(&self) -> Result<()> {
        match &self.failure {
            Some(cause) => Err(sql_error(format!("an earlier error has failed the call: {cause}"))),
            None => Ok(()),
        }
    }

    fn check_size(&self, bytes: usize) -> Result<()> {
        let max_bytes = self.call.max_bytes;
        if bytes <= max_bytes || self.call.kind == CallKind::Conversion {
            return Ok(());
        }
        Err(sql_error(format!(
            "the writes exceed the limit of {max_bytes} bytes for a log entry: divide them among \
             several commands, or compute the rows in SQL"
        )))
    }

    /// Makes the call fail because of its time limit.
    fn time_out(&mut self) -> Error {
        let timeout = self.call.timeout.unwrap_or_default();
        let message = format!(
            "its SQL and Rust code exceeded the time limit of {timeout:?} (`evaluation_timeout_ms`)"
        );
        if self.failure.is_none() {
            self.failure = Some(message.clone());
            self.must_report_timeout = true;
        }
        sql_error(message)
    }
}

fn is_interruption(error: &Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted)
}
