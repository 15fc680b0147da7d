//! Measures event loop lag: how late the timer driver (the task that runs the scheduled jobs) wakes
//! up.
//!
//! A large lag means that the process was paused, the machine was suspended, the event loop was
//! busy, or the clock jumped.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Histogram, HistogramSnapshot};

/// Minimum lag that is recorded as a [`LateWakeup`].
const LAG_THRESHOLD: Duration = Duration::from_millis(50);
/// Number of late wake-ups retained.
const MAX_LATE_WAKEUPS: usize = 32;
/// The period over which [`LagTracker::recent_lag`] is averaged.
const AVERAGE_PERIOD: Duration = Duration::from_secs(2);

/// A wake-up that occurred `lag` after its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LateWakeup {
    /// Time of the wake-up.
    pub(crate) at: MonoTime,
    pub(crate) lag: Duration,
    /// Whether the machine was suspended for more than half of the lag.
    pub(crate) suspended: bool,
    /// The time of the wake-up before it.
    previous_at: MonoTime,
}

/// A lag histogram and the most recent late wake-ups.
pub(super) struct LagTracker {
    /// The driver's next deadline.
    deadline: Option<MonoTime>,
    last_wakeup_at: MonoTime,
    /// The total time that the machine had spent suspended, as of the last late wake-up.
    suspend_time: Duration,
    late_wakeups: VecDeque<LateWakeup>,
    /// Lag of all wake-ups.
    histogram: Histogram,
}

impl LagTracker {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let suspend_time = clock.suspended();
        Self {
            deadline: None,
            last_wakeup_at: clock.now(),
            suspend_time,
            late_wakeups: VecDeque::new(),
            histogram: Histogram::default(),
        }
    }

    /// Sets the driver's next deadline.
    pub(super) const fn set_deadline(&mut self, next: Option<MonoTime>) {
        self.deadline = next;
    }

    /// Records a wake-up of the driver.
    pub(super) fn record_wakeup(&mut self, now: MonoTime, clock: &dyn Clock) {
        let previous_at = std::mem::replace(&mut self.last_wakeup_at, now);
        // A newly scheduled job can wake the driver before its deadline.
        let Some(deadline) = self.deadline.take().filter(|deadline| *deadline <= now) else {
            return;
        };
        let lag = now.since(deadline);
        self.histogram.record(lag, /* count */ 1);
        if lag < LAG_THRESHOLD {
            return;
        }
        let previous_suspend_time = std::mem::replace(&mut self.suspend_time, clock.suspended());
        let suspended = self.suspend_time.saturating_sub(previous_suspend_time) > lag / 2;
        if self.late_wakeups.len() == MAX_LATE_WAKEUPS {
            self.late_wakeups.pop_front();
        }
        self.late_wakeups.push_back(LateWakeup { at: now, lag, suspended, previous_at });
    }

    /// Returns the average lag of the last seconds, without that below the threshold.
    ///
    /// A wake-up counts for the time since the one before it. Otherwise the result would depend on
    /// the number of timers, and a leader has many more than a follower.
    pub(super) fn recent_lag(&self, now: MonoTime) -> Duration {
        let weighted_lag = |wakeup: &LateWakeup| {
            let age = |time| now.since(time).min(AVERAGE_PERIOD);
            let weight = age(wakeup.previous_at).saturating_sub(age(wakeup.at));
            wakeup.lag.mul_f64(weight.div_duration_f64(AVERAGE_PERIOD))
        };
        self.late_wakeups.iter().map(weighted_lag).sum()
    }

    /// Returns the lag histogram.
    pub(super) fn histogram(&self) -> HistogramSnapshot {
        self.histogram.snapshot()
    }

    pub(super) fn late_wakeups(&self) -> Vec<LateWakeup> {
        self.late_wakeups.iter().copied().collect()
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
    fn records_wakeups_above_lag_threshold() {
        let at = |millis: u64| MonoTime::from_nanos(millis * 1_000_000);
        let mut lag_tracker = LagTracker::new(&SuspendedClock(Duration::from_secs(7)));
        let mut wake_up = |deadline_ms: u64, now_ms: u64, suspended_secs: u64| {
            lag_tracker.set_deadline(Some(at(deadline_ms)));
            lag_tracker
                .record_wakeup(at(now_ms), &SuspendedClock(Duration::from_secs(suspended_secs)));
            lag_tracker.late_wakeups()
        };
        assert_eq!(wake_up(100, 149, 7), [], "lag below the threshold must not be recorded");
        let lag = Duration::from_millis(5000);
        let paused = LateWakeup { at: at(5200), lag, suspended: false, previous_at: at(149) };
        assert_eq!(wake_up(200, 5200, 7), [paused]);
        let suspended = LateWakeup { at: at(11_000), lag, suspended: true, previous_at: at(5200) };
        assert_eq!(wake_up(6000, 11_000, 12), [paused, suspended]);
        let max_len =
            (0..100).map(|round| wake_up(round * 1000, round * 1000 + 60, 12).len()).max();
        assert_eq!(max_len, Some(MAX_LATE_WAKEUPS));
    }

    #[test]
    fn recent_lag_is_weighted_by_time_and_ends_with_its_cause() {
        let at = |millis: u64| MonoTime::from_nanos(millis * 1_000_000);
        let clock = SuspendedClock(Duration::ZERO);
        let mut lag_tracker = LagTracker::new(&clock);
        // In each 500 ms, the driver wakes 100 times on time, and once 399 ms late.
        for start in (0..4000).step_by(500) {
            for deadline in start + 1..=start + 101 {
                lag_tracker.set_deadline(Some(at(deadline)));
                let now = if deadline == start + 101 { start + 500 } else { deadline };
                lag_tracker.record_wakeup(at(now), &clock);
            }
        }
        let lags = [4000, 5000, 6000].map(|now| lag_tracker.recent_lag(at(now)).as_millis());
        assert_eq!(lags, [319, 159, 0]);
    }
}
