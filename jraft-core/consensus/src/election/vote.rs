//! The voter's side of an election: handles pre-votes, RequestVote and TimeoutNow.
//!
//! See Raft thesis 3.4, 3.6.1, 3.10 and 9.6. Each handler names its counterpart in SOFAJRaft's
//! `NodeImpl`.

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    RaftResponse, RequestVoteRequest, RequestVoteResponse, TimeoutNowRequest, TimeoutNowResponse,
    VoteRejection,
};
use jraft_spi::{LogId, PeerId, Term};

use crate::diagnosis::trace::ElectionEvent;
use crate::effect::{ReplyTo, Step};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::deferred::Deferred;

impl NodeState {
    /// Handles a RequestVote, which may be a pre-vote. `request.server` is the candidate.
    ///
    /// Corresponds to SOFAJRaft's `handlePreVoteRequest` and `handleRequestVoteRequest`.
    pub(crate) fn on_request_vote(
        &mut self,
        request: &RequestVoteRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        if let Err(reason) = self.check_candidate(request, step) {
            step.reject(reply, reason);
            return;
        }

        if request.pre_vote {
            self.decide_pre_vote(request, reply, step);
        } else {
            self.decide_vote(request, reply, step);
        }
    }

    /// Grants or rejects a vote. The steps are those of the Raft paper:
    ///
    /// 1. Reject a request of an earlier term, and adopt a later term.
    /// 2. Reject a candidate whose log is less up to date than this node's. The comparison uses the
    ///    in-memory log, so it does not wait for the disk.
    /// 3. Grant the vote, unless this node has already voted in the term.
    fn decide_vote(&mut self, request: &RequestVoteRequest, reply: ReplyTo, step: &mut Step) {
        if request.term < self.term {
            self.reject_vote(request, VoteRejection::AlreadyVoted, reply, step);
            return;
        }
        // A node that granted a leader a read lease must not vote until that lease expires.
        if self.read.lease.is_active(step.now) {
            self.reject_vote(request, VoteRejection::LeaseActive, reply, step);
            return;
        }
        if request.term > self.term {
            let reason = Reason::HigherTermVote(request.server.clone());
            self.step_down(request.term, reason, step);
            self.reject_obsolete_vote(step);
        }

        if let Some(rejection) = self.check_candidate_log(request, step.now) {
            self.reject_vote(request, rejection, reply, step);
            return;
        }
        // Unlike in the Raft paper, a vote is not repeated for the same address, because the second
        // request may be from another incarnation. If it is not, that costs at most one election.
        if self.voted_for.is_some() {
            self.reject_vote(request, VoteRejection::AlreadyVoted, reply, step);
            return;
        }
        self.grant_vote(request, reply, step);
    }

    /// Votes for the candidate, and responds once that vote is persisted.
    fn grant_vote(&mut self, request: &RequestVoteRequest, reply: ReplyTo, step: &mut Step) {
        assert_eq!(request.term, self.term, "a vote must be for the current term");
        let is_up_to_date = request.last_log >= self.log.last();
        assert!(is_up_to_date, "a node must not vote for a log that is older than its own");

        let candidate = request.server.clone();
        // Stepping down within the same term ends any campaign of this node.
        self.step_down(self.term, Reason::VotedFor(candidate.clone()), step);
        self.set_term_and_vote(self.term, Some(candidate.clone()));
        assert_eq!(self.role, Role::Follower, "a node that votes for another must be a follower");
        self.election.pre_vote_grant.grant(&candidate, step.now);
        // An election has begun, even if the term has not changed.
        self.election.early_campaign_term = None;
        step.record(LogEvent::VoteGranted { candidate: candidate.clone(), term: self.term });

        let grant = Deferred::Vote { term: self.term, candidate, reply };
        self.defer_until_persisted(self.persist.writes.meta_write_id(), grant, step);
    }

    /// Responds to a RequestVote after the vote has been persisted. Rejects it instead if the term
    /// has changed or the node has become inactive in the meantime.
    pub(crate) fn respond_to_persisted_vote(
        &mut self,
        term: Term,
        candidate: &PeerId,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        let granted = self.role.is_active()
            && self.term == term
            && self.voted_for.as_ref() == Some(candidate);
        if granted && self.leader.is_none() {
            // The candidate can win only from now on, so its time begins here.
            self.election.restart_timeout(step.now);
            self.election.pre_vote_grant.grant(candidate, step.now);
        }
        self.respond_to_vote(reply, (!granted).then_some(VoteRejection::AlreadyVoted), step);
    }

    /// Returns whether this node's term or vote may not be durable yet. The election of that term
    /// can then still succeed. A new one would void it, and would have to wait for the same disk.
    pub(super) fn is_persisting_term_or_vote(&self) -> bool {
        let writes = &self.persist.writes;
        !writes.is_durable(writes.meta_write_id())
    }

