//! The candidate's side of an election: timeouts, pre-vote, campaign and vote responses.
//!
//! See Raft thesis 3.4 and 9.6. The handlers are in the order in which an election runs them, and
//! each names its counterpart in SOFAJRaft's `NodeImpl`.
//!
//! The handlers report each election timeout and vote result to the
//! [`diagnosis`](crate::diagnosis), which explains why the group has no leader.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, RequestVoteRequest, RequestVoteResponse, VoteRejection};
use jraft_spi::rpc::RpcError;
use jraft_spi::{ConfigurationEntry, LogId, PeerId, Term};

use super::latency::VoteLatency;
use super::{Candidacy, PreVoteRound};
use crate::diagnosis::no_leader::{CampaignBlocker, VoteResult};
use crate::diagnosis::trace::ElectionEvent;
use crate::effect::{Effect, RequestKind, SentRequest, Step, TimerAction, TimerKind};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::deferred::Deferred;

impl NodeState {
    /// Starts a pre-vote if this follower has had no leader contact for an election timeout.
    ///
    /// Corresponds to SOFAJRaft's `handleElectionTimeout`.
    pub(crate) fn on_election_timeout(&mut self, step: &mut Step) {
        if self.role != Role::Follower {
            return;
        }
        if self.is_leader_alive(step.now) {
            self.restart_election_timer(step);
            return;
        }

        let since_contact = step.now.since(self.election.last_leader_contact);
        self.trace_election(ElectionEvent::ElectionTimeout { since_contact }, step);
        if let Some(leader) = self.leader.clone() {
            self.forget_leader(&Reason::LeaderLost(leader), step);
        }
        // A node that waits to be added knows no group whose lack of a leader it could diagnose.
        if self.conf.conf.is_empty() {
            return;
        }

        self.count_timeout_without_leader(step);
        // Each election timeout is one round, and some rounds are reserved for members with a
        // higher election priority.
        if self.election.priority.may_campaign_and_advance_round() {
            self.start_pre_vote(step);
        }
    }

    /// Starts a pre-vote, which tests whether an election could be won without changing any term.
    ///
    /// Corresponds to SOFAJRaft's `preVote`.
    pub(super) fn start_pre_vote(&mut self, step: &mut Step) {
        assert_eq!(self.role, Role::Follower, "only a follower can start a pre-vote");
        assert!(self.leader.is_none(), "a node that follows a leader must not start a pre-vote");
        if !self.can_campaign(step.now) {
            return;
        }

        let since = self.election.pre_vote.as_ref().map_or(step.now, |round| round.since);
        let mut ballot = self.new_election_ballot();
        let has_won = ballot.grant(self.me());
        let term = self.term.next();
        self.trace_election(
            ElectionEvent::RequestingPreVotes { term, ballot: ballot.clone() },
            step,
        );
        self.election.pre_vote = Some(PreVoteRound { ballot, since });
        // The node grants its pre-vote to itself, and rejects other candidates' pre-vote requests
        // until that grant expires.
        self.election.pre_vote_grant.grant(self.setup.me(), step.now);

        if has_won {
            self.elect_self(Reason::SingleVoter, step);
            return;
        }
        self.send_vote_requests(term, self.log.last(), RequestKind::PreVote, step);
    }

    /// Counts a pre-vote, and campaigns once a quorum has granted it.
    ///
    /// Corresponds to SOFAJRaft's `handlePreVoteResponse`.
    pub(crate) fn on_pre_vote_response(
        &mut self,
        sent: &SentRequest,
        response: RequestVoteResponse,
        step: &mut Step,
    ) {
        if self.role != Role::Follower || sent.term != self.term {
            return;
        }
        if response.term > self.term {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }

        let result = self.pre_vote_result(&sent.peer, &response);
        let counts = matches!(result, VoteResult::Granted);
        self.no_leader.record(&sent.peer, result);

        let Some(pre_vote) = &mut self.election.pre_vote else { return };
        if sent.at < pre_vote.since {
            return;
        }
        let voter = sent.peer.clone();
        if !response.granted {
            // This node granted its pre-vote to itself, which makes it reject other candidates.
            // Withdraw that grant, so that it can support one of them.
            self.election.pre_vote_grant.withdraw();
            let reason = response.rejection;
            self.trace_election(ElectionEvent::PreVoteRejected { voter, reason }, step);
        } else if counts {
            let has_won = pre_vote.ballot.grant(&voter);
            let ballot = pre_vote.ballot.clone();
            self.trace_election(ElectionEvent::ReceivedPreVote { voter, ballot }, step);
            if has_won {
                self.elect_self(Reason::PreVoteWon, step);
            }
        }
    }

