//! Tracks the size and age of the log, to determine which entries compaction may remove.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::storage::Recovered;

/// Approximates the age of entries and the size of the log from periodic samples. Each entry is
/// assigned the time and the cumulative size of the first sample that includes it.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    samples: VecDeque<Sample>,
    /// The bytes recovered at startup plus those appended since.
    total_bytes: u64,
    /// The bytes recovered at startup.
    recovered_bytes: u64,
}

/// The last index and the cumulative size of the log at one time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    last: LogIndex,
    total_bytes: u64,
    at: MonoTime,
}

/// Limits the entries that are retained although a snapshot covers them. They let a lagging
/// follower catch up without installing the snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionLimit {
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
}

impl Retention {
    /// Creates samples for a recovered log, assuming that its entries are of equal size and
    /// were written `now`.
    pub(crate) fn new(recovered: &Recovered, now: MonoTime) -> Self {
        let base = recovered.first.prev();
        let last = recovered.last;
        let total_bytes = recovered.bytes;
        // There must be an entry between two samples, even if the entries exceed the spacing.
        let steps = (total_bytes / MAX_SAMPLE_SPACING_BYTES).min(last.0 - base.0);
        let steps = steps.clamp(1, MAX_RECOVERED_SAMPLES);
        let entries_per_step = (last.0 - base.0) / steps;
        let bytes_per_step = total_bytes / steps;
        let sample = |step| {
            let last =
                if step == steps { last } else { LogIndex(base.0 + entries_per_step * step) };
            Sample { last, total_bytes: bytes_per_step * step, at: now }
        };
        Self {
            samples: (0..=steps).map(sample).collect(),
            total_bytes: bytes_per_step * steps,
            recovered_bytes: bytes_per_step * steps,
        }
    }

    /// Records that the log ends at `last`, and that `appended_bytes` bytes were appended since
    /// startup.
    pub(crate) fn update(
        &mut self,
        last: LogIndex,
        appended_bytes: u64,
        limit: RetentionLimit,
        now: MonoTime,
    ) {
        let total_bytes = self.recovered_bytes + appended_bytes;
        self.total_bytes = total_bytes;
        while self.samples.back().is_some_and(|sample| sample.last > last) {
            self.samples.pop_back();
        }

        let spacing = (limit.bytes / SAMPLES_PER_LIMIT).clamp(1, MAX_SAMPLE_SPACING_BYTES);
        let is_sample_due_after = |sample: &Sample| {
            sample.last < last
                && (total_bytes - sample.total_bytes >= spacing
                    || now.since(sample.at) >= limit.age / SAMPLES_PER_LIMIT as u32)
        };
        if self.samples.back().is_none_or(is_sample_due_after) {
            self.samples.push_back(Sample { last, total_bytes, at: now });
        }
    }

    /// Returns the last index that may be compacted. An entry may be compacted if it is older than
    /// `limit.age`, or if at least `limit.bytes` bytes follow it.
    pub(crate) fn compactable_index(&self, limit: RetentionLimit, now: MonoTime) -> LogIndex {
        let is_expired = |sample: &&Sample| {
            self.total_bytes - sample.total_bytes >= limit.bytes
                || now.since(sample.at) >= limit.age
        };
        self.samples
            .iter()
            .take_while(is_expired)
            .last()
            .map(|sample| sample.last)
            .unwrap_or_default()
    }

    /// Returns the approximate number of bytes after `index`.
    pub(crate) fn bytes_after(&self, index: LogIndex) -> u64 {
        let next_position = self.samples.partition_point(|sample| sample.last <= index);
        let sample =
            next_position.checked_sub(1).map(|position| self.samples[position].total_bytes);
        self.total_bytes - sample.unwrap_or_default()
    }

    /// Returns the approximate time at which the oldest entries were written.
    pub(crate) fn oldest_write_time(&self) -> Option<MonoTime> {
        self.samples.get(1).or_else(|| self.samples.front()).map(|sample| sample.at)
    }

    /// Drops the samples of compacted entries. `base` is the index of the last compacted entry.
    pub(crate) fn compact(&mut self, base: LogIndex) {
        while self.samples.get(1).is_some_and(|sample| sample.last <= base) {
            self.samples.pop_front();
        }
    }
}

/// Maximum number of intervals into which a recovered log is divided.
const MAX_RECOVERED_SAMPLES: u64 = 1024;
/// Approximate number of samples within the retention limit.
const SAMPLES_PER_LIMIT: u64 = 16;
/// Upper bound on the intended spacing of samples, in bytes.
const MAX_SAMPLE_SPACING_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: RetentionLimit = RetentionLimit { bytes: 160, age: Duration::from_secs(16) };

    fn at(secs: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(secs)
    }

    /// Returns a log with entries 1 to `last`, of 10 bytes each, appended one per second.
    fn log(last: u64) -> Retention {
        let mut log = Retention::new(&Recovered::empty(), at(0));
        (1..=last).for_each(|i| log.update(LogIndex(i), i * 10, LIMIT, at(i)));
        log
    }

    #[test]
    fn limits_retention_by_size_and_age() {
        let log = log(20);
        let compactable = |bytes, secs, now| {
            log.compactable_index(RetentionLimit { bytes, age: Duration::from_secs(secs) }, at(now))
                .0
        };
        // The arguments are the size limit, the age limit and the current time.
        assert_eq!(compactable(160, 99, 20), 4);
        assert_eq!(compactable(999, 16, 20), 4);
        assert_eq!(compactable(999, 16, 99), 20, "old entries must expire");
        assert_eq!(compactable(999, 99, 20), 0);
        assert_eq!(compactable(0, 99, 20), 20);
    }

    #[test]
    fn counts_bytes_after_index() {
        let mut log = log(20);
        assert_eq!([0, 5, 20, 99].map(|i| log.bytes_after(LogIndex(i))), [200, 150, 0, 0]);
        log.compact(LogIndex(7));
        assert_eq!([7, 8].map(|i| log.bytes_after(LogIndex(i))), [130, 120]);
        log.update(LogIndex(10), 210, LIMIT, at(21));
        assert_eq!(
            log.bytes_after(LogIndex(10)),
            110,
            "truncated entries must still count toward the size"
        );
    }

    #[test]
    fn counts_recovered_bytes() {
        let mut recovered = Recovered::empty_after(LogIndex(100));
        (recovered.last, recovered.bytes) = (LogIndex(1100), 10 << 20);
        let mut log = Retention::new(&recovered, at(5));
        assert_eq!([100, 600, 1100].map(|i| log.bytes_after(LogIndex(i)) >> 20), [10, 5, 0]);
        log.update(LogIndex(1200), 1 << 20, LIMIT, at(6));
        assert_eq!([600, 1100, 1200].map(|i| log.bytes_after(LogIndex(i)) >> 20), [6, 1, 0]);
    }

    #[test]
    fn bounds_samples_of_fast_growing_log() {
        let limit = RetentionLimit { bytes: 1 << 30, ..LIMIT };
        let mut log = Retention::new(&Recovered::empty(), at(0));
        (1..=10_000).for_each(|i| log.update(LogIndex(i), i * 1000, limit, at(0)));
        assert!(log.samples.len() < 12, "{}", log.samples.len());
    }
}
