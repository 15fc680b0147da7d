//! Decides when a leader must step down: on quorum loss (Raft thesis 6.2), on a stalled disk, or if
//! the state machine has halted after an error or is stuck in a call.
//!
//! The transition itself, `step_down`, is in the module `role`.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Cause, PeerId};

use crate::effect::Step;
use crate::health::MIGRATION_METHOD;
use crate::health::halt::Halt;
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Halted;
use crate::reason::Reason;

/// The number of election timeouts after which a leader with a stalled disk steps down even if the
/// group is not committing entries.
const MAX_STALLED_TIMEOUTS: u32 = 5;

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

    /// Handles a state machine call that has run for `elapsed`. Returns whether to log a warning. A
    /// warning is due when the call exceeds a threshold, and again whenever its duration doubles.
    ///
    /// A leader starts a leadership transfer at the second warning about the same call. If the
    /// target's state machine is stuck on the same entry, the target has detected its own stall by
    /// then, and rejects the transfer. In that case this node remains the leader, and retries at
    /// the next warning.
    ///
    /// A migration causes no transfer. The next leader would start it again, so a long one would
    /// never commit.
    pub(crate) fn on_long_state_machine_call(
        &mut self,
        method: &str,
        elapsed: Duration,
        step: &mut Step,
    ) -> bool {
        let Some(warning_number) = self.health.fsm.observe(elapsed) else { return false };
        if warning_number > 1 && method != MIGRATION_METHOD {
            self.transfer_to_best_successor(Cause::StateMachineFailed, step);
        }
        true
    }

    /// Starts a leadership transfer, if this node is the leader and another member can lead.
    pub(crate) fn transfer_to_best_successor(&mut self, cause: Cause, step: &mut Step) {
        if let Ok(successor) = self.resolve_transfer_target(/* target */ None, step.now) {
            self.start_own_transfer(successor, cause, step);
        }
    }

    /// Records that the state machine has halted. Only a restart clears this.
    pub(crate) fn on_halted(&mut self, halted: Halted, step: &mut Step) {
        step.record(LogEvent::Halted(halted.clone()));
        self.health.halt = Some(Halt::new(halted, step.now));
        self.transfer_if_halted(step);
    }

    /// Starts a leadership transfer if the state machine has halted and the next attempt is due. A
    /// halted leader cannot apply commands, so it remains leader only if no other member can lead.
    fn transfer_if_halted(&mut self, step: &mut Step) {
        if let Some(halt) = &mut self.health.halt
            && halt.begin_attempt_if_due(step.now)
        {
            self.attempt_transfer_after_halt(step);
        }
    }

    /// Makes one attempt to transfer leadership away from this halted leader.
    fn attempt_transfer_after_halt(&mut self, step: &mut Step) {
        let Ok(successor) = self.resolve_transfer_target(/* target */ None, step.now) else {
            return;
        };
        let Some(halt) = &mut self.health.halt else { return };
        halt.record_attempt(step.now, self.setup.timing.election_timeout);
        self.start_own_transfer(successor, Cause::StateMachineFailed, step);
    }

    /// Tries the next successor after `peer` rejected a transfer from this halted leader. The
    /// peer's state machine has most likely halted too.
    pub(super) fn try_next_successor_if_halted(&mut self, peer: PeerId, step: &mut Step) {
        if let Some(halt) = &mut self.health.halt {
            halt.record_rejection(peer);
            self.attempt_transfer_after_halt(step);
        }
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

    /// Returns whether the leader must step down because its disk is stalled.
    ///
    /// The disk must have completed no write for an election timeout while a follower was ahead of
    /// it or waited for it, and one of these must hold:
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
        if stalled_for < timeout {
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

    /// Steps down, and blocks campaigns until the disk completes a write.
    fn step_down_for_disk(&mut self, step: &mut Step) {
        let stalled_for = self.health.disk.stall_duration(step.now);
        let full = self.disk_full_status().cloned();
        self.health.disk.mark_stalled();
        self.step_down(self.term, Reason::DiskStalled { stalled_for, full }, step);
    }
}
