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

use rusqlite::types::ValueRef;
use rusqlite::{Params, Statement};

use super::connection::{Connection, io_error};
use crate::files::{IMPORT_BATCH_BYTES, check_format, read_array, read_field, write_field};

const FORMAT: &str = "jraft sqlite 1\n";
/// The application's part of the schema.
const SCHEMA: &str = "sqlite_schema WHERE name NOT GLOB 'sqlite_*' AND name != 'jraft_metadata'";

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

pub(super) fn export(db: &Connection, output: &mut dyn Write) -> io::Result<()> {
    output.write_all(FORMAT.as_bytes())?;
    for step in plan(db).map_err(io_error)? {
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
fn plan(db: &Connection) -> rusqlite::Result<Vec<Step>> {
    let mut plan = definitions(db, "type != 'trigger'")?;
    for table in tables(db)? {
        plan.push(copy_table(db, &table)?);
    }
    // The insertions have changed the counters of `AUTOINCREMENT`.
    plan.push(Step::once("DELETE FROM sqlite_sequence".to_owned()));
    plan.push(copy_table(db, "sqlite_sequence")?);
    // Triggers come last, so that the import does not fire them.
    plan.extend(definitions(db, "type = 'trigger'")?);
    Ok(plan)
}

/// Returns the statements that create the objects of the schema that satisfy `condition`.
fn definitions(db: &Connection, condition: &str) -> rusqlite::Result<Vec<Step>> {
    let query = format!("SELECT sql FROM {SCHEMA} AND {condition} ORDER BY rowid");
    Ok(strings(db, &query, [])?.into_iter().map(Step::once).collect())
}

fn copy_table(db: &Connection, table: &str) -> rusqlite::Result<Step> {
    // This list omits generated columns.
    let mut columns = quoted_names(db, "SELECT name FROM pragma_table_info(?1)", table)?;
    let order = if has_row_ids(db, table)? {
        let unused_alias = "SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
                            WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1))";
        let row_id: String = db.query_row(unused_alias, [table], |row| row.get(0))?;
        columns.push(row_id.clone());
        row_id
    } else {
        let primary_key = "SELECT name FROM pragma_table_info(?1) WHERE pk > 0 ORDER BY pk";
        quoted_names(db, primary_key, table)?.join(",")
    };

    let table = quote(table);
    let parameters = vec!["?"; columns.len()].join(",");
    let columns = columns.join(",");
    Ok(Step {
        sql: format!("INSERT INTO {table}({columns}) VALUES({parameters})"),
        parameter_query: Some(format!("SELECT {columns} FROM {table} ORDER BY {order}")),
    })
}

/// Runs a query whose parameter is `table`, and quotes the names that it returns.
fn quoted_names(db: &Connection, query: &str, table: &str) -> rusqlite::Result<Vec<String>> {
    Ok(strings(db, query, [table])?.iter().map(|name| quote(name)).collect())
}

fn write_rows(db: &Connection, query: &str, output: &mut dyn Write) -> io::Result<()> {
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

fn write_value(value: ValueRef<'_>, output: &mut dyn Write) -> io::Result<()> {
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

pub(super) fn import(db: &Connection, input: &mut dyn BufRead) -> io::Result<()> {
    check_format(input, FORMAT)?;
    // The rows were valid, but do not arrive in the order of their references.
    let begin = "PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; BEGIN";
    db.execute_batch(begin).map_err(io_error)?;
    let mut bytes = 0;
    while !input.fill_buf()?.is_empty() {
        let sql = String::from_utf8(read_field(input)?).map_err(io::Error::other)?;
        let mut statement = db.prepare(&sql).map_err(io_error)?;
        while read_array(input)? == [EXECUTION] {
            bytes += bind_row(&mut statement, input)?;
            statement.raw_execute().map_err(io_error)?;
            if bytes >= IMPORT_BATCH_BYTES {
                db.execute_batch("COMMIT; BEGIN").map_err(io_error)?;
                bytes = 0;
            }
        }
    }
    db.execute_batch("COMMIT").map_err(io_error)
}

/// Reads the parameters of `statement`, and returns their approximate size.
fn bind_row(statement: &mut Statement<'_>, input: &mut dyn BufRead) -> io::Result<usize> {
    let mut size = 0;
    for parameter in 1..=statement.parameter_count() {
        let [tag] = read_array(input)?;
        let field = if matches!(tag, TEXT | BLOB) { read_field(input)? } else { Vec::new() };
        let value = match tag {
            NULL => ValueRef::Null,
            INTEGER => ValueRef::Integer(i64::from_be_bytes(read_array(input)?)),
            REAL => ValueRef::Real(f64::from_be_bytes(read_array(input)?)),
            TEXT => ValueRef::Text(&field),
            BLOB => ValueRef::Blob(&field),
            _ => return Err(io::Error::other(format!("unknown type of value: {tag}"))),
        };
        statement.raw_bind_parameter(parameter, value).map_err(io_error)?;
        size += 8 + field.len();
    }
    Ok(size)
}

/// Computes all virtual columns, as an import does. `ADD COLUMN` accepts an expression that fails
/// for an existing row.
pub(super) fn check_virtual_columns(db: &Connection) -> rusqlite::Result<()> {
    let columns = "SELECT name FROM pragma_table_xinfo(?1) WHERE hidden = 2";
    for table in tables(db)? {
        for column in strings(db, columns, [&table])? {
            let sql = format!("SELECT count({}) FROM {}", quote(&column), quote(&table));
            db.query_row(&sql, [], |_| Ok(()))?;
        }
    }
    Ok(())
}

/// Returns a table whose row IDs are not one of its columns.
pub(super) fn table_with_implicit_row_ids(db: &Connection) -> rusqlite::Result<Option<String>> {
    // Any other primary key than the row ID has an index.
    let key_is_row_id = "SELECT 1 FROM pragma_table_info(?1) WHERE pk > 0
                         AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk')";
    for table in tables(db)? {
        if has_row_ids(db, &table)? && !db.prepare(key_is_row_id)?.exists([&table])? {
            return Ok(Some(table));
        }
    }
    Ok(None)
}

fn tables(db: &Connection) -> rusqlite::Result<Vec<String>> {
    strings(db, &format!("SELECT name FROM {SCHEMA} AND type = 'table' ORDER BY name"), [])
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

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
