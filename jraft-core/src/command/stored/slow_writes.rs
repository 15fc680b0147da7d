//! Remembers how long the leader's slow rounds took, until it has applied their entries.
//!
//! Replaying those writes takes about as long, on any member. The watchdog must not take that for a
//! stalled database, and replace the leader.

use std::time::Duration;

use jraft_consensus::health::SLOW_CALL_THRESHOLD;
use jraft_spi::LogIndex;

/// A replay also writes the pages to the disk.
const REPLAY_FACTOR: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct SlowWrites {
    last_index: LogIndex,
    time: Duration,
}

impl SlowWrites {
    /// Records a round that ends with `last_index`, and has taken `time` after the entry `applied`.
    pub(super) fn record(&mut self, applied: LogIndex, last_index: LogIndex, time: Duration) {
        if time >= SLOW_CALL_THRESHOLD {
            let earlier = if applied < self.last_index { self.time } else { Duration::ZERO };
            *self = Self { last_index, time: earlier + time };
        }
    }

    /// Returns how long a replay from the entry `first` may take, if a slow write follows.
    pub(super) fn budget_from(&self, first: LogIndex) -> Option<Duration> {
        (first <= self.last_index).then(|| self.time * REPLAY_FACTOR)
    }
}