    /// Starts an election: increments the term, votes for itself and restarts the timeout.
    /// RequestVote is sent once the term and the vote are persisted.
    ///
    /// Corresponds to SOFAJRaft's `electSelf`.
    pub(crate) fn elect_self(&mut self, reason: Reason, step: &mut Step) {
        let is_follower_or_candidate = matches!(self.role, Role::Follower | Role::Candidate);
        assert!(is_follower_or_candidate, "only a follower or a candidate can start an election");
        if !self.can_campaign(step.now) {
            return;
        }
        if self.role == Role::Follower {
            step.update_timer(TimerKind::Election, TimerAction::Stop);
        }
        self.forget_leader(&Reason::Campaigning, step);
        self.election.pre_vote = None;

        let term = self.next_term(step);
        self.change_role(Role::Candidate, term, reason, step);
        self.set_term_and_vote(term, Some(self.me().clone()));
        self.election.pre_vote_grant.grant(self.setup.me(), step.now);
        step.update_timer(TimerKind::Vote, TimerAction::Restart);

        let own_vote_write_id = self.persist.writes.meta_write_id();
        let ballot = self.new_election_ballot();
        self.election.candidacy = Some(Candidacy::new(ballot, own_vote_write_id, step.now));
        assert!(self.is_own_vote_pending(), "an election must begin with the write of a vote");
        let request_votes = Deferred::RequestVotes { term, last_log: self.log.last() };
        self.defer_until_persisted(own_vote_write_id, request_votes, step);
    }

    /// Counts the candidate's own vote if it is durable.
    pub(crate) fn count_own_vote(&mut self, step: &mut Step) {
        if self.is_own_vote_pending() {
            return;
        }
        let setup = Arc::clone(&self.setup);
        let Some(candidacy) = &mut self.election.candidacy else { return };
        if candidacy.ballot.grant(setup.me()) {
            self.become_leader(step);
        }
    }

    /// Sends the deferred RequestVote messages, if this node is still a candidate in `term`.
    pub(crate) fn request_votes(&mut self, term: Term, last_log: LogId, step: &mut Step) {
        if self.role != Role::Candidate || self.term != term {
            return;
        }
        assert!(
            !self.is_own_vote_pending(),
            "a candidate must persist its vote before it campaigns"
        );

        self.start_waiting_for_votes(step.now);
        let ballot = self.candidacy().ballot.clone();
        self.trace_election(ElectionEvent::RequestingVotes { term, ballot }, step);
        self.send_vote_requests(term, last_log, RequestKind::Vote, step);
    }

    /// Counts a vote, and becomes the leader once a quorum has granted it.
    ///
    /// Corresponds to SOFAJRaft's `handleRequestVoteResponse`.
    pub(crate) fn on_vote_response(
        &mut self,
        sent: &SentRequest,
        response: RequestVoteResponse,
        step: &mut Step,
    ) {
        // A response that is too late for its election shows how long to wait in the next one.
        if self.leader.is_none() {
            self.election.vote_latency.record(sent.at, step.now);
        }
        if self.role != Role::Candidate || sent.term != self.term {
            return;
        }
        if response.term > self.term {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }

        let voter = sent.peer.clone();
        if !response.granted {
            self.record_vote_rejection(voter, response.rejection, step);
            return;
        }
        // A voter that has lost its data may have forgotten an earlier vote, or committed entries.
        if !self.conf.matches_incarnation(&voter, response.incarnation) {
            step.record(LogEvent::DataLoss(voter));
            return;
        }

        let candidacy = self.candidacy_mut();
        candidacy.record_voter_report(sent, &response, step.now);
        let has_won = candidacy.ballot.grant(&voter);
        let ballot = candidacy.ballot.clone();
        self.trace_election(ElectionEvent::ReceivedVote { voter, ballot }, step);
        if has_won {
            self.become_leader(step);
        }
    }

