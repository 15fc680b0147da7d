//! Measures the recent rates of a node, so that a single report has them.

use std::time::Duration;

use jraft_consensus::Activity;
use jraft_consensus::health::report::in_millis;
use jraft_spi::env::MonoTime;

use crate::node::node_impl::NodeImpl;
use crate::sync::Mutex;

/// A rate covers between one and two of these intervals.
const MARK_INTERVAL: Duration = Duration::from_secs(2);

/// The counts of a node at one moment.
#[derive(Clone, Copy)]
struct Mark {
    at: MonoTime,
    /// `None` without a leader. The commit index then jumps to where the group has been all along.
    committed: Option<u64>,
    reads: u64,
}

#[derive(Default)]
pub(crate) struct ActivityMeter {
    /// The older and the newer mark.
    marks: Mutex<Option<[Mark; 2]>>,
    last_backup_at: Mutex<Option<MonoTime>>,
    /// When an archiver has last stated the age of its archive, and that age.
    archive_age: Mutex<Option<(MonoTime, Duration)>>,
}

impl ActivityMeter {
    fn add_mark(&self, mark: Mark) {
        let mut marks = self.marks.lock();
        *marks = match *marks {
            Some([older, _]) if older.committed.is_none() && mark.committed.is_some() => {
                Some([mark; 2])
            }
            Some([_, newer]) if mark.at.since(newer.at) >= MARK_INTERVAL => Some([newer, mark]),
            unchanged @ Some(_) => unchanged,
            None => Some([mark; 2]),
        };
    }

    fn activity(&self, now: Mark) -> Activity {
        let mut activity = Activity::default();
        let last_backup_at = *self.last_backup_at.lock();
        activity.last_backup_age_ms = last_backup_at.map(|at| in_millis(now.at.since(at)));
        let Some([start, _]) = self.marks.lock().filter(|[start, _]| start.at < now.at) else {
            return activity;
        };
        let seconds = now.at.since(start.at).as_secs_f64();
        let rate = |(from, to): (u64, u64)| to.saturating_sub(from) as f64 / seconds;
        activity.commits_per_s = start.committed.zip(now.committed).map(rate);
        activity.reads_per_s = Some(rate((start.reads, now.reads)));
        activity
    }
}

impl NodeImpl {
    /// Called once per second.
    pub(in crate::node) fn sample_activity(&self) {
        self.metrics.activity.add_mark(self.activity_mark());
    }

    /// Records that a backup has read all of this node's state.
    pub(crate) fn record_backup(&self) {
        *self.metrics.activity.last_backup_at.lock() = Some(self.env.clock.now());
    }

    /// Records the `age` of the newest state that an archiver can restore.
    pub(crate) fn record_archive(&self, age: Duration) {
        *self.metrics.activity.archive_age.lock() = Some((self.env.clock.now(), age));
    }

    /// Returns that age as of now, if an archiver has ever stated it.
    pub(crate) fn archive_age(&self) -> Option<Duration> {
        let (recorded_at, age) = (*self.metrics.activity.archive_age.lock())?;
        Some(age.saturating_add(self.env.clock.now().since(recorded_at)))
    }

    pub(in crate::node) fn activity(&self) -> Activity {
        let mark = self.activity_mark();
        let mut activity = self.metrics.activity.activity(mark);
        activity.database_bytes =
            self.storage.snapshots.as_ref().and_then(|snapshots| snapshots.database_bytes());
        activity.slow_calls = self.calls().slowest(mark.at);
        activity
    }

    fn activity_mark(&self) -> Mark {
        // A `StateMachine` reads its state by itself, so only its requests for a read index count.
        let callers = &self.metrics.callers;
        let linearizable_reads = callers.leased_reads.get() + callers.read_index_reads.get();
        let is_typed = self.extract_command.is_some();
        Mark {
            at: self.env.clock.now(),
            committed: self.with_state(|state| state.current_commit()).map(|index| index.0),
            reads: if is_typed { self.calls().read_count() } else { linearizable_reads },
        }
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    fn mark(second: u64, committed: Option<u64>) -> Mark {
        Mark { at: MonoTime::from_nanos(second * 1_000_000_000), committed, reads: 10 * second }
    }

    #[test]
    fn rates_follow_the_last_seconds_and_ignore_the_jump_after_a_restart() {
        let meter = ActivityMeter::default();
        meter.add_mark(mark(0, None));
        assert_eq!(meter.activity(mark(1, Some(9000))).commits_per_s, None);
        for second in 1..=5 {
            meter.add_mark(mark(second, Some(9000 + 50 * second)));
        }
        let busy = meter.activity(mark(6, Some(9300)));
        assert_eq!((busy.commits_per_s, busy.reads_per_s), (Some(50.0), Some(10.0)));
        for second in 6..=10 {
            meter.add_mark(mark(second, Some(9300)));
        }
        assert_eq!(meter.activity(mark(11, Some(9300))).commits_per_s, Some(0.0));
    }
}
