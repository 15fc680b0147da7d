//! Exponential backoff for proposals, reads and remote clients.

use std::time::Duration;

/// The first delay is short, because the typical cause of a failure is an election, which ends
/// quickly.
const INITIAL_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(50);

/// A delay that doubles with each retry, up to 50 ms.
pub(crate) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(INITIAL_DELAY)
    }
}

impl Backoff {
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.0;
        self.0 = (delay * 2).min(MAX_DELAY);
        delay
    }
}
