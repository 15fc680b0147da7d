//! The messages of the admin RPC that runs an operator's SQL.

use std::time::Duration;

use jraft_spi::{GroupId, PeerId, Status};
use serde::{Deserialize, Serialize};

use super::RequestId;
use crate::state_machine::ApplyError;

/// The maximum size of a script. It must fit into a request.
pub const MAX_SCRIPT_BYTES: usize = 1_000_000;
/// The highest time limit of a script.
pub(crate) const MAX_TIME_LIMIT: Duration = Duration::from_secs(3600);
/// An upper bound for what a value or a row takes in MessagePack, without a text or a blob.
const VALUE_OVERHEAD_BYTES: usize = 9;
/// The same for a table, without its columns and rows.
const TABLE_OVERHEAD_BYTES: usize = 32;
/// The most statements that a dry run lists. They take about half of the result of a write.
const MAX_STATEMENTS: usize = 200;
const MAX_STATEMENT_BYTES: usize = 80;

/// Returns the name of the RPC. Each node of a process has its own.
pub(crate) fn sql_rpc_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.Sql/{group}/{peer}")
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SqlRequest {
    /// The response is a [`SqlResponse`].
    Query(Script),
    /// The response is a [`RequestId`] for a write.
    NewRequestId,
    /// The response is a [`SqlResponse`]. The script takes effect once, however often it is sent.
    Write(RequestId, Script),
    /// The response is a [`SqlResponse`]. The script runs like a write, and is then undone.
    DryRun(Script),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) text: String,
    pub(crate) time_limit: Duration,
}

/// The outcome of a script. One that was rejected gets an error instead of a response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SqlResponse {
    Succeeded(SqlResult),
    /// The script has failed with this message, and has changed nothing.
    Failed(String),
    Unknown(Status),
}

/// The result of an operator's SQL: see [`CliService::query_sql`].
///
/// [`CliService::query_sql`]: crate::admin::CliService::query_sql
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SqlResult {
    /// One table for each statement that has columns, in the order of the statements.
    pub tables: Vec<SqlTable>,
    /// The number of rows that the statements have inserted, updated or deleted. Changes by
    /// triggers and foreign keys do not count.
    pub changes: u64,
    /// In a dry run, the first 200 statements that can change rows. Otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statements: Vec<SqlStatement>,
    /// In a dry run, the number of rows that triggers and foreign keys have changed, and that
    /// virtual tables have changed in their own storage. Otherwise `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indirect_changes: Option<u64>,
    #[serde(skip)]
    max_bytes: usize,
    #[serde(skip)]
    bytes: usize,
}

/// How many rows one statement of a dry run would change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SqlStatement {
    /// Its position in the script, from 1.
    pub number: usize,
    /// Its first 80 bytes.
    pub text: String,
    /// The number of rows, counted as in [`SqlResult::changes`].
    pub changes: u64,
    /// The number of rows, counted as in [`SqlResult::indirect_changes`].
    pub indirect_changes: u64,
}

/// The rows of one statement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SqlTable {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<SqlValue>>,
}

/// A value in a [`SqlTable`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SqlValue {
    /// `NULL`.
    Null,
    /// A signed integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// A text. Bytes that are not UTF-8 are replaced.
    Text(String),
    /// A byte string.
    Blob(Vec<u8>),
}

impl SqlResult {
    /// Creates an empty result, whose encoding may grow to about `max_bytes`.
    pub const fn new(max_bytes: usize) -> Self {
        Self {
            tables: Vec::new(),
            changes: 0,
            statements: Vec::new(),
            indirect_changes: None,
            max_bytes,
            bytes: 0,
        }
    }

    /// Like [`new`](Self::new), for a result that lists its statements.
    #[cfg(feature = "wal")]
    pub(crate) fn of_dry_run(max_bytes: usize) -> Self {
        Self { indirect_changes: Some(0), ..Self::new(max_bytes) }
    }

    /// Counts the rows that the statement at position `number`, from 1, has changed itself, and
    /// [indirectly](Self::indirect_changes).
    ///
    /// # Errors
    /// Fails if the result exceeds its size limit.
    pub fn add_changes(
        &mut self,
        number: usize,
        statement: &str,
        changes: u64,
        indirect_changes: u64,
    ) -> Result<(), ApplyError> {
        self.changes += changes;
        let Some(indirect_total) = &mut self.indirect_changes else { return Ok(()) };
        *indirect_total += indirect_changes;
        if self.statements.len() < MAX_STATEMENTS {
            let text = &statement[..statement.floor_char_boundary(MAX_STATEMENT_BYTES)];
            self.charge(2 * TABLE_OVERHEAD_BYTES + VALUE_OVERHEAD_BYTES + text.len())?;
            let text = text.to_owned();
            self.statements.push(SqlStatement { number, text, changes, indirect_changes });
        }
        Ok(())
    }

    /// Starts the table of the next statement.
    ///
    /// # Errors
    /// Fails if the result exceeds its size limit.
    pub fn add_table(&mut self, columns: Vec<String>) -> Result<(), ApplyError> {
        let names: usize = columns.iter().map(|name| VALUE_OVERHEAD_BYTES + name.len()).sum();
        self.charge(TABLE_OVERHEAD_BYTES + names)?;
        self.tables.push(SqlTable { columns, rows: Vec::new() });
        Ok(())
    }

    /// Adds a row to the last table.
    ///
    /// # Errors
    /// Fails if there is no table, or if the result exceeds its size limit.
    pub fn add_row(&mut self, values: impl Iterator<Item = SqlValue>) -> Result<(), ApplyError> {
        self.charge(VALUE_OVERHEAD_BYTES)?;
        let mut row = Vec::new();
        for value in values {
            let content_bytes = match &value {
                SqlValue::Text(text) => text.len(),
                // A blob is encoded as a list of numbers.
                SqlValue::Blob(blob) => 2 * blob.len(),
                SqlValue::Null | SqlValue::Integer(_) | SqlValue::Real(_) => 0,
            };
            self.charge(VALUE_OVERHEAD_BYTES + content_bytes)?;
            row.push(value);
        }
        self.tables.last_mut().ok_or("a row must follow its table")?.rows.push(row);
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), ApplyError> {
        self.bytes += bytes;
        if self.bytes <= self.max_bytes {
            return Ok(());
        }
        Err(ApplyError::new(format!(
            "the result exceeds {} KiB: return fewer rows or columns",
            self.max_bytes >> 10
        )))
    }
}
