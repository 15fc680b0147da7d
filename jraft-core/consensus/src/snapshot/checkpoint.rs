//! Decides when a node whose state machine is on disk needs a full snapshot, and for how long.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{LogId, LogIndex};

use crate::effect::{Effect, SnapshotWork, Step};
use crate::ids::JobId;
use crate::node_state::NodeState;

/// What the application's database held at startup.
#[derive(Clone, Debug)]
pub struct Database {
    /// The last entry that it held.
    pub last: LogId,
    /// Whether the node can resume from it.
    pub state: DatabaseState,
    /// Whether the latest snapshot is a checkpoint.
    pub has_checkpoint: bool,
}

/// How a database relates to the latest checkpoint or snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseState {
    /// It holds everything that the checkpoint or snapshot covers, and only entries of this log.
    Current,
    /// It holds entries that the log has lost, and that a leader must send again.
    AheadOfLog,
    /// It must be replaced by the snapshot.
    BehindSnapshot,
    /// It lacks entries that only a checkpoint covers. The text names both positions.
    Lost(String),
}

/// What a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    /// All of the replicated state.
    Full,
    /// The library's state, and the position that the database has persisted.
    Checkpoint,
}

/// The checkpoint state of a node whose state machine is on disk.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// Nothing can be saved until this entry is applied, because the database is ahead of the
    /// library's state.
    pub(crate) replay_until: LogId,
    /// The last entry that the database held at startup, if the log has it too. Otherwise zero.
    pub(crate) committed_at_start: LogIndex,
    /// Whether the latest snapshot is a full one, which a checkpoint must replace.
    pub(crate) is_due: bool,
    /// The latest full snapshot, while it is kept.
    pub(crate) full: Option<KeptSnapshot>,
    /// The size of the last full snapshot, even after it was deleted. A peer that has installed it
    /// may still be catching up.
    pub(crate) full_bytes: u64,
    /// No full snapshot is saved for a peer before this time.
    pub(crate) no_full_before: MonoTime,
}

/// A full snapshot that is kept although a later snapshot or checkpoint exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptSnapshot {
    pub(crate) last: LogId,
    pub(crate) keep_until: MonoTime,
}

impl Checkpoints {
    /// `last` and `bytes` describe the latest checkpoint or snapshot.
    pub(crate) fn new(database: &Database, last: LogId, bytes: u64, now: MonoTime) -> Self {
        let is_full = last != LogId::NONE && !database.has_checkpoint;
        let is_in_log = database.state == DatabaseState::Current;
        Self {
            replay_until: database.last,
            committed_at_start: if is_in_log { database.last.index } else { LogIndex::ZERO },
            is_due: is_full,
            full: is_full.then_some(KeptSnapshot { last, keep_until: now }),
            full_bytes: if is_full { bytes } else { 0 },
            no_full_before: now,
        }
    }
}

/// How long a full snapshot is kept after its last transfer, for a retry or another peer.
const KEEP_FOR_PEERS: Duration = Duration::from_secs(60);

impl NodeState {
    /// Returns the last index of the snapshot to send to the peers that need one. Zero means that
    /// they get the log instead, and `None` that they must wait.
    ///
    /// If the state is on disk, that snapshot may not exist yet. It is then saved when the transfer
    /// starts (`node/snapshot/transfer.rs`), so that waiting transfers take no disk space.
    pub(crate) fn snapshot_to_send(&self, applied: LogIndex, step: &Step) -> Option<LogIndex> {
        if !self.is_state_on_disk() {
            return Some(self.snapshots.last.index);
        }
        let existing = self.sendable_snapshot().map(|last| last.index);
        let can_save = self.can_save_full_snapshot(step.now) && self.snapshots.can_capture(applied);
        let has_whole_log = self.log.first() == LogIndex(1);
        if can_save && (existing.is_none() || self.peer_awaits_snapshot(applied, step)) {
            Some(applied)
        } else if existing.is_none() && has_whole_log {
            Some(LogIndex::ZERO)
        } else {
            existing
        }
    }

    /// Returns the latest full snapshot, if a peer could continue from it with the log.
    pub(super) fn sendable_snapshot(&self) -> Option<LogId> {
        let last = self.snapshots.last_full();
        (!self.streams_snapshots() && self.can_continue_from(last)).then_some(last)
    }

    /// Returns whether the log has all entries after a snapshot that ends at `last`.
    pub(super) fn can_continue_from(&self, last: LogId) -> bool {
        last != LogId::NONE && last.index.next() >= self.log.first()
    }

    /// Like [`Self::can_save_snapshot`]. A full snapshot of a database can fail, for example for
    /// lack of space, while checkpoints still succeed.
    pub(crate) fn can_save_full_snapshot(&self, now: MonoTime) -> bool {
        let checkpoints = self.snapshots.checkpoints.as_ref();
        self.can_save_snapshot(now)
            && checkpoints.is_none_or(|checkpoints| now >= checkpoints.no_full_before)
    }

    /// Keeps the full snapshot for at least [`KEEP_FOR_PEERS`] from now.
    pub(super) fn keep_snapshot_for_peers(&mut self, now: MonoTime) {
        let checkpoints = self.snapshots.checkpoints.as_mut();
        if let Some(full) = checkpoints.and_then(|checkpoints| checkpoints.full.as_mut()) {
            full.keep_until = now + KEEP_FOR_PEERS;
        }
    }

    /// Deletes the full snapshot once a checkpoint covers it and it is no longer in use.
    pub(super) fn release_unused_snapshot(&mut self, step: &mut Step) {
        let Some(checkpoints) = &self.snapshots.checkpoints else { return };
        let Some(full) = checkpoints.full else { return };
        if self.leadership.as_ref().is_some_and(|leader| leader.is_sending_snapshot(step.now)) {
            self.keep_snapshot_for_peers(step.now);
            return;
        }

        let is_backup = self.snapshots.backup.is_some_and(|backup| backup.last == full.last);
        let has_expired = full.keep_until <= step.now || self.health.disk.is_low_on_space;
        if has_expired && !is_backup && !checkpoints.is_due {
            self.release_full_snapshot(step);
        }
    }

    pub(super) fn release_full_snapshot(&mut self, step: &mut Step) {
        let checkpoints = self.snapshots.checkpoints.as_mut();
        if let Some(full) = checkpoints.and_then(|checkpoints| checkpoints.full.take()) {
            step.push(Effect::Snapshot(JobId::default(), SnapshotWork::Release(full.last.index)));
        }
    }
}
