//! Metrics of the log worker. It times fsyncs, not writes, since one fsync covers a whole batch.

use std::sync::OnceLock;
use std::time::Duration;

use jraft_consensus::LogMetrics;
use jraft_consensus::health::report::in_millis;
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Counter, Gauge, Histogram};

use crate::sync::Mutex;

/// Minimum time between two flight recorder dumps by the groups that share a log.
const MIN_DUMP_INTERVAL: Duration = Duration::from_secs(60);
/// The duration from which an fsync is slow, as in the alert `JraftFsyncSlow`.
const SLOW_SYNC_TIME: Duration = Duration::from_millis(100);
/// How many of the last eight must be slow. Even a good disk has single slow fsyncs, and even a
/// slow one has syncs that find nothing to write.
const MIN_SLOW_SYNCS: u32 = 4;
/// For how long an idle disk still counts as slow.
const SLOW_SYNC_MEMORY: Duration = Duration::from_secs(60);

/// Counts of the written entries and bytes, fsync latencies, and disk stall time.
#[derive(Default)]
pub(crate) struct LogCounters {
    /// Latency of the fsyncs of the log.
    pub(in crate::worker) sync: Histogram,
    /// Time taken to persist the metadata, such as the term and vote.
    pub(in crate::worker) meta_fsync: Histogram,
    pub(in crate::worker) entries: Counter,
    pub(in crate::worker) bytes: Counter,
    /// Start time of the oldest write that no fsync covers yet, in nanoseconds; 0 if there is none.
    /// A stalled disk completes no fsync, so the histograms do not show a stall. Only this gauge
    /// and `syncing_since` do.
    unsynced_since: Gauge,
    /// Start time of the oldest write that the fsync in flight covers; 0 if there is none.
    syncing_since: Gauge,
    slow_syncs: Mutex<SlowSyncs>,
    /// The data directory of the log, if it has one. Labels these metrics.
    pub(crate) directory: OnceLock<String>,
    /// The size of the databases of its groups, and the free space on their disk.
    pub(crate) database_bytes: Gauge,
    pub(crate) disk_free_bytes: Gauge,
    /// The part of `database_bytes` that new data can reuse.
    pub(crate) reusable_bytes: Gauge,
    /// When a group last requested a dump of its flight recorder.
    last_dump: Mutex<Option<MonoTime>>,
}

/// The recent fsyncs that have taken at least [`SLOW_SYNC_TIME`].
#[derive(Clone, Copy, Default)]
struct SlowSyncs {
    /// One bit for each of the last eight fsyncs.
    history: u8,
    last_duration: Duration,
    last_ended_at: MonoTime,
}

/// The start time of an fsync.
#[derive(Clone, Copy)]
pub(in crate::worker) struct SyncStart(MonoTime);

impl LogCounters {
    /// Records the start of a write.
    pub(super) fn start_write(&self, clock: &dyn Clock) {
        if self.unsynced_since.get() == 0 {
            self.unsynced_since.set(clock.now().as_nanos().max(1));
        }
    }

    /// Records the start of an fsync that covers all writes so far.
    pub(super) fn start_sync(&self, clock: &dyn Clock) -> SyncStart {
        let now = clock.now();
        let since = self.unsynced_since.get();
        self.unsynced_since.set(0);
        self.syncing_since.set(if since == 0 { now.as_nanos().max(1) } else { since });
        SyncStart(now)
    }

    /// Records that no write is waiting for an fsync.
    pub(super) fn set_idle(&self) {
        self.unsynced_since.set(0);
    }

    /// Records the end of an fsync. `has_meta` is set if it has persisted the metadata of a group.
    pub(super) fn end_sync(&self, start: SyncStart, has_meta: bool, clock: &dyn Clock) {
        self.syncing_since.set(0);
        let now = clock.now();
        let duration = now.since(start.0);
        self.track_slow_syncs(duration, now);
        self.sync.record(duration, /* count */ 1);
        if has_meta {
            self.meta_fsync.record(duration, /* count */ 1);
        }
    }

    fn track_slow_syncs(&self, duration: Duration, now: MonoTime) {
        let mut slow = self.slow_syncs.lock();
        slow.history <<= 1;
        if duration >= SLOW_SYNC_TIME {
            *slow = SlowSyncs {
                history: slow.history | 1,
                last_duration: duration,
                last_ended_at: now,
            };
        }
    }

    /// Returns how long the last slow fsync took, if the disk is slow.
    pub(crate) fn slow_sync_time(&self, now: MonoTime) -> Option<Duration> {
        let SlowSyncs { history, last_duration, last_ended_at } = *self.slow_syncs.lock();
        let is_recent = now.since(last_ended_at) < SLOW_SYNC_MEMORY;
        (history.count_ones() >= MIN_SLOW_SYNCS && is_recent).then_some(last_duration)
    }

    /// Returns whether a group may dump its flight recorder now, and if so records the dump. Each
    /// dump costs an fsync, and one fault can make all groups step down.
    pub(crate) fn try_start_dump(&self, now: MonoTime) -> bool {
        let mut last_dump = self.last_dump.lock();
        let is_due = last_dump.is_none_or(|last| now.since(last) >= MIN_DUMP_INTERVAL);
        if is_due {
            *last_dump = Some(now);
        }
        is_due
    }

    /// Returns the age of the oldest incomplete write.
    pub(crate) fn stall_time(&self, now: MonoTime) -> Duration {
        let start_times = [self.unsynced_since.get(), self.syncing_since.get()];
        let oldest_nanos = start_times.into_iter().filter(|nanos| *nanos > 0).min();
        let oldest = oldest_nanos.map(MonoTime::from_nanos);
        oldest.map_or(Duration::ZERO, |oldest| now.since(oldest))
    }

    pub(crate) fn add_to(&self, now: MonoTime, metrics: &mut LogMetrics) {
        metrics.disk_stall_ms = in_millis(self.stall_time(now));
        metrics.fsync = self.sync.snapshot();
        metrics.meta_fsync = self.meta_fsync.snapshot();
        metrics.written_entries = self.entries.get();
        metrics.written_bytes = self.bytes.get();
        metrics.database_bytes = self.database_bytes.get();
        metrics.disk_free_bytes = self.disk_free_bytes.get();
        metrics.reusable_bytes = self.reusable_bytes.get();
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_while_its_latest_fsyncs_are() {
        let metrics = LogCounters::default();
        let at = |second: u64| MonoTime::from_nanos(second * 1_000_000_000);
        let is_slow_after = |millis| {
            metrics.track_slow_syncs(Duration::from_millis(millis), at(1));
            metrics.slow_sync_time(at(1)).is_some()
        };
        let results = [900, 900, 1, 100, 300, 1].map(is_slow_after);
        assert_eq!(results, [false, false, false, false, true, true]);
        assert_eq!(metrics.slow_sync_time(at(60)), Some(Duration::from_millis(300)));
        assert_eq!(metrics.slow_sync_time(at(61)), None);
        assert_eq!([1; 4].map(is_slow_after), [true, true, false, false]);
    }

    #[test]
    fn allows_one_dump_per_minute() {
        let metrics = LogCounters::default();
        let may_dump =
            |second: &u64| metrics.try_start_dump(MonoTime::from_nanos(second * 1_000_000_000));
        assert!((5..150).filter(may_dump).eq([5, 65, 125]));
    }
}
