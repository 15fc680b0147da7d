//! The leader's periodic check, which makes it step down if it has lost its quorum (Raft thesis
//! 6.2).
//!
//! The transition itself, `step_down`, is in the module `role`. A leader also gives up its role if
//! its disk or its state machine fails, as [`health`](crate::health) describes.

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

use crate::effect::Step;
use crate::node_state::NodeState;
use crate::reason::Reason;

impl NodeState {
    /// Runs the leader's periodic checks, every half election timeout.
    ///
    /// Steps down if no quorum responded within the leader lease, or if the local disk is stalled
    /// while the quorum makes progress.
    ///
    /// Corresponds to SOFAJRaft's `handleStepDownTimeout`, which only checks the quorum.
    pub(crate) fn on_step_down_tick(&mut self, step: &mut Step) {
        if self.leadership.is_none() {
            return;
        }
        self.record_stalls(step);
        if self.log.durable() < self.log.last().index && self.does_quorum_wait_for_disk(step.now) {
            self.health.disk.record_lag(step.now);
        }

        if self.is_disk_stalled(step.now) {
            self.step_down_for_disk(step);
            return;
        }
        if let Some(reason) = self.detect_quorum_loss(step.now) {
            self.step_down(self.term, reason, step);
            return;
        }

        self.transfer_if_halted(step);
        self.transfer_if_over_share(step);
        self.transfer_if_low_on_space(step);
        self.maybe_transfer_to_higher_priority(step);

        // A member's *incarnation* is the random ID of its data directory. A voter whose
        // incarnation has changed has lost its data, and counts toward the quorum again only after
        // it has caught up and the leader has *readmitted* it.
        self.append_conf_if_incarnations_changed(step);
        self.readmit_voter(step);
        // A leader stops requesting its lease during a leadership transfer, and resumes here if the
        // transfer has failed.
        self.resume_lease_requests_and_warn_if_no_lease(step);
    }

    /// Returns the reason to step down if no quorum responded within the leader lease.
    pub(crate) fn detect_quorum_loss(&self, now: MonoTime) -> Option<Reason> {
        for voters in [&self.conf.conf, &self.conf.old_conf] {
            let alive_count = voters.peers().iter().filter(|peer| self.is_alive(peer, now)).count();
            let total = voters.peers().len();
            if total > 0 && alive_count < voters.quorum() {
                return Some(Reason::QuorumLost { dead: total - alive_count, total });
            }
        }
        None
    }

    /// Returns whether `peer` counts toward the quorum check: it is this node, or it responded
    /// within the leader lease and is not awaiting readmission after a data loss.
    pub(crate) fn is_alive(&self, peer: &PeerId, now: MonoTime) -> bool {
        if peer == self.me() {
            return true;
        }
        let Some(leadership) = &self.leadership else { return false };
        leadership.replicators.get(peer).is_some_and(|replicator| {
            !replicator.is_awaiting_readmission()
                && replicator.contact.has_responded_within(self.timing().leader_lease, now)
        })
    }
}
