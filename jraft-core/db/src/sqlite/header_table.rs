//! The internal table `jraft_header`, which has what each member stores for itself.
//!
//! Its second column is `value` in a file without checksums, and `data` in one with them. A build
//! without checksums therefore fails at its first query, before it can write a page that lacks one.

use std::io;

use jraft_core::internal::Format;
use rusqlite::types::FromSql;
use rusqlite::{Connection, OptionalExtension, Result, ToSql};

use super::dump;
use super::errors::{corruption, io_error};
use super::rules::internal;

/// The version of the file. The first two do not record their number, and need no distinction.
const FORMAT: Format = Format::new("SQLite database", 1..=3);
const FIRST_FORMAT_WITH_CHECKSUMS: u8 = 3;

/// `jraft_sequence` leaves the table `sqlite_sequence`, so that every member has that table.
const INTERNAL_TABLES: &str = "
    CREATE TABLE jraft_sequence(id INTEGER PRIMARY KEY AUTOINCREMENT);
    DROP TABLE jraft_sequence;
    CREATE TABLE jraft_header(id INTEGER PRIMARY KEY, data BLOB);
    CREATE TABLE jraft_probe(
        id INTEGER PRIMARY KEY, parent REFERENCES jraft_probe DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO jraft_probe(id) VALUES(1), (2);";

/// The ID of a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    /// The header of [`Store::commit`](jraft_core::store::Store::commit).
    Header = 0,
    /// The version of SQLite that has built the indexes.
    SqliteVersion = 1,
    Format = 2,
    /// See [`ValueLimit`](super::limits::ValueLimit).
    ValueLimit = 3,
}

pub(super) fn get<T: FromSql>(db: &Connection, field: Field) -> Result<Option<T>> {
    let query = "SELECT * FROM main.jraft_header WHERE id = ?1";
    db.query_row(query, [field as i64], |row| row.get(1)).optional()
}

pub(super) fn put(db: &Connection, field: Field, value: impl ToSql) -> Result<()> {
    let statement = internal("REPLACE INTO main.jraft_header VALUES(?1, ?2)");
    db.prepare_cached(&statement)?.execute((field as i64, value)).map(drop)
}

pub(super) fn exists(db: &Connection) -> Result<bool> {
    dump::has_table(db, "jraft_header")
}

/// Creates all internal tables in a new file that has checksums.
pub(super) fn create(db: &Connection) -> Result<()> {
    db.execute_batch(INTERNAL_TABLES)?;
    put(db, Field::SqliteVersion, rusqlite::version())?;
    put(db, Field::Format, FORMAT.newest())
}

/// Fails if a newer build has changed the internal tables. It precedes every write to the file.
pub(super) fn check_format(db: &Connection, has_checksums: bool) -> io::Result<()> {
    let Some(version) = get::<u32>(db, Field::Format).map_err(io_error)? else { return Ok(()) };
    FORMAT.check(version).map_err(io::Error::other)?;
    if version >= FIRST_FORMAT_WITH_CHECKSUMS.into() && !has_checksums {
        return Err(corruption("the header of the file no longer has room for the checksums"));
    }
    Ok(())
}
