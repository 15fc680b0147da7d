//! Log compaction: decides when to save a snapshot, and which entries to remove afterwards.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use crate::effect::{Effect, Step};
use crate::log::{LogShare, RetentionLimit};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

impl NodeState {
    /// Saves a snapshot if one is due, and compacts the log. Runs at most once per
    /// [`COMPACTION_CHECK_INTERVAL`].
    pub(crate) fn check_compaction(&mut self, applied: LogIndex, step: &mut Step) {
        if !self.role.is_active() || step.now < self.snapshots.next_check {
            return;
        }
        self.snapshots.next_check = step.now + COMPACTION_CHECK_INTERVAL;

        let last = self.log.last().index;
        let total_bytes = self.log.appended_bytes();
        self.snapshots.retention.update(last, total_bytes, self.retention_limit(), step.now);
        if self.should_save(applied, step) {
            self.save_snapshot(step);
        }

        self.release_expired_backup(step);
        if self.snapshots.supported {
            self.compact(applied, step);
        }
        self.enforce_log_share(applied, step);
    }

    /// Returns whether to save a snapshot now.
    fn should_save(&self, applied: LogIndex, step: &Step) -> bool {
        let snapshots = &self.snapshots;
        if !snapshots.is_idle()
            || !snapshots.can_capture(applied)
            || !self.can_save_snapshot(step.now)
        {
            return false;
        }
        if snapshots.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.is_due) {
            return true;
        }
        if applied <= snapshots.last.index {
            return false;
        }

