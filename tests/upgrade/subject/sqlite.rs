//! The model in SQLite, with the application's own functions, the time and random numbers.

use std::io;

use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::store::Location;
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::types::Value;
use jraft_db::sqlite::rusqlite::{self, Connection, Row};
use jraft_db::sqlite::{Sqlite, Transaction, View};

use super::apps::VERSION;
use super::model::{Calls, Command, Contents, Item, Reply, Stamp};

const MIGRATIONS: [&str; VERSION as usize] = [
    "CREATE TABLE items(
         key TEXT UNIQUE NOT NULL, count INT, ratio REAL, note TEXT, bytes BLOB, tags, shape, third,
         time_ms DEFAULT (CAST(unixepoch('subsec') * 1000 AS INT)), token DEFAULT (random()));
     CREATE TABLE counters(key TEXT PRIMARY KEY, total INT) WITHOUT ROWID;",
    "ALTER TABLE items ADD COLUMN size AS (length(bytes));
     CREATE INDEX by_half ON items(half(count)) WHERE note NOT NULL;
     CREATE INDEX by_note ON items(note COLLATE reverse);
     CREATE TABLE deletions(id INTEGER PRIMARY KEY AUTOINCREMENT, key, at, secret);
     CREATE TRIGGER on_delete AFTER DELETE ON items BEGIN
         INSERT INTO deletions VALUES(NULL, old.key, CURRENT_TIMESTAMP, randomblob(5));
     END;
     CREATE VIEW notes AS SELECT key, note FROM items INDEXED BY by_note
         WHERE note COLLATE reverse NOT NULL ORDER BY note COLLATE reverse, key;
     PRAGMA user_version = 7;",
];

/// Adds the functions and the collation. No schema mentions `third`: only commands do.
pub(crate) fn prepare(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    db.create_scalar_function("half", 1, flags, |call| Ok(call.get::<i64>(0)? / 2))?;
    db.create_scalar_function("third", 1, flags, |call| Ok(call.get::<i64>(0)? / 3))?;
    db.create_collation("reverse", |left, right| right.cmp(left))
}

#[derive(Default)]
pub(crate) struct InSqlite;

impl StoredApp for InSqlite {
    type Store = Sqlite;
    type Command = Command;
    type Reply = Reply;
    const VERSION: u32 = VERSION;

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        Sqlite::open_with(location, prepare)
    }

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(MIGRATIONS[version as usize - 1])?)
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<Reply, ApplyError> {
        match command {
            Command::Put { key, item } => return Ok(Reply::Stamp(put(db, &key, item)?)),
            Command::Increment(key) => {
                let sql = "INSERT INTO counters VALUES(?1, 1)
                           ON CONFLICT DO UPDATE SET total = total + 1 RETURNING total";
                return Ok(Reply::Total(db.query_row(sql, [key], |row| row.get(0))?));
            }
            Command::Delete(key) => drop(db.execute("DELETE FROM items WHERE key = ?1", [key])?),
            Command::DeleteRange(start, end) => {
                let sql = "DELETE FROM items WHERE key >= ?1 AND coalesce(key < ?2, true)";
                db.execute(sql, (start, end))?;
            }
            Command::Sql(script) => db.execute_batch(&script)?,
        }
        Ok(Reply::Done)
    }
}

fn put(db: &Transaction, key: &str, item: Item) -> Result<Stamp, ApplyError> {
    let sql = "REPLACE INTO items(key, count, ratio, note, bytes, tags, shape, third)
               VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, third(?2)) RETURNING time_ms, token";
    let Item { count, ratio, note, bytes, tags, shape } = item;
    let tags = serde_json::to_string(&tags)?;
    let shape = serde_json::to_string(&shape)?;
    Ok(db.query_row(sql, (key, count, ratio, note, bytes, tags, shape), stamp_in)?)
}

fn stamp_in(row: &Row<'_>) -> rusqlite::Result<Stamp> {
    Ok(Stamp { time_ms: row.get("time_ms")?, token: row.get("token")? })
}

fn item_in(row: &Row<'_>) -> rusqlite::Result<Item> {
    Ok(Item {
        count: row.get("count")?,
        ratio: row.get("ratio")?,
        note: row.get("note")?,
        bytes: row.get("bytes")?,
        tags: serde_json::from_str(&row.get::<_, String>("tags")?).unwrap(),
        shape: serde_json::from_str(&row.get::<_, String>("shape")?).unwrap(),
    })
}

/// The queries that show the rest of the database. Each runs if its table exists.
const QUERIES: [(&str, &str); 9] = [
    ("items", "SELECT rowid, key, third, size FROM items ORDER BY rowid"),
    ("items", "SELECT key FROM items INDEXED BY by_half WHERE half(count) > 9 AND note NOT NULL"),
    ("notes", "SELECT * FROM notes"),
    ("deletions", "SELECT *, (SELECT seq FROM sqlite_sequence) FROM deletions ORDER BY id"),
    ("counters", "PRAGMA user_version"),
    (
        "counters",
        "SELECT name, sql FROM sqlite_schema
         WHERE tbl_name NOT GLOB 'jraft_*' AND tbl_name NOT GLOB 'sqlite_*' ORDER BY name",
    ),
    ("sqlite_stat1", "SELECT * FROM sqlite_stat1 WHERE tbl NOT GLOB 'jraft_*' ORDER BY tbl, idx"),
    ("search", "SELECT rowid, highlight(search, 0, '[', ']') FROM search('tea') ORDER BY rowid"),
    ("areas", "SELECT * FROM areas WHERE low > 2 ORDER BY id"),
];

pub(crate) fn read_tables(db: &View) -> Contents {
    let read_item = |row: &Row<'_>| Ok((row.get("key")?, (item_in(row)?, stamp_in(row)?)));
    let mut contents = Contents {
        items: rows(db, "SELECT * FROM items", read_item),
        counters: rows(db, "SELECT * FROM counters", |row| row.try_into()),
        ..Contents::default()
    };
    let tables: Vec<String> = rows(db, "SELECT name FROM sqlite_schema", |row| row.get(0));
    for (table, query) in QUERIES {
        if tables.iter().any(|name| name == table) {
            contents.tables.insert(query.to_owned(), rows(db, query, format_row));
        }
    }
    contents
}

fn format_row(row: &Row<'_>) -> rusqlite::Result<String> {
    let format_value = |column| {
        Ok(match row.get(column)? {
            Value::Null => "NULL".to_owned(),
            Value::Integer(number) => number.to_string(),
            Value::Real(number) => format!("{number:e}"),
            Value::Text(text) => format!("'{text}'"),
            Value::Blob(bytes) => format!("{bytes:02x?}"),
        })
    };
    let values = (0..row.as_ref().column_count()).map(format_value);
    Ok(values.collect::<rusqlite::Result<Vec<_>>>()?.join("|"))
}

fn rows<T, C: FromIterator<T>>(
    db: &View,
    query: &str,
    convert: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
) -> C {
    let mut statement = db.prepare(query).expect(query);
    statement.query_map([], convert).and_then(Iterator::collect).expect(query)
}

impl Sharded for InSqlite {
    type State = InDatabase;
    type Api = Calls;

    async fn query(replica: Replica<Self>, (): ()) -> Result<Contents, BoxError> {
        Ok(replica.read_local(read_tables).await?)
    }
}
