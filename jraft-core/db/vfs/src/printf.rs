//! Makes `printf` and `format` fail if their result exceeds the limit on values.
//!
//! Older versions of SQLite return null instead. A member would then store another value than one
//! with a higher limit. rusqlite has no interface that returns malformed text in each accepted
//! version, and `%.3s` can cut a character, so this uses SQLite's own.

use std::collections::BTreeMap;
use std::ffi::{CString, c_int, c_void};
use std::sync::LazyLock;
use std::{ptr, slice};

use rusqlite::limits::Limit;
use rusqlite::{Connection, Error, Result, ffi};

/// Whether the linked SQLite has this defect.
static RETURNS_NULL: LazyLock<bool> = LazyLock::new(|| {
    let exceed_limit = |db: Connection| {
        db.set_limit(Limit::SQLITE_LIMIT_LENGTH, 100)?;
        db.query_row("SELECT printf('%200s', '') IS NULL", [], |row| row.get(0))
    };
    Connection::open_in_memory().and_then(exceed_limit).unwrap_or(false)
});

/// Replaces `printf` and `format` on `db`, if the linked SQLite lets them exceed the limit on
/// values without an error. [`Vfs::connect`](crate::Vfs::connect) does this too.
///
/// # Errors
/// Fails if a statement of `db` is running.
pub fn correct_printf(db: &Connection) -> Result<()> {
    if *RETURNS_NULL { replace(db) } else { Ok(()) }
}

fn replace(db: &Connection) -> Result<()> {
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;
    for name in [c"printf", c"format"] {
        let original = Box::into_raw(Box::<Original>::default()).cast();
        // SAFETY: The connection is open. It owns `original` from here on, even after an error.
        let code = unsafe {
            ffi::sqlite3_create_function_v2(
                db.handle(),
                name.as_ptr(),
                /* any number of arguments */ -1,
                flags,
                original,
                Some(printf),
                None,
                None,
                Some(free),
            )
        };
        if code != ffi::SQLITE_OK {
            return Err(Error::SqliteFailure(ffi::Error::new(code), None));
        }
    }
    Ok(())
}

/// A connection that still has SQLite's own function, and its queries by the number of arguments.
#[derive(Default)]
struct Original {
    db: Option<Connection>,
    queries: BTreeMap<usize, *mut ffi::sqlite3_stmt>,
}

impl Original {
    /// Returns a query for the result, and for whether that is too big. An empty result may be null
    /// too, but not with one more character.
    fn query(&mut self, arguments: usize, limit: c_int) -> Option<*mut ffi::sqlite3_stmt> {
        if self.db.is_none() {
            self.db = Connection::open_in_memory().ok();
        }
        let db = self.db.as_ref()?;
        let query = self.queries.entry(arguments).or_default();
        if query.is_null() {
            let rest: String = (2..=arguments).map(|number| format!(", ?{number}")).collect();
            let sql = CString::new(format!(
                "SELECT result, iif(result IS NULL AND ?1 NOTNULL, printf('x' || ?1{rest}) IS NULL)
                 FROM (SELECT printf(?1{rest}) result LIMIT 1 OFFSET 0)"
            ));
            let sql = sql.expect("the query has no zero byte");
            db.set_limit(Limit::SQLITE_LIMIT_LENGTH, c_int::MAX).ok()?;
            // SAFETY: The connection is open, and the text ends with a zero byte.
            unsafe {
                ffi::sqlite3_prepare_v2(db.handle(), sql.as_ptr(), -1, query, ptr::null_mut())
            };
        }
        db.set_limit(Limit::SQLITE_LIMIT_LENGTH, limit).ok()?;
        (!query.is_null()).then_some(*query)
    }
}

impl Drop for Original {
    fn drop(&mut self) {
        for query in self.queries.values() {
            // SAFETY: The query is null or belongs to `self.db`, which is still open.
            unsafe { ffi::sqlite3_finalize(*query) };
        }
    }
}

unsafe extern "C" fn printf(
    call: *mut ffi::sqlite3_context,
    count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    if count == 0 {
        return;
    }
    // SAFETY: SQLite passes `count` valid arguments and the data of `replace`, and runs one call at
    // a time on a connection. It copies the values that are bound and returned.
    unsafe {
        let arguments = slice::from_raw_parts(arguments, count as usize);
        let original = &mut *ffi::sqlite3_user_data(call).cast::<Original>();
        let caller = ffi::sqlite3_context_db_handle(call);
        let limit = ffi::sqlite3_limit(caller, ffi::SQLITE_LIMIT_LENGTH, /* unchanged */ -1);
        let Some(query) = original.query(arguments.len(), limit) else {
            return ffi::sqlite3_result_error_nomem(call);
        };
        let code = (1..)
            .zip(arguments)
            .map(|(number, argument)| ffi::sqlite3_bind_value(query, number, *argument))
            .find(|code| *code != ffi::SQLITE_OK)
            .unwrap_or_else(|| ffi::sqlite3_step(query));
        match code {
            ffi::SQLITE_ROW if ffi::sqlite3_column_int(query, 1) == 0 => {
                ffi::sqlite3_result_value(call, ffi::sqlite3_column_value(query, 0));
            }
            ffi::SQLITE_ROW | ffi::SQLITE_TOOBIG => ffi::sqlite3_result_error_toobig(call),
            code => ffi::sqlite3_result_error_code(call, code),
        }
        ffi::sqlite3_reset(query);
        ffi::sqlite3_clear_bindings(query);
    }
}

unsafe extern "C" fn free(original: *mut c_void) {
    // SAFETY: SQLite passes the data of `replace`, once.
    drop(unsafe { Box::from_raw(original.cast::<Original>()) });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(db: &Connection, call: &str) -> Result<String, String> {
        db.set_limit(Limit::SQLITE_LIMIT_LENGTH, 1000).unwrap();
        let query = format!("SELECT typeof({call}) || hex({call})");
        db.query_row(&query, [], |row| row.get(0)).map_err(|error| error.to_string())
    }

    #[test]
    fn replacement_differs_only_above_limit() {
        let [original, replaced] = [(); 2].map(|()| Connection::open_in_memory().unwrap());
        replace(&replaced).unwrap();
        for call in [
            "printf()",
            "printf(NULL)",
            "printf('')",
            "printf('%s', '')",
            "printf('%.1s', 'é')",
            "printf('%d %5.2f %Q %s', 1, 2.5, NULL)",
            "format(x'2573', x'ff00ff', 'unused')",
            "printf('%s', printf('%400s', 7))",
        ] {
            assert_eq!(evaluate(&replaced, call).unwrap(), evaluate(&original, call).unwrap());
        }
        for call in ["printf('%2000s', '')", "format('%s%.*c', 'a', 2000, 'x')"] {
            assert_eq!(evaluate(&replaced, call).unwrap_err(), "string or blob too big");
        }
    }
}
