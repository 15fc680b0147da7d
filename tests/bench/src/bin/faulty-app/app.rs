//! An application that is not deterministic, fails and panics, in four releases.
//!
//! Each deposit adds a row with the totals so far. It fails only after it has written that row, so
//! the totals show a failure that was not undone.

use std::marker::PhantomData;
use std::time::SystemTime;

use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_example::ledger::Table;
use serde::{Deserialize, Serialize};

/// The first release, in which every round amount fails.
pub(crate) const WITH_BUG: u8 = 1;
/// Fixes that bug, without a new version.
pub(crate) const WITH_FIX: u8 = 2;
/// Version 2, whose migration fails.
pub(crate) const WITH_BROKEN_MIGRATION: u8 = 3;
/// Version 2, whose migration succeeds.
pub(crate) const WITH_MIGRATION: u8 = 4;

/// What the migration to version 2 adds to the amount.
pub(crate) const BONUS: u64 = 1_000_000_000;

pub(crate) const BUG_MESSAGE: &str = "cannot deposit a round amount";
pub(crate) const ERROR_MESSAGE: &str = "random error";
pub(crate) const PANIC_MESSAGE: &str = "random panic";
pub(crate) const MIGRATION_MESSAGE: &str = "this migration is broken";

pub(crate) struct Deposits<S, const RELEASE: u8>(PhantomData<S>);

impl<S, const RELEASE: u8> Default for Deposits<S, RELEASE> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

/// The reply to a deposit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// Counts the deposits, from 1.
    pub(crate) number: u64,
    /// Differs each time that the command is evaluated.
    pub(crate) nonce: u64,
}

/// The sums over all successful deposits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) count: u64,
    pub(crate) amount: u64,
    /// The wrapping sum of the nonces. It shows whether each reply came from the evaluation whose
    /// writes were committed.
    pub(crate) nonces: u64,
}

/// A store, with the nondeterminism that the database itself offers.
pub(crate) trait Database: Table {
    fn create_extras(_db: &Self::Transaction) -> Result<(), ApplyError> {
        Ok(())
    }

    fn write_extras(_db: &Self::Transaction) -> Result<(), ApplyError> {
        Ok(())
    }
}

impl<S: Database, const RELEASE: u8> StoredApp for Deposits<S, RELEASE> {
    type Store = S;
    type Command = u64;
    type Reply = Receipt;

    const VERSION: u32 = if RELEASE < WITH_BROKEN_MIGRATION { 1 } else { 2 };

    fn migrate(&self, db: &S::Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 1 {
            S::create(db)?;
            return S::create_extras(db);
        }
        let mut totals = Totals::decode(S::last_in(db)?)?;
        totals.amount += BONUS;
        S::put(db, totals.count, &serde_json::to_vec(&totals)?)?;
        if RELEASE == WITH_BROKEN_MIGRATION {
            return Err(MIGRATION_MESSAGE.into());
        }
        Ok(())
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        amount: u64,
    ) -> Result<Receipt, ApplyError> {
        let nonce = fastrand::u64(..) ^ SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64;
        let mut totals = Totals::decode(S::last_in(db)?)?;
        totals.add(amount, nonce);
        S::put(db, totals.count, &serde_json::to_vec(&totals)?)?;
        S::write_extras(db)?;

        if RELEASE == WITH_BUG && is_round(amount) {
            return Err(format!("{BUG_MESSAGE} {nonce}").into());
        }
        match nonce % 100 {
            0 => panic!("{PANIC_MESSAGE} {nonce}"),
            1..=5 => Err(format!("{ERROR_MESSAGE} {nonce}").into()),
            _ => Ok(Receipt { number: totals.count, nonce }),
        }
    }
}

pub(crate) const fn is_round(amount: u64) -> bool {
    amount.is_multiple_of(10)
}

impl Totals {
    pub(crate) fn decode(last_row: Option<(u64, Vec<u8>)>) -> Result<Self, ApplyError> {
        let Some((_, row)) = last_row else { return Ok(Self::default()) };
        Ok(serde_json::from_slice(&row)?)
    }

    pub(crate) const fn add(&mut self, amount: u64, nonce: u64) {
        self.count += 1;
        self.amount += amount;
        self.nonces = self.nonces.wrapping_add(nonce);
    }
}

impl Database for jraft_db::rows::Rows {}

#[cfg(feature = "sqlite")]
impl Database for jraft_db::sqlite::Sqlite {
    fn create_extras(db: &Self::Transaction) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE extras(number, token, at DEFAULT CURRENT_TIMESTAMP)")?)
    }

    fn write_extras(db: &Self::Transaction) -> Result<(), ApplyError> {
        db.execute("INSERT INTO extras(number, token) VALUES(random(), randomblob(8))", [])?;
        Ok(())
    }
}
