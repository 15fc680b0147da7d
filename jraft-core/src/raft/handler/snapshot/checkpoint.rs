//! Decides when a node whose state machine is on disk needs a full snapshot, and for how long.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use crate::raft::state::checkpoints::SnapshotPurpose;
use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::JobId;
use crate::raft::state::node_state::NodeState;

/// How long a full snapshot is kept after its last transfer, for a retry or another peer.
const KEEP_FOR_PEERS: Duration = Duration::from_secs(60);
/// How long a requested full snapshot is kept, so that the operator can copy it.
const KEEP_FOR_BACKUP: Duration = Duration::from_secs(3600);

impl NodeState {
    /// Returns the last index of the snapshot to send to the peers that need one. Zero means that
    /// they get the log instead, and `None` that they must wait.
    ///
    /// If the state is on disk, that snapshot may not exist yet. It is then saved when the transfer
    /// starts (`node/snapshots.rs`), so that waiting transfers take no disk space.
    pub(in crate::raft::handler) fn snapshot_to_send(
        &self,
        applied: LogIndex,
        step: &Step,
    ) -> Option<LogIndex> {
        let Some(checkpoints) = &self.snapshots.checkpoints else {
            return Some(self.snapshots.last.index);
        };
        // A peer could not continue from a snapshot that the log does not follow.
        let is_followed_by_log = |end: &LogIndex| end.next() >= self.log.first();
        let existing = checkpoints.full.map(|full| full.last.index).filter(is_followed_by_log);
        if self.can_save_full_snapshot(step.now) && self.snapshots.can_capture(applied) {
            Some(existing.filter(|_| !self.peer_awaits_snapshot(applied, step)).unwrap_or(applied))
        } else {
            existing.or_else(|| Some(LogIndex::ZERO).filter(is_followed_by_log))
        }
    }

    /// Like [`Self::can_save_snapshot`]. A full snapshot of a database can fail, for example for
    /// lack of space, while checkpoints still succeed.
    pub(in crate::raft::handler) fn can_save_full_snapshot(&self, now: MonoTime) -> bool {
        let checkpoints = self.snapshots.checkpoints.as_ref();
        self.can_save_snapshot(now)
            && checkpoints.is_none_or(|checkpoints| now >= checkpoints.no_full_before)
    }

    /// Keeps the full snapshot for as long as `purpose` requires.
    pub(super) fn keep_full_snapshot(&mut self, purpose: SnapshotPurpose, step: &Step) {
        let duration = match purpose {
            SnapshotPurpose::Backup => KEEP_FOR_BACKUP,
            SnapshotPurpose::Peer => KEEP_FOR_PEERS,
            SnapshotPurpose::Shutdown => return,
        };
        if let Some(full) =
            self.snapshots.checkpoints.as_mut().and_then(|state| state.full.as_mut())
        {
            full.keep_until = full.keep_until.max(step.now + duration);
        }
    }

    /// Deletes the full snapshot once a checkpoint covers it and its retention has expired.
    pub(super) fn release_unused_snapshot(&mut self, step: &mut Step) {
        let Some(checkpoints) = &self.snapshots.checkpoints else { return };
        if self.leadership.as_ref().is_some_and(|leader| leader.is_sending_snapshot(step.now)) {
            return self.keep_full_snapshot(SnapshotPurpose::Peer, step);
        }
        let has_expired = checkpoints.full.is_some_and(|full| full.keep_until <= step.now);
        if has_expired && !checkpoints.is_due {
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
