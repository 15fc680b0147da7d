//! Decides when a node whose state machine is on disk needs a full snapshot, and for how long.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{LogId, LogIndex};

use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::JobId;
use crate::raft::state::node_state::NodeState;

/// How long a full snapshot is kept after its last transfer, for a retry or another peer.
const KEEP_FOR_PEERS: Duration = Duration::from_secs(60);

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
        if !self.is_state_on_disk() {
            return Some(self.snapshots.last.index);
        }
        let existing = self.sendable_snapshot().map(|last| last.index);
        if self.can_save_full_snapshot(step.now) && self.snapshots.can_capture(applied) {
            Some(existing.filter(|_| !self.peer_awaits_snapshot(applied, step)).unwrap_or(applied))
        } else {
            existing.or_else(|| (self.log.first() == LogIndex(1)).then_some(LogIndex::ZERO))
        }
    }

    /// Returns the latest full snapshot, if a peer could continue from it with the log.
    pub(super) fn sendable_snapshot(&self) -> Option<LogId> {
        let last = self.snapshots.last_full();
        (last != LogId::NONE && last.index.next() >= self.log.first()).then_some(last)
    }

    /// Like [`Self::can_save_snapshot`]. A full snapshot of a database can fail, for example for
    /// lack of space, while checkpoints still succeed.
    pub(in crate::raft::handler) fn can_save_full_snapshot(&self, now: MonoTime) -> bool {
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
            return self.keep_snapshot_for_peers(step.now);
        }
        let is_backup = self.snapshots.backup.is_some_and(|backup| backup.last == full.last);
        if full.keep_until <= step.now && !is_backup && !checkpoints.is_due {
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
