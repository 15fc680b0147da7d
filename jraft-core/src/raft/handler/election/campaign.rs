//! Standing for election: timeouts, pre-vote, candidacy, the answers (Raft thesis 3.4 and 9.6).

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, RequestVoteRequest, RequestVoteResponse};
use jraft_spi::{ConfigurationEntry, LogId, Term};

use crate::node_status::Role;
use crate::raft::state::effect::{Effect, Sent, SentWhat, Step, TimerAction, TimerKind};
use crate::raft::state::election::no_leader::{Heard, Obstacle, Seeker};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::membership::incarnations::Incarnations;
use crate::raft::state::membership::peer_reports::Reports;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::Deferred;
use crate::raft::state::election::{Candidacy, PreVoteRound};

impl NodeState {
    /// Followers: nothing was heard of a leader for an election timeout.
    pub(crate) fn on_election_timeout(&mut self, step: &mut Step) {
        if self.role != Role::Follower {
            return;
        }
        if self.is_leader_alive(step.now) {
            return self.restart_election_timer(step);
        }
        if let Some(leader) = self.leader.clone() {
            self.forget_leader(&Reason::LeaderLost(leader), step);
        }
        self.election.no_leader.miss();
        if self.election.no_leader.lasts() {
            self.tell_why_no_leader(step);
        }
        if self.election.priority.allows_election() {
            self.start_pre_vote(step);
        }
    }

    fn tell_why_no_leader(&mut self, step: &mut Step) {
        let defers = self.election.priority.defers() && !self.election.no_leader.has_asked();
        let directory_owner = self.directory_owner(self.me(), self.membership.incarnation);
        let is_member = self.conf.contains(self.me()) || self.conf.is_learner(self.me());
        let seeker = Seeker {
            me: self.me().clone(),
            is_left_out: !is_member && self.has_log() && directory_owner.is_none(),
            others: self.other_voters(),
            obstacle: self.obstacle(step.now).or_else(|| defers.then_some(Obstacle::Defers)),
            has_log: self.has_log(),
            is_reset: self.is_reset(),
            directory_owner,
        };
        let why = self.election.no_leader.tell(&seeker);
        if self.election.no_leader.is_worth_a_line() {
            step.note(LogEvent::NoLeader(why, self.election.no_leader.cause(&seeker)));
        }
    }

    /// Whether a leader was heard of within an election timeout.
    pub(in crate::raft) fn is_leader_alive(&self, now: MonoTime) -> bool {
        now.since(self.election.last_leader_contact) < self.timing().election_timeout
    }

    /// Whether this node may stand at all.
    pub(in crate::raft) fn may_stand(&self, now: MonoTime) -> bool {
        self.obstacle(now).is_none()
    }

    /// Only voters stand. One whose disk hangs could not even vote for itself, one whose disk is full could take no entries, one
    /// whose state machine has halted could tell no outcome, and one that has granted a lease keeps it.
    pub(in crate::raft) fn obstacle(&self, now: MonoTime) -> Option<Obstacle> {
        let obstacles = [
            (!self.has_a_say(), Obstacle::NoVoter),
            (self.membership.divergence.is_some(), Obstacle::TwoHistories),
            // Others would not count what this node says.
            (!self.conf.matches_incarnation(self.me(), self.membership.incarnation), Obstacle::LostData),
            (self.health.disk.hangs(), Obstacle::DiskHangs),
            (self.disk_is_full().is_some(), Obstacle::DiskFull),
            (!self.has_log() && self.knows_of_log(now), Obstacle::KnowsOfLog),
            (self.health.halt.is_some() && !self.election.no_leader.needs_anybody(), Obstacle::Halted),
            (self.read.lease.binds(now), Obstacle::Bound),
        ];
        obstacles.into_iter().find_map(|(hinders, obstacle)| hinders.then_some(obstacle))
    }

    /// Whether this node votes, or did before changes that may not be committed. Then the group may need it: perhaps only removed
    /// members have the entry that removes them (Raft thesis 4.2.2).
    fn has_a_say(&self) -> bool {
        let votes = |conf: &ConfigurationEntry| conf.contains(self.me());
        votes(&self.conf) || self.log.confs_since(self.committed()).any(votes)
    }

    /// Asks whether an election could be won, which changes nothing anywhere.
    pub(super) fn start_pre_vote(&mut self, step: &mut Step) {
        if !self.may_stand(step.now) {
            return;
        }
        self.election.pre_vote_round += 1;
        let round = self.election.pre_vote_round;
        let mut ballot = self.ballot();
        let won = ballot.grant(self.me());
        self.election.pre_vote = Some(PreVoteRound { ballot, round });
        self.election.pre_vote_grant.give(self.setup.me(), step.now);
        if won {
            return self.elect_self(Reason::OnlyMember, step);
        }
        self.ask_for_votes(self.term.next(), self.log.last(), SentWhat::PreVote { round }, step);
    }

    fn ask_for_votes(&self, term: Term, last_log: LogId, what: SentWhat, step: &mut Step) {
        for peer in self.other_voters() {
            let request = RaftRequest::RequestVote(RequestVoteRequest {
                group: self.id().group.clone(),
                server: self.me().clone(),
                peer: peer.clone(),
                term,
                last_log,
                pre_vote: what != SentWhat::Vote,
                needs_all_votes: last_log == LogId::NONE,
                cluster_id: self.cluster_id(),
            });
            let sent = Sent { peer: peer.clone(), term: self.term, at: step.now, what };
            let timeout = self.timing().election_timeout;
            step.push(Effect::Send { to: peer, request, timeout, sent });
        }
    }

