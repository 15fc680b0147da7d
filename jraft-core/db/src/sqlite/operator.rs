//! Runs the scripts of `jraft-admin sql`.

use std::time::Duration;

use jraft_core::ApplyError;
use jraft_core::admin::{SqlResult, SqlValue};
use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension, Row};

use super::errors::describe_violation;
use super::rules::MIGRATION_HINT;
use super::sql::{self, Directive};
use super::statement::column_names;
use super::{Transaction, View};

/// A value is copied only up to this length, which already exceeds the limit of any result.
const MAX_VALUE_BYTES: usize = 2 << 20;

const DOT_COMMAND: &str =
    "only `sqlite3` has dot commands; list the tables with `SELECT name, sql FROM sqlite_schema`";
const VACUUM: &str = "VACUUM is not needed, because each member returns free pages by itself";
const VIRTUAL_TABLE: &str = "`.dump` restores a virtual table by writing to the schema, which a \
    replicated database does not allow. Create and fill that table with ordinary statements, or \
    load the dump with `sqlite3 new.sqlite < dump.sql`, and start the group from the result of \
    `jraft-admin sqlite-to-backup`";

/// The starts of the statements in the output of `.dump` that are skipped. SQLite creates
/// `sqlite_sequence` by itself, and the store keeps no [samples](super::statistics).
const SKIPPED_STATEMENTS: [&str; 3] = [
    "PRAGMA writable_schema =",
    "CREATE TABLE IF NOT EXISTS sqlite_sequence",
    "INSERT INTO sqlite_stat4",
];
const SCHEMA_INSERTIONS: [&str; 2] = ["INSERT INTO sqlite_schema", "INSERT INTO sqlite_master"];

pub(super) fn query(view: &View, script: &str, result: &mut SqlResult) -> Result<(), ApplyError> {
    const WRITES: &str = "it writes, which needs `--write`";
    // The library limits the time of a query.
    let take_timeout = || None;
    for_each_statement(script, take_timeout, |_, text| {
        if sql::starts_with_any_of(text, &["analyze"]) {
            return Err(WRITES.into());
        }
        let mut statement = view.prepare(text)?;
        if !statement.readonly() && statement.is_explain() == 0 {
            return Err(WRITES.into());
        }
        result.add_table(column_names(&statement))?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next().map_err(|error| view.explain(error))? {
            add_row(row, result)?;
        }
        Ok(())
    })
}

pub(super) fn write(
    db: &Transaction,
    script: &str,
    result: &mut SqlResult,
) -> Result<(), ApplyError> {
    check_transactions(script)?;
    let mut has_suspended_keys = false;
    for_each_statement(
        script,
        || take_timeout(db),
        |number, text| {
            let starts_with = |start: &&str| sql::starts_with(text, start);
            match Directive::parse(text) {
                Some(Directive::ForeignKeys(true)) if !has_suspended_keys => Ok(()),
                Some(Directive::ForeignKeys(is_enforced)) => {
                    has_suspended_keys = true;
                    Ok(db
                        .with_recorder(|recorder, db| recorder.set_foreign_keys(db, is_enforced))?)
                }
                _ if SKIPPED_STATEMENTS.iter().any(starts_with) => Ok(()),
                _ if SCHEMA_INSERTIONS.iter().any(starts_with) => Err(VIRTUAL_TABLE.into()),
                _ => run_statement(db, number, text, result),
            }
        },
    )?;
    if has_suspended_keys { check_foreign_keys(db) } else { Ok(()) }
}

/// Fails if the script would have another effect in `sqlite3`, where `BEGIN` and `COMMIT` matter.
fn check_transactions(script: &str) -> Result<(), String> {
    let mut begun_at = None;
    let mut are_keys_enforced = true;
    for (number, text) in (1_usize..).zip(sql::statements(script)) {
        match (Directive::parse(text), begun_at) {
            (Some(Directive::Begin), None) => begun_at = Some(number),
            (Some(Directive::Begin), Some(_)) => break,
            (Some(Directive::Commit | Directive::Rollback), _) => begun_at = None,
            (Some(Directive::ForeignKeys(value)), None) => are_keys_enforced = value,
            (Some(Directive::ForeignKeys(value)), Some(_)) if value != are_keys_enforced => {
                return Err(format!(
                    "statement {number}: SQLite ignores `PRAGMA foreign_keys` within a \
                     transaction; move it before BEGIN, or after COMMIT"
                ));
            }
            _ => {}
        }
    }
    let Some(number) = begun_at else { return Ok(()) };
    Err(format!(
        "statement {number} begins a transaction that has no COMMIT, so the script may be truncated"
    ))
}