    /// Returns the reason to reject the candidate because of its log, or `None` if that log is at
    /// least as up to date as the local one. `NewerLog` means that the local log is newer.
    fn check_candidate_log(
        &self,
        request: &RequestVoteRequest,
        now: MonoTime,
    ) -> Option<VoteRejection> {
        if self.data_loss_prevents_vote(request) {
            return Some(VoteRejection::DataLoss);
        }
        if request.last_log < self.log.last() {
            return Some(VoteRejection::NewerLog);
        }
        self.is_unsafe_bootstrap(request, now).then_some(VoteRejection::BootstrapDenied)
    }

    /// Grants or rejects a pre-vote. Neither changes the term or the vote, so the response does not
    /// wait for the disk.
    fn decide_pre_vote(&mut self, request: &RequestVoteRequest, reply: ReplyTo, step: &mut Step) {
        let Some(rejection) = self.check_pre_vote(request, step.now) else {
            self.grant_pre_vote(request, step);
            self.respond_to_vote(reply, /* rejection */ None, step);
            return;
        };
        if rejection == VoteRejection::NewerLog {
            // This node cannot vote for the candidate. Deferring its own campaign to members with a
            // higher election priority may then be futile, because they may be unable to win.
            self.election.priority.stop_deferring_to_higher_priorities();
        }
        self.reject_vote(request, rejection, reply, step);
    }

    /// Returns the reason to reject a pre-vote, or `None` to grant it.
    ///
    /// A candidate that is not in this node's configuration is rejected, unless its log is more up
    /// to date than this node's. In that case, this node's configuration may be stale.
    fn check_pre_vote(&self, request: &RequestVoteRequest, now: MonoTime) -> Option<VoteRejection> {
        if !self.conf.contains(&request.server) && request.last_log <= self.log.last() {
            return Some(VoteRejection::NotMember);
        }
        if self.role.is_leader_like() || (self.leader.is_some() && self.is_leader_alive(now)) {
            return Some(VoteRejection::HasLeader);
        }
        // A node that granted a leader a read lease must not vote until that lease expires.
        if self.read.lease.is_active(now) {
            return Some(VoteRejection::LeaseActive);
        }
        if request.term < self.term {
            // `AlreadyVoted` is also the reason for a stale term.
            return Some(VoteRejection::AlreadyVoted);
        }
        if let Some(rejection) = self.check_candidate_log(request, now) {
            return Some(rejection);
        }
        if self.prefers_other_candidate(request, now) || self.waits_for_slow_votes(now) {
            return Some(VoteRejection::AlreadyVoted);
        }
        self.is_persisting_term_or_vote().then_some(VoteRejection::PersistingVote)
    }

    /// Grants a pre-vote, and abandons this node's own round unless it takes precedence. If the
    /// requests of two nodes cross, one of the two must go on.
    fn grant_pre_vote(&mut self, request: &RequestVoteRequest, step: &mut Step) {
        let candidate = request.server.clone();
        self.election.pre_vote_grant.grant(&candidate, step.now);
        if !self.takes_precedence_over(request) {
            self.election.pre_vote = None;
        }
        self.trace_election(ElectionEvent::GrantedPreVote { candidate, term: request.term }, step);
    }

    /// Returns whether this node recently granted a pre-vote to a candidate other than the
    /// requester.
    ///
    /// A campaigning node grants a pre-vote to itself. That grant counts only if this node takes
    /// precedence over the requester.
    fn prefers_other_candidate(&self, request: &RequestVoteRequest, now: MonoTime) -> bool {
        let candidate = &request.server;
        let Some(granted_to) = self.election.pre_vote_grant.candidate(now) else { return false };
        granted_to != candidate && (granted_to != self.me() || self.takes_precedence_over(request))
    }

    /// Returns whether this node should campaign rather than the requester: either it has already
    /// won its pre-vote round, or the logs are equal and it has the smaller address.
    fn takes_precedence_over(&self, request: &RequestVoteRequest) -> bool {
        self.role == Role::Candidate
            || (request.last_log == self.log.last() && *self.me() < request.server)
    }

