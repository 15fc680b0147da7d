//! `LogMetrics`: what the lane of a log counts and times. Syncs are timed, not writes: there is one for all that waits.

use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Counter, Gauge, Histogram};

use crate::report::{LogReport, in_millis};

/// See the [module](self).
#[derive(Default)]
pub(crate) struct LogMetrics {
    pub(in crate::worker) sync: Histogram,
    pub(in crate::worker) vote_save: Histogram,
    pub(in crate::worker) entries: Counter,
    pub(in crate::worker) bytes: Counter,
    /// When the oldest write began that no sync covers yet, and that of the sync under way; 0 if there is none. In nanoseconds. A disk that
    /// hangs ends no sync, so only these show it.
    writing: Gauge,
    syncing: Gauge,
}

/// A time at which something began.
#[derive(Clone, Copy)]
pub(in crate::worker) struct Began(MonoTime);

impl LogMetrics {
    /// The lane begins to write.
    pub(super) fn write(&self, clock: &dyn Clock) {
        if self.writing.get() == 0 {
            self.writing.set(clock.now().as_nanos().max(1));
        }
    }

    /// Everything that was written is synced now.
    pub(super) fn start_sync(&self, clock: &dyn Clock) -> Began {
        let now = clock.now();
        let since = self.writing.get();
        self.writing.set(0);
        self.syncing.set(if since == 0 { now.as_nanos().max(1) } else { since });
        Began(now)
    }

    /// Nothing is left to be synced.
    pub(super) fn rest(&self) {
        self.writing.set(0);
    }

    pub(super) fn end_sync(&self, began: Began, clock: &dyn Clock) {
        self.syncing.set(0);
        self.sync.record(clock.now().since(began.0), 1);
    }

    /// Term and vote are on the disk, and everything before them.
    pub(super) fn end_vote_save(&self, began: MonoTime, clock: &dyn Clock) {
        self.rest();
        self.vote_save.record(clock.now().since(began), 1);
    }

    pub(crate) fn add_to_report(&self, now: MonoTime, report: &mut LogReport) {
        let since = [&self.writing, &self.syncing].map(Gauge::get).into_iter();
        let oldest = since.filter(|since| *since > 0).min().map(MonoTime::from_nanos);
        let waits = oldest.map_or(Duration::ZERO, |oldest| now.since(oldest));
        report.disk_stall_ms = in_millis(waits);
        report.fsync = self.sync.snapshot();
        report.meta_fsync = self.vote_save.snapshot();
        report.written_entries = self.entries.get();
        report.written_bytes = self.bytes.get();
    }
}
