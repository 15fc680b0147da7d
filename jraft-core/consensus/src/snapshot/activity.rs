//! Reacts to the saves and exports that run in the background, in particular to a stalled one.
//!
//! The library cannot interrupt the application's code. While a save is stalled, the leader
//! therefore repairs its peers with what it has: an older snapshot, or the whole log. If that is
//! not enough, it transfers its leadership to a member that can save.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The state of a node's saves, and of its *exports*: the snapshots that it streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaveActivity {
    /// Whether an export is open whose receiver is a peer.
    pub exports_to_peer: bool,
    /// The bytes that the furthest export has written.
    pub exported_bytes: u64,
    /// For how long a save or an export has written nothing, if that is too long.
    pub stalled_for: Option<Duration>,
}

impl NodeState {
    pub(crate) fn on_save_activity(&mut self, activity: SaveActivity, step: &mut Step) {
        let previous = std::mem::replace(&mut self.snapshots.activity, activity);
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.max_export_bytes =
                checkpoints.max_export_bytes.max(activity.exported_bytes);
        }

        self.snapshots.is_stall_repeated = previous.stalled_for.and(activity.stalled_for).is_some();
        if let Some(reason) = self.stalled_save_reason()
            && previous.stalled_for.is_none()
        {
            step.record(LogEvent::SnapshotFailed(reason.status()));
        }
    }

    /// Describes the stalled save or export, if there is one.
    pub(crate) fn stalled_save_reason(&self) -> Option<Reason> {
        self.snapshots.activity.stalled_for.map(Reason::SaveStalled)
    }

    /// Returns whether a peer of this leader needs a snapshot that only a stalled save can provide.
    /// The first report of a stall does not count, so that the alternatives are tried first.
    pub(crate) fn is_repair_blocked_by_save(&self, now: MonoTime) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        self.snapshots.is_stall_repeated
            && leadership.responsive_peers(now).any(|replicator| {
                let is_downloading_files = replicator.is_installing() && !self.has_database();
                let has_lost_database = leadership.reports.has_lost_database(&replicator.peer);
                (replicator.needs_snapshot() || has_lost_database) && !is_downloading_files
            })
    }
}
