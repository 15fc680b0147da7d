//! A change feed: the rows that were inserted, updated and deleted, in the order of their writes.
//!
//! Use it to keep a search index, a cache or another database up to date. [`capture`] adds triggers
//! that copy each change of a table to the table `jraft_feed`. The feed is thus atomic with the
//! write, the same on all members, and part of every snapshot and backup.
//!
//! A consumer copies the table together with [`end`], and then reads the changes [`after`] that
//! [`Cursor`]. It stores the cursor with its own data.
//!
//! ```
//! use jraft_db::sqlite::feed::{self, Change, Keep};
//! # use jraft_core::{ApplyContext, ApplyError, StoredApp};
//! # use jraft_db::sqlite::{Sqlite, Transaction};
//! # struct Shop;
//! # impl StoredApp for Shop {
//! #     type Store = Sqlite;
//! #     type Command = String;
//! #     type Reply = ();
//! #     fn apply(&self, db: &Transaction, _: &ApplyContext, sql: String) -> Result<(), ApplyError> {
//! #         Ok(db.execute_batch(&sql)?)
//! #     }
//!
//! fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
//!     db.execute_batch("CREATE TABLE orders(id INTEGER PRIMARY KEY, item TEXT)")?;
//!     Ok(feed::capture(db, "orders", Keep::rows(1_000_000))?)
//! }
//! # }
//!
//! let mut shop = jraft_db::test_app(Shop);
//! let cursor = shop.read(feed::end)?;
//! shop.apply("INSERT INTO orders(item) VALUES('tea')".into())?;
//!
//! let page = shop.read(|db| feed::after(db, cursor, 500))?.unwrap();
//! let [Change::Insert { new, .. }] = &page.changes[..] else { panic!() };
//! assert_eq!(new.get::<String>("item")?, "tea");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/develop/change-feed.md` covers migrations, restores and limits.

mod capture;
mod change;
mod table;
mod triggers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::str::FromStr;

use jraft_core::admin::SqlValue;
use rusqlite::OptionalExtension;
use serde::{Deserialize, Serialize};

pub(super) use self::capture::check_schema;
pub use self::capture::{Keep, capture, release};
use self::change::Kind;
pub use self::change::{Change, Row};
use super::Query;
use super::errors::sql_error;
use super::operator::to_sql_value;

/// A page ends with the change at which its values reach this size.
const MAX_PAGE_BYTES: usize = 1 << 20;
/// The columns of `jraft_feed` before the old and the new value of each captured column.
const FIXED_COLUMNS: usize = 4;

/// A position in the feed of one group. It is valid on all members, and as text.
///
/// It consists of the number of a change and that change's random token. After a restore, the
/// same number has another token, so the cursor [expires](FeedError::Expired).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cursor {
    sequence: i64,
    token: i64,
}

impl Cursor {
    fn of(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self { sequence: row.get(0)?, token: row.get(1)? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.sequence, self.token)
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let parse = || {
            let (sequence, token) = text.split_once('-').filter(|(_, token)| token.len() == 16)?;
            let token = u64::from_str_radix(token, 16).ok()?.cast_signed();
            Some(Self { sequence: sequence.parse().ok()?, token })
        };
        parse().ok_or(InvalidCursor(()))
    }
}

/// The error for a text that is not a [`Cursor`].
#[derive(Debug, thiserror::Error)]
#[error("a cursor of a change feed is a number and 16 hex digits, such as 12-0123456789abcdef")]
pub struct InvalidCursor(());

/// Consecutive changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The changes, the oldest first. Removing some does not affect `cursor`.
    pub changes: Vec<Change>,
    /// The position after the last change.
    pub cursor: Cursor,
    /// Whether the feed had no further changes. Any other page may end within a command.
    pub is_last: bool,
}

/// Why the feed cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The feed does not have the change that the cursor names. It was removed to make room or
    /// undone by a restore, or the cursor is that of another group. Copy the tables again.
    #[error("the change feed does not have the position {0}: copy the tables again")]
    Expired(Cursor),
    /// A query has failed.
    #[error(transparent)]
    Sql(#[from] rusqlite::Error),
}

