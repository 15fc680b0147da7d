//! The time limit of one call of the application.

use std::time::{Duration, Instant};

use jraft_core::ApplyError;
use jraft_core::store::Recording;

/// A call has *paused* if it went unchecked for this fraction of its time limit.
const PAUSE_DIVISOR: u32 = 10;

/// Measures how long a call has run, and whether it ran steadily.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    timeout: Duration,
    started_at: Instant,
    checked_at: Instant,
    has_paused: bool,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration) -> Self {
        let now = Instant::now();
        Self { timeout, started_at: now, checked_at: now, has_paused: false }
    }

    /// Reads the clock, and returns whether the time limit has passed.
    pub(crate) fn is_past(&mut self) -> bool {
        if self.checked_at - self.started_at < self.timeout {
            let now = Instant::now();
            self.has_paused |= now - self.checked_at >= self.timeout / PAUSE_DIVISOR;
            self.checked_at = now;
        }
        self.checked_at - self.started_at >= self.timeout
    }

    /// Returns the result of a call that has exceeded the time limit.
    pub(crate) const fn recording(&self, error: ApplyError) -> Recording {
        if self.has_paused { Recording::Paused(error) } else { Recording::Aborted(error) }
    }

    #[cfg(feature = "rows")]
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }
}
