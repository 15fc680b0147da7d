//! `ApplyError`: why a state machine cannot go on.

use std::any::Any;
use std::fmt;

use crate::sync::panic_text;

/// Why a state machine cannot go on. Made from any error by `?`.
pub struct ApplyError {
    message: String,
    rolled_back: usize,
}

impl ApplyError {
    /// An error with this text.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), rolled_back: 1 }
    }

    /// The last `count` entries handed out are not applied, instead of the last one.
    pub fn roll_back(mut self, count: usize) -> Self {
        self.rolled_back = count;
        self
    }

    /// Describes a panic in `method` of the state machine.
    pub(crate) fn from_panic(method: &str, panic: &(dyn Any + Send)) -> Self {
        let message = panic_text(panic);
        Self::new(format!(
            "{method} panicked: {message} (where: see the standard error of the process)"
        ))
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
        write!(f, "ApplyError({:?}, the last {} not applied)", self.message, self.rolled_back)
    }
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