    /// Handles a failed vote or pre-vote request, which counts as a vote that was not granted. The
    /// cause is kept to explain why the group has no leader. `error` is `None` for a response of an
    /// unexpected type.
    pub(crate) fn on_vote_request_failed(&mut self, voter: &PeerId, error: Option<RpcError>) {
        self.no_leader.record(voter, VoteResult::failed(error));
    }

    /// Retries an election that reached no quorum in time.
    ///
    /// With `step_down_when_vote_timedout`, the candidate becomes a follower and starts again with
    /// a pre-vote. Without it, the candidate campaigns in the next term at once.
    ///
    /// A node that has priority 0, or that can no longer campaign, does not retry at once: it
    /// becomes a follower, whose election timeouts decide when it campaigns again.
    ///
    /// Corresponds to SOFAJRaft's `handleVoteTimeout`.
    pub(crate) fn on_vote_timeout(&mut self, step: &mut Step) {
        if self.role != Role::Candidate || self.is_own_vote_pending() {
            return;
        }
        if self.waits_for_slow_votes(step.now) {
            return;
        }
        self.election.vote_latency = VoteLatency::default();
        let ballot = self.candidacy().ballot.clone();
        self.trace_election(ElectionEvent::VoteTimeout { ballot }, step);

        let must_wait = self.election.priority.has_priority_zero() || !self.can_campaign(step.now);
        // Further terms would only disrupt the campaign of the voter with the newer log.
        let is_log_stale = self.candidacy().is_log_stale;
        if self.setup.options.raft.step_down_when_vote_timedout || must_wait || is_log_stale {
            self.step_down(self.term, Reason::VoteTimeout, step);
            if !must_wait {
                self.start_pre_vote(step);
            }
        } else {
            self.elect_self(Reason::ElectionRetry, step);
        }
    }

    /// Starts this candidate's wait for the other votes, now that its own is durable.
    fn start_waiting_for_votes(&mut self, now: MonoTime) {
        let voted_at = std::mem::replace(&mut self.candidacy_mut().waiting_since, now);
        self.election.vote_latency.record(voted_at, now);
        self.election.pre_vote_grant.grant(self.setup.me(), now);
    }

    /// Returns whether this node is a candidate that has waited for less time than votes are known
    /// to take. It then neither gives up its election, nor supports another. This also holds if all
    /// voters have rejected it, because the votes for its rival take just as long.
    pub(super) fn waits_for_slow_votes(&self, now: MonoTime) -> bool {
        let Some(candidacy) = &self.election.candidacy else { return false };
        now.since(candidacy.waiting_since) < self.election.vote_latency.min_wait(self.timing())
    }

    fn send_vote_requests(&self, term: Term, last_log: LogId, kind: RequestKind, step: &mut Step) {
        let pre_vote = kind == RequestKind::PreVote;
        let timing = self.timing();
        let timeout =
            if pre_vote { timing.round_trip_timeout } else { timing.vote_request_timeout };
        for peer in self.other_voters() {
            let request = RaftRequest::RequestVote(RequestVoteRequest {
                group: self.id().group.clone(),
                server: self.me().clone(),
                peer: peer.clone(),
                term,
                last_log,
                pre_vote,
                needs_all_votes: self.needs_all_votes(),
                initial_conf: self.bootstrap_conf().cloned(),
                voter_incarnation: self.conf.incarnation(&peer),
                history_id: self.history_id_for_candidate(),
            });
            let sent = SentRequest { peer: peer.clone(), term: self.term, at: step.now, kind };
            step.push(Effect::Send { to: peer, request, timeout, sent });
        }
    }

    fn candidacy(&self) -> &Candidacy {
        self.election.candidacy.as_ref().expect("a candidate must have a candidacy")
    }

    fn candidacy_mut(&mut self) -> &mut Candidacy {
        self.election.candidacy.as_mut().expect("a candidate must have a candidacy")
    }

