//! `DiskWatchdog`: whether the disk of a node keeps up, hangs, or is full. Pure.
//!
//! Followers commit without the disk of their leader, and heartbeats need none. So a leader whose disk hangs would lead for
//! ever, until its memory is full and it refuses every write.

use std::time::Duration;

use jraft_spi::Status;
use jraft_spi::env::MonoTime;

use crate::raft::state::ids::WriteId;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct DiskWatchdog {
    lag: Option<DiskLag>,
    /// This node resigned for the sake of its disk, which has not answered since.
    is_stalled: bool,
    /// The log, or term and vote, waits for room.
    pub(crate) full: Option<FullDisk>,
    /// One write at a time is timed.
    timed: Option<TimedWrite>,
}

/// A write under way.
#[derive(Debug)]
struct TimedWrite {
    write_id: WriteId,
    since: MonoTime,
    /// It has waited for so long that this was noticed.
    is_reported: bool,
}

/// A follower has entries on its disk that the own disk lacks, and the own disk has finished no write since.
#[derive(Clone, Copy, Debug)]
struct DiskLag {
    since: MonoTime,
    /// When something was committed last.
    last_commit: MonoTime,
}

/// There is no room on the disk.
#[derive(Clone, Debug)]
pub(crate) struct FullDisk {
    /// What waits for it.
    pub(crate) blocked_write: WriteId,
    /// What is refused hears this.
    pub(crate) reason: Status,
}

impl DiskWatchdog {
    /// A follower has entries that the own disk lacks.
    pub(crate) fn peer_ahead_of_own_disk(&mut self, now: MonoTime) {
        self.lag.get_or_insert(DiskLag { since: now, last_commit: now });
    }

    /// Entries that the own disk lacks were committed.
    pub(crate) fn committed_without_own_disk(&mut self, now: MonoTime) {
        self.peer_ahead_of_own_disk(now);
        self.lag = self.lag.map(|lag| DiskLag { last_commit: now, ..lag });
    }

    /// A write is handed to the disk.
    pub(crate) fn writes(&mut self, write_id: WriteId, now: MonoTime) {
        self.timed.get_or_insert(TimedWrite { write_id, since: now, is_reported: false });
    }

    /// Everything up to this one is written. How long that took, if it was timed.
    pub(crate) fn finish_timing(&mut self, write_id: WriteId, now: MonoTime) -> Option<Duration> {
        self.timed.take_if(|timed| timed.write_id <= write_id).map(|timed| now.since(timed.since))
    }

    /// How long a write has waited, if that is longer than `limit`, and was not noticed before.
    pub(crate) fn detect_stall(&mut self, limit: Duration, now: MonoTime) -> Option<Duration> {
        let timed = self.timed.as_mut().filter(|timed| !timed.is_reported)?;
        let elapsed = now.since(timed.since);
        timed.is_reported = elapsed > limit;
        timed.is_reported.then_some(elapsed)
    }

    /// The disk has finished a write.
    pub(crate) const fn on_write_completed(&mut self) {
        (self.lag, self.is_stalled) = (None, false);
    }

    /// How long others have been ahead while no write was finished.
    pub(crate) fn lag_duration(&self, now: MonoTime) -> Duration {
        self.lag.map_or(Duration::ZERO, |lag| now.since(lag.since))
    }

    /// How long the majority went on in that time. If all disks hang together, that is not long.
    pub(crate) fn quorum_progress_duration(&self) -> Duration {
        self.lag.map_or(Duration::ZERO, |lag| lag.last_commit.since(lag.since))
    }

    /// The node resigns because of its disk. It does not stand again before the disk has answered.
    pub(crate) const fn mark_stalled(&mut self) {
        self.is_stalled = true;
    }

    /// Whether it waits for that.
    pub(crate) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}
