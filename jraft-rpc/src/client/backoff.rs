//! Exponential backoff between connection attempts.

use std::time::Duration;

/// A reconnection delay that doubles after each failure. The maximum is one second, which is
/// SOFAJRaft's retry interval.
///
/// Each delay has up to 25% of jitter added, so that clients that lost their connections to the
/// same server do not reconnect simultaneously.
pub(super) struct Backoff {
    failures: u32,
    random: Box<dyn FnMut() -> u64 + Send>,
}

impl Backoff {
    pub(super) fn new(random: Box<dyn FnMut() -> u64 + Send>) -> Self {
        Self { failures: 0, random }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub(super) fn next_delay(&mut self) -> Duration {
        let delay = MIN_DELAY.saturating_mul(1 << self.failures.min(10)).min(MAX_DELAY);
        self.failures += 1;
        self.add_jitter(delay)
    }

    pub(super) const fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the minimum interval between the starts of two attempts.
    pub(super) fn min_delay(&mut self) -> Duration {
        self.add_jitter(MIN_DELAY)
    }

    fn add_jitter(&mut self, delay: Duration) -> Duration {
        let percent = (self.random)() % 25;
        delay + delay * u32::try_from(percent).unwrap_or_default() / 100
    }
}

const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_one_second_and_resets() {
        let mut backoff = Backoff::new(Box::new(|| 0));
        let delays: Vec<_> = (0..7).map(|_| backoff.next_delay().as_millis()).collect();
        assert_eq!(delays, [50, 100, 200, 400, 800, 1000, 1000]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_millis(), 50);
    }

    #[test]
    fn jitter_adds_at_most_25_percent() {
        let mut counter = 0;
        let mut backoff = Backoff::new(Box::new(move || {
            counter += 1;
            counter
        }));
        let delays: Vec<_> = (0..25).map(|_| backoff.min_delay()).collect();
        assert_eq!(delays.iter().min(), Some(&MIN_DELAY));
        assert_eq!(delays.iter().max(), Some(&Duration::from_millis(62)));
    }
}
