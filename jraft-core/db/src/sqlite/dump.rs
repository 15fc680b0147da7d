//! Exports a database as the statements that rebuild it, and imports them.
//!
//! ```text
//! export:    "jraft sqlite 1\n", statement...
//! statement: SQL field, then for each execution: 01, value per parameter; then 00
//! value:     00 (null) | 01 i64 | 02 f64 | 03 text field | 04 blob field
//! ```
//!
//! Row IDs and the order of the indexes are preserved, because they affect the results of queries.
//! The test `imported_database_continues_like_original` checks this.

use std::io::{self, BufRead, Write};

use jraft_core::internal::Format;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, Params, Statement};

use super::bindable::bindable;
use super::connection::pragma;
use super::errors::{io_error, sql_error};
use super::rules::internal;
use super::{sql, statistics};
use crate::files::{ExportHeader, read_array, read_field, write_field};

const HEADER: ExportHeader =
    ExportHeader { store: "sqlite", format: Format::new("export of SQLite", 1..=1) };
/// The application's part of the schema.
const SCHEMA: &str = "sqlite_schema WHERE name NOT GLOB 'sqlite_*'
                      AND tbl_name NOT IN ('jraft_header', 'jraft_probe')";
const IS_VIRTUAL: &str = "(type = 'table' AND rootpage = 0)";
/// Selects the names of the row ID that no column of the table `?1` has.
pub(super) const ROW_ID_ALIAS: &str = "SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
    WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1, 'main'))";

/// Precedes the parameters of each execution of a statement.
const EXECUTION: u8 = 1;
const END_OF_STATEMENT: u8 = 0;

// The types of values.
const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;

/// A statement of an export.
struct Step {
    sql: String,
    /// The query whose rows are the parameters. Without one, the statement is executed once.
    parameter_query: Option<String>,
}

impl Step {
    const fn once(sql: String) -> Self {
        Self { sql, parameter_query: None }
    }
}

/// Exports the database of any connection. Concurrent writers require an open transaction.
pub(super) fn export(db: &Connection, output: &mut dyn Write) -> io::Result<()> {
    export_except(db, &|_| false, output)
}

/// Like [`export`], without the rows of the tables for which `is_omitted` returns `true`.
pub(super) fn export_except(
    db: &Connection,
    is_omitted: &dyn Fn(&str) -> bool,
    output: &mut dyn Write,
) -> io::Result<()> {
    HEADER.write(output)?;
    for step in plan(db, is_omitted).map_err(io_error)? {
        write_field(output, step.sql.as_bytes())?;
        match step.parameter_query {
            Some(query) => write_rows(db, &query, output)?,
            None => output.write_all(&[EXECUTION])?,
        }
        output.write_all(&[END_OF_STATEMENT])?;
    }
    Ok(())
}

/// Returns the statements of an export.
fn plan(db: &Connection, is_omitted: &dyn Fn(&str) -> bool) -> rusqlite::Result<Vec<Step>> {
    let mut plan = Vec::new();
    for name in sql::FILE_SETTINGS {
        let value = pragma(db, name)?;
        if value != 0 {
            plan.push(Step::once(format!("PRAGMA {name} = {value}")));
        }
    }
    plan.extend(definitions(db, "table")?.into_iter().map(Step::once));
    for table in tables(db)?.iter().filter(|table| !is_omitted(table)) {
        plan.push(copy_table(db, table)?);
    }
    plan.extend(copy_counters(db)?);
    plan.extend(copy_virtual_tables(db)?);

    // An index is built from sorted keys, so that each page is written once. SQLite stores the
    // text of its definition up to the semicolon, so this one keeps the text exactly as it is.
    plan.extend(definitions(db, "index")?.into_iter().map(|sql| Step::once(sql + ";")));
    for view in definitions(db, "view")? {
        // SQLite removes one final semicolon, even from a comment.
        plan.push(Step::once(if view.ends_with(';') { view + ";" } else { view }));
    }
    // Triggers come last, so that the import does not fire them.
    plan.extend(definitions(db, "trigger")?.into_iter().map(Step::once));
    if has_table(db, "sqlite_stat1")? {
        plan.extend(statistics::CREATE_TABLE.map(|sql| Step::once(sql.to_owned())));
        plan.push(copy_table(db, "sqlite_stat1")?);
    }
    Ok(plan)
}

/// Returns the statements that declare the virtual tables. Their data is in ordinary tables, which
/// are copied exactly. `CREATE VIRTUAL TABLE` would create and fill those again.
fn copy_virtual_tables(db: &Connection) -> rusqlite::Result<Vec<Step>> {
    if virtual_tables(db)?.is_empty() {
        return Ok(Vec::new());
    }
    let insert = Step {
        sql: "INSERT INTO sqlite_schema VALUES('table', ?1, ?1, 0, ?2)".to_owned(),
        parameter_query: Some(virtual_tables_query()),
    };
    let set_writable = |value| Step::once(format!("PRAGMA writable_schema = {value}"));
    Ok(vec![set_writable("ON"), insert, set_writable("RESET")])
}

