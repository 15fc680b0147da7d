//! A bank on replicated SQLite. Start it like the README's counter, in a new directory. Then type
//! `ann 5` to deposit, `ann -2` to withdraw, or an empty line for the sum of all balances.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::{env::args, error::Error, io::stdin};

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, StoredHandle};
use jraft_db::sqlite::{Sqlite, Transaction};

struct Bank;

impl StoredApp for Bank {
    type Store = Sqlite;
    type Command = (String, i32); // the account and the amount
    type Reply = Result<i64, String>; // the new balance, or why nothing has changed

    fn migrate(db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        let sql = "CREATE TABLE accounts(name TEXT PRIMARY KEY, balance INT CHECK(balance >= 0))";
        Ok(db.execute_batch(sql)?)
    }

    fn apply(
        db: &Transaction,
        _: &ApplyContext,
        (name, amount): Self::Command,
    ) -> Result<Self::Reply, ApplyError> {
        let add = "UPDATE accounts SET balance = balance + ?2 WHERE name = ?1 RETURNING balance";
        Ok(db.attempt(|| {
            db.execute("INSERT OR IGNORE INTO accounts VALUES(?1, 0)", [&name])?;
            db.query_row(add, (&name, amount), |row| row.get(0))
        })?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] = args().collect::<Vec<_>>().try_into().map_err(|_| "ME PEERS DIR")?;
    let builder = RaftGroupService::builder("bank", me).initial_conf(peers).data_dir(data);
    let service = builder.start_stored::<Bank>().await?;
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
        return Ok(bank.read(|db| db.query_row(sql, [], |row| row.get(0))).await??);
    }
    let (name, amount) = line.split_once(' ').ok_or("type a name and an amount")?;
    Ok(bank.propose((name.to_owned(), amount.parse()?)).await??)
}
