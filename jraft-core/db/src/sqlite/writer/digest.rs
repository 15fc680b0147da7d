//! Digests the values that a write has stored, so that a replay notices if it stores others.
//!
//! While the write runs, the update hook and the [key triggers](super::key_triggers) collect the
//! keys of the rows that it changes. Those rows are read when it has ended. The digest is the sum
//! of their hashes, so neither their order nor an intermediate value affects it.
//!
//! The digest is part of the format of recordings. The test `format_2_is_stable` pins it.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension, Result, Row};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Writer;
use crate::sqlite::dump::{self, quote};
use crate::sqlite::errors::sql_error;
use crate::sqlite::rules::internal;
use crate::sqlite::sql;

/// If the keys of one table take more memory, the digest covers all of its rows instead.
const MAX_KEY_BYTES: usize = 32 << 20;
/// The memory that a key takes beyond its own bytes.
const KEY_OVERHEAD_BYTES: usize = 55;
/// How much SQL text is kept with the result of its analysis.
const MAX_ANALYZED_BYTES: usize = 1 << 20;

/// The rows that the current write has changed.
#[derive(Debug, Default)]
pub(super) struct ChangedKeys {
    tables: BTreeMap<String, Selection>,
    /// The tables before a `CREATE`. SQLite reports no row of `CREATE TABLE AS`.
    tables_before: Option<Vec<String>>,
}

/// The rows of one table that a digest covers.
#[derive(Debug)]
enum Selection {
    /// Each key has the encoding of the values in an export.
    Keys {
        keys: BTreeSet<Vec<u8>>,
        bytes: usize,
    },
    All,
}

impl ChangedKeys {
    /// Must be called before `statement` runs.
    pub(super) fn before(db: &Connection, statement: &str) -> Result<Self> {
        let is_creation = sql::starts_with_any_of(statement, &["create"]);
        let tables_before = is_creation.then(|| ordinary_tables(db)).transpose()?;
        Ok(Self { tables: BTreeMap::new(), tables_before })
    }

    pub(super) fn add<'a>(&mut self, table: &str, values: impl IntoIterator<Item = ValueRef<'a>>) {
        if !self.tables.contains_key(table) {
            let selection = Selection::Keys { keys: BTreeSet::new(), bytes: 0 };
            self.tables.insert(table.to_owned(), selection);
        }
        let selection = self.tables.get_mut(table).expect("the table must have been added");
        let Selection::Keys { keys, bytes } = selection else { return };
        let mut key = Vec::new();
        for value in values {
            encode(value, &mut key);
        }
        let key_bytes = key.len() + KEY_OVERHEAD_BYTES;
        if keys.insert(key) {
            *bytes += key_bytes;
        }
        if *bytes > MAX_KEY_BYTES {
            *selection = Selection::All;
        }
    }
}

/// What digests need to know, as long as the schema and the settings stay the same.
#[derive(Debug, Default)]
pub(super) struct DigestCache {
    /// The results of [`Writer::can_call_extension`].
    statements: BTreeMap<String, bool>,
    statement_bytes: usize,
    /// `None` for a table that has been dropped.
    queries: BTreeMap<String, Option<RowQueries>>,
}

/// The queries that read the stored values of one table.
#[derive(Debug)]
struct RowQueries {
    by_key: String,
    all: String,
}

impl RowQueries {
    fn of(db: &Connection, table: &str) -> Result<Option<Self>> {
        let query = &internal("SELECT wr FROM pragma_table_list(?1) WHERE schema = 'main'");
        let Some(is_without_row_id) = db.query_row(query, [table], |row| row.get(0)).optional()?
        else {
            return Ok(None);
        };
        // A virtual column, of kind 2, is not stored.
        let query = "SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE hidden != 2";
        let mut columns = dump::quoted_names(db, &internal(query), table)?;
        let conditions = if is_without_row_id {
            // A key can have another collation than its column.
            let query = r#"SELECT printf('"%w" = ? COLLATE "%w"', name, coll)
                           FROM pragma_index_xinfo(?1, 'main') WHERE key ORDER BY seqno"#;
            dump::strings(db, &internal(query), [table])?.join(" AND ")
        } else {
            let row_id = dump::row_id_alias(db, table)?;
            columns.push(row_id.clone());
            row_id + " = ?"
        };
        let select = internal(&format!("SELECT {} FROM main.{}", columns.join(","), quote(table)));
        Ok(Some(Self {
            by_key: format!("{select} WHERE {conditions}"),
            all: format!("{select} NOT INDEXED"),
        }))
    }