/// Returns the position after the last change. Call it in the same read that copies the tables.
///
/// # Errors
/// Fails if no table has ever been captured.
pub fn end(db: &impl Query) -> rusqlite::Result<Cursor> {
    if !capture::has_feed(db)? {
        return Err(sql_error("there is no change feed: call `feed::capture` in a migration"));
    }
    db.query_row("SELECT sequence, token FROM jraft_feed ORDER BY sequence DESC", [], Cursor::of)
}

/// Returns the changes after `cursor`, or `None` if there are none yet.
///
/// A page has at least one change, and at most `limit`. It ends early once its values have 1 MiB.
/// Call this in `wait_for` or in a linearizable read, because a member that lags may not have
/// reached the cursor.
///
/// # Errors
/// Returns [`FeedError::Expired`] if changes after `cursor` may be missing.
pub fn after(db: &impl Query, cursor: Cursor, limit: usize) -> Result<Option<Page>, FeedError> {
    let at_cursor = "SELECT count(*) FROM jraft_feed WHERE sequence = ?1 AND token = ?2";
    let is_valid = capture::has_feed(db)?
        && db.query_row(at_cursor, (cursor.sequence, cursor.token), |row| row.get(0))?;
    if !is_valid {
        return Err(FeedError::Expired(cursor));
    }

    let mut page = Page { changes: Vec::new(), cursor, is_last: false };
    let mut layouts = BTreeMap::new();
    let mut bytes = 0;
    loop {
        let next = "SELECT * FROM jraft_feed WHERE sequence > ?1 ORDER BY sequence";
        let stored = db.query_row(next, [page.cursor.sequence], StoredChange::of).optional()?;
        let Some(stored) = stored else {
            page.is_last = true;
            break;
        };
        if page.changes.len() >= limit.max(1) || bytes >= MAX_PAGE_BYTES {
            break;
        }
        // Someone has deleted from the feed.
        if stored.cursor.sequence != page.cursor.sequence + 1 {
            return Err(FeedError::Expired(cursor));
        }
        let layout = match layouts.entry(stored.layout) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(Layout::read(db, stored.layout)?),
        };
        bytes += stored.bytes;
        page.cursor = stored.cursor;
        page.changes.push(Change::new(stored.kind, layout, stored.values));
    }
    Ok((!page.changes.is_empty()).then_some(page))
}

/// A row of `jraft_feed`.
struct StoredChange {
    cursor: Cursor,
    layout: i64,
    kind: Kind,
    /// The old and the new value of each column.
    values: Vec<SqlValue>,
    /// The approximate size of the values.
    bytes: usize,
}

impl StoredChange {
    fn of(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        let statement: &rusqlite::Statement<'_> = row.as_ref();
        let mut values = Vec::new();
        let mut bytes = 0;
        for column in FIXED_COLUMNS..statement.column_count() {
            let value = row.get_ref(column)?;
            bytes += value.as_bytes().map_or(size_of::<i64>(), <[u8]>::len);
            values.push(to_sql_value(value, /* max_bytes */ usize::MAX));
        }
        Ok(Self { cursor: Cursor::of(row)?, layout: row.get(2)?, kind: row.get(3)?, values, bytes })
    }
}

/// The names of a table and of its columns, as of one call of [`capture`].
struct Layout {
    table: String,
    columns: Vec<String>,
}

impl Layout {
    fn read(db: &impl Query, id: i64) -> rusqlite::Result<Self> {
        let table = "SELECT name FROM jraft_feed_layouts WHERE id = ?1";
        let columns = "SELECT name FROM jraft_feed_columns WHERE layout = ?1 ORDER BY position";
        Ok(Self {
            table: db.query_row(table, [id], |row| row.get(0))?,
            columns: db.query_all(columns, [id], |row| row.get(0))?,
        })
    }
}
