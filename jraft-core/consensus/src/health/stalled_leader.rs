//! Decides when a leader steps down because its own disk has stalled.

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use crate::effect::{SentRequest, Step};
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The number of election timeouts after which a leader with a stalled disk steps down even if the
/// group is not committing entries.
const MAX_STALLED_TIMEOUTS: u32 = 5;

impl NodeState {
    /// Returns the reason to step down if this leader's disk is stalled. In that case, also blocks
    /// campaigns until the disk completes a write.
    pub(crate) fn detect_stalled_disk(&mut self, step: &mut Step) -> Option<Reason> {
        self.record_stalls(step);
        if self.log.durable() < self.log.last().index && self.does_quorum_wait_for_disk(step.now) {
            self.health.disk.record_lag(step.now);
        }
        if !self.is_disk_stalled(step.now) {
            return None;
        }

        let stalled_for = self.health.disk.stall_duration(step.now);
        let full = self.disk_full_status().cloned();
        self.health.disk.mark_stalled();
        Some(Reason::DiskStalled { stalled_for, full })
    }

    /// Records how long a voter took to persist the log up to `last`, if this disk is behind it.
    pub(crate) fn compare_disk_with_peer(
        &mut self,
        last: LogIndex,
        sent: &SentRequest,
        now: MonoTime,
    ) {
        if last > self.log.durable() && self.conf.contains(&sent.peer) {
            self.health.disk.record_peer_ahead(now.since(sent.at), now);
        }
    }

    /// Records an event if the local disk has stalled, or a peer has become unresponsive.
    fn record_stalls(&mut self, step: &mut Step) {
        let limit = self.timing().leader_lease / 2;
        if let Some(elapsed) = self.health.disk.detect_stalled_write(limit, step.now) {
            step.record(LogEvent::DiskStalled(elapsed));
        }

        let Some(leadership) = &mut self.leadership else { return };
        for replicator in leadership.replicators.values_mut() {
            if let Some(since_contact) = replicator.contact.detect_unresponsive(limit, step.now) {
                let error = replicator.contact.last_error();
                step.record(LogEvent::PeerUnresponsive {
                    peer: replicator.peer.clone(),
                    since_contact,
                    error,
                });
            }
        }
    }

    /// Returns whether the leader must step down because its disk is stalled.
    ///
    /// The disk must have completed no write for an election timeout while a follower was ahead of
    /// it or waited for it. It must be slower than the followers' disks, and one of these must
    /// hold:
    ///
    /// - The group kept committing entries for an election timeout, so the other disks work.
    /// - All entries are committed, but the leader rejects proposals because its in-memory log or
    ///   its disk is full.
    /// - The stall has lasted [`MAX_STALLED_TIMEOUTS`] election timeouts, and a follower has the
    ///   whole log or waits for this disk. The followers can then catch up from a new leader.
    /// - The state is in a database, and only this disk keeps an entry from being committed.
    fn is_disk_stalled(&self, now: MonoTime) -> bool {
        let timeout = self.timing().election_timeout;
        let stalled_for = self.health.disk.stall_duration(now);
        if stalled_for < timeout || self.health.disk.is_as_slow_as_peers(now) {
            return false;
        }

        let last = self.log.last().index;
        let group_kept_committing = self.health.disk.time_group_kept_committing() >= timeout;
        if self.committed() == last {
            return self.is_log_full() || group_kept_committing;
        }
        let quorum_index = self.leadership.as_ref().map(|leader| leader.ballot_box.committed());
        if quorum_index > Some(self.committed()) || group_kept_committing {
            return true;
        }

        let successor_has_all =
            self.best_successor(now).is_some_and(|successor| successor.matched() == last);
        stalled_for >= timeout * MAX_STALLED_TIMEOUTS
            && (successor_has_all || self.does_quorum_wait_for_disk(now))
    }

    /// Returns whether the other live voters could elect a leader, and one of them needs entries
    /// or a snapshot from this leader's disk. A disk that is merely full can still be read.
    fn does_quorum_wait_for_disk(&self, now: MonoTime) -> bool {
        // Every election during a membership change needs the old voters, and followers that lag
        // may know only those.
        let voters = if self.conf.is_stable() { &self.conf.conf } else { &self.conf.old_conf };
        let mut live = self.leadership.required().replicators.values().filter(|replicator| {
            voters.peers().contains(&replicator.peer) && self.is_alive(&replicator.peer, now)
        });
        self.health.disk.full.is_none()
            && live.clone().count() >= voters.quorum()
            && live.any(|replicator| replicator.is_reading() || replicator.needs_snapshot())
    }
}
