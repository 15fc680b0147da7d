//! Packs the rows of partly empty pages, so that their space can return to the file system.
//!
//! SQLite merges only pages that are less than a third full. `VACUUM` would need room for two more
//! copies of the database, and can change row IDs. A compaction instead deletes a range of rows and
//! inserts it again, in small transactions. The data stays the same, so each member does this
//! alone.

use std::io;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, Result};

use super::connection::{BUSY_TIMEOUT, Connector, pragma};
use super::dump::{self, Table};
use super::errors::{io_error, is_corruption};

/// The size of the rows that one transaction rewrites.
const BATCH_BYTES: usize = 512 << 10;

/// The position of one pass over all tables.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The remaining tables. The last is the current one.
    tables: Vec<String>,
    /// The encoded key of the last row that was visited. Empty at the start of a table.
    last_key: Vec<u8>,
}

impl Compaction {
    pub(super) fn start(db: &Connection) -> Result<Self> {
        Ok(Self { tables: dump::tables(db)?, last_key: Vec::new() })
    }

    pub(super) const fn is_done(&self) -> bool {
        self.tables.is_empty()
    }

    pub(super) fn skip_table(&mut self) {
        self.tables.pop();
        self.last_key.clear();
    }

    /// Rewrites the next rows, and commits only if that frees a page.
    pub(super) fn step(&mut self, db: &Connection) -> io::Result<()> {
        let Some(table) = self.tables.last() else { return Ok(()) };
        let transaction = db.unchecked_transaction().map_err(io_error)?;
        let old_pages = used_pages(db).map_err(io_error)?;
        let old_counters = autoincrement_counters(db)?;

        let last_key = match rewrite_batch(db, table, &self.last_key) {
            Err(error) if is_corruption(&error) => return Err(error),
            // For example, the table has been dropped since the pass started.
            result => result.unwrap_or_default(),
        };
        let Some(last_key) = last_key else {
            self.skip_table();
            return Ok(());
        };

        let is_smaller = used_pages(db).map_err(io_error)? < old_pages;
        // An insertion raises a counter that the application has lowered.
        if is_smaller && autoincrement_counters(db)? == old_counters {
            transaction.commit().map_err(io_error)?;
        }
        self.last_key = last_key;
        Ok(())
    }
}

/// Opens a connection on which rewriting a row has no other effect, and only a commit writes.
pub(super) fn connect(connector: &Connector) -> Result<Connection> {
    let db = connector.writable()?;
    db.busy_timeout(BUSY_TIMEOUT)?;
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    db.execute_batch(
        "PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON;
         PRAGMA synchronous = NORMAL; PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY",
    )?;
    Ok(db)
}

/// Rewrites the first rows after `start_key`, and returns the key of the last. After `None` or an
/// error, the transaction must be rolled back.
fn rewrite_batch(db: &Connection, table: &str, start_key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let table = Table::describe(db, table).map_err(io_error)?;
    let Table { name, columns, key } = &table;
    let key_list = key.join(",");
    let key_parameters = vec!["?"; key.len()].join(",");
    let is_after_start = match start_key {
        [] => "1".to_owned(),
        _ => format!("({key_list}) > ({key_parameters})"),
    };

    let select = format!(
        "SELECT {}, {key_list} FROM {name} WHERE {is_after_start} ORDER BY {key_list}",
        columns.join(",")
    );
    let batch = read_batch(db, &select, start_key, columns.len())?;
    if batch.count == 0 {
        return Ok(None);
    }

    let delete =
        format!("DELETE FROM {name} WHERE {is_after_start} AND ({key_list}) <= ({key_parameters})");
    let mut delete = db.prepare(&delete).map_err(io_error)?;
    let bounds = [start_key, batch.last_key.as_slice()].concat();
    dump::bind_row(&mut delete, &mut bounds.as_slice())?;
    // The collation of a column can make the keys of several rows equal.
    if delete.raw_execute().map_err(io_error)? != batch.count {
        return Ok(None);
    }

    let mut insert = db.prepare(&table.insert_statement()).map_err(io_error)?;
    let mut rows = batch.rows.as_slice();
    while !rows.is_empty() {
        dump::bind_row(&mut insert, &mut rows)?;
        insert.raw_execute().map_err(io_error)?;
    }
    Ok(Some(batch.last_key))
}

