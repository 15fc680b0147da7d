//! Binds a borrowed value exactly and without a copy, with each accepted version of rusqlite.

use rusqlite::ToSql;
use rusqlite::types::ValueRef;

/// Returns `value` as a parameter.
///
/// Older versions bind it as `ToSqlOutput::Borrowed`. Newer ones bind it as it is, and lack that
/// type. The glob import hides the type below only if rusqlite has its own.
#[allow(unused_imports, reason = "newer versions have no such type")]
pub(super) fn bindable(value: ValueRef<'_>) -> impl ToSql {
    use rusqlite::types::*;
    ToSqlOutput::Borrowed(value)
}

#[allow(dead_code, reason = "older versions have their own")]
struct ToSqlOutput;

#[allow(dead_code, non_snake_case, reason = "this stands in for the variant of an enum")]
impl ToSqlOutput {
    const fn Borrowed(value: ValueRef<'_>) -> ValueRef<'_> {
        value
    }
}
