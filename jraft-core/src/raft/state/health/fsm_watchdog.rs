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
    lines: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.lines > 0
    }

    /// The present call has lasted so long. If that is worth a line, how many there are with it; otherwise 0.
    pub(crate) fn look(&mut self, lasting: Duration) -> u32 {
        if lasting < LONG_CALL {
            self.lines = 0;
        } else if lasting >= LONG_CALL * 2_u32.saturating_pow(self.lines) {
            self.lines += 1;
            return self.lines;
        }
        0
    }
}