    /// An answer to a pre-vote of ours.
    pub(in crate::raft) fn on_pre_vote_answer(
        &mut self,
        sent: &Sent,
        round: u64,
        answer: RequestVoteResponse,
        step: &mut Step,
    ) {
        if self.role != Role::Follower || sent.term != self.term {
            return;
        }
        if answer.term > self.term {
            let why = Reason::HigherTermAnswered(sent.peer.clone());
            return self.step_down(answer.term, why, step);
        }
        let admitted = self.conf.matches_incarnation(&sent.peer, answer.incarnation);
        self.election.no_leader.hear(
            &sent.peer,
            match answer.granted {
                false => Heard::Refuses(answer.rejection),
                true if admitted => Heard::Agrees,
                true => match self.directory_owner(&sent.peer, answer.incarnation) {
                    Some(owner) => Heard::HasDirectoryOf(owner),
                    None => Heard::DoesNotCount,
                },
            },
        );
        let Some(pre_vote) = self.election.pre_vote.as_mut().filter(|current| current.round == round) else {
            return;
        };
        if !answer.granted {
            // Perhaps another candidate can win.
            self.election.pre_vote_grant.withdraw();
        } else if admitted && pre_vote.ballot.grant(&sent.peer) {
            self.elect_self(Reason::WouldWin, step);
        }
    }

    /// Becomes candidate of the next term. RequestVotes leave when the term and the own vote are durable.
    pub(crate) fn elect_self(&mut self, why: Reason, step: &mut Step) {
        if !self.may_stand(step.now) {
            return;
        }
        if self.role == Role::Follower {
            step.timer(TimerKind::Election, TimerAction::Stop);
        }
        self.forget_leader(&Reason::Stands, step);
        self.election.pre_vote = None;
        let term = self.next_term(step.now);
        self.change_role(Role::Candidate, term, why, step);
        self.set_term_and_vote(term, Some(self.me().clone()));
        self.election.pre_vote_grant.give(self.setup.me(), step.now);
        step.timer(TimerKind::Vote, TimerAction::Restart);
        let own_vote = self.persist.writes.meta_ticket();
        let ballot = self.ballot();
        let known = Incarnations::default();
        let reports = Reports::default();
        self.election.candidacy = Some(Candidacy { ballot, own_vote, known, reports });
        let request_votes = Deferred::RequestVotes { term, last_log: self.log.last() };
        self.promise(own_vote, request_votes, step);
    }

    /// The own vote counts once it is durable.
    pub(in crate::raft) fn count_own_vote(&mut self, step: &mut Step) {
        if self.is_own_vote_pending() {
            return;
        }
        let setup = Arc::clone(&self.setup);
        let Some(candidacy) = &mut self.election.candidacy else { return };
        if candidacy.ballot.grant(setup.me()) {
            self.become_leader(step);
        }
    }

    /// No RequestVote has left yet. With a disk that is slower than the vote timeout, standing again would raise the term for ever.
    fn is_own_vote_pending(&self) -> bool {
        self.election.candidacy.as_ref().is_some_and(|mine| !self.persist.writes.is_durable(mine.own_vote))
    }

    /// The RequestVotes of a candidacy may leave, if it still is one.
    pub(in crate::raft) fn request_votes(&self, term: Term, last_log: LogId, step: &mut Step) {
        if self.role == Role::Candidate && self.term == term {
            self.ask_for_votes(term, last_log, SentWhat::Vote, step);
        }
    }

    /// An answer to a RequestVote of ours.
    pub(in crate::raft) fn on_vote_answer(
        &mut self,
        sent: &Sent,
        answer: RequestVoteResponse,
        step: &mut Step,
    ) {
        if self.role != Role::Candidate || sent.term != self.term {
            return;
        }
        if answer.term > self.term {
            let why = Reason::HigherTermAnswered(sent.peer.clone());
            return self.step_down(answer.term, why, step);
        }
        if !answer.granted {
            return self.election.no_leader.hear(&sent.peer, Heard::Refuses(answer.rejection));
        }
        let Some(candidacy) = &mut self.election.candidacy else { return };
        if !self.conf.matches_incarnation(&sent.peer, answer.incarnation) {
            return step.note(LogEvent::LostData(sent.peer.clone()));
        }
        candidacy.known.learn(&sent.peer, answer.incarnation);
        candidacy.reports.hear(sent.peer.clone(), answer.report, sent.at, step.now);
        if candidacy.ballot.grant(&sent.peer) {
            self.become_leader(step);
        }
    }

    /// Candidates: the candidacy found no majority in time. One of priority 0 waits until it is its turn again.
    pub(crate) fn on_vote_timeout(&mut self, step: &mut Step) {
        if self.role != Role::Candidate || self.is_own_vote_pending() {
            return;
        }
        let comes_last = self.election.priority.comes_last();
        if self.setup.options.raft.step_down_when_vote_timedout || comes_last {
            self.step_down(self.term, Reason::NoVotes, step);
            if !comes_last {
                self.start_pre_vote(step);
            }
        } else {
            self.elect_self(Reason::StandsAgain, step);
        }
    }
}
