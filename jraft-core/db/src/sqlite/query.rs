//! What a transaction and a view have in common.

use rusqlite::{Connection, Params, Result, Row};

use super::{Transaction, View};

/// Runs queries on either a [`Transaction`] or a [`View`], so that a function can serve both
/// `apply` and a read.
///
/// ```
/// use jraft_db::sqlite::{Query, rusqlite::Result};
///
/// fn balance(db: &impl Query, name: &str) -> Result<i64> {
///     db.query_row("SELECT balance FROM accounts WHERE name = ?1", [name], |row| row.get(0))
/// }
/// ```
#[allow(clippy::missing_errors_doc, reason = "the errors are those of rusqlite")]
pub trait Query {
    /// Runs one statement, and converts its first row.
    fn query_row<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<T>
    where
        P: Params,
        F: FnOnce(&Row<'_>) -> Result<T>;

    /// Runs one statement, and converts all its rows.
    fn query_all<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<Vec<T>>
    where
        P: Params,
        F: FnMut(&Row<'_>) -> Result<T>;
}

/// The connection of the store itself.
pub(super) struct Plain<'a>(pub(super) &'a Connection);

impl Plain<'_> {
    fn prepare(&self, sql: &str) -> Result<rusqlite::Statement<'_>> {
        self.0.prepare(sql)
    }
}

/// All these types have `prepare`, but their statements have different types.
macro_rules! implement_query {
    ($($type:ty),+) => {$(
        impl Query for $type {
            fn query_row<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<T>
            where
                P: Params,
                F: FnOnce(&Row<'_>) -> Result<T>,
            {
                self.prepare(sql)?.query_row(params, convert)
            }

            fn query_all<T, P, F>(&self, sql: &str, params: P, convert: F) -> Result<Vec<T>>
            where
                P: Params,
                F: FnMut(&Row<'_>) -> Result<T>,
            {
                self.prepare(sql)?.query_map(params, convert)?.collect()
            }
        }
    )+};
}

implement_query!(Transaction, View, Plain<'_>);
