//! A sharded table of values, on either store. Each value starts with a number.

use std::marker::PhantomData;
use std::ops::{Range, RangeInclusive};

use bytes::{Buf, Bytes};
use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::client::Api;
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::{self, Sqlite};
use jraft_example::ledger::Table;
use serde::{Deserialize, Serialize};

/// The number of rows that one command prunes on each side of its slots.
const PRUNED_ROWS: usize = 1000;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Put(u64, Bytes),
    Prune { keep: Range<u64> },
}

/// The number of rows, and the sum of their numbers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) sum: u64,
}

impl Totals {
    fn add(&mut self, mut value: &[u8]) {
        self.rows += 1;
        self.sum += value.get_u64();
    }
}

/// Returns the lowest key of a hash slot.
pub(crate) const fn first_key(slot: usize) -> u64 {
    (slot as u64) << 32
}

pub(crate) trait Scan: Table {
    fn totals(db: &Self::View) -> Result<Totals, BoxError>;
    /// Deletes the first rows of `keys`, and returns their number.
    fn delete_some(db: &Self::Transaction, keys: Range<u64>) -> Result<usize, ApplyError>;
}

impl Scan for Rows {
    fn totals(db: &rows::View) -> Result<Totals, BoxError> {
        let mut totals = Totals::default();
        for row in db.prefix([]) {
            let (_, value) = row?;
            totals.add(&value);
        }
        Ok(totals)
    }

    fn delete_some(db: &rows::Transaction, keys: Range<u64>) -> Result<usize, ApplyError> {
        let mut count = 0;
        for row in db.range(keys.start.to_be_bytes()..keys.end.to_be_bytes()).take(PRUNED_ROWS) {
            let (key, _) = row?;
            db.delete(key);
            count += 1;
        }
        Ok(count)
    }
}

impl Scan for Sqlite {
    fn totals(db: &sqlite::View) -> Result<Totals, BoxError> {
        let mut totals = Totals::default();
        let mut select = db.prepare("SELECT value FROM rows")?;
        for value in select.query_map([], |row| row.get::<_, Vec<u8>>(0))? {
            totals.add(&value?);
        }
        Ok(totals)
    }

    fn delete_some(db: &sqlite::Transaction, keys: Range<u64>) -> Result<usize, ApplyError> {
        let sql = "DELETE FROM rows WHERE key IN
                   (SELECT key FROM rows WHERE key >= ?1 AND key < ?2 ORDER BY key LIMIT ?3)";
        Ok(db.execute(sql, [keys.start, keys.end, PRUNED_ROWS as u64].map(u64::cast_signed))?)
    }
}

pub(crate) struct ValuesApi;

impl Api for ValuesApi {
    type Command = Command;
    type Reply = usize;
    type Query = ();
    type Answer = Totals;
}

pub(crate) struct Values<S>(PhantomData<S>);

impl<S> Default for Values<S> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Scan> StoredApp for Values<S> {
    type Store = S;
    type Command = Command;
    type Reply = usize;

    fn migrate(&self, db: &S::Transaction, _version: u32) -> Result<(), ApplyError> {
        S::create(db)
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<usize, ApplyError> {
        match command {
            Command::Put(key, value) => S::put(db, key, &value).map(|()| 1),
            Command::Prune { keep } => {
                Ok(S::delete_some(db, 0..keep.start)? + S::delete_some(db, keep.end..1 << 62)?)
            }
        }
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Prune { .. })
    }
}

impl<S: Scan> Sharded for Values<S> {
    type State = InDatabase;
    type Api = ValuesApi;

    async fn query(replica: Replica<Self>, (): ()) -> Result<Totals, BoxError> {
        replica.read_local(S::totals).await?
    }

    fn prune(slots: RangeInclusive<usize>, deleted: Option<usize>) -> Option<Command> {
        let keep = first_key(*slots.start())..first_key(slots.end() + 1);
        (deleted != Some(0)).then_some(Command::Prune { keep })
    }
}
