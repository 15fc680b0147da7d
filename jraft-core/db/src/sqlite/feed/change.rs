//! What a consumer of the feed receives.

use jraft_core::admin::SqlValue;
use rusqlite::types::{FromSql, FromSqlError, FromSqlResult, ValueRef};
use rusqlite::{Error, Result};
use serde::{Deserialize, Serialize};

use super::Layout;

/// One change to a captured table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// A row was inserted.
    Insert {
        /// The name of the table.
        table: String,
        /// The row.
        new: Row,
    },
    /// A row was updated. Its key may have changed, and its values need not have.
    Update {
        /// The name of the table.
        table: String,
        /// The row before the update.
        old: Row,
        /// The row after the update.
        new: Row,
    },
    /// A row was deleted, or replaced. In that case, an insert or an update follows.
    Delete {
        /// The name of the table.
        table: String,
        /// The row.
        old: Row,
    },
    /// The capture of a table has started or ended, or its schema has changed. Its rows may have
    /// changed without a trace in the feed, so a mirror must copy them again.
    Reset {
        /// The name of the table.
        table: String,
    },
}

impl Change {
    /// Creates a change from the old and the new value of each column.
    pub(super) fn new(kind: Kind, layout: &Layout, values: Vec<SqlValue>) -> Self {
        let mut values = values.into_iter();
        let mut old = Row(Vec::new());
        let mut new = Row(Vec::new());
        for column in &layout.columns {
            old.0.extend(values.next().map(|value| (column.clone(), value)));
            new.0.extend(values.next().map(|value| (column.clone(), value)));
        }
        let table = layout.table.clone();
        match kind {
            Kind::Insert => Self::Insert { table, new },
            Kind::Update => Self::Update { table, old, new },
            Kind::Delete => Self::Delete { table, old },
            Kind::Reset => Self::Reset { table },
        }
    }

    /// Returns the name that the table had when it was last captured before this change.
    pub fn table(&self) -> &str {
        match self {
            Self::Insert { table, .. }
            | Self::Update { table, .. }
            | Self::Delete { table, .. }
            | Self::Reset { table } => table,
        }
    }
}

/// The values of a row, including generated columns. A table without a primary key also has the
/// column `rowid`, which comes first. Declare a primary key `NOT NULL`: otherwise, SQLite lets
/// several rows have `NULL` in it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row(Vec<(String, SqlValue)>);

impl Row {
    /// Returns the value of a column, like [`rusqlite::Row::get`].
    ///
    /// # Errors
    /// Fails if the row has no such column, or if the value has another type.
    pub fn get<T: FromSql>(&self, column: &str) -> Result<T> {
        let position = self.0.iter().position(|(name, _)| name.eq_ignore_ascii_case(column));
        let position = position.ok_or_else(|| Error::InvalidColumnName(column.to_owned()))?;
        let value = borrow(&self.0[position].1);
        T::column_result(value).map_err(|error| match error {
            FromSqlError::InvalidType => {
                Error::InvalidColumnType(position, column.to_owned(), value.data_type())
            }
            error => Error::FromSqlConversionFailure(position, value.data_type(), error.into()),
        })
    }

    /// Returns the name and the value of each column, in the order of the table. In a text, bytes
    /// that are not UTF-8 are replaced.
    pub fn iter(&self) -> impl Iterator<Item = (&str, ValueRef<'_>)> {
        self.0.iter().map(|(name, value)| (name.as_str(), borrow(value)))
    }
}

fn borrow(value: &SqlValue) -> ValueRef<'_> {
    match value {
        SqlValue::Null => ValueRef::Null,
        SqlValue::Integer(number) => ValueRef::Integer(*number),
        SqlValue::Real(number) => ValueRef::Real(*number),
        SqlValue::Text(text) => ValueRef::Text(text.as_bytes()),
        SqlValue::Blob(blob) => ValueRef::Blob(blob),
    }
}

/// The column `kind` of `jraft_feed`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Reset = 0,
    Insert = 1,
    Update = 2,
    Delete = 3,
}

impl FromSql for Kind {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let number = value.as_i64()?;
        let kinds = [Self::Reset, Self::Insert, Self::Update, Self::Delete];
        kinds
            .into_iter()
            .find(|kind| *kind as i64 == number)
            .ok_or(FromSqlError::OutOfRange(number))
    }
}
