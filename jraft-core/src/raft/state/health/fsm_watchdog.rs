//! `FsmWatchdog`: whether the state machine of a node is stuck in a call. Pure.
//!
//! A leader commits without its state machine, so it would lead for ever, and answer no command.

use std::time::Duration;

/// A call that has lasted so long is worth a line. The next line comes when it has lasted twice as long.
pub(crate) const LONG_CALL: Duration = Duration::from_secs(5);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct FsmWatchdog {
    /// How many lines there were about the present call.
    warnings: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.warnings > 0
    }

    /// The present call has lasted so long. If that is worth a line, how many there are with it; otherwise 0.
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