        let uncovered = snapshots.last.index.next()..=applied;
        snapshots.is_corrupt
            || snapshots.lacks_initial_state
            || (!self.has_database() && self.peer_awaits_snapshot(applied, step))
            || snapshots.corrupt_entry.is_some_and(|index| uncovered.contains(&index))
            // The node rejects entries, so it cannot wait for `snapshot_log_index_margin`.
            || self.health.disk.over_share.is_some()
            || self.is_snapshot_due(applied, step)
    }

    /// Handles a corrupt entry that the log engine has found before anyone needed it. Once the
    /// entry is applied, the node saves a snapshot that covers it, and compacts the log past it.
    pub(crate) fn on_log_corrupt(&mut self, index: LogIndex, step: &mut Step) {
        if index > self.snapshots.corrupt_entry.unwrap_or_default() {
            self.snapshots.corrupt_entry = Some(index);
            step.record(LogEvent::LogCorrupt(index));
        }
    }

    fn retention_limit(&self) -> RetentionLimit {
        let raft = &self.setup.options.raft;
        let max_bytes = self.health.shares.log.map_or(u64::MAX, LogShare::retention_bytes);
        // Any other limit would keep a whole burst of writes, because the size is only sampled.
        let max_bytes = if self.is_own_disk_low() { 0 } else { max_bytes };
        RetentionLimit { bytes: raft.log_retention_bytes.min(max_bytes), age: MAX_RETENTION_AGE }
    }

    /// Returns whether a peer is waiting for this leader to save a newer snapshot.
    ///
    /// In some cases, such as after data loss, a peer must receive the entries up to a certain
    /// index as a snapshot instead of replaying them (see `Sender::min_snapshot_index_for`). The
    /// peer waits if the leader has applied that index but has no snapshot that covers it.
    fn peer_awaits_snapshot(&self, applied: LogIndex, step: &Step) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let waiting_peers = leadership.peers_needing_snapshot(step.now);
        let mut required_snapshot_indexes =
            waiting_peers.map(|replicator| leadership.outbound.min_snapshot_index_for(replicator));
        required_snapshot_indexes.any(|upto| self.snapshots.last.index < upto && upto <= applied)
    }

    /// Returns the index at which the members' states diverged, if this node can repair that by
    /// sending a snapshot that covers the index. Returns zero otherwise, or if the states have not
    /// diverged.
    pub(crate) fn repairable_divergence_index(&self) -> LogIndex {
        let can_provide_snapshot = self.snapshots.supported && self.health.halt.is_none();
        let index = self.data.diverged.mismatch_at;
        if can_provide_snapshot && index <= self.committed() { index } else { LogIndex::ZERO }
    }

    /// Returns whether a snapshot can be saved. That requires snapshot support, a running state
    /// machine with its database, and no save that is stalled or has recently failed.
    pub(crate) fn can_save_snapshot(&self, now: MonoTime) -> bool {
        self.snapshots.supported
            && self.health.halt.is_none()
            && !self.awaits_database()
            && self.snapshots.activity.stalled_for.is_none()
            && now >= self.snapshots.no_save_before
    }

    /// Returns whether the interval has passed or the log has grown enough since the last snapshot.
    fn is_snapshot_due(&self, applied: LogIndex, step: &Step) -> bool {
        let options = &self.setup.options;
        let snapshots = &self.snapshots;
        if applied.0 - snapshots.last.index.0 < options.snapshot_log_index_margin {
            return false;
        }

        let percent = self.threshold_percent();
        let interval = u64::try_from(options.snapshot_interval_secs).unwrap_or_default();
        let interval = Duration::from_secs(interval) * percent / 100;
        let is_due_by_time =
            interval > Duration::ZERO && step.now.since(snapshots.last_completed_at) >= interval;

        let configured_bytes = self.snapshot_log_bytes();
        // `snapshots.bytes` is the size of the latest snapshot. The log must grow by at least that
        // much, even if the configured threshold is lower.
        let limit = configured_bytes.max(snapshots.bytes) / 100 * u64::from(percent);
        let log_growth = self.snapshots.retention.bytes_after(snapshots.last.index);
        is_due_by_time || (configured_bytes > 0 && log_growth >= limit)
    }

    /// Returns the option `snapshot_log_bytes`, lowered by the limits that currently apply. As in
    /// the option, 0 means that the size of the log never makes a snapshot due.
    fn snapshot_log_bytes(&self) -> u64 {
        let mut bytes = self.setup.options.raft.snapshot_log_bytes;
        if self.has_database() {
            bytes = bytes.min(CHECKPOINT_LOG_BYTES);
        }
        if self.is_own_disk_low() {
            bytes = bytes.min(LOW_SPACE_LOG_BYTES);
        }
        match self.health.shares.log {
            None => bytes,
            Some(share) if bytes == 0 => share.snapshot_log_bytes(),
            Some(share) => bytes.min(share.snapshot_log_bytes()),
        }
    }

    /// Returns the percentage by which to scale the snapshot interval and size threshold.
    ///
    /// The percentage ranges from 100 to 200 and differs between members, so that they do not all
    /// save at once. The leader has the most load, so it uses 200 and saves least often.
    fn threshold_percent(&self) -> u32 {
        if self.role.is_leader_like() {
            return 200;
        }
        let members = self.conf.list_peers();
        let position = members.iter().position(|peer| peer == self.me()).unwrap_or_default();
        100 + (position * 100 / members.len().max(1)) as u32
    }

    /// Compacts the log, at most up to the last entry of the latest snapshot.
    ///
    /// Three kinds of entries are kept even if that snapshot covers them:
    /// - recent entries, up to the configured retention size and [`MAX_RETENTION_AGE`];
    /// - entries that a lagging peer still needs, up to [`Self::max_bytes_for_peer`];
    /// - entries that are not yet applied, or not yet durable. Only a snapshot installed from the
    ///   leader can cover such entries.
    ///
    /// The first two kinds are limited by the group's share of the log, and by a corrupt entry.
    fn compact(&mut self, applied: LogIndex, step: &mut Step) {
        let compactable =
            self.snapshots.retention.compactable_index(self.retention_limit(), step.now);
        let covered = self.snapshots.last.index.min(applied).min(self.log.durable());
        let mut upto = self.retain_for_peers(compactable.min(covered), step);
        if let Some(corrupt_entry) = self.snapshots.corrupt_entry
            && corrupt_entry <= covered
        {
            upto = upto.max(corrupt_entry);
        }

        if upto >= self.log.first() {
            self.log.compact(upto);
            self.snapshots.retention.compact(upto);
            if let Some(leadership) = &mut self.leadership {
                // Stop sending a snapshot to an unresponsive peer if that snapshot ends before
                // `upto`. After installing it, the peer would immediately need another one.
                leadership.abort_stale_installs(upto, step.now);
            }
            step.push(Effect::Compact { first_kept: upto.next() });
        }
    }

    /// Lowers `upto`, the last index to compact, so that the responsive peers keep the entries that
    /// they need. Warns about each peer that needs too many.
    fn retain_for_peers(&self, mut upto: LogIndex, step: &mut Step) -> LogIndex {
        let Some(leadership) = &self.leadership else { return upto };
        let base = self.log.first().prev();
        let mut exceeding_peers = Vec::new();
        for peer in leadership.peers_with_retention(step.now) {
            let Some(index) = peer.retain_after(base) else { continue };
            let max_bytes = self.max_bytes_for_peer(peer);
            // The log had the entries up to the start of a transfer anyway.
            let counted_after = index.max(peer.last_log_at_transfer());
            if self.snapshots.retention.bytes_after(counted_after) <= max_bytes {
                upto = upto.min(index);
            } else {
                exceeding_peers.push((&peer.peer, index, max_bytes));
            }
        }

        for (peer, index, max_bytes) in exceeding_peers {
            if index < upto {
                step.record(LogEvent::RetentionExceeded { peer: peer.clone(), max_bytes });
            }
        }
        upto
    }

    /// Returns how much log is retained for one peer. Entries that are smaller than a snapshot are
    /// cheaper to send than that snapshot.
    fn max_bytes_for_peer(&self, peer: &Replicator) -> u64 {
        let configured = self.setup.options.raft.log_retention_for_peer_bytes;
        // A peer whose disk is full must not fill that of its leader. A repair is given up only if
        // both lack space, because it would have to start again.
        let low_disks =
            usize::from(self.is_own_disk_low()) + usize::from(self.is_low_on_space(&peer.peer));
        if low_disks > usize::from(peer.snapshots_since_caught_up() > 0) {
            return configured.min(LOW_SPACE_PEER_BYTES);
        }
        let max_bytes = configured.max(self.snapshots.transfer_bytes());
        let share = self.health.shares.log.filter(|share| share.limits_peers);
        share.map_or(max_bytes, |share| max_bytes.min(share.bytes))
    }
}

/// The log growth after which a checkpoint is due, unless `snapshot_log_bytes` is lower. It bounds
/// what a restart must replay, which is twice as much on a leader.
const CHECKPOINT_LOG_BYTES: u64 = 32 << 20;
/// The log growth after which a snapshot is due while the disk is almost full.
const LOW_SPACE_LOG_BYTES: u64 = 128 << 10;
/// The limit for what one peer retains then. A healthy peer lags by less, even under load.
const LOW_SPACE_PEER_BYTES: u64 = 32 << 20;

/// Minimum time between two checks for a due snapshot or compaction.
const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the entries that a snapshot covers are retained at most.
const MAX_RETENTION_AGE: Duration = Duration::from_secs(3600);
