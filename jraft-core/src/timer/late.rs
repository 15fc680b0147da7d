//! `LateRuns`: when the jobs of a timer ran much too late. Then the process was stopped, its machine suspended, its loop busy, or its clock jumped.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Histogram, HistogramSnapshot};

/// What is late by less is not worth a record.
const LATE: Duration = Duration::from_millis(50);
/// So many are kept.
const MOST: usize = 32;

/// Jobs ran so late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LateRun {
    /// When they ran.
    pub(crate) at: MonoTime,
    pub(crate) by: Duration,
    /// Most of that time the machine was suspended.
    pub(crate) suspended: bool,
}

/// See the [module](self).
pub(super) struct LateRuns {
    /// The driver should run again by then.
    expected: Option<MonoTime>,
    /// How long the machine had been suspended at the last look.
    suspended: Duration,
    runs: VecDeque<LateRun>,
    /// All runs, late or not.
    all: Histogram,
}

impl LateRuns {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let suspended = clock.suspended();
        Self { expected: None, suspended, runs: VecDeque::new(), all: Histogram::default() }
    }

    /// The next job is due at this time.
    pub(super) const fn expect(&mut self, next: Option<MonoTime>) {
        self.expected = next;
    }

    /// The driver runs.
    pub(super) fn look(&mut self, now: MonoTime, clock: &dyn Clock) {
        // It may run earlier, for a job that was added meanwhile.
        let Some(expected) = self.expected.take().filter(|expected| *expected <= now) else {
            return;
        };
        let by = now.since(expected);
        self.all.record(by, 1);
        if by < LATE {
            return;
        }
        let before = std::mem::replace(&mut self.suspended, clock.suspended());
        let suspended = self.suspended.saturating_sub(before) > by / 2;
        if self.runs.len() == MOST {
            self.runs.pop_front();
        }
        self.runs.push_back(LateRun { at: now, by, suspended });
    }

    /// How late the loop was when it should have woken.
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

    /// A machine that was suspended for so long.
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
    fn what_ran_much_too_late_is_kept() {
        let at = |millis: u64| MonoTime::from_nanos(millis * 1_000_000);
        let mut late = LateRuns::new(&Suspended(Duration::from_secs(7)));
        let mut run = |due: u64, now: u64, suspended: u64| {
            late.expect(Some(at(due)));
            late.look(at(now), &Suspended(Duration::from_secs(suspended)));
            late.runs()
        };
        assert_eq!(run(100, 149, 7), [], "that is normal");
        let by = Duration::from_millis(5000);
        let paused = LateRun { at: at(5200), by, suspended: false };
        assert_eq!(run(200, 5200, 7), [paused]);
        let suspended = LateRun { at: at(11_000), by, suspended: true };
        assert_eq!(run(6000, 11_000, 12), [paused, suspended]);
        let many = (0..100).map(|turn| run(turn * 1000, turn * 1000 + 60, 12).len()).max();
        assert_eq!(many, Some(MOST));
    }
}