    /// Returns whether the candidate's own vote is still being persisted, in which case no
    /// RequestVote has been sent yet. The election is not retried in this state: if a disk write
    /// takes longer than the vote timeout, retries would raise the term forever without requesting
    /// any vote.
    fn is_own_vote_pending(&self) -> bool {
        self.election
            .candidacy
            .as_ref()
            .is_some_and(|candidacy| !self.persist.writes.is_durable(candidacy.own_vote_write_id))
    }

    /// Returns whether the last leader contact was less than an election timeout ago.
    pub(crate) fn is_leader_alive(&self, now: MonoTime) -> bool {
        now.since(self.election.last_leader_contact) < self.timing().election_timeout
    }

    pub(crate) fn can_campaign(&self, now: MonoTime) -> bool {
        self.campaign_blocker(now).is_none()
    }

    /// Returns the first condition that prevents this node from campaigning.
    ///
    /// Only voters campaign. A node with a stalled disk cannot persist its own vote. A node with a
    /// full disk could not append entries as the leader, and a node with a halted state machine
    /// could not return results to clients. A node that granted a lease to the leader must wait
    /// until the lease expires.
    pub(crate) fn campaign_blocker(&self, now: MonoTime) -> Option<CampaignBlocker> {
        let may_lack_entries = self.has_lost_data() || self.is_barred_from_voting();
        let conditions = [
            // A leader has sent an entry that conflicts with one of this node's committed entries.
            (self.data.divergence.is_some(), CampaignBlocker::LogDiverged),
            // By forcing a configuration, the operator has accepted the most up-to-date log among
            // its members.
            (may_lack_entries && !self.has_forced_conf(), CampaignBlocker::DataLoss),
            (self.awaits_database(), CampaignBlocker::DatabaseLost),
            (!self.promotable(), CampaignBlocker::NotVoter),
            (self.health.disk.is_stalled(), CampaignBlocker::DiskStalled),
            (self.disk_full_status().is_some(), CampaignBlocker::DiskFull),
            (self.is_persisting_term_or_vote(), CampaignBlocker::PersistingVote),
            // A node with no entries and no snapshot campaigns only to bootstrap a new group.
            (
                !self.has_log() && self.recent_candidate_with_log(now).is_some(),
                CampaignBlocker::GroupExists,
            ),
            // A halted node does campaign once the group has had no leader for a long time.
            (
                self.health.halt.is_some() && !self.no_leader.allows_halted_candidate(),
                CampaignBlocker::Halted,
            ),
            (self.read.lease.is_active(now), CampaignBlocker::LeaseActive),
        ];
        let blocker =
            conditions.into_iter().find_map(|(applies, blocker)| applies.then_some(blocker));
        blocker.or_else(|| self.lone_founder_blocker(now))
    }

    /// Returns whether this node is a voter in the last committed configuration or any later one.
    ///
    /// A voter must still campaign while its removal is uncommitted. If only this voter has the
    /// removal entry, it may be the only node that can be elected (Raft thesis 4.2.2). A forced
    /// configuration replaces those in the log.
    fn promotable(&self) -> bool {
        if self.has_forced_conf() {
            return self.conf.contains(self.me());
        }
        let is_voter = |conf: &ConfigurationEntry| conf.contains(self.me());
        is_voter(&self.conf) || self.log.confs_since(self.committed()).any(is_voter)
    }

    /// Classifies the response to a pre-vote. A grant counts only if the voter still has the
    /// incarnation that the configuration records for it.
    fn pre_vote_result(&self, voter: &PeerId, response: &RequestVoteResponse) -> VoteResult {
        if !response.granted {
            VoteResult::rejected(response.rejection)
        } else if self.conf.matches_incarnation(voter, response.incarnation) {
            VoteResult::Granted
        } else if let Some(owner) = self.directory_owner(voter, response.incarnation) {
            VoteResult::GrantedWithDirectoryOf(owner)
        } else {
            VoteResult::LostData
        }
    }

    /// Records a rejected vote, for the retry of this election and for diagnostics.
    fn record_vote_rejection(
        &mut self,
        voter: PeerId,
        reason: Option<VoteRejection>,
        step: &mut Step,
    ) {
        self.candidacy_mut().is_log_stale |= reason == Some(VoteRejection::NewerLog);
        self.no_leader.record(&voter, VoteResult::rejected(reason));
        self.trace_election(ElectionEvent::VoteRejected { voter, reason }, step);
    }
}
