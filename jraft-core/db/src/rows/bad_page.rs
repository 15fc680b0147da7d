//! Gets the error of a bad page past redb.
//!
//! After any error of its backend, redb fails all further I/O, and with it all open views. A panic
//! has no such effect: redb expects one wherever it calls the code of its user, as in a comparison
//! of keys. The backend therefore unwinds to the caller of redb, without calling the panic hook.
//!
//! - A read transaction holds no lock that this could poison, and stays usable.
//! - A write transaction must be aborted, and not dropped by the unwinding. redb would otherwise
//!   read the whole file when it is next opened, and fail at the same page.
//! - That works only for a change of rows. Elsewhere, as in a commit, the unwinding poisons locks
//!   of the transaction. The file is then no longer written, but its views still work.
//!
//! With `panic = "abort"`, redb does get the error, and then reads only what it has cached.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

thread_local! {
    /// Whether this thread is in [`catch`]. redb also reads elsewhere, as in its destructor.
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

struct BadPage(io::Error);

/// Calls redb, and returns the error of a bad page that it meets.
pub(super) fn catch<T>(call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    IS_CATCHING.set(was_catching);
    result.unwrap_or_else(|payload| match payload.downcast::<BadPage>() {
        Ok(bad_page) => Err(bad_page.0),
        Err(panic) => resume_unwind(panic),
    })
}

/// Unwinds to the enclosing [`catch`] if `error` is corruption, and otherwise returns it.
pub(super) fn raise(error: io::Error) -> io::Error {
    // The flag is cleared, because a destructor that unwinds as well would abort the process.
    if cfg!(panic = "unwind") && is_corruption(&error) && IS_CATCHING.replace(false) {
        resume_unwind(Box::new(BadPage(error)));
    }
    error
}

pub(super) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Turns corruption into `None`, for a caller that has another way to proceed.
pub(super) fn unless_corrupt<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_corruption(&error) => Ok(None),
        result => result.map(Some),
    }
}
