//! A table in which each value has a counter and repeats its key, so that a wrong one is evident.

use std::marker::PhantomData;
use std::ops::Range;

use jraft_core::client::Api;
use jraft_core::{ApplyContext, ApplyError, StoredApp};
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
        match command {
            Command::Insert(keys) => {
                for key in keys {
                    let text = format!("row{key:09} ").repeat(KEY_REPEATS);
                    S::put(db, key, format!("{:0COUNTER_DIGITS$}{text}", 0).as_bytes())?;
                }
                Ok(String::new())
            }
            Command::Increment(key) => {
                let old = String::from_utf8(S::get_in(db, key)?)?;
                let (counter, text) = old.split_at(COUNTER_DIGITS);
                let new = format!("{:0COUNTER_DIGITS$}{text}", counter.parse::<u64>()? + 1);
                S::put(db, key, new.as_bytes())?;
                Ok(new)
            }
        }
    }
}

pub(crate) fn answer<S: Get>(db: &S::View, query: Query) -> Result<String, ApplyError> {
    match query {
        Query::Get(keys) => keys.map(|key| Ok(String::from_utf8(S::get(db, key)?)?)).collect(),
        Query::Checksum(keys) => {
            let mut checksum = crc32fast::Hasher::new();
            for key in keys {
                checksum.update(&S::get(db, key)?);
            }
            Ok(checksum.finalize().to_string())
        }
    }
}
