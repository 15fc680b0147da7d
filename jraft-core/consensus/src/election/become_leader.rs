//! Entering and leaving the leader role.

use std::sync::Arc;

use super::no_leader::NoLeader;
use crate::effect::{Effect, FsmNotice, Step, TimerAction, TimerKind};
use crate::leadership::Leadership;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Becomes the leader after winning an election.
    ///
    /// Appends the configuration as the first entry of the term. Entries of earlier terms can only
    /// be committed through an entry of the current term (Raft thesis 3.6.2).
    ///
    /// Corresponds to SOFAJRaft's `becomeLeader`.
    pub(super) fn become_leader(&mut self, step: &mut Step) {
        assert_eq!(self.role, Role::Candidate, "only a candidate can become leader");
        step.update_timer(TimerKind::Vote, TimerAction::Stop);
        let candidacy = self.election.candidacy.take().expect("a candidate must have a candidacy");
        self.leader = Some(self.me().clone());
        // Discard the diagnostics about the period without a leader.
        self.election.no_leader = NoLeader::default();
        self.change_role(Role::Leader, self.term, Reason::Elected, step);

        let last = self.log.last().index;
        let conf = Arc::clone(&self.conf);
        let setup = Arc::clone(&self.setup);
        let mut leadership = Leadership::new(setup, self.term, &self.conf, last, step.now);
        // Keep what the voters sent with their votes: their incarnations, and their reports of
        // supported versions and clocks.
        leadership.incarnations = candidacy.incarnations;
        leadership.reports = self.initial_peer_reports();
        leadership.reports.merge(candidacy.reports);
        leadership.outbound.history_id = self.history_id_for_leader(step.now);
        self.data.leader_history_id = leadership.outbound.history_id;
        self.leadership = Some(Box::new(leadership));

        self.update_common_version();
        self.take_over_group_time(step.now);
        self.append_conf(conf.conf.clone(), conf.old_conf.clone(), step);
        step.update_timer(TimerKind::StepDown, TimerAction::Restart);
        step.update_timer(TimerKind::Heartbeat, TimerAction::Restart);
    }

    /// Drops the leader's state, and completes or fails everything that depends on it. The caller,
    /// `step_down`, then changes the role.
    pub(crate) fn end_leadership(&mut self, reason: &Reason, step: &mut Step) {
        for timer in [TimerKind::StepDown, TimerKind::Heartbeat, TimerKind::CommitBroadcast] {
            step.update_timer(timer, TimerAction::Stop);
        }
        self.persist_new_entries(step);
        let is_successor_campaigning = self.is_successor_campaigning();
        self.reject_reads(reason, step);
        self.end_transfer(step);
        self.abandon_conf_change(step);

        // In some cases, such as a shutdown, the leader sends TimeoutNow to a follower so that
        // the group need not wait for an election timeout.
        if reason.sends_timeout_now()
            && !is_successor_campaigning
            && let Some(successor) =
                self.best_successor(step.now).map(|successor| successor.peer.clone())
        {
            if let Some(leadership) = &mut self.leadership {
                leadership.release_lease(&self.log, step);
            }
            self.send_timeout_now(successor, reason.cause(), step);
        }

        self.leadership = None;
        // Keep the common version that this leader computed until the next leader announces one.
        self.retain_common_version();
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
}