/// Returns the name and the definition of each virtual table.
pub(super) fn virtual_tables(db: &Connection) -> rusqlite::Result<Vec<(String, String)>> {
    db.prepare(&virtual_tables_query())?.query_map([], |row| row.try_into())?.collect()
}

fn virtual_tables_query() -> String {
    format!("SELECT name, sql FROM {SCHEMA} AND {IS_VIRTUAL} ORDER BY rowid")
}

pub(super) fn has_table(db: &Connection, name: &str) -> rusqlite::Result<bool> {
    db.prepare("SELECT 1 FROM main.sqlite_schema WHERE name = ?1")?.exists([name])
}

/// Returns the statements that have created the application's objects of one `kind`, in order.
/// Virtual tables are omitted.
pub(super) fn definitions(db: &Connection, kind: &str) -> rusqlite::Result<Vec<String>> {
    let query =
        format!("SELECT sql FROM {SCHEMA} AND type = ?1 AND NOT {IS_VIRTUAL} ORDER BY rowid");
    strings(db, &query, [kind])
}

/// Returns the statements that restore the counters of `AUTOINCREMENT`. They do not depend on
/// whether an unused `sqlite_sequence` exists, which a store always has and a plain file may lack.
fn copy_counters(db: &Connection) -> rusqlite::Result<Vec<Step>> {
    let mut steps = Vec::new();
    if definitions(db, "table")?.iter().any(|table| sql::has_keyword(table, "autoincrement")) {
        // The insertions have changed the counters.
        steps.push("DELETE FROM sqlite_sequence");
    } else if has_table(db, "sqlite_sequence")?
        && db.prepare("SELECT 1 FROM sqlite_sequence")?.exists([])?
    {
        // Only this creates `sqlite_sequence`.
        steps.push("CREATE TABLE jraft_sequence(id INTEGER PRIMARY KEY AUTOINCREMENT)");
        steps.push("DROP TABLE jraft_sequence");
    } else {
        return Ok(Vec::new());
    }
    let mut steps: Vec<_> = steps.into_iter().map(|sql| Step::once(sql.to_owned())).collect();
    steps.push(copy_table(db, "sqlite_sequence")?);
    Ok(steps)
}

fn copy_table(db: &Connection, table: &str) -> rusqlite::Result<Step> {
    let description = Table::describe(db, table)?;
    let Table { name, columns, key } = &description;
    let columns = columns.join(",");
    let key = key.join(",");
    // A store refuses this row ID, so only a plain file can have it.
    if has_row_ids(db, table)?
        && db.prepare(&format!("SELECT 1 FROM {name} WHERE {key} = ?1"))?.exists([i64::MAX])?
    {
        let max = i64::MAX;
        return Err(sql_error(format!("table {table} has the row ID {max}, which is not allowed")));
    }
    Ok(Step {
        sql: description.insert_statement(),
        parameter_query: Some(format!("SELECT {columns} FROM {name} ORDER BY {key}")),
    })
}

/// The quoted names with which the rows of a table are copied.
pub(super) struct Table {
    pub(super) name: String,
    /// Includes the row ID, and omits generated columns.
    pub(super) columns: Vec<String>,
    /// The row ID, or else the primary key.
    pub(super) key: Vec<String>,
}

impl Table {
    pub(super) fn describe(db: &Connection, table: &str) -> rusqlite::Result<Self> {
        let mut columns = quoted_names(db, "SELECT name FROM pragma_table_info(?1)", table)?;
        let key = if has_row_ids(db, table)? {
            let row_id = row_id_alias(db, table)?;
            columns.push(row_id.clone());
            vec![row_id]
        } else {
            let primary_key = "SELECT name FROM pragma_table_info(?1) WHERE pk > 0 ORDER BY pk";
            quoted_names(db, primary_key, table)?
        };
        Ok(Self { name: quote(table), columns, key })
    }

    /// `OR ABORT` keeps a conflict clause of the table from dropping a row silently.
    pub(super) fn insert_statement(&self) -> String {
        let columns = self.columns.join(",");
        let parameters = vec!["?"; self.columns.len()].join(",");
        format!("INSERT OR ABORT INTO {}({columns}) VALUES({parameters})", self.name)
    }
}

/// Returns a name of the row ID that no column of `table` has.
pub(super) fn row_id_alias(db: &Connection, table: &str) -> rusqlite::Result<String> {
    db.query_row(&internal(ROW_ID_ALIAS), [table], |row| row.get(0))
}

/// Runs a query whose parameter is `table`, and quotes the names that it returns.
pub(super) fn quoted_names(
    db: &Connection,
    query: &str,
    table: &str,
) -> rusqlite::Result<Vec<String>> {
    Ok(strings(db, query, [table])?.iter().map(|name| quote(name)).collect())
}

pub(super) fn write_rows(db: &Connection, query: &str, output: &mut dyn Write) -> io::Result<()> {
    let mut statement = db.prepare(query).map_err(io_error)?;
    let columns = statement.column_count();
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next().map_err(io_error)? {
        output.write_all(&[EXECUTION])?;
        for column in 0..columns {
            write_value(row.get_ref(column).map_err(io_error)?, output)?;
        }
    }
    Ok(())
}

