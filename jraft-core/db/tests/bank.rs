//! Two versions of a bank on SQLite, and the second one in memory. Each deposit adds 1.

use std::collections::BTreeMap;

use jraft_core::snapshot::SnapshotReader;
use jraft_core::{App, ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::{Sqlite, Transaction, View};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Deposit(u8),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Deposit(u8),
    /// Adds a point to each account, and replies 0.
    Reward,
}

const TOTAL: &str = "SELECT ifnull(sum(balance), 0) FROM accounts";

pub(crate) fn total(db: &View) -> i64 {
    db.query_row(TOTAL, [], |row| row.get(0)).unwrap()
}

pub(crate) struct OldBank;

impl StoredApp for OldBank {
    type Store = Sqlite;
    type Command = OldCommand;
    /// The sum of all balances.
    type Reply = i64;

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INT)")?)
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: OldCommand,
    ) -> Result<i64, ApplyError> {
        let OldCommand::Deposit(id) = command;
        let sql = "INSERT INTO accounts(id, balance) VALUES(?1, 1)
                   ON CONFLICT DO UPDATE SET balance = balance + 1";
        db.execute(sql, [id])?;
        Ok(db.query_row(TOTAL, [], |row| row.get(0))?)
    }
}

/// `REWARD_VERSION` is the version that `Reward` declares. Only 2 is correct.
#[derive(Default)]
pub(crate) struct Bank<const REWARD_VERSION: u32 = 2>;

impl<const REWARD_VERSION: u32> StoredApp for Bank<REWARD_VERSION> {
    type Store = Sqlite;
    type Command = Command;
    type Reply = i64;
    const VERSION: u32 = 2;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        match version {
            1 => OldBank.migrate(db, version),
            _ => Ok(db.execute_batch("ALTER TABLE accounts ADD COLUMN points INT DEFAULT 0")?),
        }
    }

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Reward) { REWARD_VERSION } else { 1 }
    }

    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        command: Command,
    ) -> Result<i64, ApplyError> {
        match command {
            Command::Deposit(id) => OldBank.apply(db, context, OldCommand::Deposit(id)),
            Command::Reward => {
                Ok(db.execute("UPDATE accounts SET points = points + 1", []).map(|_| 0)?)
            }
        }
    }

    fn convert(
        &self,
        db: &Transaction,
        snapshot: &SnapshotReader,
        _: u32,
    ) -> Result<(), ApplyError> {
        for (id, (balance, points)) in snapshot.app::<InMemory>()?.0 {
            db.execute("INSERT INTO accounts VALUES(?1, ?2, ?3)", (id, balance, points))?;
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InMemory(BTreeMap<u8, (i64, i64)>);

impl InMemory {
    pub(crate) fn total(&self) -> i64 {
        self.0.values().map(|(balance, _)| balance).sum()
    }
}

impl App for InMemory {
    type Command = Command;
    type Reply = i64;
    const VERSION: u32 = 2;

    fn required_version(command: &Command) -> u32 {
        <Bank>::required_version(command)
    }

    fn apply(&mut self, command: Command) -> i64 {
        let Command::Deposit(id) = command else {
            self.0.values_mut().for_each(|(_, points)| *points += 1);
            return 0;
        };
        self.0.entry(id).or_default().0 += 1;
        self.total()
    }
}
