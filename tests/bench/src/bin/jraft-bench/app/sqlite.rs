//! The counter of `--sqlite`. Each write inserts a row, as in `peers/hiqlite`.

use jraft_core::{ApplyContext, ApplyError, Error, StoredApp, StoredHandle};
use jraft_db::sqlite::{Sqlite, Transaction, View};

use super::case::Call;

const READ_ROWS: i64 = 256;

pub(super) struct Additions;

impl StoredApp for Additions {
    type Store = Sqlite;
    type Command = u64;
    type Reply = u64;

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE additions(id INTEGER PRIMARY KEY, amount INT)")?)
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, amount: u64) -> Result<u64, ApplyError> {
        Ok(db.execute("INSERT INTO additions(amount) VALUES(?1)", [amount.cast_signed()])? as u64)
    }
}

pub(super) fn sum(db: &View) -> u64 {
    let sum = db.query_row("SELECT coalesce(sum(amount), 0) FROM additions", [], |row| row.get(0));
    i64::cast_unsigned(sum.expect("the database must be readable"))
}

/// Looks up a row that no write inserts.
pub(super) fn find_missing_row(db: &View) -> Option<()> {
    db.query_row("SELECT amount FROM additions WHERE id = ?1", [-1], |_| Ok(())).ok()
}

/// Looks up one of the first rows, as `peers/hiqlite` does.
fn get_row(db: &View) -> u64 {
    let select = "SELECT amount FROM additions WHERE id = ?1";
    let amount = db.query_row(select, [fastrand::i64(1..=READ_ROWS)], |row| row.get(0));
    i64::cast_unsigned(amount.expect("an earlier case must have inserted the row"))
}

pub(super) async fn call(app: &StoredHandle<Additions>, call: Call) -> Result<u64, Error> {
    match call {
        Call::Propose => app.propose(1).await,
        Call::Once => app.propose_once(app.new_request_id(), 1).await,
        Call::Read => Ok(app.read(sum).await?),
        Call::Get => Ok(app.read(get_row).await?),
        Call::Local => Ok(app.read_local(get_row).await?),
    }
}
