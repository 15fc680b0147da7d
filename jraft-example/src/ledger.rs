//! The counter in a database, with one row for each addition. `examples/bank.rs` is a shorter
//! introduction.

use std::marker::PhantomData;

use jraft_core::store::Store;
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{self, Rows};
#[cfg(feature = "sqlite")]
use jraft_db::sqlite::{self, Sqlite, rusqlite, rusqlite::OptionalExtension};

use crate::counter::Add;

/// A table from integers to byte strings, so that one application can run on either store.
#[allow(clippy::missing_errors_doc, reason = "the errors are those of the database")]
pub trait Table: Store {
    /// Creates the table.
    fn create(_db: &Self::Transaction) -> Result<(), ApplyError> {
        Ok(())
    }
    /// Inserts or replaces a row.
    fn put(db: &Self::Transaction, key: u64, value: &[u8]) -> Result<(), ApplyError>;
    /// Returns the row with the highest key.
    fn last(db: &Self::View) -> Result<Option<(u64, Vec<u8>)>, ApplyError>;
    /// Like [`Self::last`], but in a transaction.
    fn last_in(db: &Self::Transaction) -> Result<Option<(u64, Vec<u8>)>, ApplyError>;
}

/// The application. The key of a row is the number of the addition, and its value the sum so far.
#[derive(Debug)]
pub struct Ledger<S>(PhantomData<S>);

impl<S> Default for Ledger<S> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Table> Ledger<S> {
    /// Returns the number of additions, and the value of the counter.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn count_and_value(db: &S::View) -> Result<(u64, i64), ApplyError> {
        decode(S::last(db)?)
    }
}

impl<S: Table> StoredApp for Ledger<S> {
    type Store = S;
    type Command = Add;
    type Reply = Option<i64>;

    fn migrate(&self, db: &S::Transaction, _version: u32) -> Result<(), ApplyError> {
        S::create(db)
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        add: Add,
    ) -> Result<Option<i64>, ApplyError> {
        let (count, value) = decode(S::last_in(db)?)?;
        let Some(sum) = value.checked_add(add.delta) else { return Ok(None) };
        S::put(db, count + 1, &sum.to_be_bytes())?;
        Ok(Some(sum))
    }
}

/// Returns the number of additions and the value of the counter, given the last row.
fn decode(last_row: Option<(u64, Vec<u8>)>) -> Result<(u64, i64), ApplyError> {
    let Some((count, value)) = last_row else { return Ok((0, 0)) };
    Ok((count, i64::from_be_bytes(value[..].try_into()?)))
}

impl Table for Rows {
    fn put(db: &rows::Transaction, key: u64, value: &[u8]) -> Result<(), ApplyError> {
        db.put(key.to_be_bytes(), value);
        Ok(())
    }

    fn last(db: &rows::View) -> Result<Option<(u64, Vec<u8>)>, ApplyError> {
        let Some((key, value)) = db.prefix([]).next_back().transpose()? else { return Ok(None) };
        Ok(Some((u64::from_be_bytes(key[..].try_into()?), value.into())))
    }

    fn last_in(db: &rows::Transaction) -> Result<Option<(u64, Vec<u8>)>, ApplyError> {
        Self::last(db)
    }
}

#[cfg(feature = "sqlite")]
impl Table for Sqlite {
    fn create(db: &sqlite::Transaction) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE rows(key INTEGER PRIMARY KEY, value BLOB)")?)
    }

    fn put(db: &sqlite::Transaction, key: u64, value: &[u8]) -> Result<(), ApplyError> {
        db.execute("REPLACE INTO rows VALUES(?1, ?2)", (key.cast_signed(), value))?;
        Ok(())
    }

    fn last(db: &sqlite::View) -> Result<Option<(u64, Vec<u8>)>, ApplyError> {
        Ok(db.query_row(SELECT_LAST, [], key_and_value).optional()?)
    }

    fn last_in(db: &sqlite::Transaction) -> Result<Option<(u64, Vec<u8>)>, ApplyError> {
        Ok(db.query_row(SELECT_LAST, [], key_and_value).optional()?)
    }
}

#[cfg(feature = "sqlite")]
fn key_and_value(row: &rusqlite::Row<'_>) -> rusqlite::Result<(u64, Vec<u8>)> {
    Ok((i64::cast_unsigned(row.get(0)?), row.get(1)?))
}

#[cfg(feature = "sqlite")]
const SELECT_LAST: &str = "SELECT key, value FROM rows ORDER BY key DESC LIMIT 1";
