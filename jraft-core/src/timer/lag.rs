//! Measures event loop lag as the delay of the timer driver's wake-ups.
//!
//! A large lag means that the process was paused, the machine was suspended, the event loop was
//! busy, or the clock jumped.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Histogram, HistogramSnapshot};

/// Minimum lag that is recorded as a [`LateRun`].
const LAG_THRESHOLD: Duration = Duration::from_millis(50);
/// Number of late runs retained.
const MAX_RUNS: usize = 32;

/// A wake-up that was `by` later than its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LateRun {
    /// Time of the wake-up.
    pub(crate) at: MonoTime,
    pub(crate) by: Duration,
    /// Whether the machine was suspended for more than half of the lag.
    pub(crate) suspended: bool,
}

/// A lag histogram and the most recent late runs.
pub(super) struct LateRuns {
    /// The driver's next deadline.
    expected: Option<MonoTime>,
    /// Total suspend time of the machine as of the last late run.
    suspended: Duration,
    runs: VecDeque<LateRun>,
    /// Lag of all wake-ups.
    all: Histogram,
}

impl LateRuns {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let suspended = clock.suspended();
        Self { expected: None, suspended, runs: VecDeque::new(), all: Histogram::default() }
    }

    /// Sets the driver's next deadline.
    pub(super) const fn expect(&mut self, next: Option<MonoTime>) {
        self.expected = next;
    }

    /// Records a wake-up of the driver.
    pub(super) fn record(&mut self, now: MonoTime, clock: &dyn Clock) {
        // A newly scheduled job can wake the driver before its deadline.
        let Some(expected) = self.expected.take().filter(|expected| *expected <= now) else {
            return;
        };
        let by = now.since(expected);
        self.all.record(by, 1);
        if by < LAG_THRESHOLD {
            return;
        }
        let before = std::mem::replace(&mut self.suspended, clock.suspended());
        let suspended = self.suspended.saturating_sub(before) > by / 2;
        if self.runs.len() == MAX_RUNS {
            self.runs.pop_front();
        }
        self.runs.push_back(LateRun { at: now, by, suspended });
    }

    /// Returns the lag histogram.
    pub(super) fn all(&self) -> HistogramSnapshot {
        self.all.snapshot()
    }

    pub(super) fn runs(&self) -> Vec<LateRun> {
        self.runs.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use jraft_spi::env::BoxFuture;

    use super::*;

    /// A clock that reports a fixed suspend time.
    struct Suspended(Duration);

    impl Clock for Suspended {
        fn now(&self) -> MonoTime {
            MonoTime::ZERO
        }

        fn wall(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH
        }

        fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
            jraft_spi::env::ready(())
        }

        fn suspended(&self) -> Duration {
            self.0
        }
    }

    #[test]
    fn records_runs_above_the_lag_threshold() {
        let at = |millis: u64| MonoTime::from_nanos(millis * 1_000_000);
        let mut late = LateRuns::new(&Suspended(Duration::from_secs(7)));
        let mut run = |due: u64, now: u64, suspended: u64| {
            late.expect(Some(at(due)));
            late.record(at(now), &Suspended(Duration::from_secs(suspended)));
            late.runs()
        };
        assert_eq!(run(100, 149, 7), [], "below the threshold");
        let by = Duration::from_millis(5000);
        let paused = LateRun { at: at(5200), by, suspended: false };
        assert_eq!(run(200, 5200, 7), [paused]);
        let suspended = LateRun { at: at(11_000), by, suspended: true };
        assert_eq!(run(6000, 11_000, 12), [paused, suspended]);
        let many = (0..100).map(|round| run(round * 1000, round * 1000 + 60, 12).len()).max();
        assert_eq!(many, Some(MAX_RUNS));
    }
}
