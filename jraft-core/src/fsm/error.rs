//! The fatal error of a state machine.

use std::any::Any;
use std::fmt;

use crate::sync::panic_text;

/// An error that a state machine returns when it cannot apply an entry, or save or load a snapshot.
///
/// Any [`std::error::Error`] converts into it with `?`.
pub struct ApplyError {
    message: String,
    /// How many of the most recently yielded entries were not applied.
    rolled_back: usize,
}

impl ApplyError {
    /// Creates an error with the given message.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), rolled_back: 1 }
    }

    /// Declares that the last `count` entries yielded by [`Entries`](crate::Entries) were not
    /// applied. Without this call, only the last entry counts as not applied.
    ///
    /// Has no effect if the state is [on disk](crate::guide::on_disk), where an error aborts the
    /// whole transaction.
    pub fn roll_back(mut self, count: usize) -> Self {
        self.rolled_back = count;
        self
    }

    /// Creates the error for a panic in `method` of the state machine.
    pub(crate) fn from_panic(method: &str, panic: &(dyn Any + Send)) -> Self {
        let message = panic_text(panic);
        Self::new(format!("{method} panicked: {message} (see stderr for the location)"))
    }

    pub(crate) const fn rolled_back(&self) -> usize {
        self.rolled_back
    }
}

impl<E: std::error::Error + Send + Sync> From<E> for ApplyError {
    fn from(error: E) -> Self {
        Self::new(error.to_string())
    }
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
