//! Entering and leaving the leader role.

use std::sync::Arc;

use jraft_spi::env::MonoTime;

use super::Candidacy;
use super::latency::VoteLatency;
use crate::effect::{Effect, FsmNotice, Step, TimerAction, TimerKind};
use crate::leadership::{LeaderOnly, Leadership};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Becomes the leader after winning an election.
    ///
    /// Creates the leader's state, with the progress of each peer, and starts the heartbeats. Also
    /// appends the configuration as the first entry of the term. Entries of earlier terms can only
    /// be committed through an entry of the current term (Raft thesis 3.6.2).
    ///
    /// Corresponds to SOFAJRaft's `becomeLeader`.
    pub(super) fn become_leader(&mut self, step: &mut Step) {
        assert_eq!(self.role, Role::Candidate, "only a candidate can become leader");
        let candidacy = self.election.candidacy.take().expect("a candidate must have a candidacy");
        assert!(candidacy.ballot.is_granted(), "a leader must have the votes of a quorum");
        let is_own_vote_durable = self.persist.writes.is_durable(candidacy.own_vote_write_id);
        assert!(is_own_vote_durable, "a leader must have persisted its term and its vote");
        assert!(!self.awaits_database(), "a leader must have its database");
        assert!(self.data.divergence.is_none(), "a node whose log has diverged must not lead");

        step.update_timer(TimerKind::Vote, TimerAction::Stop);
        self.leader = Some(self.me().clone());
        self.record_led_term();
        // Discard what is known about the period without a leader.
        self.no_leader.on_new_leader();
        self.election.vote_latency = VoteLatency::default();
        self.change_role(Role::Leader, self.term, Reason::Elected, step);

        let last = self.log.last().index;
        let setup = Arc::clone(&self.setup);
        let leadership = Leadership::new(setup, self.term, &self.conf, last, step.now);
        self.leadership = Some(Box::new(leadership));
        self.lead_history(step.now);
        self.generate_term_id(step.now);
        self.adopt_voter_reports(candidacy, step.now);

        self.append_conf(self.conf.conf.clone(), self.conf.old_conf.clone(), step);
        step.update_timer(TimerKind::StepDown, TimerAction::Restart);
        step.update_timer(TimerKind::Heartbeat, TimerAction::Restart);
    }

    /// Drops the leader's state, and completes or fails everything that depends on it. The caller,
    /// `step_down`, then changes the role.
    pub(crate) fn end_leadership(&mut self, reason: &Reason, step: &mut Step) {
        assert!(self.leadership.is_some(), "only a leader can end its leadership");
        for timer in [TimerKind::StepDown, TimerKind::Heartbeat, TimerKind::CommitBroadcast] {
            step.update_timer(timer, TimerAction::Stop);
        }
        self.persist_new_entries(step);
        let is_successor_campaigning = self.is_successor_campaigning();
        self.reject_reads(reason, step);
        self.end_transfer(step);
        self.abandon_conf_change(step);
        if reason.sends_timeout_now() && !is_successor_campaigning {
            self.ask_successor_to_campaign(reason, step);
        }

        self.leadership = None;
        self.retain_shared_state();
        // Tasks that are still uncommitted become orphans: their outcome depends on the next
        // leader.
        step.push(Effect::OrphanPendingTasks {
            reason: Reason::SteppedDownBecause(Box::new(reason.clone())),
        });
        // In the `Transferring` role, the state machine was notified when the transfer began.
        if self.role == Role::Leader {
            step.notify_fsm(FsmNotice::LeaderStop(reason.clone()));
        }
    }

    /// Takes over what the voters sent with their votes: their incarnations, the versions that they
    /// support, and their estimates of the group time.
    fn adopt_voter_reports(&mut self, candidacy: Candidacy, now: MonoTime) {
        let mut reports = self.initial_peer_reports();
        reports.merge(candidacy.reports);
        let leadership = self.leadership.required_mut();
        leadership.reports = reports;
        leadership.incarnations = candidacy.incarnations;

        self.update_common_version();
        self.take_over_group_time(now);
    }

    /// Sends TimeoutNow to the best successor, if there is one, so that the group need not wait for
    /// an election timeout.
    fn ask_successor_to_campaign(&mut self, reason: &Reason, step: &mut Step) {
        let successor = match reason {
            Reason::HandingOver(successor, _) => Some(successor),
            _ => self.best_successor(step.now).map(|successor| &successor.peer),
        };
        let Some(successor) = successor.cloned() else { return };
        self.leadership.required_mut().release_lease(&self.log, step);
        self.send_timeout_now(successor, reason.cause(), step);
    }
}
