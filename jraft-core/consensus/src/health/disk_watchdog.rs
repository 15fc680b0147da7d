//! Detects a slow, stalled or full disk.
//!
//! A quorum of followers is enough to commit an entry, even if the leader has not persisted it, and
//! sending heartbeats involves no disk I/O. Without this check, a leader with a stalled disk would
//! therefore remain the leader, and reject every write once its memory has filled with unpersisted
//! entries.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_spi::Status;
use jraft_spi::env::MonoTime;

use crate::event::DiskUser;
use crate::ids::WriteId;

/// Tracks the progress of the local disk.
#[derive(Debug, Default)]
pub(crate) struct DiskWatchdog {
    lag: Option<DiskLag>,
    /// Whether this node stepped down because of its disk, and no write has completed since then.
    is_stalled: bool,
    /// Set while a write is blocked for lack of space.
    pub(crate) full: Option<FullDisk>,
    /// Set while this node rejects entries because it cannot compact its log to its share.
    pub(crate) over_share: Option<OverShare>,
    /// What is almost out of space (`low_space`).
    pub(crate) low_space: BTreeSet<DiskUser>,
    /// The write that is being timed. There is at most one.
    timed_write: Option<TimedWrite>,
    /// When the last timed write completed, and how long it took.
    last_write: Option<(MonoTime, Duration)>,
}

/// A write in progress.
#[derive(Debug)]
struct TimedWrite {
    write_id: WriteId,
    started_at: MonoTime,
    /// Whether it was already reported as stalled.
    is_reported: bool,
}

/// A period during which a follower is ahead of this leader's disk or waits for it, and no local
/// write has completed.
#[derive(Clone, Copy, Debug)]
struct DiskLag {
    started_at: MonoTime,
    /// The time of the last commit in that period.
    last_commit_at: MonoTime,
    /// The shortest time in which a follower has persisted entries that this disk lacks.
    peer_latency: Option<Duration>,
}

impl DiskLag {
    const fn new(now: MonoTime) -> Self {
        Self { started_at: now, last_commit_at: now, peer_latency: None }
    }
}

/// The disk-full condition.
#[derive(Clone, Debug)]
pub(crate) struct FullDisk {
    /// The condition ends when this write is durable.
    pub(crate) blocked_write: WriteId,
    /// The error that this node returns while the disk is full. A leader rejects proposals with it,
    /// and a follower rejects the leader's entries with it.
    pub(crate) reason: Status,
}

/// The condition in which a node rejects entries because its log exceeds its share.
#[derive(Debug)]
pub(crate) struct OverShare {
    /// The error that this node returns meanwhile.
    pub(crate) reason: Status,
    pub(crate) since: MonoTime,
}

impl DiskWatchdog {
    /// Records that a write is pending while a follower waits for this disk.
    pub(crate) fn record_lag(&mut self, now: MonoTime) {
        self.lag.get_or_insert_with(|| DiskLag::new(now));
    }

    /// Records that a follower is ahead of this disk, and took `latency` to persist the entries.
    pub(crate) fn record_peer_ahead(&mut self, latency: Duration, now: MonoTime) {
        let lag = self.lag.get_or_insert_with(|| DiskLag::new(now));
        lag.peer_latency = Some(lag.peer_latency.map_or(latency, |other| other.min(latency)));
    }

    /// Records the commit of entries that are not durable locally.
    pub(crate) fn record_commit_without_own_disk(&mut self, now: MonoTime) {
        self.lag.get_or_insert_with(|| DiskLag::new(now)).last_commit_at = now;
    }

    /// Starts timing a write, unless one is already being timed.
    pub(crate) fn start_timing(&mut self, write_id: WriteId, now: MonoTime) {
        self.timed_write.get_or_insert(TimedWrite {
            write_id,
            started_at: now,
            is_reported: false,
        });
    }

    /// Records that all writes up to `write_id` have completed. If they include the timed write,
    /// returns its duration.
    pub(crate) fn finish_timing(&mut self, write_id: WriteId, now: MonoTime) -> Option<Duration> {
        let write = self.timed_write.take_if(|timed_write| timed_write.write_id <= write_id)?;
        let duration = now.since(write.started_at);
        self.last_write = Some((now, duration));
        Some(duration)
    }

    /// Returns how long a write currently takes, or zero if the disk is idle.
    ///
    /// A completed write counts for `memory` plus its own duration. One slow write before a pause
    /// therefore does not make the disk look slow for ever.
    pub(crate) fn write_latency(&self, memory: Duration, now: MonoTime) -> Duration {
        let recent = self.last_write.filter(|(at, duration)| now.since(*at) <= memory + *duration);
        let completed = recent.map(|(_, duration)| duration);
        let in_progress = self.timed_write.as_ref().map(|write| now.since(write.started_at));
        completed.max(in_progress).unwrap_or_default()
    }

    /// Returns how long the timed write has been in progress, if that exceeds `limit`. Reports each
    /// write only once.
    pub(crate) fn detect_stalled_write(
        &mut self,
        limit: Duration,
        now: MonoTime,
    ) -> Option<Duration> {
        let timed_write = self.timed_write.as_mut()?;
        let elapsed = now.since(timed_write.started_at);
        if timed_write.is_reported || elapsed <= limit {
            return None;
        }
        timed_write.is_reported = true;
        Some(elapsed)
    }

    pub(crate) const fn on_write_completed(&mut self) {
        self.lag = None;
        self.is_stalled = false;
    }

    /// Returns how long a follower has been ahead or waiting while no local write completed.
    pub(crate) fn stall_duration(&self, now: MonoTime) -> Duration {
        self.lag.map_or(Duration::ZERO, |lag| now.since(lag.started_at))
    }

    /// Returns whether the stall is less than twice as long as a write of the fastest follower. If
    /// all disks are equally slow, some follower is ahead of the leader most of the time.
    pub(crate) fn is_as_slow_as_peers(&self, now: MonoTime) -> bool {
        let peer_latency = self.lag.and_then(|lag| lag.peer_latency);
        peer_latency.is_some_and(|latency| self.stall_duration(now) < 2 * latency)
    }

    /// Returns the part of [`Self::stall_duration`] during which the group kept committing entries.
    /// The result distinguishes two cases: if only the local disk stalls, commits continue, but if
    /// all disks stall, they stop.
    pub(crate) fn time_group_kept_committing(&self) -> Duration {
        self.lag.map_or(Duration::ZERO, |lag| lag.last_commit_at.since(lag.started_at))
    }

    /// Records that this node stepped down because of its disk. It does not campaign until the disk
    /// completes a write.
    pub(crate) const fn mark_stalled(&mut self) {
        self.is_stalled = true;
    }

    pub(crate) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}
