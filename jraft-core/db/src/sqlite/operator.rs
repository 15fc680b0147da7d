//! Runs the scripts of `jraft-admin sql`.

use jraft_core::ApplyError;
use jraft_core::admin::{SqlResult, SqlValue};
use rusqlite::Row;
use rusqlite::types::ValueRef;

use super::recorder::TIMEOUT_HINT;
use super::rules::MIGRATION_HINT;
use super::sql::{self, Directive};
use super::statement::column_names;
use super::{Transaction, View};

/// A value is copied only up to this length, which already exceeds the limit of any result.
const MAX_VALUE_BYTES: usize = 2 << 20;

const DOT_COMMAND: &str =
    "only `sqlite3` has dot commands; list the tables with `SELECT name, sql FROM sqlite_schema`";
const VACUUM: &str = "VACUUM is not needed, because each member returns free pages by itself";

pub(super) fn query(view: &View, script: &str, result: &mut SqlResult) -> Result<(), ApplyError> {
    const WRITES: &str = "it writes, which needs `--write`";
    for_each_statement(script, |text| {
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
    for_each_statement(script, |text| {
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
            result.changes += db.changes();
        }
        Ok(())
    })
}

/// Calls `run` for each statement, and adds its number and text to an error.
fn for_each_statement(
    mut script: &str,
    mut run: impl FnMut(&str) -> Result<(), ApplyError>,
) -> Result<(), ApplyError> {
    if sql::trim_start(script).is_empty() {
        return Err("the script has no statement".into());
    }
    // SQLite would ignore the rest of the statement, such as its `WHERE`.
    if let Some((before, _)) = script.split_once('\0') {
        let line = before.matches('\n').count() + 1;
        return Err(format!("line {line} has a zero byte; write `char(0)` or a blob for it").into());
    }
    for number in 1_usize.. {
        let (text, rest) = sql::split_first(script);
        if text.is_empty() {
            break;
        }
        script = rest;
        let result = match Directive::parse(text) {
            // The whole script is one transaction anyway.
            Some(Directive::Begin | Directive::Commit) => Ok(()),
            Some(Directive::Rollback) => Err("it undoes the whole script".into()),
            _ if text.starts_with('.') => Err(DOT_COMMAND.into()),
            _ if sql::starts_with_any_of(text, &["vacuum"]) => Err(VACUUM.into()),
            _ => run(text),
        };
        result.map_err(|error| {
            // These hints are for the developer of the application.
            let reason = error.to_string().replace(MIGRATION_HINT, "");
            let reason = reason.replace(TIMEOUT_HINT, " (`--time-limit`)");
            // SQLite's code adds nothing to its message.
            let reason = reason.split(": Error code ").next().unwrap_or_default();
            format!("statement {number}, `{:.200}`: {reason:.1000}", text.trim_end())
        })?;
    }
    Ok(())
}

fn add_row(row: &Row<'_>, result: &mut SqlResult) -> Result<(), ApplyError> {
    let statement: &rusqlite::Statement<'_> = row.as_ref();
    let columns = 0..statement.column_count();
    result.add_row(columns.map(|column| convert(row.get_ref_unwrap(column))))
}

fn convert(value: ValueRef<'_>) -> SqlValue {
    let limit = |bytes: &[u8]| bytes[..bytes.len().min(MAX_VALUE_BYTES)].to_vec();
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