pub(super) fn write_value(value: ValueRef<'_>, output: &mut dyn Write) -> io::Result<()> {
    match value {
        ValueRef::Null => output.write_all(&[NULL]),
        ValueRef::Integer(number) => {
            output.write_all(&[INTEGER])?;
            output.write_all(&number.to_be_bytes())
        }
        ValueRef::Real(number) => {
            output.write_all(&[REAL])?;
            output.write_all(&number.to_be_bytes())
        }
        ValueRef::Text(bytes) => {
            output.write_all(&[TEXT])?;
            write_field(output, bytes)
        }
        ValueRef::Blob(bytes) => {
            output.write_all(&[BLOB])?;
            write_field(output, bytes)
        }
    }
}

/// Imports into the empty database of any connection, in one transaction. Leaves the connection
/// without the enforcement of foreign keys and `CHECK` constraints. Returns the size of the largest
/// row.
pub(super) fn import(db: &Connection, input: &mut dyn BufRead) -> io::Result<u64> {
    HEADER.check(input)?;
    // The rows were valid, but do not arrive in the order of their references.
    let settings = "PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON";
    db.execute_batch(settings).map_err(io_error)?;
    let transaction = db.unchecked_transaction().map_err(io_error)?;
    let mut max_row_bytes = 0;
    while !input.fill_buf()?.is_empty() {
        let sql = String::from_utf8(read_field(input)?).map_err(io::Error::other)?;
        // The statement cache would trim the text.
        let mut statement = db.prepare(&sql).map_err(io_error)?;
        while read_array(input)? == [EXECUTION] {
            max_row_bytes = max_row_bytes.max(bind_row(&mut statement, input)?);
            statement.raw_execute().map_err(import_error)?;
        }
    }
    transaction.commit().map_err(io_error)?;
    Ok(max_row_bytes)
}

fn import_error(error: rusqlite::Error) -> io::Error {
    if error.sqlite_error_code() != Some(ErrorCode::ConstraintViolation) {
        return io_error(error);
    }
    io::Error::other(format!(
        "{error}; if an SQL function or a collation has changed, use the release that wrote these \
         rows, or correct them as docs/tasks/sql.md describes"
    ))
}

/// Reads a value for each parameter of `statement`. Returns the size of its texts and blobs.
pub(super) fn bind_row(statement: &mut Statement<'_>, input: &mut dyn BufRead) -> io::Result<u64> {
    let mut bytes = 0;
    for parameter in 1..=statement.parameter_count() {
        read_value(input, |value| {
            bytes += value.as_bytes().map_or(0, |field| field.len() as u64);
            statement.raw_bind_parameter(parameter, bindable(value)).map_err(io_error)
        })?;
    }
    Ok(bytes)
}

/// Reads the next value, and passes it to `consume`.
#[inline]
pub(super) fn read_value<T>(
    input: &mut dyn BufRead,
    consume: impl FnOnce(ValueRef<'_>) -> io::Result<T>,
) -> io::Result<T> {
    let [tag] = read_array(input)?;
    let field = if matches!(tag, TEXT | BLOB) { read_field(input)? } else { Vec::new() };
    consume(match tag {
        NULL => ValueRef::Null,
        INTEGER => ValueRef::Integer(i64::from_be_bytes(read_array(input)?)),
        REAL => ValueRef::Real(f64::from_be_bytes(read_array(input)?)),
        TEXT => ValueRef::Text(&field),
        BLOB => ValueRef::Blob(&field),
        _ => return Err(io::Error::other(format!("unknown type of value: {tag}"))),
    })
}

/// Computes the virtual columns of all rows, as an import does.
pub(super) fn compute_virtual_columns(db: &Connection) -> rusqlite::Result<()> {
    let columns = "SELECT name FROM pragma_table_xinfo(?1) WHERE hidden = 2";
    for table in tables(db)? {
        for column in strings(db, columns, [&table])? {
            let sql = format!("SELECT count({}) FROM {}", quote(&column), quote(&table));
            db.query_row(&sql, [], |_| Ok(()))?;
        }
    }
    Ok(())
}

/// Returns the tables that store rows, including those in which virtual tables keep their data.
pub(super) fn tables(db: &Connection) -> rusqlite::Result<Vec<String>> {
    let query =
        format!("SELECT name FROM {SCHEMA} AND type = 'table' AND rootpage > 0 ORDER BY name");
    strings(db, &query, [])
}

fn has_row_ids(db: &Connection, table: &str) -> rusqlite::Result<bool> {
    db.query_row("SELECT NOT wr FROM pragma_table_list(?1)", [table], |row| row.get(0))
}

pub(super) fn strings(
    db: &Connection,
    sql: &str,
    params: impl Params,
) -> rusqlite::Result<Vec<String>> {
    db.prepare(sql)?.query_map(params, |row| row.get(0))?.collect()
}

pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
