//! The store on SQLite.

#[path = "../../src/sqlite/bindable.rs"]
mod bindable;
mod conversion;
mod corruption;
mod descriptions;
mod divergence;
mod equality;
mod exports;
mod extensions;
mod feed;
mod fencing_tokens;
mod limits;
mod migrations;
mod parameters;
mod random;
mod reads;
mod replay;
mod sizes;
mod stale_indexes;
mod statistics;
mod virtual_tables;

use std::path::PathBuf;

use jraft_core::store::{Call, CallKind, Location, Recording, Store};
use jraft_core::{ApplyError, GroupTime};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::{self, Connection};
use jraft_db::sqlite::{Sqlite, Transaction};
use tempfile::TempDir;

/// 2030-01-01 00:00:00.123 UTC.
const TIME: GroupTime = GroupTime(1_893_456_000_123);
/// Starts a statement with the table `n`, whose column `i` counts from 1 without end.
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/// A store in a temporary directory.
struct Member {
    store: Sqlite,
    dir: TempDir,
}

impl Member {
    fn new() -> Self {
        Self::prepared(|_| Ok(()))
    }

    fn prepared(
        prepare: impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { store: Sqlite::open_with(&location(&dir), prepare).unwrap(), dir }
    }

    /// Restarts the member, as a release whose connections `prepare` prepares.
    fn restart(
        self,
        prepare: impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let Self { store, dir } = self;
        drop(store);
        Self { store: Sqlite::open_with(&location(&dir), prepare).unwrap(), dir }
    }

    fn with_schema(sql: &str) -> Self {
        let member = Self::new();
        member.migrate(sql).unwrap();
        member
    }

    fn record(
        &self,
        db: &Transaction,
        call: &Call,
        mut run: impl FnMut(&Transaction) -> Result<(), ApplyError>,
    ) -> Recording {
        self.store.record(db, call, &mut || run(db)).unwrap()
    }

    /// Runs one call, and commits its own transaction instead of a replay. Returns its writes.
    fn commit(
        &self,
        call: &Call,
        run: impl FnMut(&Transaction) -> Result<(), ApplyError>,
    ) -> Result<Vec<u8>, String> {
        let db = self.store.begin().unwrap();
        let writes = writes(self.record(&db, call, run))?;
        self.store.commit(db, b"header").unwrap();
        Ok(writes)
    }

    fn migrate(&self, sql: &str) -> Result<Vec<u8>, String> {
        self.commit(&call(CallKind::Migration), |db| Ok(db.execute_batch(sql)?))
    }

    fn execute(&self, sql: &str) -> Result<Vec<u8>, String> {
        self.commit(&command(), |db| Ok(db.execute_batch(sql)?))
    }

    fn replay(&self, recordings: &[Vec<u8>]) {
        let db = self.store.begin().unwrap();
        for writes in recordings {
            self.store.replay(&db, writes).unwrap();
        }
        self.store.commit(db, b"header").unwrap();
    }

    /// Returns a new member that has imported this one's export.
    fn copy(&self) -> Self {
        let copy = Self::new();
        copy.store.import(&mut self.export().as_slice()).unwrap();
        copy
    }

    fn export(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Sqlite::export(&self.store.view().unwrap(), &mut bytes).unwrap();
        bytes
    }

    /// Returns the value of `query` as text.
    fn text(&self, query: &str) -> String {
        text(&self.store.view().unwrap(), query)
    }

    fn file(&self, name: &str) -> PathBuf {
        location(&self.dir).dir().unwrap().join(name)
    }

    fn wal_bytes(&self) -> u64 {
        self.file("state.sqlite-wal").metadata().unwrap().len()
    }
}

/// Returns a `prepare` that adds the deterministic function `name`, which is `function`.
fn with_function(
    name: &'static str,
    function: fn(i64) -> i64,
) -> impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync + Copy {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    move |db| db.create_scalar_function(name, 1, flags, move |call| Ok(function(call.get(0)?)))
}

fn location(dir: &TempDir) -> Location {
    Location::new(dir.path(), "g".parse().unwrap())
}

fn call(kind: CallKind) -> Call {
    let mut call = Call::new(kind);
    call.time = TIME;
    call.seed = (1 << 64) + 2;
    call
}

fn command() -> Call {
    call(CallKind::Command)
}

/// Returns the writes of a call, or its error after "failed" or "aborted".
fn writes(recording: Recording) -> Result<Vec<u8>, String> {
    match recording {
        Recording::Writes(writes) => Ok(writes),
        Recording::Failed(error) => Err(format!("failed: {error}")),
        Recording::Aborted(error) | Recording::Paused(error) => Err(format!("aborted: {error}")),
    }
}

fn text(db: &Connection, query: &str) -> String {
    db.query_row(&format!("SELECT coalesce(({query}), '') || ''"), [], |row| row.get(0)).unwrap()
}
