//! The samples of `StoredApp` in `docs/develop/database.md` and `docs/develop/upgrades.md`.

use super::*;

use jraft_core::snapshot::SnapshotReader;
use jraft_core::{ApplyContext, ApplyError, Error, StoredApp, StoredHandle};
use jraft_db::sqlite::rusqlite::ErrorCode;
use jraft_db::sqlite::{Sqlite, Transaction};
use serde::{Deserialize, Serialize};

use super::bank::Bank;

async fn use_bank(builder: RaftGroupBuilder) -> TestResult {
    let service = builder.data_dir("data").start_stored(Bank).await?;
    let bank: &StoredHandle<Bank> = service.handle();
    let balance = bank.propose(("ann".to_owned(), 5)).await?;
    let sql = "SELECT sum(balance) FROM accounts";
    let total: i64 = bank.try_read(|db| db.query_row(sql, [], |row| row.get(0))).await?;
    assert!(total >= balance);

    match bank.propose(("ann".to_owned(), -100)).await {
        Err(Error::Command(why)) => println!("nothing changed: {why}"),
        other => println!("balance: {}", other?),
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct SoldOut;

struct Shop;

impl StoredApp for Shop {
    type Store = Sqlite;
    type Command = String;
    type Reply = Result<(), SoldOut>;

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        item: String,
    ) -> Result<Self::Reply, ApplyError> {
        let result = db.savepoint(|| {
            db.execute("INSERT INTO orders(item) VALUES(?1)", [&item])?;
            db.execute("UPDATE stock SET amount = amount - 1 WHERE item = ?1", [&item])
        });
        match result {
            Ok(_) => Ok(Ok(())),
            // `CHECK(amount >= 0)` has failed, and the savepoint has undone the order.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) => {
                Ok(Err(SoldOut))
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Command {
    Open(String),
    Freeze(String),
}

#[derive(Serialize, Deserialize)]
struct OldBank {
    accounts: std::collections::BTreeMap<String, i64>,
}

impl App for OldBank {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: Command) {}
}

struct NewBank;

impl StoredApp for NewBank {
    type Store = Sqlite;
    type Command = Command;
    type Reply = ();
    const VERSION: u32 = 2;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE accounts(name TEXT PRIMARY KEY, balance INT)",
            2 => "ALTER TABLE accounts ADD COLUMN frozen INT DEFAULT 0",
            _ => "", // a version that keeps the schema
        })?)
    }

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Freeze(_)) { 2 } else { 1 }
    }

    fn convert(
        &self,
        db: &Transaction,
        snapshot: &SnapshotReader,
        _version: u32,
    ) -> Result<(), ApplyError> {
        for (name, balance) in snapshot.app::<OldBank>()?.accounts {
            db.execute("INSERT INTO accounts(name, balance) VALUES(?1, ?2)", (name, balance))?;
        }
        Ok(())
    }

    fn apply(&self, _: &Transaction, _: &ApplyContext, _: Command) -> Result<(), ApplyError> {
        Ok(())
    }
}
