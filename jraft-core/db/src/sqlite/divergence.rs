//! The errors of a replay whose effect differs from the leader's.
//!
//! They have the kind [`io::ErrorKind::InvalidInput`], after which the library replaces this
//! member's data. No other error of a replay or a commit may have that kind.

use std::{fmt, io};

use rusqlite::{Error, ErrorCode};

use super::errors::{describe_violation, io_error, is_caused_by, is_fault, is_missing_index_entry};
use super::limits::is_too_big;
use super::rules::MIGRATION_HINT;
use super::sql::redact;
use super::writer::{Outcome, Writer};
use crate::files::not_diverged;

#[derive(Debug)]
struct Divergence(String);

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Divergence {}

pub(super) fn is_divergence(error: &io::Error) -> bool {
    is_caused_by::<Divergence>(error)
}

/// Converts the `error` of the replayed statement `sql`, which the leader did not get.
pub(super) fn failed(writer: &Writer, sql: &str, error: Error) -> io::Error {
    let is_own_fault = is_fault(&error) && !is_missing_index_entry(&error);
    if is_own_fault || (is_too_big(&error) && writer.value_limit.can_rise()) {
        return io_error(error);
    }
    diverged(sql, &writer.explain(error).to_string().replace(MIGRATION_HINT, ""))
}

/// Creates the error for the statement `sql`, whose outcome on the leader was `expected`.
pub(super) fn other_outcome(sql: &str, expected: Outcome, actual: Outcome) -> io::Error {
    let difference = if actual.is_success != expected.is_success {
        "it violates no constraint".to_owned()
    } else if actual.changes != expected.changes {
        format!("it changes {} rows instead of {}", actual.changes, expected.changes)
    } else if actual.row_id_hash != expected.row_id_hash {
        "it changes other rows".to_owned()
    } else {
        "it stores other values".to_owned()
    };
    diverged(sql, &difference)
}

/// Converts the `error` of a commit. The leader has checked the deferred keys after each call.
pub(super) fn failed_commit(writer: &Writer, error: Error) -> io::Error {
    if error.sqlite_error_code() != Some(ErrorCode::ConstraintViolation) {
        return io_error(error);
    }
    // The transaction is still open. SQLite does not know which statement has violated the key.
    let violation =
        writer.unrestricted(|db| db.query_row("PRAGMA foreign_key_check", [], describe_violation));
    diverged("COMMIT", &violation.unwrap_or_else(|_| error.to_string()))
}

/// Changes the kind of an error that would be taken for a divergence, such as `EINVAL`.
pub(super) fn reserve_kind(error: io::Error) -> io::Error {
    if is_divergence(&error) { error } else { not_diverged(error) }
}

fn diverged(sql: &str, result: &str) -> io::Error {
    // This error is logged, and the statement may be an operator's, with a password in it.
    let sql = redact(sql);
    let message = format!(
        "the statement `{sql:.300}` has another result than on the leader ({result}); the data, \
         an SQL function or the version of SQLite differs"
    );
    io::Error::new(io::ErrorKind::InvalidInput, Divergence(message))
}
