//! The limits that keep one statement from exhausting the memory of a member.

use std::sync::atomic::{AtomicU32, Ordering};

use rusqlite::limits::Limit;
use rusqlite::{Connection, Error, ErrorCode, Result, ffi};

use super::errors::sql_error;
use super::sql;

/// SQLite needs up to 100 bytes to compile a token, but no more for a literal than its length.
const MAX_TOKENS: usize = 1_000_000;
/// Twice the largest log entry that the default options allow.
const MIN_VALUE_LIMIT_BYTES: u32 = 64 << 20;
/// SQLite's own limit.
const MAX_VALUE_LIMIT_BYTES: u32 = 1_000_000_000;

/// The maximum size of a value, and of a row. It is at least twice that of every row that was
/// imported or fits into a log entry, and never falls.
///
/// A replay that exceeds it shows that the leader had a higher one. The member then raises its own,
/// so that it can read what it stores, and repeats the replay.
#[derive(Debug)]
pub(super) struct ValueLimit(AtomicU32);

impl ValueLimit {
    pub(super) fn bytes(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn can_rise(&self) -> bool {
        self.bytes() < MAX_VALUE_LIMIT_BYTES
    }

    /// Returns whether the limit has changed.
    pub(super) fn raise_to(&self, bytes: u64) -> bool {
        let bytes = bytes.min(MAX_VALUE_LIMIT_BYTES.into()) as u32;
        bytes > self.bytes() && self.0.fetch_max(bytes, Ordering::Relaxed) < bytes
    }

    /// Raises the limit so that a row of this size can be read, sorted and updated. Returns whether
    /// the limit has changed.
    pub(super) fn make_room_for(&self, row_bytes: u64) -> bool {
        self.raise_to(row_bytes.saturating_mul(2))
    }

    pub(super) fn apply(&self, db: &Connection) {
        set_value_limit(db, self.bytes());
    }

    /// Fails if `statement` is too long to be compiled.
    ///
    /// SQLite's own limit would also apply to the stored schema, and to the statements in the log.
    pub(super) fn check_statement(&self, statement: &str) -> Result<()> {
        let bytes = self.bytes();
        if statement.len() <= bytes as usize && !sql::has_more_tokens_than(statement, MAX_TOKENS) {
            return Ok(());
        }
        let message = format!(
            "statement too long: it may have {bytes} bytes and {MAX_TOKENS} tokens; divide it, or \
             pass its data as parameters"
        );
        Err(sql_error(message))
    }

    /// Adds the limit to an error about it.
    pub(super) fn explain(&self, error: Error) -> Error {
        if is_too_big(&error) { self.error() } else { error }
    }

    pub(super) fn error(&self) -> Error {
        let bytes = self.bytes();
        let message = format!("string or blob too big: a value or a row may have {bytes} bytes");
        Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_TOOBIG), Some(message))
    }
}

impl Default for ValueLimit {
    fn default() -> Self {
        Self(AtomicU32::new(MIN_VALUE_LIMIT_BYTES))
    }
}

/// Lets `db` read and write everything, as an export must.
pub(super) fn lift_value_limit(db: &Connection) {
    set_value_limit(db, MAX_VALUE_LIMIT_BYTES);
}

fn set_value_limit(db: &Connection, bytes: u32) {
    let result: Result<_> = db.set_limit(Limit::SQLITE_LIMIT_LENGTH, bytes.cast_signed());
    result.expect("the limit must be positive");
}

pub(super) fn is_too_big(error: &Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::TooBig)
}
