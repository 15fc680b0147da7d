//! Reports how long the statements of a connection run.
//!
//! rusqlite has a hook for this too, but in its older versions that cannot have state.

use std::ffi::{CStr, c_int, c_uint, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::time::Duration;

use rusqlite::{Connection, Error, Result, ffi};

/// One run of a statement.
#[derive(Clone, Copy, Debug)]
pub struct StatementRun<'a> {
    /// Its SQL, without the values of parameters.
    pub text: &'a [u8],
    /// The time from its first step to its end.
    pub duration: Duration,
    /// Its end, on the clock with which SQLite has measured that time.
    pub ended_at: Duration,
}

type Observer = Box<dyn Fn(StatementRun<'_>) + Send>;

/// The key of the [`Observer`] in the client data of a connection.
const OBSERVER_KEY: &CStr = c"jraft_statement_observer";

/// Makes SQLite time the statements of `db`. A trace hook that is set later replaces this one.
pub(crate) fn enable(db: &Connection) {
    // SAFETY: The handle is valid, and the context of the hook is that handle.
    unsafe {
        let handle = db.handle();
        let events = ffi::SQLITE_TRACE_PROFILE as c_uint;
        ffi::sqlite3_trace_v2(handle, events, Some(on_statement_end), handle.cast());
    }
}

/// Calls `observer` for each statement of `db` that ends, also with an error. `db` must be from
/// [`Vfs::connect`](crate::Vfs::connect).
///
/// SQLite's clock counts whole milliseconds. A statement during which it has not advanced is not
/// reported, so the sum over many short statements is still correct on average.
///
/// # Errors
/// Fails if SQLite is out of memory.
pub fn observe_statements(
    db: &mut Connection,
    observer: impl Fn(StatementRun<'_>) + Send + 'static,
) -> Result<()> {
    let observer: *mut Observer = Box::into_raw(Box::new(Box::new(observer)));
    // SAFETY: SQLite passes the pointer to `drop_observer` once, also if this call fails. The
    // exclusive reference shows that no earlier observer is running.
    let code = unsafe {
        let key = OBSERVER_KEY.as_ptr();
        ffi::sqlite3_set_clientdata(db.handle(), key, observer.cast(), Some(drop_observer))
    };
    match code {
        ffi::SQLITE_OK => Ok(()),
        _ => Err(Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

unsafe extern "C" fn drop_observer(observer: *mut c_void) {
    // SAFETY: This is the pointer from `observe_statements`, which SQLite no longer returns.
    drop(unsafe { Box::from_raw(observer.cast::<Observer>()) });
}

unsafe extern "C" fn on_statement_end(
    _event: c_uint,
    db: *mut c_void,
    statement: *mut c_void,
    nanos: *mut c_void,
) -> c_int {
    // SAFETY: For `SQLITE_TRACE_PROFILE`, SQLite passes a statement and the address of an `i64`.
    // The text lives as long as that statement, and only an `Observer` is stored under the key.
    unsafe {
        // The time is negative if the system's clock was set back.
        let Ok(nanos @ 1..) = u64::try_from(*nanos.cast::<i64>()) else { return 0 };
        let observer = ffi::sqlite3_get_clientdata(db.cast(), OBSERVER_KEY.as_ptr());
        let text = ffi::sqlite3_sql(statement.cast());
        if let Some(observer) = observer.cast::<Observer>().as_ref()
            && !text.is_null()
        {
            let text = CStr::from_ptr(text).to_bytes();
            let run = StatementRun { text, duration: Duration::from_nanos(nanos), ended_at: now() };
            drop(catch_unwind(AssertUnwindSafe(|| observer(run))));
        }
    }
    0
}

/// Reads the clock of the default VFS, which counts milliseconds since the Julian epoch.
fn now() -> Duration {
    let mut millis = 0_i64;
    // SAFETY: SQLite's own VFS is static, and has this method from version 2.
    unsafe {
        let vfs = ffi::sqlite3_vfs_find(ptr::null());
        if !vfs.is_null()
            && (*vfs).iVersion >= 2
            && let Some(read_clock) = (*vfs).xCurrentTimeInt64
        {
            read_clock(vfs, &raw mut millis);
        }
    }
    Duration::from_millis(millis.unsigned_abs())
}
