//! A bank on SQLite, sharded over any number of machines. Start three, each in its own terminal:
//!
//! ```sh
//! cargo run --example sharded_bank -- serve --seeds 127.0.0.1:8081 --raft 127.0.0.1:8081 --data data/b1
//! cargo run --example sharded_bank -- serve --seeds 127.0.0.1:8081 --raft 127.0.0.1:8082 --data data/b2
//! cargo run --example sharded_bank -- serve --seeds 127.0.0.1:8081 --raft 127.0.0.1:8083 --data data/b3
//! cargo run -p jraft-admin -- 127.0.0.1:8081 cluster init --shards 16
//! cargo run --example sharded_bank -- transfer 127.0.0.1:8081 cash ann 100
//! cargo run --example sharded_bank -- balance 127.0.0.1:8081 ann
//! ```
//!
//! There are no transactions across shards. A transfer debits one account and adds a row to an
//! *outbox*, in one transaction. The leader of that shard delivers the row until it is confirmed,
//! and the receiver ignores repetitions. Once the outboxes are empty, all balances add up to zero.
//!
//! Rows name hash slots and never shards, so they stay valid after `cluster restore --shards N`.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Parser;
use futures_util::future::join_all;
use jraft_cluster::cli::{MachineArgs, TlsArgs};
use jraft_cluster::placement::slot_of;
use jraft_cluster::{BoxError, ClusterClient, InDatabase, Leader, Replica, Shard, Sharded};
use jraft_core::{ApplyContext, ApplyError, StoredApp, client::Api};
use jraft_db::sqlite::{Sqlite, Transaction, View, rusqlite};
use serde::{Deserialize, Serialize};

/// A row of `accounts` or `outbox` belongs to the shard of its `slot`. `received` has the ID of the
/// last credit from each slot to any slot of this shard. That also holds for each part of the
/// shard, so this table is not pruned.
const SCHEMA: &str = "
    CREATE TABLE accounts(
        name TEXT PRIMARY KEY, slot INT, balance INT CHECK(balance >= 0 OR name = 'cash'));
    CREATE TABLE outbox(id INTEGER PRIMARY KEY, slot INT, to_slot INT, name TEXT, amount INT);
    CREATE TABLE received(from_slot INTEGER PRIMARY KEY, last_id INT);
    CREATE INDEX accounts_by_slot ON accounts(slot);
    CREATE INDEX outbox_by_receiver ON outbox(to_slot)";

#[derive(Default)]
pub(crate) struct Bank;

/// An ID that grows within the sending shard, the sender's slot, an account and an amount.
pub(crate) type Credit = (i64, u16, String, u32);

/// The first and the last hash slot of a shard.
pub(crate) type Slots = (u16, u16);

/// Clients are trusted to name the right shards, as [`transfer`] does.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Transfer { from: String, to: String, amount: u32 },
    Receive { credits: Vec<Credit> },
    Confirm { to: Slots, last_id: i64 },
    Prune { keep: Slots },
}

impl StoredApp for Bank {
    type Store = Sqlite;
    type Command = Command;
    type Reply = usize; // the number of rows that `Prune` has deleted

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(SCHEMA)?)
    }

    // An error, such as the `CHECK` of an overdrawn account, undoes the command and fails its call.
    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        command: Command,
    ) -> Result<usize, ApplyError> {
        match command {
            Command::Transfer { from, to, amount } => {
                add_to_balance(db, &from, -i64::from(amount))?;
                let id = context.id.fencing_token().cast_signed();
                let send = "INSERT INTO outbox VALUES(?1, ?2, ?3, ?4, ?5)";
                db.execute(send, (id, slot(&from), slot(&to), to, amount))?;
            }
            Command::Receive { credits } => {
                let advance = "INSERT INTO received VALUES(?1, ?2)
                               ON CONFLICT DO UPDATE SET last_id = ?2 WHERE last_id < ?2";
                for (id, from_slot, name, amount) in credits {
                    let is_new = db.execute(advance, (from_slot, id))? == 1;
                    if is_new {
                        add_to_balance(db, &name, amount.into())?;
                    }
                }
            }
            Command::Confirm { to: (first, last), last_id } => {
                let delete = "DELETE FROM outbox WHERE to_slot BETWEEN ?1 AND ?2 AND id <= ?3";
                db.execute(delete, (first, last, last_id))?;
            }
            Command::Prune { keep } => {
                return Ok(prune_table(db, "accounts", keep)? + prune_table(db, "outbox", keep)?);
            }
        }
        Ok(0)
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Confirm { .. } | Command::Prune { .. })
    }
}

fn slot(name: &str) -> u16 {
    slot_of(name) as u16
}

pub(crate) const fn bounds(slots: &RangeInclusive<usize>) -> Slots {
    (*slots.start() as u16, *slots.end() as u16)
}

