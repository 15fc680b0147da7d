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

/// A wake-up that occurred `lag` after its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LateRun {
    /// Time of the wake-up.
    pub(crate) at: MonoTime,
    pub(crate) lag: Duration,
    /// Whether the machine was suspended for more than half of the lag.
    pub(crate) suspended: bool,
}

/// A lag histogram and the most recent late runs.
pub(super) struct LateRuns {
    /// The driver's next deadline.
    deadline: Option<MonoTime>,
    /// Total suspend time of the machine as of the last late run.
    suspend_time: Duration,
    runs: VecDeque<LateRun>,
    /// Lag of all wake-ups.
    histogram: Histogram,
}

impl LateRuns {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let suspend_time = clock.suspended();
        Self {
            deadline: None,
            suspend_time,
            runs: VecDeque::new(),
            histogram: Histogram::default(),
        }
    }

    /// Sets the driver's next deadline.
    pub(super) const fn set_deadline(&mut self, next: Option<MonoTime>) {
        self.deadline = next;
    }

    /// Records a wake-up of the driver.
    pub(super) fn record(&mut self, now: MonoTime, clock: &dyn Clock) {
        // A newly scheduled job can wake the driver before its deadline.
        let Some(deadline) = self.deadline.take().filter(|deadline| *deadline <= now) else {
            return;
        };
        let lag = now.since(deadline);
        self.histogram.record(lag, 1);
        if lag < LAG_THRESHOLD {
            return;
        }
        let previous_suspend_time = std::mem::replace(&mut self.suspend_time, clock.suspended());
        let suspended = self.suspend_time.saturating_sub(previous_suspend_time) > lag / 2;
        if self.runs.len() == MAX_RUNS {
            self.runs.pop_front();
        }
        self.runs.push_back(LateRun { at: now, lag, suspended });
    }

    /// Returns the lag histogram.
    pub(super) fn histogram(&self) -> HistogramSnapshot {
        self.histogram.snapshot()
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
    struct SuspendedClock(Duration);

    impl Clock for SuspendedClock {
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
    fn records_runs_above_lag_threshold() {
        let at = |millis: u64| MonoTime::from_nanos(millis * 1_000_000);
        let mut late_runs = LateRuns::new(&SuspendedClock(Duration::from_secs(7)));
        let mut run = |deadline_ms: u64, now: u64, suspended: u64| {
            late_runs.set_deadline(Some(at(deadline_ms)));
            late_runs.record(at(now), &SuspendedClock(Duration::from_secs(suspended)));
            late_runs.runs()
        };
        assert_eq!(run(100, 149, 7), [], "lag below the threshold must not be recorded");
        let lag = Duration::from_millis(5000);
        let paused = LateRun { at: at(5200), lag, suspended: false };
        assert_eq!(run(200, 5200, 7), [paused]);
        let suspended = LateRun { at: at(11_000), lag, suspended: true };
        assert_eq!(run(6000, 11_000, 12), [paused, suspended]);
        let max_len = (0..100).map(|round| run(round * 1000, round * 1000 + 60, 12).len()).max();
        assert_eq!(max_len, Some(MAX_RUNS));
    }
}
