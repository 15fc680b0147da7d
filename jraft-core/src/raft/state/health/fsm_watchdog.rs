//! Detects a state machine that is stuck in a call.
//!
//! Committing entries does not depend on the state machine. Without this check, a leader whose
//! state machine is stuck would stay leader, although its proposals never complete.

use std::time::Duration;

/// How long a call may run before the first warning. A further warning is due each time the elapsed
/// time doubles.
pub(crate) const LONG_CALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Counts the warnings about the current state machine call.
#[derive(Debug, Default)]
pub(crate) struct FsmWatchdog {
    warnings: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.warnings > 0
    }

    /// Records that the current call has run for `elapsed`. Returns `n` if the call's `n`-th
    /// warning is now due, or 0 if no warning is due.
    pub(crate) fn observe(&mut self, elapsed: Duration) -> u32 {
        if elapsed < LONG_CALL_THRESHOLD {
            self.warnings = 0;
        } else if elapsed >= LONG_CALL_THRESHOLD * 2_u32.saturating_pow(self.warnings) {
            self.warnings += 1;
            return self.warnings;
        }
        0
    }
}
