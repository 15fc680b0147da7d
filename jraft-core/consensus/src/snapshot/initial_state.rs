//! Keeps the state of an `App` independent of the binary that runs now.
//!
//! The log has only commands. Replayed by a release with another initial state or another `apply`,
//! they would give other results than those that were acknowledged. Four rules prevent that:
//!
//! - A node stores its initial state before its first entry, as a snapshot that ends at index 0
//!   (`node/startup/initial_state.rs`). The protocol neither sees nor sends that snapshot.
//! - A node that has a log but no stored state saves a snapshot once it has applied an entry.
//! - Only the voters that found the group get the log from its start. Any other member gets a
//!   snapshot, because it may run a later release.
//! - A node saves a snapshot when it shuts down, so that the next binary replays no command.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::message::StartMethod;

use crate::node_state::NodeState;

/// The speed of a save that is assumed until the node has measured one.
const ASSUMED_SAVE_BYTES_PER_MS: u64 = 32 << 10;

impl NodeState {
    /// On a leader, decides which peers must not replay the log on their own initial state.
    pub(crate) fn require_snapshots_for_new_members(&mut self, now: MonoTime) {
        if self.setup.start_method != StartMethod::App || self.log.first() > LogIndex(1) {
            return;
        }
        // Without a snapshot, the log is all that can repair a peer.
        let has_snapshot = self.snapshots.last.index > LogIndex::ZERO && !self.snapshots.is_corrupt;
        let can_send_snapshot = has_snapshot || self.can_provide_snapshot(now);
        // A snapshot needs a committed entry, which may need the acknowledgement of this voter.
        let needs_voters =
            self.committed() == LogIndex::ZERO || self.log.term_at(LogIndex(1)) == Some(self.term);

        let Some(leadership) = &mut self.leadership else { return };
        for replicator in leadership.replicators.values_mut() {
            // A voter with an empty log has founded the group, unless it has lost its data.
            let is_founder = || {
                needs_voters
                    && self.conf.contains(&replicator.peer)
                    && !replicator.is_awaiting_readmission()
            };
            replicator.needs_initial_state =
                can_send_snapshot && replicator.is_empty() && !is_founder();
        }
    }

    /// Returns whether an `App` that shuts down should save a snapshot first: it has applied a
    /// command since the last one, and the save is expected to end within `limit`.
    pub fn should_save_at_shutdown(
        &self,
        applied: LogIndex,
        limit: Duration,
        now: MonoTime,
    ) -> bool {
        // A shutdown interrupts a replay from the disk, but a save would wait for it.
        let is_replaying =
            applied < self.committed() && applied.next() < self.log.first_in_memory();
        let is_disk_usable = self.disk_full_status().is_none() && !self.health.disk.is_stalled();
        self.setup.start_method == StartMethod::App
            && !self.snapshots.is_volatile
            && self.role.is_active()
            && self.can_save_snapshot(now)
            && is_disk_usable
            && !is_replaying
            && self.has_command_after_snapshot(applied)
            && self.expected_save_duration() < limit
    }

    /// Returns whether the entries after the latest snapshot, up to `applied`, are not all
    /// configurations. Each election adds a configuration, also in an idle group.
    fn has_command_after_snapshot(&self, applied: LogIndex) -> bool {
        let mut indexes = (self.snapshots.last.index.0 + 1..=applied.0).map(LogIndex);
        indexes.any(|index| self.log.conf_at(index).id.index != index)
    }

    /// Estimates how long a save takes. The encoding of a state cannot be interrupted, so a save
    /// that exceeds the time limit would delay the shutdown.
    fn expected_save_duration(&self) -> Duration {
        let snapshots = &self.snapshots;
        let bytes = snapshots.bytes + snapshots.retention.bytes_after(snapshots.last.index);
        let estimate = Duration::from_millis(bytes / ASSUMED_SAVE_BYTES_PER_MS);
        snapshots.save_duration.unwrap_or(estimate)
    }
}
