//! The records in a table of SQLite, with one index.

use std::hint::black_box;
use std::path::Path;

use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::rusqlite::{Connection, Params, Result, Row};
use jraft_db::sqlite::{Sqlite, Transaction, View};

use super::{ABSENT_OWNER, Found, Plain, State};
use crate::calls::{Command, Query, Record, Records};

const SCHEMA: &str = "
    CREATE TABLE records(id INTEGER PRIMARY KEY, owner TEXT, created_at_ms INT, is_active INT,
                         score REAL, note TEXT);
    CREATE INDEX records_by_owner ON records(owner);
    CREATE TABLE blobs(key INTEGER PRIMARY KEY, value BLOB)";
const PLAIN_SETTINGS: &str =
    "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA cache_size = -128000";

/// A connection of jraft or of rusqlite. Their statements have the same methods, but no trait.
trait Sql {
    fn write(&self, sql: &str, params: impl Params) -> Result<()>;
    fn select(&self, sql: &str, params: impl Params) -> Result<Vec<Record>>;
}

macro_rules! implement_sql {
    ($($type:ty => $prepare:ident),+) => {$(
        impl Sql for $type {
            fn write(&self, sql: &str, params: impl Params) -> Result<()> {
                self.$prepare(sql)?.execute(params).map(drop)
            }

            fn select(&self, sql: &str, params: impl Params) -> Result<Vec<Record>> {
                self.$prepare(sql)?.query_map(params, to_record)?.collect()
            }
        }
    )+};
}

implement_sql!(Transaction => prepare, View => prepare, Connection => prepare_cached);

fn to_record(row: &Row<'_>) -> Result<Record> {
    let (id, owner, created_at_ms, is_active, score, note) = row.try_into()?;
    Ok(Record { id: i64::cast_unsigned(id), owner, created_at_ms, is_active, score, note })
}

fn execute(db: &impl Sql, command: Command) -> Result<Vec<Record>> {
    match command {
        Command::Put(records) => {
            for Record { id, owner, created_at_ms, is_active, score, note } in records {
                let values = (id.cast_signed(), owner, created_at_ms, is_active, score, note);
                db.write("REPLACE INTO records VALUES(?1, ?2, ?3, ?4, ?5, ?6)", values)?;
            }
        }
        Command::PutBlob(key, blob) => {
            db.write("REPLACE INTO blobs VALUES(?1, ?2)", (key.cast_signed(), &blob[..]))?;
        }
        Command::Take(ids) => return find(db, Query::Range(ids)),
    }
    Ok(Vec::new())
}

fn find(db: &impl Sql, query: Query) -> Result<Vec<Record>> {
    match query {
        Query::Get(id) => db.select("SELECT * FROM records WHERE id = ?1", [id.cast_signed()]),
        Query::Range(ids) => {
            let bounds = [ids.start, ids.end].map(u64::cast_signed);
            db.select("SELECT * FROM records WHERE id >= ?1 AND id < ?2", bounds)
        }
        Query::Search => db.select("SELECT * FROM records WHERE instr(owner, ?1)", [ABSENT_OWNER]),
    }
}

#[derive(Default)]
pub(crate) struct InSqlite;

impl StoredApp for InSqlite {
    type Store = Sqlite;
    type Command = Command;
    type Reply = Vec<Record>;

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(SCHEMA)?)
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<Vec<Record>, ApplyError> {
        Ok(execute(db, command)?)
    }
}

impl Sharded for InSqlite {
    type State = InDatabase;
    type Api = Records;

    async fn query(replica: Replica<Self>, query: Query) -> Found {
        Ok(replica.read_local(|db| find(db, query)).await??)
    }
}

impl State for InSqlite {
    const EXECUTIONS: u32 = 4;

    fn answer(db: &View, query: Query) -> Found {
        Ok(find(db, query)?)
    }

    fn plain(dir: &Path) -> Result<Box<dyn Plain>, BoxError> {
        let db = Connection::open(dir.join("plain.sqlite"))?;
        db.execute_batch(PLAIN_SETTINGS)?;
        db.execute_batch(SCHEMA)?;
        Ok(Box::new(db))
    }
}

impl Plain for Connection {
    fn execute(&mut self, commands: Vec<Command>) -> Result<(), BoxError> {
        let transaction = self.transaction()?;
        for command in commands {
            black_box(execute(&*transaction, command)?);
        }
        Ok(transaction.commit()?)
    }

    fn answer(&mut self, queries: Vec<Query>) -> Result<(), BoxError> {
        let transaction = self.transaction()?;
        for query in queries {
            black_box(find(&*transaction, query)?);
        }
        Ok(transaction.commit()?)
    }
}
