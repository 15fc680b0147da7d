//! `Retention`: how large and how old the parts of the log are, and so which entries may go.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::storage::Recovered;

/// Marks along the log. What lies between two marks has the age and the size of the later one. Pure.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    marks: VecDeque<Mark>,
    /// The bytes of all entries that were ever in the log, as far as this node knows.
    total: u64,
    /// The part of them that was there at the start of the node.
    before: u64,
}

/// The log ended here at this time.
#[derive(Clone, Copy, Debug)]
struct Mark {
    last: LogIndex,
    total: u64,
    at: MonoTime,
}

/// How much of the log stays behind a snapshot, for followers that are slightly behind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tail {
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
}

impl Retention {
    /// A log that was recovered, and ends at `last`. Its entries are taken to be of equal size, and as old as this node.
    pub(crate) fn new(recovered: &Recovered, now: MonoTime) -> Self {
        let base = recovered.first.prev();
        let last = recovered.last;
        let total = recovered.bytes;
        let steps = (total / GRAIN).clamp(1, MOST_STEPS);
        let mark = |step| {
            let index = base.0 + (last.0 - base.0) / steps * step;
            let last = if step == steps { last } else { LogIndex(index) };
            Mark { last, total: total / steps * step, at: now }
        };
        Self {
            marks: (0..=steps).map(mark).collect(),
            total: total / steps * steps,
            before: total / steps * steps,
        }
    }

    /// The log ends at `last` now, and so many bytes were appended since the start of the node.
    pub(crate) fn note(&mut self, last: LogIndex, appended: u64, tail: Tail, now: MonoTime) {
        let total = self.before + appended;
        self.total = total;
        while self.marks.back().is_some_and(|mark| mark.last > last) {
            self.marks.pop_back();
        }
        let grain = (tail.bytes / MARKS).clamp(1, GRAIN);
        let is_new = |mark: &Mark| {
            mark.last < last
                && (total - mark.total >= grain || now.since(mark.at) >= tail.age / MARKS as u32)
        };
        if self.marks.back().is_none_or(is_new) {
            self.marks.push_back(Mark { last, total, at: now });
        }
    }

    /// The last entry that is behind the tail: older, or followed by more bytes.
    pub(crate) fn behind(&self, tail: Tail, now: MonoTime) -> LogIndex {
        let is_behind =
            |mark: &&Mark| self.total - mark.total >= tail.bytes || now.since(mark.at) >= tail.age;
        self.marks.iter().take_while(is_behind).last().map(|mark| mark.last).unwrap_or_default()
    }

    /// About how many bytes follow this entry.
    pub(crate) fn bytes_after(&self, index: LogIndex) -> u64 {
        let before = self.marks.partition_point(|mark| mark.last <= index);
        let mark = before.checked_sub(1).map(|newest| self.marks[newest].total);
        self.total - mark.unwrap_or_default()
    }

    /// When the oldest entries were written, as far as this node knows.
    pub(crate) fn oldest(&self) -> Option<MonoTime> {
        self.marks.get(1).or_else(|| self.marks.front()).map(|mark| mark.at)
    }

    /// The log begins behind `base` now.
    pub(crate) fn forget(&mut self, base: LogIndex) {
        while self.marks.get(1).is_some_and(|mark| mark.last <= base) {
            self.marks.pop_front();
        }
    }
}

/// The most parts into which a recovered log is divided.
const MOST_STEPS: u64 = 1024;
/// A tail has about as many marks.
const MARKS: u64 = 16;
/// The most bytes between two marks.
const GRAIN: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const TAIL: Tail = Tail { bytes: 160, age: Duration::from_secs(16) };

    fn at(secs: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(secs)
    }

    /// Entries 1 to `last`, of 10 bytes each, one in a second.
    fn log(last: u64) -> Retention {
        let mut log = Retention::new(&Recovered::empty(), at(0));
        (1..=last).for_each(|i| log.note(LogIndex(i), i * 10, TAIL, at(i)));
        log
    }

    #[test]
    fn a_tail_is_limited_in_bytes_and_in_age() {
        let log = log(20);
        let behind = |bytes, secs, now| {
            log.behind(Tail { bytes, age: Duration::from_secs(secs) }, at(now)).0
        };
        assert_eq!(behind(160, 99, 20), 4);
        assert_eq!(behind(999, 16, 20), 4);
        assert_eq!(behind(999, 16, 99), 20, "an old log is not kept for ever");
        assert_eq!(behind(999, 99, 20), 0);
        assert_eq!(behind(0, 99, 20), 20);
    }

    #[test]
    fn bytes_are_counted_behind_an_entry() {
        let mut log = log(20);
        assert_eq!([0, 5, 20, 99].map(|i| log.bytes_after(LogIndex(i))), [200, 150, 0, 0]);
        log.forget(LogIndex(7));
        assert_eq!([7, 8].map(|i| log.bytes_after(LogIndex(i))), [130, 120]);
        log.note(LogIndex(10), 210, TAIL, at(21));
        assert_eq!(log.bytes_after(LogIndex(10)), 110, "a truncated log, and what came after");
    }

    #[test]
    fn a_recovered_log_counts_too() {
        let mut recovered = Recovered::empty_after(LogIndex(100));
        (recovered.last, recovered.bytes) = (LogIndex(1100), 10 << 20);
        let mut log = Retention::new(&recovered, at(5));
        assert_eq!([100, 600, 1100].map(|i| log.bytes_after(LogIndex(i)) >> 20), [10, 5, 0]);
        log.note(LogIndex(1200), 1 << 20, TAIL, at(6));
        assert_eq!([600, 1100, 1200].map(|i| log.bytes_after(LogIndex(i)) >> 20), [6, 1, 0]);
    }

    #[test]
    fn a_log_that_grows_quickly_has_few_marks() {
        let tail = Tail { bytes: 1 << 30, ..TAIL };
        let mut log = Retention::new(&Recovered::empty(), at(0));
        (1..=10_000).for_each(|i| log.note(LogIndex(i), i * 1000, tail, at(0)));
        assert!(log.marks.len() < 12, "{}", log.marks.len());
    }
}
