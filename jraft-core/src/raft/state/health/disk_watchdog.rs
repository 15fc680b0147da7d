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
    behind: Option<Behind>,
    /// This node resigned for the sake of its disk, which has not answered since.
    hangs: bool,
    /// The log, or term and vote, waits for room.
    pub(crate) full: Option<FullDisk>,
    /// One write at a time is timed.
    timed: Option<Timed>,
}

/// A write under way.
#[derive(Debug)]
struct Timed {
    ticket: WriteId,
    since: MonoTime,
    /// It has waited for so long that this was noticed.
    is_missed: bool,
}

/// A follower has entries on its disk that the own disk lacks, and the own disk has finished no write since.
#[derive(Clone, Copy, Debug)]
struct Behind {
    since: MonoTime,
    /// When something was committed last.
    last_commit: MonoTime,
}

/// There is no room on the disk.
#[derive(Clone, Debug)]
pub(crate) struct FullDisk {
    /// What waits for it.
    pub(crate) waits: WriteId,
    /// What is refused hears this.
    pub(crate) why: Status,
}

impl DiskWatchdog {
    /// A follower has entries that the own disk lacks.
    pub(crate) fn peer_ahead_of_own_disk(&mut self, now: MonoTime) {
        self.behind.get_or_insert(Behind { since: now, last_commit: now });
    }

    /// Entries that the own disk lacks were committed.
    pub(crate) fn committed_without_own_disk(&mut self, now: MonoTime) {
        self.peer_ahead_of_own_disk(now);
        self.behind = self.behind.map(|behind| Behind { last_commit: now, ..behind });
    }

    /// A write is handed to the disk.
    pub(crate) fn writes(&mut self, ticket: WriteId, now: MonoTime) {
        self.timed.get_or_insert(Timed { ticket, since: now, is_missed: false });
    }

    /// Everything up to this one is written. How long that took, if it was timed.
    pub(crate) fn wrote(&mut self, ticket: WriteId, now: MonoTime) -> Option<Duration> {
        self.timed.take_if(|timed| timed.ticket <= ticket).map(|timed| now.since(timed.since))
    }

    /// How long a write has waited, if that is longer than `limit`, and was not noticed before.
    pub(crate) fn waits(&mut self, limit: Duration, now: MonoTime) -> Option<Duration> {
        let timed = self.timed.as_mut().filter(|timed| !timed.is_missed)?;
        let waits = now.since(timed.since);
        timed.is_missed = waits > limit;
        timed.is_missed.then_some(waits)
    }

    /// The disk has finished a write.
    pub(crate) const fn answered(&mut self) {
        (self.behind, self.hangs) = (None, false);
    }

    /// How long others have been ahead while no write was finished.
    pub(crate) fn missed(&self, now: MonoTime) -> Duration {
        self.behind.map_or(Duration::ZERO, |behind| now.since(behind.since))
    }

    /// How long the majority went on in that time. If all disks hang together, that is not long.
    pub(crate) fn went_on_without(&self) -> Duration {
        self.behind.map_or(Duration::ZERO, |behind| behind.last_commit.since(behind.since))
    }

    /// The node resigns because of its disk. It does not stand again before the disk has answered.
    pub(crate) const fn hold_back(&mut self) {
        self.hangs = true;
    }

    /// Whether it waits for that.
    pub(crate) const fn hangs(&self) -> bool {
        self.hangs
    }
}