/// Deletes up to 1,000 rows outside the slots `keep`, and returns their number.
fn prune_table(db: &Transaction, table: &str, keep: Slots) -> rusqlite::Result<usize> {
    let select = format!(
        "SELECT rowid FROM {table} WHERE slot < ?1
         UNION ALL SELECT rowid FROM {table} WHERE slot > ?2 LIMIT 1000"
    );
    let rows: Vec<i64> =
        db.prepare(&select)?.query_map(keep, |row| row.get(0))?.collect::<Result<_, _>>()?;
    let delete = format!("DELETE FROM {table} WHERE rowid = ?1");
    for row in &rows {
        db.execute(&delete, [row])?;
    }
    Ok(rows.len())
}

fn add_to_balance(db: &Transaction, name: &str, amount: i64) -> rusqlite::Result<()> {
    db.execute("INSERT OR IGNORE INTO accounts VALUES(?1, ?2, 0)", (name, slot(name)))?;
    db.execute("UPDATE accounts SET balance = balance + ?2 WHERE name = ?1", (name, amount))?;
    Ok(())
}

impl Api for Bank {
    type Command = Command;
    type Reply = usize;
    type Query = String; // a pattern for the names of accounts, such as `ann` or `*`
    type Answer = i64; // the sum of their balances
}

impl Sharded for Bank {
    type State = InDatabase;
    type Api = Self;

    async fn query(replica: Replica<Self>, pattern: String) -> Result<i64, BoxError> {
        let sql = "SELECT ifnull(sum(balance), 0) FROM accounts WHERE name GLOB ?1";
        let sum = replica.read_local(|db| db.query_row(sql, [pattern], |row| row.get(0))).await??;
        Ok(sum)
    }

    async fn lead(leader: &Leader<Self>) -> Result<(), BoxError> {
        // Each receiver has its own loop, so one that is down delays no other.
        let receivers = leader.cluster.shards();
        join_all(receivers.into_iter().map(|to| keep_delivering(leader, to))).await;
        Ok(())
    }

    fn prune(keep: RangeInclusive<usize>, deleted: Option<usize>) -> Option<Command> {
        (deleted != Some(0)).then(|| Command::Prune { keep: bounds(&keep) })
    }
}

async fn keep_delivering(leader: &Leader<Bank>, to: Shard<Bank>) {
    loop {
        if deliver(leader, &to).await.is_err() {
            leader.sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Waits until the outbox has credits for the shard `to`, sends them, and then deletes them.
async fn deliver(leader: &Leader<Bank>, to: &Shard<Bank>) -> Result<(), BoxError> {
    let slots = bounds(&leader.cluster.topology().placement.slots(to.number()));
    let pending = leader.replica.wait_for(move |db: &View| {
        let credits = read_outbox(db, slots).ok()?;
        let &(last_id, ..) = credits.last()?;
        Some((last_id, credits))
    });
    let (last_id, credits) = pending.await?;

    to.propose(Command::Receive { credits }).await?;
    leader.replica.propose(Command::Confirm { to: slots, last_id }).await?;
    Ok(())
}

pub(crate) fn read_outbox(db: &View, to: Slots) -> rusqlite::Result<Vec<Credit>> {
    let sql = "SELECT id, slot, name, amount FROM outbox WHERE to_slot BETWEEN ?1 AND ?2
               ORDER BY id LIMIT 1000";
    db.prepare(sql)?.query_map(to, |row| row.try_into())?.collect()
}

pub(crate) async fn transfer(
    bank: &ClusterClient<Bank>,
    from: &str,
    to: &str,
    amount: u32,
) -> Result<(), BoxError> {
    let command = Command::Transfer { from: from.into(), to: to.into(), amount };
    bank.shard_for(from).propose(command).await?;
    Ok(())
}

pub(crate) async fn balance(bank: &ClusterClient<Bank>, pattern: &str) -> Result<i64, BoxError> {
    let mut sum = 0;
    for shard in bank.shards() {
        sum += shard.query(pattern.into()).await?;
    }
    Ok(sum)
}

/// A sharded bank
#[derive(Parser)]
enum Cli {
    Serve(Box<MachineArgs>),
    /// Move money. Only the account `cash` can be overdrawn
    Transfer {
        #[command(flatten)]
        bank: ClientArgs,
        from: String,
        to: String,
        amount: u32,
    },
    /// Print the sum of the accounts that match a pattern, such as `ann` or `*`
    Balance {
        #[command(flatten)]
        bank: ClientArgs,
        pattern: String,
    },
}

#[derive(clap::Args)]
struct ClientArgs {
    /// The Raft address of any machine
    machine: String,
    #[command(flatten)]
    tls: TlsArgs,
}

impl ClientArgs {
    async fn connect(&self) -> jraft_cluster::Result<ClusterClient<Bank>> {
        ClusterClient::connect_with(&self.tls.runtime()?, &self.machine).await
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    match Cli::parse() {
        Cli::Serve(args) => args.run::<Bank>("bank").await?,
        Cli::Transfer { bank, from, to, amount } => {
            transfer(&bank.connect().await?, &from, &to, amount).await?;
        }
        Cli::Balance { bank, pattern } => {
            println!("{}", balance(&bank.connect().await?, &pattern).await?);
        }
    }
    Ok(())
}
