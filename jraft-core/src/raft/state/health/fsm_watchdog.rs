//! Detects a state machine that is stuck in a call.
//!
//! A leader commits without its state machine. Without this check it would stay leader, and never
//! return a result.

use std::time::Duration;

/// The duration of a call at the first warning. Each further warning comes at twice the duration.
pub(crate) const LONG_CALL: Duration = Duration::from_secs(5);

/// Counts the warnings about the current state machine call.
#[derive(Debug, Default)]
pub(crate) struct FsmWatchdog {
    warnings: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.warnings > 0
    }

    /// Records that the current call has run for `elapsed`. Returns the number of the warning that
    /// is now due, or 0 if none is.
    pub(crate) fn observe(&mut self, elapsed: Duration) -> u32 {
        if elapsed < LONG_CALL {
            self.warnings = 0;
        } else if elapsed >= LONG_CALL * 2_u32.saturating_pow(self.warnings) {
            self.warnings += 1;
            return self.warnings;
        }
        0
    }
}
