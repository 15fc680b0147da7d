//! Decides how long a node whose state machine is on disk keeps a full snapshot.

use std::time::Duration;

use jraft_spi::LogIndex;

use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::JobId;
use crate::raft::state::node_state::NodeState;

/// How long a full snapshot is kept after its last transfer, for a retry or another peer.
pub(super) const KEEP_FOR_PEERS: Duration = Duration::from_secs(60);
/// How long a requested full snapshot is kept, so that the operator can copy it.
pub(super) const KEEP_FOR_BACKUP: Duration = Duration::from_secs(3600);

impl NodeState {
    /// Returns the last index of the snapshot that peers can be sent, which is zero if the node has
    /// never had one. Returns `None` if a full snapshot must be saved first.
    pub(in crate::raft::handler) fn sendable_snapshot(&self) -> Option<LogIndex> {
        let last = self.snapshots.last.index;
        let Some(checkpoints) = self.snapshots.checkpoints.as_ref().filter(|_| last.0 > 0) else {
            return Some(last);
        };
        // A peer could not continue from a snapshot that the log does not follow.
        checkpoints.full.map(|full| full.last.index).filter(|end| end.next() >= self.log.first())
    }

    /// Deletes the full snapshot once a checkpoint covers it and nobody needs it.
    pub(super) fn release_unused_snapshot(&mut self, step: &mut Step) {
        let Some(checkpoints) = &mut self.snapshots.checkpoints else { return };
        if self.leadership.as_ref().is_some_and(|leader| leader.is_sending_snapshot(step.now)) {
            checkpoints.keep_full_until(step.now + KEEP_FOR_PEERS);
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