/// Encoded rows of one table.
#[derive(Default)]
struct Batch {
    rows: Vec<u8>,
    count: usize,
    last_key: Vec<u8>,
}

/// Runs `select`, whose rows have `column_count` values, and then the key.
fn read_batch(
    db: &Connection,
    select: &str,
    mut start_key: &[u8],
    column_count: usize,
) -> io::Result<Batch> {
    let mut select = db.prepare(select).map_err(io_error)?;
    dump::bind_row(&mut select, &mut start_key)?;
    let total_count = select.column_count();
    let mut rows = select.raw_query();
    let mut batch = Batch::default();
    while batch.rows.len() < BATCH_BYTES
        && let Some(row) = rows.next().map_err(io_error)?
    {
        batch.count += 1;
        batch.last_key.clear();
        for column in 0..total_count {
            let output = if column < column_count { &mut batch.rows } else { &mut batch.last_key };
            dump::write_value(row.get_ref(column).map_err(io_error)?, output)?;
        }
    }
    Ok(batch)
}

fn used_pages(db: &Connection) -> Result<i64> {
    Ok(pragma(db, "page_count")? - pragma(db, "freelist_count")?)
}

fn autoincrement_counters(db: &Connection) -> io::Result<Vec<u8>> {
    let mut counters = Vec::new();
    dump::write_rows(db, "SELECT rowid, * FROM sqlite_sequence ORDER BY rowid", &mut counters)?;
    Ok(counters)
}

#[cfg(test)]
mod tests {
    use jraft_core::store::{Call, CallKind, Location, Recording, Store};

    use super::*;
    use crate::sqlite::{DATABASE_FILE, Sqlite};

    fn commit(store: &Sqlite, sql: &str) {
        let db = store.begin().unwrap();
        let call = Call::new(CallKind::Migration);
        let recording = store.record(&db, &call, &mut || Ok(db.execute_batch(sql)?)).unwrap();
        assert!(matches!(recording, Recording::Writes(_)), "{recording:?}");
        store.commit(db, b"header").unwrap();
    }

    fn export(store: &Sqlite) -> Vec<u8> {
        let mut bytes = Vec::new();
        Sqlite::export(&store.view().unwrap(), &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn space_of_every_second_row_returns_when_space_is_low() {
        let dir = tempfile::tempdir().unwrap();
        let store = Sqlite::open(&Location::new(dir.path(), "g".parse().unwrap())).unwrap();
        commit(
            &store,
            "CREATE TABLE a(id INTEGER PRIMARY KEY AUTOINCREMENT, value);
             CREATE TABLE b(id, kind, value, PRIMARY KEY(kind, id)) WITHOUT ROWID;
             CREATE TABLE c(id REFERENCES a ON DELETE CASCADE, value);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 6000)
             INSERT INTO a SELECT i, zeroblob(400) FROM n;
             INSERT INTO b SELECT id, 'k', value FROM a;
             INSERT INTO c SELECT id, value FROM a;
             DELETE FROM a WHERE id % 2; DELETE FROM b WHERE id % 2; DELETE FROM c WHERE id % 2;
             CREATE TRIGGER log AFTER DELETE ON a BEGIN INSERT INTO c VALUES(NULL, 0); END",
        );
        let expected = export(&store);
        let database = store.database().unwrap();
        let file_bytes = || {
            assert!(database.truncate_wal(BUSY_TIMEOUT).unwrap());
            store.directory.path().join(DATABASE_FILE).metadata().unwrap().len()
        };

        database.maintain(/* is_low_on_space */ false).unwrap();
        let sparse_bytes = file_bytes();
        assert!(sparse_bytes > 7 << 20);
        for _ in 0..100 {
            database.maintain(/* is_low_on_space */ true).unwrap();
        }
        assert!(file_bytes() < sparse_bytes * 3 / 4);
        assert!(export(&store) == expected);
        Sqlite::verify(&store.view().unwrap()).unwrap();
    }
}
