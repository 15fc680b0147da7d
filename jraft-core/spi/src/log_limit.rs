//! Rate-limits log messages that a remote peer or a frequent call can trigger.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::env::MonoTime;

/// Allows one message per second, and counts the suppressed ones.
///
/// While messages keep arriving, the interval grows to ten seconds, because a misconfigured client
/// may retry for months.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next_allowed_at: MonoTime,
    /// The time between the last logged message and `next_allowed_at`.
    interval: Duration,
    suppressed: u64,
}

impl LogLimit {
    /// If a message may be logged now, returns the number suppressed since the last one.
    pub fn try_acquire(&self, now: MonoTime) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if now < state.next_allowed_at {
            state.suppressed += 1;
            return None;
        }
        let is_continuous = now < state.next_allowed_at + state.interval;
        state.interval =
            if is_continuous { (state.interval * 2).min(MAX_INTERVAL) } else { MIN_INTERVAL };
        state.next_allowed_at = now + state.interval;
        Some(std::mem::take(&mut state.suppressed))
    }
}

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_suppressed_lines() {
        let log_limit = LogLimit::default();
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        assert_eq!(log_limit.try_acquire(at(5)), Some(0));
        assert_eq!(log_limit.try_acquire(at(6)), None);
        assert_eq!(log_limit.try_acquire(at(1004)), None);
        assert_eq!(log_limit.try_acquire(at(1005)), Some(2));
    }

    #[test]
    fn backs_off_during_continuous_errors() {
        let log_limit = LogLimit::default();
        let at = |seconds: u64| MonoTime::from_nanos(seconds * 1_000_000_000);
        let lines = (1..=100).filter(|&second| log_limit.try_acquire(at(second)).is_some()).count();
        assert_eq!(lines, 13, "the intervals must be 1, 2, 4, 8 and then 10 s");
        assert_eq!(log_limit.try_acquire(at(200)), Some(4));
        assert_eq!(
            log_limit.try_acquire(at(201)),
            Some(0),
            "a quiet period must reset the interval"
        );
    }
}
