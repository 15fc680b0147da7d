//! What both stores must do.

use jraft_core::store::Store;
use jraft_db::contract::{self, Fixture};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::{self, Sqlite};

use crate::support::{MIB, commit, create, used_bytes, wait_until};

pub(crate) struct OnRows;

impl Fixture for OnRows {
    type Store = Rows;

    fn put(db: &rows::Transaction, key: u32, value: &str) {
        db.put(key.to_be_bytes(), value);
    }

    fn get(db: &rows::View, key: u32) -> Option<String> {
        db.get(key.to_be_bytes()).unwrap().map(|value| String::from_utf8(value.into()).unwrap())
    }
}

pub(crate) struct OnSqlite;

impl Fixture for OnSqlite {
    type Store = Sqlite;

    fn put(db: &sqlite::Transaction, key: u32, value: &str) {
        // The store never retains a transaction with `CREATE`, even if the table exists.
        let sql = "SELECT count(*) FROM sqlite_schema WHERE name = 't'";
        let has_table: bool = db.query_row(sql, [], |row| row.get(0)).unwrap();
        if !has_table {
            db.execute("CREATE TABLE t(key INT PRIMARY KEY, value TEXT)", []).unwrap();
        }
        db.execute("REPLACE INTO t VALUES(?1, ?2)", (key, value)).unwrap();
    }

    fn get(db: &sqlite::View, key: u32) -> Option<String> {
        db.query_row("SELECT value FROM t WHERE key = ?1", [key], |row| row.get(0)).ok()
    }
}

#[test]
fn rows_keep_contract() {
    contract::check::<OnRows>(tempfile::tempdir().unwrap().path());
}

#[test]
fn sqlite_keeps_contract() {
    contract::check::<OnSqlite>(tempfile::tempdir().unwrap().path());
}

/// Writes 40 rows of 1 MB.
pub(crate) fn fill<F: Fixture>(store: &F::Store) {
    (0..40).for_each(|key| commit(store, |db| F::put(db, key, &"x".repeat(1_000_000))));
    store.sync().unwrap();
}

/// The last row stays, so it is not enough to truncate the file.
fn assert_space_returns<F: Fixture>(delete: impl FnOnce(&<F::Store as Store>::Transaction)) {
    let (dir, store) = create::<F::Store>();
    fill::<F>(&store);
    assert!(used_bytes(dir.path()) > 38 * MIB);
    commit(&store, delete);
    store.sync().unwrap();
    wait_until(|| store.maintain().is_ok_and(|()| used_bytes(dir.path()) < 12 * MIB));
    assert!(F::get(&store.view().unwrap(), 39).is_some());
}

#[test]
fn space_of_deleted_rows_returns() {
    assert_space_returns::<OnRows>(|db| db.clear_range(..39_u32.to_be_bytes()));
    assert_space_returns::<OnSqlite>(|db| {
        db.execute_batch("DELETE FROM t WHERE key < 39").unwrap()
    });
}
