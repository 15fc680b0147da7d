//! One counter for each kind of state. The recordings contain their commands and their state.

use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::{App, ApplyContext, ApplyError, StoredApp, client::Api};
use jraft_db::{rows, sqlite};

/// A command is added to the sum, which is also the reply and the answer.
pub(super) struct Sum;

impl Api for Sum {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct InMemory(pub(super) i64);

impl App for InMemory {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, delta: i64) -> i64 {
        self.0 += delta;
        self.0
    }
}

impl Sharded for InMemory {
    type State = jraft_cluster::InMemory;
    type Api = Sum;

    async fn query(replica: Replica<Self>, (): ()) -> Result<i64, BoxError> {
        Ok(replica.read_local(|sum| sum.0).await?)
    }
}

#[derive(Default)]
pub(super) struct InRows;

pub(super) fn read_row(db: &rows::View) -> i64 {
    db.get("sum").unwrap().map_or(0, |row| i64::from_be_bytes(row[..].try_into().unwrap()))
}

impl StoredApp for InRows {
    type Store = rows::Rows;
    type Command = i64;
    type Reply = i64;

    fn apply(
        &self,
        db: &rows::Transaction,
        _: &ApplyContext,
        delta: i64,
    ) -> Result<i64, ApplyError> {
        db.put("sum", (read_row(db) + delta).to_be_bytes());
        Ok(read_row(db))
    }
}

impl Sharded for InRows {
    type State = InDatabase;
    type Api = Sum;

    async fn query(replica: Replica<Self>, (): ()) -> Result<i64, BoxError> {
        Ok(replica.read_local(read_row).await?)
    }
}

#[derive(Default)]
pub(super) struct InSqlite;

impl StoredApp for InSqlite {
    type Store = sqlite::Sqlite;
    type Command = i64;
    type Reply = i64;

    fn migrate(&self, db: &sqlite::Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE sum(n INT); INSERT INTO sum VALUES(0)")?)
    }

    fn apply(
        &self,
        db: &sqlite::Transaction,
        _: &ApplyContext,
        delta: i64,
    ) -> Result<i64, ApplyError> {
        Ok(db.query_row("UPDATE sum SET n = n + ?1 RETURNING n", [delta], |row| row.get(0))?)
    }
}

impl Sharded for InSqlite {
    type State = InDatabase;
    type Api = Sum;

    async fn query(replica: Replica<Self>, (): ()) -> Result<i64, BoxError> {
        let sql = "SELECT n FROM sum";
        Ok(replica
            .read_local(move |db| db.query_row(sql, [], |row| row.get::<_, i64>(0)))
            .await??)
    }
}