    fn digest(&self, db: &Connection, table: &str, selection: &Selection) -> Result<u64> {
        let mut sum = RowSum { seed: xxh3_64(table.as_bytes()), buffer: Vec::new(), sum: 0 };
        match selection {
            Selection::Keys { keys, .. } => {
                let mut statement = db.prepare_cached(&self.by_key)?;
                for key in keys {
                    dump::bind_row(&mut statement, &mut key.as_slice())
                        .map_err(|error| sql_error(error.to_string()))?;
                    sum.add(key, statement.raw_query().next()?)?;
                }
            }
            Selection::All => {
                let mut statement = db.prepare(&self.all)?;
                let mut rows = statement.raw_query();
                while let Some(row) = rows.next()? {
                    sum.add(&[], Some(row))?;
                }
            }
        }
        Ok(sum.sum)
    }
}

/// The sum of the hashes of some rows in one table.
struct RowSum {
    seed: u64,
    buffer: Vec<u8>,
    sum: u64,
}

impl RowSum {
    /// Adds a `row`, or only its `key` if it has been deleted.
    fn add(&mut self, key: &[u8], row: Option<&Row<'_>>) -> Result<()> {
        self.buffer.clear();
        self.buffer.extend_from_slice(key);
        if let Some(row) = row {
            let statement: &rusqlite::Statement<'_> = row.as_ref();
            for column in 0..statement.column_count() {
                encode(row.get_ref(column)?, &mut self.buffer);
            }
        }
        self.sum = self.sum.wrapping_add(xxh3_64_with_seed(&self.buffer, self.seed));
        Ok(())
    }
}

impl Writer {
    /// Returns whether the write `statement` can call a function or a collation of the application.
    pub(in crate::sqlite) fn can_call_extension(&self, statement: &str) -> bool {
        let cache = &mut *self.digest_cache.borrow_mut();
        if let Some(can_call) = cache.statements.get(statement) {
            return *can_call;
        }
        // A statement that cannot be compiled fails when it runs.
        let Ok(can_call) = self.unrestricted(|db| self.extensions.can_affect(db, statement)) else {
            return true;
        };
        if cache.statement_bytes > MAX_ANALYZED_BYTES {
            cache.statements.clear();
            cache.statement_bytes = 0;
        }
        cache.statement_bytes += statement.len();
        cache.statements.insert(statement.to_owned(), can_call);
        can_call
    }

    /// Digests the current values of the rows in `changed`.
    pub(super) fn digest(&self, changed: ChangedKeys) -> Result<u64> {
        let ChangedKeys { mut tables, tables_before } = changed;
        if let Some(tables_before) = tables_before {
            let mut created = self.unrestricted(ordinary_tables)?;
            created.retain(|table| !tables_before.contains(table));
            tables.extend(created.into_iter().map(|table| (table, Selection::All)));
        }
        // The bytes of a virtual table's index differ between versions of SQLite.
        let schema = self.schema()?;
        tables.retain(|table, _| !schema.is_index_table(table));

        let queries = &mut self.digest_cache.borrow_mut().queries;
        self.unrestricted(|db| {
            let mut sum = 0_u64;
            for (table, selection) in &tables {
                if !queries.contains_key(table) {
                    queries.insert(table.clone(), RowQueries::of(db, table)?);
                }
                if let Some(queries) = &queries[table] {
                    sum = sum.wrapping_add(queries.digest(db, table, selection)?);
                }
            }
            Ok(sum)
        })
    }
}

/// Returns the tables that belong neither to SQLite nor to a virtual table.
fn ordinary_tables(db: &Connection) -> Result<Vec<String>> {
    let query = "SELECT name FROM pragma_table_list
                 WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*'";
    dump::strings(db, query, [])
}

fn encode(value: ValueRef<'_>, output: &mut Vec<u8>) {
    let value = match value {
        // This turns -0.0 into 0.0. They are equal in SQL, so the plan decides which one `min` or
        // `DISTINCT` returns. SQLite stores NaN as NULL.
        ValueRef::Real(number) => ValueRef::Real(number + 0.0),
        other => other,
    };
    dump::write_value(value, output).expect("SQLite limits values to 2 GiB");
}
