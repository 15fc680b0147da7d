//! Exports a database as the statements that rebuild it, and imports them.
//!
//! ```text
//! export:    "jraft sqlite 1\n", statement...
//! statement: SQL field, then for each execution: 01, value per parameter; then 00
//! value:     00 (null) | 01 i64 | 02 f64 | 03 text field | 04 blob field
//! ```
//!
//! Row IDs and the order of the indexes are preserved, because they affect the results of queries.

use std::io::{self, BufRead, Write};

use rusqlite::types::ValueRef;
use rusqlite::{Params, Statement};

use super::connection::{Connection, io_error};
use crate::files::{IMPORT_BATCH_BYTES, check_format, read_array, read_field, write_field};

const FORMAT: &str = "jraft sqlite 1\n";
/// The application's part of the schema.
const SCHEMA: &str = "sqlite_schema WHERE name NOT GLOB 'sqlite_*' AND name != 'jraft_metadata'";

pub(super) fn export(db: &Connection, output: &mut dyn Write) -> io::Result<()> {
    output.write_all(FORMAT.as_bytes())?;
    for (statement, parameters) in plan(db).map_err(io_error)? {
        write_field(output, statement.as_bytes())?;
        match parameters {
            Some(query) => write_rows(db, &query, output)?,
            None => output.write_all(&[1])?,
        }
        output.write_all(&[0])?;
    }
    Ok(())
}

/// Returns the statements of an export, each with the query for its parameters if it has any.
fn plan(db: &Connection) -> rusqlite::Result<Vec<(String, Option<String>)>> {
    let definitions = |condition| {
        let sql = format!("SELECT sql FROM {SCHEMA} AND {condition} ORDER BY rowid");
        strings(db, &sql, []).map(|all| all.into_iter().map(|sql| (sql, None)))
    };
    let mut plan: Vec<_> = definitions("type != 'trigger'")?.collect();
    for table in tables(db)? {
        plan.push(copy_table(db, &table)?);
    }
    // The insertions have changed the counters of `AUTOINCREMENT`.
    plan.push(("DELETE FROM sqlite_sequence".to_owned(), None));
    plan.push(copy_table(db, "sqlite_sequence")?);
    // Triggers come last, so that the import does not fire them.
    plan.extend(definitions("type = 'trigger'")?);
    Ok(plan)
}

fn copy_table(db: &Connection, table: &str) -> rusqlite::Result<(String, Option<String>)> {
    let names = |sql| strings(db, sql, [table]).map(|all| all.into_iter().map(|it| quote(&it)));
    // This list omits generated columns.
    let mut columns: Vec<_> = names("SELECT name FROM pragma_table_info(?1)")?.collect();
    let order: Vec<_> = if has_row_ids(db, table)? {
        let unused_alias = "SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
                            WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1))";
        let row_id: String = db.query_row(unused_alias, [table], |row| row.get(0))?;
        columns.push(row_id.clone());
        vec![row_id]
    } else {
        names("SELECT name FROM pragma_table_info(?1) WHERE pk > 0 ORDER BY pk")?.collect()
    };
    let (table, parameters) = (quote(table), vec!["?"; columns.len()].join(","));
    let (columns, order) = (columns.join(","), order.join(","));
    let insert = format!("INSERT INTO {table}({columns}) VALUES({parameters})");
    Ok((insert, Some(format!("SELECT {columns} FROM {table} ORDER BY {order}"))))
}

fn write_rows(db: &Connection, query: &str, output: &mut dyn Write) -> io::Result<()> {
    let mut statement = db.prepare(query).map_err(io_error)?;
    let (columns, mut rows) = (statement.column_count(), statement.raw_query());
    while let Some(row) = rows.next().map_err(io_error)? {
        output.write_all(&[1])?;
        for column in 0..columns {
            write_value(row.get_ref(column).map_err(io_error)?, output)?;
        }
    }
    Ok(())
}

fn write_value(value: ValueRef<'_>, output: &mut dyn Write) -> io::Result<()> {
    let mut tag = |tag| output.write_all(&[tag]);
    match value {
        ValueRef::Null => tag(0),
        ValueRef::Integer(number) => tag(1).and_then(|()| output.write_all(&number.to_be_bytes())),
        ValueRef::Real(number) => tag(2).and_then(|()| output.write_all(&number.to_be_bytes())),
        ValueRef::Text(bytes) => tag(3).and_then(|()| write_field(output, bytes)),
        ValueRef::Blob(bytes) => tag(4).and_then(|()| write_field(output, bytes)),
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
        while read_array(input)? == [1] {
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
        let field = if matches!(tag, 3 | 4) { read_field(input)? } else { Vec::new() };
        let value = match tag {
            0 => ValueRef::Null,
            1 => ValueRef::Integer(i64::from_be_bytes(read_array(input)?)),
            2 => ValueRef::Real(f64::from_be_bytes(read_array(input)?)),
            3 => ValueRef::Text(&field),
            4 => ValueRef::Blob(&field),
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
