//! The fatal error of a state machine.

use std::any::Any;
use std::error::Error;
use std::fmt;

use crate::sync::panic_text;

/// An error that a state machine returns when it cannot apply an entry, or save or load a snapshot.
///
/// `?` converts any error that is `Send` and `Sync` into it, including `anyhow::Error` and
/// `Box<dyn Error + Send + Sync>`. The message then includes the error's causes.
pub struct ApplyError {
    message: String,
    /// How many of the most recently yielded entries were not applied.
    rolled_back: usize,
    cause: Cause,
}

/// The causes of an error that a repair can remove.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The database is corrupt. The node need not stop.
    Corruption,
    /// Writes have another effect than on the leader.
    Divergence,
    Other,
}

impl ApplyError {
    /// Creates an error with the given message.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), rolled_back: 1, cause: Cause::Other }
    }

    /// Declares that the last `count` entries yielded by [`Entries`](crate::Entries) were not
    /// applied. Without this call, only the last entry counts as not applied.
    pub fn roll_back(mut self, count: usize) -> Self {
        self.rolled_back = count;
        self
    }

    /// Creates the error for a panic in `method` of the state machine.
    pub(crate) fn from_panic(method: &str, panic: &(dyn Any + Send)) -> Self {
        let message = panic_text(panic);
        Self::new(format!("{method} panicked: {message} (see stderr for the location)"))
    }

    #[cfg(feature = "wal")]
    pub(crate) fn corruption(message: impl Into<String>) -> Self {
        Self { cause: Cause::Corruption, ..Self::new(message) }
    }

    #[cfg(feature = "wal")]
    pub(crate) fn divergence(message: impl Into<String>) -> Self {
        Self { cause: Cause::Divergence, ..Self::new(message) }
    }

    pub(crate) fn is_corruption(&self) -> bool {
        self.cause == Cause::Corruption
    }

    pub(crate) fn is_divergence(&self) -> bool {
        self.cause == Cause::Divergence
    }

    pub(crate) const fn rolled_back(&self) -> usize {
        self.rolled_back
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for ApplyError {
    fn from(error: E) -> Self {
        let error = error.into();
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
            if is_sqlite_result_code(cause) {
                continue;
            }
            let cause = cause.to_string();
            // Some errors repeat their cause in their own message.
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        Self::new(message)
    }
}

/// Returns whether `cause` is the result code that rusqlite attaches to each message of SQLite. It
/// adds nothing, and most messages have the code that reads "SQL logic error". This crate does not
/// depend on rusqlite, so it cannot check the type.
fn is_sqlite_result_code(cause: &dyn Error) -> bool {
    cause.to_string().starts_with("Error code ") && format!("{cause:?}").contains("extended_code")
}

impl fmt::Debug for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApplyError({:?}, rolled back: {})", self.message, self.rolled_back)
    }
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