    /// Handles a leadership transfer to this node: campaigns immediately, without a pre-vote.
    ///
    /// Corresponds to SOFAJRaft's `handleTimeoutNowRequest`.
    pub(crate) fn on_timeout_now(
        &mut self,
        request: &TimeoutNowRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        if let Err(reason) = self.check_sender(&request.server, request.history_id, step) {
            step.reject(reply, reason);
            return;
        }
        if request.term > self.term {
            let reason = Reason::HigherTermRequest(request.server.clone());
            self.step_down(request.term, reason, step);
            reject_timeout_now(reply, self.term, step);
            return;
        }

        // A node with an empty log must not campaign here, because winning would bootstrap a new
        // group. Such a node could win as follows: a SOFAJRaft member votes for it, the node loses
        // its data, and the node campaigns in the same term again. That member then repeats its
        // vote without checking the log.
        let is_eligible = self.role == Role::Follower
            && self.has_log()
            && !self.health.fsm.is_stuck()
            && self.can_campaign(step.now);
        if request.term < self.term || !is_eligible {
            reject_timeout_now(reply, self.term, step);
            return;
        }

        let response = TimeoutNowResponse { term: self.term.next(), success: true };
        step.reply(reply, RaftResponse::TimeoutNow(response));
        step.record(LogEvent::TimeoutNowReceived {
            leader: request.server.clone(),
            cause: request.cause,
        });
        let timeout = self.timing().election_timeout;
        self.handover.backoff.on_timeout_now(timeout, step.now);
        self.elect_self(Reason::TimeoutNow, step);
        assert_eq!(self.role, Role::Candidate, "a node that accepts TimeoutNow must campaign");
    }

    fn reject_vote(
        &self,
        request: &RequestVoteRequest,
        reason: VoteRejection,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        let candidate = request.server.clone();
        step.record(LogEvent::VoteRejected { candidate, term: request.term, reason });
        self.respond_to_vote(reply, Some(reason), step);
    }

    fn respond_to_vote(&self, reply: ReplyTo, rejection: Option<VoteRejection>, step: &mut Step) {
        let term = self.term;
        let incarnation = self.data.incarnation;
        let granted = rejection.is_none();
        let report = self.member_report(step);
        let response = RequestVoteResponse { term, granted, incarnation, rejection, report };
        step.reply(reply, RaftResponse::RequestVote(response));
    }

    /// Fails if this node must not consider the candidate, whatever its term: the node is inactive,
    /// or the candidate belongs to another history or has another initial configuration.
    fn check_candidate(
        &mut self,
        request: &RequestVoteRequest,
        step: &mut Step,
    ) -> Result<(), Reason> {
        // Only voters are asked for their votes.
        self.detect_second_group(&request.server, request.history_id, step);
        self.check_sender(&request.server, request.history_id, step)?;
        if request.last_log != LogId::NONE {
            self.election.candidate_with_log = Some((request.server.clone(), step.now));
        }
        self.check_initial_conf(request)
    }

    /// Fails if this node and the candidate would both bootstrap or both restore the group, but
    /// with different members. The first leader would otherwise impose its list on all others.
    fn check_initial_conf(&self, request: &RequestVoteRequest) -> Result<(), Reason> {
        let Some(own_conf) = self.bootstrap_conf() else { return Ok(()) };
        let Some(candidate_conf) = &request.initial_conf else { return Ok(()) };
        // If only one of the two has data, the comparison of the logs decides.
        let candidate_has_log = request.last_log != LogId::NONE;
        if own_conf.has_same_members(candidate_conf) || self.has_log() != candidate_has_log {
            return Ok(());
        }
        Err(Reason::InitialConfMismatch(Box::new([own_conf.clone(), candidate_conf.clone()])))
    }

    /// Returns whether this node has lost entries that the candidate may lack too, so that a
    /// comparison of the two logs would prove nothing.
    ///
    /// Such a node votes only if the candidate's log has its readmission, or in an election that
    /// needs all votes, in which the other voters compare their logs too. It never votes for a
    /// bootstrap, because it knows that the group exists.
    fn data_loss_prevents_vote(&self, request: &RequestVoteRequest) -> bool {
        let is_bootstrap = request.last_log == LogId::NONE;
        let has_readmission = request.voter_incarnation == Some(self.data.incarnation);
        let may_lack_lost_entries = self.is_barred_from_voting() && !has_readmission;
        may_lack_lost_entries && (is_bootstrap || !request.needs_all_votes)
    }

    /// Returns whether electing the candidate could start a new group in place of an existing one.
    ///
    /// Electing a candidate with an empty log bootstraps a new group. Such a candidate is rejected
    /// unless it sets `needs_all_votes`, a promise to become leader only by a unanimous vote. A
    /// voter with data would reject that candidate, so a unanimous vote proves that the new group
    /// discards no data.
    fn is_unsafe_bootstrap(&self, request: &RequestVoteRequest, now: MonoTime) -> bool {
        let is_bootstrap = request.last_log == LogId::NONE;
        let group_exists = self.recent_candidate_with_log(now).is_some();
        is_bootstrap && (!request.needs_all_votes || group_exists)
    }
}

fn reject_timeout_now(reply: ReplyTo, term: Term, step: &mut Step) {
    let response = TimeoutNowResponse { term, success: false };
    step.reply(reply, RaftResponse::TimeoutNow(response));
}
