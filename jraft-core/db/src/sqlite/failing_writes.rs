//! Finds the writes that would fail once an ordinary SQLite file is replicated.
//!
//! The program that has used the file may not have enforced foreign keys, and was not subject to
//! the rules for deterministic SQL.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, Error, Result};

use super::dump::{self, quote};
use super::errors::is_fault;
use super::extensions::Extensions;
use super::schema::Schema;
use super::{functions, rules};

const REMEDY: &str = "Change that in a copy of the file: edit the output of `.dump` in sqlite3, \
    and load it into a new file";

/// Describes the first table or trigger of `file` that would make writes fail.
///
/// The checks run on a copy of the schema in the empty database `db`, because SQLite 3.55 does not
/// load the triggers of a file that it opens read-only.
pub(super) fn failing_write(file: &Connection, db: &Connection) -> Result<Option<String>> {
    let definitions = "
        SELECT sql FROM sqlite_schema WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*' AND NOT (
            type = 'table' AND name IN (SELECT name FROM pragma_table_list WHERE type = 'shadow'))
        ORDER BY type != 'table', type = 'trigger', rowid";
    for definition in dump::strings(file, definitions, [])? {
        db.execute(&definition, [])?;
    }
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
    let extensions = Extensions::of(db)?;
    let forbidden = extensions.forbidden(&extensions.keys());
    let derived_dates = Schema::read(db, &extensions)?.derived_dates;

    let mut objects = db.prepare(
        "SELECT type, name, sql FROM sqlite_schema WHERE type = 'trigger' OR name IN (
             SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT GLOB 'sqlite_*')",
    )?;
    let mut rows = objects.query([])?;
    while let Some(row) = rows.next()? {
        let kind: String = row.get(0)?;
        let name: String = row.get(1)?;
        let definition: String = row.get(2)?;
        let result = rules::check_names(&definition)
            .and_then(|()| forbidden.check(&definition))
            .and_then(|()| functions::check_calls(&definition, derived_dates))
            .and_then(|()| if kind == "table" { compile_writes(db, &name) } else { Ok(()) });
        match result {
            Ok(()) => {}
            Err(error) if is_fault(&error) => return Err(error),
            Err(error) => {
                let reason = message_of(&error);
                return Ok(Some(format!(
                    "writes would fail for {kind} {name}: {reason}. {REMEDY}"
                )));
            }
        }
    }
    Ok(None)
}

/// Prepares each kind of write to `table`, which resolves its foreign keys and its triggers.
fn compile_writes(db: &Connection, table: &str) -> Result<()> {
    let columns = dump::strings(db, "SELECT name FROM pragma_table_info(?1)", [table])?;
    let assign = |column: &String| format!("{0} = {0}", quote(column));
    let assignments = columns.iter().map(assign).collect::<Vec<_>>().join(",");
    let table = quote(table);
    for write in [
        format!("INSERT INTO {table} DEFAULT VALUES"),
        format!("UPDATE {table} SET {assignments}"),
        format!("DELETE FROM {table}"),
    ] {
        if let Err(error) = db.prepare(&write)
            && !lacks_extension(&error)
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns whether `error` is about something that the application may register. SQLite has no
/// error code for that.
fn lacks_extension(error: &Error) -> bool {
    let starts = ["unknown function", "no such function", "no such collation"];
    starts.iter().any(|start| message_of(error).starts_with(start))
}

/// Returns the message of `error`, without the statement that rusqlite appends.
fn message_of(error: &Error) -> String {
    match error {
        Error::SqlInputError { msg, .. } | Error::SqliteFailure(_, Some(msg)) => msg.clone(),
        error => error.to_string(),
    }
}
