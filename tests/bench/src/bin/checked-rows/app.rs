//! A table in which each value has a counter and repeats its key, so that a wrong one is evident.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::Range;

use jraft_core::client::Api;
use jraft_core::{App, ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::{self, Sqlite};
use jraft_example::ledger::Table;
use serde::{Deserialize, Serialize};

const COUNTER_DIGITS: usize = 10;
/// Makes a value about 900 bytes long.
const KEY_REPEATS: usize = 68;
const SELECT: &str = "SELECT value FROM rows WHERE key = ?1";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    Insert(Range<u64>),
    /// Replies with the new value. It is made from the old one, so a wrong read would spread.
    Increment(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    /// The values, one after the other.
    Get(Range<u64>),
    /// The CRC-32 of the values.
    Checksum(Range<u64>),
}

/// Reads a row. A missing one is an error.
pub(crate) trait Get: Table {
    fn get(db: &Self::View, key: u64) -> Result<Vec<u8>, ApplyError>;
    fn get_in(db: &Self::Transaction, key: u64) -> Result<Vec<u8>, ApplyError>;
}

impl Get for Rows {
    fn get(db: &rows::View, key: u64) -> Result<Vec<u8>, ApplyError> {
        Ok(db.get(key.to_be_bytes())?.ok_or("the row is missing")?.into())
    }

    fn get_in(db: &rows::Transaction, key: u64) -> Result<Vec<u8>, ApplyError> {
        Self::get(db, key)
    }
}

impl Get for Sqlite {
    fn get(db: &sqlite::View, key: u64) -> Result<Vec<u8>, ApplyError> {
        Ok(db.query_row(SELECT, [key.cast_signed()], |row| row.get(0))?)
    }

    fn get_in(db: &sqlite::Transaction, key: u64) -> Result<Vec<u8>, ApplyError> {
        Ok(db.query_row(SELECT, [key.cast_signed()], |row| row.get(0))?)
    }
}

pub(crate) struct CountersApi;

impl Api for CountersApi {
    type Command = Command;
    type Reply = String;
    type Query = Query;
    type Answer = Result<String, String>;
}

pub(crate) struct Counters<S>(pub(crate) PhantomData<S>);

impl<S: Get> StoredApp for Counters<S> {
    type Store = S;
    type Command = Command;
    type Reply = String;

    fn migrate(&self, db: &S::Transaction, _version: u32) -> Result<(), ApplyError> {
        S::create(db)
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<String, ApplyError> {
        execute(db, command, |db, key| S::get_in(db, key), |db, key, value| S::put(db, key, value))
    }
}

/// The same table as an `App`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InMemory(BTreeMap<u64, String>);

impl InMemory {
    pub(crate) fn get(&self, key: u64) -> Result<Vec<u8>, ApplyError> {
        Ok(self.0.get(&key).ok_or("the row is missing")?.clone().into())
    }
}

impl App for InMemory {
    type Command = Command;
    type Reply = String;

    fn apply(&mut self, command: Command) -> String {
        let put = |rows: &mut &mut Self, key, value: &[u8]| {
            rows.0.insert(key, str::from_utf8(value)?.to_owned());
            Ok(())
        };
        execute(self, command, |rows, key| rows.get(key), put).expect("each row is intact")
    }
}

fn execute<T>(
    mut table: T,
    command: Command,
    get: impl Fn(&T, u64) -> Result<Vec<u8>, ApplyError>,
    put: impl Fn(&mut T, u64, &[u8]) -> Result<(), ApplyError>,
) -> Result<String, ApplyError> {
    match command {
        Command::Insert(keys) => {
            for key in keys {
                let text = format!("row{key:09} ").repeat(KEY_REPEATS);
                put(&mut table, key, format!("{:0COUNTER_DIGITS$}{text}", 0).as_bytes())?;
            }
            Ok(String::new())
        }
        Command::Increment(key) => {
            let old = String::from_utf8(get(&table, key)?)?;
            let (counter, text) = old.split_at(COUNTER_DIGITS);
            let new = format!("{:0COUNTER_DIGITS$}{text}", counter.parse::<u64>()? + 1);
            put(&mut table, key, new.as_bytes())?;
            Ok(new)
        }
    }
}

pub(crate) fn answer(
    query: Query,
    get: impl Fn(u64) -> Result<Vec<u8>, ApplyError>,
) -> Result<String, String> {
    let answer = || match query {
        Query::Get(keys) => keys.map(|key| Ok(String::from_utf8(get(key)?)?)).collect(),
        Query::Checksum(keys) => {
            let mut checksum = crc32fast::Hasher::new();
            for key in keys {
                checksum.update(&get(key)?);
            }
            Ok(checksum.finalize().to_string())
        }
    };
    answer().map_err(|error: ApplyError| error.to_string())
}
