//! Role transitions: startup, following, step down, failure and shutdown.
//!
//! A node starts as a follower, and `step_down` makes it one again: when it sees a higher term,
//! when its campaign times out, or when it can no longer lead. The transitions to candidate and to
//! leader are in [`election`](crate::election). A node that has failed or begun to shut down never
//! becomes active again.
//!
//! Corresponds to `NodeImpl#init`, `stepDown`, `onError` and `shutdown` in SOFAJRaft.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::{LogId, PeerId, Status, Term};

use super::effect::{Effect, FsmNotice, Step, TimerAction, TimerKind};
use super::health::PeerHealthSummary;
use super::log_event::LogEvent;
use super::node_state::NodeState;
use super::reason::Reason;
use crate::node_status::Role;

impl NodeState {
    /// Sets the role, and logs the transition. `term` is the term in which the node has the new
    /// role. It is only logged: `set_term_and_vote` changes the term itself.
    pub(super) fn change_role(&mut self, role: Role, term: Term, reason: Reason, step: &mut Step) {
        self.change_role_with_peer_health(role, term, reason, None, step);
    }

    fn change_role_with_peer_health(
        &mut self,
        role: Role,
        term: Term,
        reason: Reason,
        peer_health: Option<Box<PeerHealthSummary>>,
        step: &mut Step,
    ) {
        let from = (self.role, self.term);
        let to = (role, term);
        self.role = role;
        if from != to {
            step.record(LogEvent::Role { from, to, reason, peer_health });
        }
    }

    /// Starts the node as a follower.
    pub(super) fn on_start(&mut self, step: &mut Step) {
        if self.role != Role::Uninitialized {
            return;
        }
        self.change_role(Role::Follower, self.term, Reason::Started, step);
        self.election.restart_timeout(step.now);
        self.finish_interrupted_install(step);
        // No snapshot can be saved until the replay has reached the database. If that had to wait
        // for a quorum, a leader whose followers all need a snapshot could never commit.
        if let Some(checkpoints) = &self.snapshots.checkpoints {
            self.commit_as_follower(checkpoints.committed_at_start, step);
        }

        self.halt_if_state_diverged(step);

        // Stay inactive if, before the restart, a leader sent an entry that conflicts with one that
        // this node had committed.
        if self.report_if_log_diverged(step) {
            return;
        }
        self.report_if_database_lost(step);
        self.start_joining(step.now);

        // A node without a configuration needs the timer too: it can become a voter in this term.
        self.restart_election_timer(step);
        if self.conf.conf.is_empty() {
            step.record(LogEvent::AwaitingMembership);
            return;
        }
        self.warn_about_unexpected_conf(step);
        self.campaign_without_timeout(step);
    }

    /// Starts the first election after a start, in the cases in which a leader is unlikely to call.
    pub(super) fn campaign_without_timeout(&mut self, step: &mut Step) {
        if let Some(listen_time) = self.listen_for_leader(step.now) {
            self.election.allow_early_campaign(self.term);
            step.push(Effect::CampaignEarly { rank: 0, after: listen_time });
        } else if self.is_only_voter() {
            self.elect_self(Reason::SingleVoter, step);
        } else if !self.has_log() && !self.election.priority.has_mixed_priorities() {
            // Campaign early, so that a new group elects a leader as soon as its last member is
            // up, without waiting for an election timeout. If the group already has a leader, the
            // other members reject the pre-vote. If the members have different election priorities,
            // the node waits for the timeout instead, because the preferred member may start last.
            self.election.allow_early_campaign(self.term);
            step.push(Effect::CampaignEarly { rank: 0, after: Duration::ZERO });
        }
    }

    /// Logs a warning if the recovered configuration suggests a mistake of the operator.
    fn warn_about_unexpected_conf(&self, step: &mut Step) {
        let conf = &self.conf;
        let initial_conf = &self.membership.initial_conf;
        if conf.id != LogId::NONE
            && !initial_conf.is_empty()
            && !conf.conf.has_same_members(initial_conf)
        {
            step.record(LogEvent::InitialConfIgnored(Arc::clone(conf), initial_conf.clone()));
        }
        // The configuration may record this node's data directory under another member's ID, for
        // example because two directories were swapped. A node with seeds resolves that itself.
        if let Some(owner) = self.directory_owner(self.me(), self.data.incarnation)
            && self.setup.seeds.is_none()
        {
            step.record(LogEvent::ForeignDirectory(owner));
        }
    }

    /// Becomes a follower in `term`. Does nothing unless the role is active, that is, the node has
    /// started and has neither failed nor begun to shut down.
    ///
    /// Corresponds to SOFAJRaft's `stepDown`.
    pub(super) fn step_down(&mut self, term: Term, reason: Reason, step: &mut Step) {
        if !self.role.is_active() {
            return;
        }
        if self.role == Role::Candidate {
            step.update_timer(TimerKind::Vote, TimerAction::Stop);
        }

        // A vote request delays a follower's campaign only if it is granted (Raft thesis 3.4).
        // Otherwise a candidate with an outdated log could prevent all elections by retrying.
        let keeps_election_timer =
            self.role == Role::Follower && matches!(reason, Reason::HigherTermVote(_));

        let last = self.log.last().index;
        let peer_health = self
            .leadership
            .as_ref()
            .map(|leadership| Box::new(leadership.peer_health(last, step.now)));
        if self.role.is_leader_like() {
            self.end_leadership(&reason, step);
        }
        self.forget_leader(&reason, step);
        self.election.end_campaign();

        self.change_role_with_peer_health(
            Role::Follower,
            term.max(self.term),
            reason,
            peer_health,
            step,
        );
        if term > self.term {
            self.cancel_snapshot_fetch(step);
            self.set_term_and_vote(term, None);
        }
        if !keeps_election_timer {
            self.election.restart_timeout(step.now);
            self.restart_election_timer(step);
        }
    }