fn run_statement(
    db: &Transaction,
    number: usize,
    text: &str,
    result: &mut SqlResult,
) -> Result<(), ApplyError> {
    let mut statement = db.prepare(text)?;
    let columns = statement.column_names();
    if !columns.is_empty() {
        result.add_table(columns)?;
    }
    let changes_rows = statement.changes_rows();
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        add_row(row, result)?;
    }
    drop(rows);
    if changes_rows {
        let changes = db.changes();
        let indirect_changes = db.writer().total_changes_of_write().saturating_sub(changes);
        result.add_changes(number, text.trim_end(), changes, indirect_changes)?;
    }
    Ok(())
}

/// Checks all rows, within the time limit of the script.
fn check_foreign_keys(db: &Transaction) -> Result<(), ApplyError> {
    let violation = db.query_row("PRAGMA foreign_key_check", [], describe_violation).optional();
    if let Some(limit) = take_timeout(db) {
        return Err(describe_timeout(limit, "the check of the foreign keys"));
    }
    let problem = violation.unwrap_or_else(|error| Some(describe_error(&error.into())));
    match problem {
        Some(problem) => Err(format!("the check of the foreign keys has failed: {problem}").into()),
        None => Ok(()),
    }
}

fn take_timeout(db: &Transaction) -> Option<Duration> {
    db.with_recorder(|recorder, _| Ok(recorder.take_timeout())).ok().flatten()
}

fn describe_timeout(limit: Duration, place: &str) -> ApplyError {
    format!("it exceeded the time limit of {limit:?} (`--time-limit`) in {place}").into()
}

/// Calls `run` with the number and the text of each statement, and adds both to an error.
fn for_each_statement(
    script: &str,
    take_timeout: impl Fn() -> Option<Duration>,
    mut run: impl FnMut(usize, &str) -> Result<(), ApplyError>,
) -> Result<(), ApplyError> {
    if sql::trim_start(script).is_empty() {
        return Err("the script has no statement".into());
    }
    // SQLite would ignore the rest of the statement, such as its `WHERE`.
    if let Some((before, _)) = script.split_once('\0') {
        let line = before.matches('\n').count() + 1;
        return Err(format!("line {line} has a zero byte; write `char(0)` or a blob for it").into());
    }
    for (number, text) in (1_usize..).zip(sql::statements(script)) {
        let result = match Directive::parse(text) {
            // The whole script is one transaction anyway.
            Some(Directive::Begin | Directive::Commit) => Ok(()),
            Some(Directive::Rollback) => Err("it undoes the whole script".into()),
            _ if text.starts_with('.') => Err(DOT_COMMAND.into()),
            _ if sql::starts_with_any_of(text, &["vacuum"]) => Err(VACUUM.into()),
            _ => check_characters(text).and_then(|()| run(number, text)),
        };
        result.map_err(|error| {
            let place = format!("statement {number}, `{:.200}`", text.trim_end());
            match take_timeout() {
                Some(limit) => describe_timeout(limit, &place),
                None => format!("{place}: {:.1000}", describe_error(&error)).into(),
            }
        })?;
    }
    Ok(())
}

fn check_characters(statement: &str) -> Result<(), ApplyError> {
    let Some(character) = sql::find_lookalike(statement) else { return Ok(()) };
    let code = u32::from(character);
    Err(format!("it has U+{code:04X} outside of a string; write a plain space or quote").into())
}

fn describe_error(error: &ApplyError) -> String {
    // This hint is for the developer of the application.
    error.to_string().replace(MIGRATION_HINT, "")
}

fn add_row(row: &Row<'_>, result: &mut SqlResult) -> Result<(), ApplyError> {
    let statement: &rusqlite::Statement<'_> = row.as_ref();
    let columns = 0..statement.column_count();
    result.add_row(columns.map(|column| to_sql_value(row.get_ref_unwrap(column), MAX_VALUE_BYTES)))
}

/// Copies `value`, but at most `max_bytes` of a text or a blob.
pub(super) fn to_sql_value(value: ValueRef<'_>, max_bytes: usize) -> SqlValue {
    let limit = |bytes: &[u8]| bytes[..bytes.len().min(max_bytes)].to_vec();
    match value {
        ValueRef::Null => SqlValue::Null,
        ValueRef::Integer(number) => SqlValue::Integer(number),
        ValueRef::Real(number) => SqlValue::Real(number),
        ValueRef::Text(bytes) => {
            SqlValue::Text(String::from_utf8_lossy(&limit(bytes)).into_owned())
        }
        ValueRef::Blob(bytes) => SqlValue::Blob(limit(bytes)),
    }
}
