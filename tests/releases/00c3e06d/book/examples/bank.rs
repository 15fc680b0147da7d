//! A bank on replicated SQLite. Start it like the README's counter, in a new directory. Then type
//! `ann 5` to deposit, `ann -2` to withdraw, or an empty line for the sum of all balances.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::{env::args, error::Error, io::stdin};

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, StoredHandle};
use jraft_db::sqlite::{Sqlite, Transaction};

pub(crate) struct Bank;

impl StoredApp for Bank {
    type Store = Sqlite;
    type Command = (String, i32); // the account and the amount
    type Reply = i64; // the new balance

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 1 {
            db.execute_batch(
                "CREATE TABLE accounts(name TEXT PRIMARY KEY, balance INT CHECK(balance >= 0))",
            )?;
        }
        Ok(())
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        (name, amount): Self::Command,
    ) -> Result<i64, ApplyError> {
        db.execute("INSERT OR IGNORE INTO accounts VALUES(?1, 0)", [&name])?;
        // An overdraft violates the constraint. That error undoes the whole command.
        let add = "UPDATE accounts SET balance = balance + ?2 WHERE name = ?1 RETURNING balance";
        Ok(db.query_row(add, (&name, amount), |row| row.get(0))?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] = args().collect::<Vec<_>>().try_into().map_err(|_| "ME PEERS DIR")?;
    let builder = RaftGroupService::builder("bank", me).initial_conf(peers).data_dir(data);
    let service = builder.start_stored(Bank).await?;
    for line in stdin().lines() {
        match execute(service.handle(), line?.trim()).await {
            Ok(balance) => println!("{balance}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(service.shutdown().await?)
}

async fn execute(bank: &StoredHandle<Bank>, line: &str) -> Result<i64, Box<dyn Error>> {
    if line.is_empty() {
        let sql = "SELECT ifnull(sum(balance), 0) FROM accounts";
        return Ok(bank.try_read(|db| db.query_row(sql, [], |row| row.get(0))).await?);
    }
    let (name, amount) = line.split_once(' ').ok_or("type a name and an amount")?;
    Ok(bank.propose((name.to_owned(), amount.parse()?)).await?)
}

#[cfg(test)]
mod tests {
    use super::Bank;

    #[test]
    fn overdraft_fails_and_changes_nothing() {
        let mut bank = jraft_db::test_app(Bank);
        assert_eq!(bank.apply(("ann".into(), 5)).unwrap(), 5);

        let error = bank.apply(("bob".into(), -1)).unwrap_err();
        assert!(error.to_string().contains("CHECK constraint failed"), "{error}");
        let sql = "SELECT count(*) FROM accounts";
        let accounts: i64 = bank.read(|db| db.query_row(sql, [], |row| row.get(0))).unwrap();
        assert_eq!(accounts, 1);
    }
}