    /// Clears the known leader. Notifies the state machine if this node was following it.
    pub(super) fn forget_leader(&mut self, reason: &Reason, step: &mut Step) {
        self.reject_reads(reason, step);
        self.set_repair_offered(false, step.now);
        let Some(leader) = self.leader.take() else { return };
        if self.role.is_leader_like() {
            return;
        }

        self.election.reset_priority(&self.setup, &self.conf, Some(&leader));
        let term = self.term;
        let since_contact = step.now.since(self.election.last_leader_contact);
        step.record(LogEvent::StopFollowing {
            leader: leader.clone(),
            term,
            since_contact,
            reason: reason.clone(),
        });
        step.notify_fsm(FsmNotice::StopFollowing { leader, term, reason: reason.clone() });
    }

    /// Records `leader` as the leader of the current term, and notifies the state machine.
    pub(super) fn follow_leader(&mut self, leader: PeerId, step: &mut Step) {
        let term = self.term;
        let reason = Reason::NewLeader(leader.clone());
        step.record(LogEvent::StartFollowing { leader: leader.clone(), term });
        self.election.on_new_leader(&self.setup, &self.conf);
        self.no_leader.on_new_leader();
        self.handover.on_new_leader();
        self.membership.on_new_leader();
        self.leader = Some(leader.clone());
        step.notify_fsm(FsmNotice::StartFollowing { leader, term, reason });
    }

    /// Restarts the election timer, counting from `last_leader_contact`. Learners have no such
    /// timer.
    pub(super) fn restart_election_timer(&self, step: &mut Step) {
        if !self.conf.is_learner(self.me()) {
            let elapsed = step.now.since(self.election.last_leader_contact);
            step.update_timer(TimerKind::Election, TimerAction::RestartWithElapsed(elapsed));
        }
    }

    /// Handles a fatal error: the node stops participating until it is restarted. If the error
    /// precedes startup, the node never starts.
    pub(crate) fn on_error(&mut self, error: &Status, step: &mut Step) {
        if !self.role.is_active() && self.role != Role::Uninitialized {
            return;
        }
        step.record(LogEvent::NodeFailed(error.clone()));
        if self.role.is_active() {
            self.step_down(self.term, Reason::Failed(error.clone()), step);
            step.update_timer(TimerKind::Election, TimerAction::Stop);
            // Deferred messages are those that wait for a write to become durable, such as votes.
            self.cancel_deferred_messages(step);
            self.abandon_snapshot_job(step);
        }
        self.change_role(Role::Error, self.term, Reason::Failed(error.clone()), step);
        self.error = Some(error.clone());
        step.notify_fsm(FsmNotice::Error(error.clone()));
    }

    /// Stops the node after an invariant violation. Its state cannot be trusted, so the pending
    /// effects are abandoned and no more requests are sent to peers.
    pub fn on_invariant_violation(&mut self, description: &str, step: &mut Step) {
        let reason = Reason::InvariantViolated(description.to_owned());
        let from = (self.role, self.term);
        self.role = Role::Error;

        let mut readers = self.read.pending.take_responders();
        if let Some(mut leadership) = self.leadership.take() {
            readers.append(&mut leadership.take_responders());
        }
        self.leader = None;
        self.election.end_campaign();
        self.cancel_deferred_messages(step);
        self.abandon_snapshot_job(step);
        self.discard_unwritten_changes();

        let abandoned_effects = std::mem::take(&mut step.effects);
        step.push(Effect::DropUnexecutedEffects(abandoned_effects));
        step.push(Effect::RespondReads { responders: readers, result: Err(reason.clone()) });

        let status = reason.status();
        let to = (self.role, self.term);
        step.record(LogEvent::Role { from, to, reason: reason.clone(), peer_health: None });
        step.record(LogEvent::NodeFailed(status.clone()));

        for timer in TimerKind::ALL {
            step.update_timer(timer, TimerAction::Stop);
        }
        // The next leader decides whether the pending tasks commit.
        step.push(Effect::OrphanPendingTasks { reason });
        step.notify_fsm(FsmNotice::Error(status.clone()));
        self.error = Some(status);
    }

    /// Begins to shut down.
    pub(crate) fn on_shutdown(&mut self, step: &mut Step) {
        self.step_down(self.term, Reason::Shutdown, step);
        step.update_timer(TimerKind::Election, TimerAction::Stop);
        self.cancel_deferred_messages(step);
        self.abandon_snapshot_job(step);
        // Roles are ordered, and the last two are `ShuttingDown` and `Shutdown`.
        if self.role < Role::ShuttingDown {
            self.change_role(Role::ShuttingDown, self.term, Reason::Shutdown, step);
        }
    }

    /// Completes the shutdown, once all resources are closed.
    pub fn on_closed(&mut self) {
        self.role = Role::Shutdown;
    }
}
