//! Reads the parameters of a write, so that they can be recorded.
//!
//! rusqlite can only bind the application's values, and the text of `expanded_sql` is inexact. The
//! values are therefore bound to a query that returns them. This preserves every kind of value
//! except a [pointer](https://sqlite.org/bindptr.html), which reads as NULL and is refused.

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result, Statement};

use super::errors::refused;

/// A row of `VALUES` has at most this many parameters, because SQLite limits the columns.
const MAX_PARAMETERS_IN_ROW: usize = 1000;
/// The SQL function that returns its argument, unless that cannot be recorded.
const CHECK_FUNCTION: &str = "jraft_parameter";

const POINTER: &str = "a pointer as a parameter of a write, such as the array of `rarray(?1)`; \
                       pass a JSON array to `(SELECT value FROM json_each(?1))`, or bind each value";

/// Adds the function that the result of [`query_for`] calls.
pub(super) fn install_check(db: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DIRECTONLY
        | FunctionFlags::SQLITE_SUBTYPE;
    db.create_scalar_function(CHECK_FUNCTION, 1, flags, |call| {
        // SQLite gives a subtype to every pointer, whatever its type name, and to no other
        // parameter. It does not document that, so `write_with_pointer_fails_its_call` tests it.
        if call.get_subtype(0) != 0 {
            return Err(refused(POINTER));
        }
        Ok(call.get_arg(0))
    })
}

/// Returns a query whose values are the parameters of `statement`, with the same names and order.
pub(super) fn query_for(statement: &Statement<'_>) -> Option<String> {
    let count = statement.parameter_count();
    if count == 0 {
        return None;
    }
    let separator = if count <= MAX_PARAMETERS_IN_ROW { "," } else { "),(" };
    let mut query = String::with_capacity(32 * count);
    for parameter in 1..=count {
        query += if parameter == 1 { "VALUES(" } else { separator };
        let name = statement.parameter_name(parameter).unwrap_or("?");
        query.extend([CHECK_FUNCTION, "(", name, ")"]);
    }
    query.push(')');
    Some(query)
}
