//! The leader's periodic check, which makes it step down if it has lost its quorum (Raft thesis
//! 6.2).
//!
//! The transition itself, `step_down`, is in the module `role`. A leader also steps down if its
//! disk stalls ([`health`](crate::health)), and [hands over](crate::handover) for lesser problems.

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

use crate::effect::Step;
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Runs the leader's periodic checks, every half election timeout.
    ///
    /// Steps down if two checks in a row find that no quorum responded within the leader lease.
    /// Otherwise a leader in a minority would keep its clients waiting, although the majority may
    /// have elected another one.
    ///
    /// Corresponds to SOFAJRaft's `handleStepDownTimeout`, which only checks the quorum.
    pub(crate) fn on_step_down_tick(&mut self, step: &mut Step) {
        if self.leadership.is_none() {
            return;
        }
        let reason = self.detect_stalled_disk(step).or_else(|| self.confirm_quorum_loss(step.now));
        if let Some(reason) = reason {
            self.step_down(self.term, reason, step);
            assert_eq!(self.role, Role::Follower, "a leader that fails a check must step down");
            return;
        }

        self.review_fitness(step.now);
        self.hand_over_if_due(step);
        self.update_incarnations(step);
        self.resume_lease_requests_and_warn_if_no_lease(step);
    }

    /// Returns the reason to step down if the previous check found no quorum either.
    ///
    /// One check is not enough. The responses may be on their way over a long link, or may wait in
    /// this node's own queue because its process was short of CPU time.
    fn confirm_quorum_loss(&mut self, now: MonoTime) -> Option<Reason> {
        let loss = self.detect_quorum_loss(now);
        let leadership = self.leadership.required_mut();
        let is_repeated = std::mem::replace(&mut leadership.lacked_quorum, loss.is_some());
        loss.filter(|_| is_repeated)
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

    /// Records new [incarnations](crate::recovery) in the configuration, and readmits a voter that
    /// has caught up after it lost its data.
    fn update_incarnations(&mut self, step: &mut Step) {
        self.append_conf_if_incarnations_changed(step);
        self.readmit_voter(step);
    }
}
