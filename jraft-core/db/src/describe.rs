//! Shows the writes in a log entry to an operator, for `jraft-admin archive log`.

use jraft_core::admin::SqlValue;

/// One statement of SQLite, or one change of the rows store.
#[derive(Debug, PartialEq)]
pub struct Write {
    /// The SQL, or the kind of change.
    pub text: String,
    /// The parameters, or the keys and the value. A long text or blob is cut.
    pub values: Vec<SqlValue>,
    /// The number of rows that it has changed itself, if that is known.
    pub rows: Option<u64>,
}

impl Write {
    /// The length at which a value is cut.
    pub const MAX_VALUE_BYTES: usize = 1 << 10;
}

/// Returns the writes in a recording of the store that has reported `engine`, or `None` if this
/// build cannot decode it, as for a custom store.
#[cfg_attr(
    not(any(feature = "rows", feature = "sqlite")),
    expect(unused_variables, reason = "no store")
)]
pub fn describe_writes(engine: Option<&str>, recording: &[u8]) -> Option<Vec<Write>> {
    match engine {
        #[cfg(feature = "sqlite")]
        Some(engine) if engine.starts_with("SQLite") => crate::sqlite::describe(recording).ok(),
        #[cfg(feature = "rows")]
        None => crate::rows::describe(recording).ok(),
        _ => None,
    }
}
