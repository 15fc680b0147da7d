//! Elections, including those that bootstrap or recover a group.

use super::require;
use crate::log::{Address, Addresses, HistoryId, Incarnations, Term};
use crate::member::{Candidacy, Role};
use crate::state::{Leadership, LeadershipId, State};

impl State {
    /// A member starts an election in the next term. Models `elect_self`.
    pub(super) fn campaign(&self, member: Address) -> Option<Self> {
        let disk = &self.members[member].disk;
        let is_forced = self.members[member].forced_voters().is_some();
        require(self.may_be_voter(member))?;
        require(self.conf(member).counts(member, disk.incarnation))?;
        require(!self.awaits_readmission(member) || is_forced)?;
        require(!disk.lacks_database)?;

        let mut next = self.clone();
        next.become_follower(member, disk.term + 1);
        next.grant_vote(member, member, Candidacy::default());
        Some(next)
    }

    /// A member grants its vote. Models `on_request_vote`.
    pub(super) fn vote(&self, member: Address, candidate: Address) -> Option<Self> {
        let Role::Candidate(candidacy) = self.members[candidate].role else { return None };
        let own = &self.members[member].disk;
        let request = &self.members[candidate].disk;
        let has_voted = own.term == request.term && own.voted_for.is_some();
        let repeats = self.group.repeat_votes.contains(member) && own.voted_for == Some(candidate);
        require(own.term <= request.term && (!has_voted || repeats))?;
        require(own.log.last_id() <= request.log.last_id())?;
        require(member != candidate && self.conf(candidate).all_voters().contains(member))?;
        require(self.members[member].accepts(self.members[candidate].history_as_candidate()))?;
        require(self.is_java(member) || self.can_judge_log_of(member, candidate))?;

        let mut next = self.clone();
        next.become_follower(member, request.term);
        next.grant_vote(member, candidate, candidacy);
        if has_voted && self.is_java(member) && !candidacy.votes.contains(member) {
            next.record.java_voted_for_two_incarnations = true;
        }
        Some(next)
    }

    /// A candidate receives `votes`, and becomes the leader. Models `on_vote_response` and
    /// `become_leader`.
    pub(super) fn win(&self, member: Address, votes: Addresses) -> Option<Self> {
        let Role::Candidate(candidacy) = self.members[member].role else { return None };
        let conf = self.conf(member);
        require(votes.contains(member) && votes.minus(candidacy.votes).is_empty())?;
        require(votes.iter().all(|voter| conf.counts(voter, candidacy.incarnations[voter])))?;
        require(conf.is_quorum(votes))?;
        require(!self.needs_all_votes(member) || votes == conf.voters)?;

        let mut reported = Incarnations::default();
        for voter in votes.iter() {
            reported[voter] = candidacy.incarnations[voter];
        }
        let mut next = self.clone();
        next.record.leader_missed_loss |= !self.needs_all_votes(member) && self.misses_loss(member);
        let id = next.begin_leadership(member, candidacy);
        next.append_conf(id, conf, reported);
        Some(next)
    }

    /// A member gives up its role, or sees a higher term in a request that it rejects or in a
    /// response. Models `step_down`.
    pub(super) fn step_down(&self, member: Address, term: Term) -> Option<Self> {
        let is_in_use = self.members.iter().any(|other| other.disk.term == term);
        // A member that gets requests from two leaders of one term moves to the next term.
        let leaders = self.leaderships.iter().filter(|leadership| leadership.term + 1 == term);
        require(term >= self.members[member].disk.term)?;
        require(is_in_use || leaders.count() > 1)?;

        let mut next = self.clone();
        next.become_follower(member, term);
        Some(next)
    }

    /// Returns whether a member is a voter, or does not know that its removal has committed. Models
    /// `promotable`.
    fn may_be_voter(&self, member: Address) -> bool {
        let log = &self.members[member].disk.log;
        let is_forced = self.members[member].forced_voters().is_some();
        let mut indexes = self.members[member].committed..=log.len();
        self.conf(member).all_voters().contains(member)
            || (!is_forced && indexes.any(|index| log.conf_at(index).all_voters().contains(member)))
    }

    /// Models `is_barred_from_voting`.
    fn awaits_readmission(&self, member: Address) -> bool {
        let disk = &self.members[member].disk;
        disk.lost_data && self.conf(member).incarnations[member] != disk.incarnation
    }

    /// Models `needs_all_votes`. SOFAJRaft bootstraps with a majority.
    fn needs_all_votes(&self, candidate: Address) -> bool {
        self.members[candidate].would_begin_history() && !self.is_java(candidate)
    }

    /// Returns whether comparing the logs suffices, although `voter` may have lost entries. Models
    /// `check_candidate_log`.
    fn can_judge_log_of(&self, voter: Address, candidate: Address) -> bool {
        if self.members[candidate].disk.log.is_empty() {
            return self.needs_all_votes(candidate) && !self.awaits_readmission(voter);
        }
        let incarnation = self.members[voter].disk.incarnation;
        let has_readmission = self.conf(candidate).incarnations[voter] == incarnation;
        !self.awaits_readmission(voter) || has_readmission || self.needs_all_votes(candidate)
    }

    fn grant_vote(&mut self, voter: Address, candidate: Address, mut candidacy: Candidacy) {
        self.members[voter].disk.voted_for = Some(candidate);
        candidacy.votes = candidacy.votes.with(voter);
        candidacy.incarnations[voter] = self.members[voter].disk.incarnation;
        if self.members[candidate].would_begin_history() {
            candidacy.writes_of_voters |= self.acknowledged_writes_of(voter);
        }
        self.members[candidate].role = Role::Candidate(candidacy);
    }

    fn begin_leadership(&mut self, leader: Address, candidacy: Candidacy) -> LeadershipId {
        let id = self.leaderships.len() as LeadershipId;
        let history = self.history_for_leader(leader, id);
        let (origin, inherited_writes) = self.origin_of_leadership(leader, id, candidacy);
        let member = &mut self.members[leader];
        member.role = Role::Leader(id);
        member.leader_history = (history.current != 0).then_some(history.current);
        self.leaderships.push(Leadership {
            leader,
            term: member.disk.term,
            log: member.disk.log.clone(),
            history,
            committed: member.committed,
            has_diverged: member.disk.has_diverged,
            acknowledged: Default::default(),
            origin,
            inherited_writes,
        });
        id
    }

    /// Models `history_id_for_leader`. A new ID is the number of the leadership, from 1.
    fn history_for_leader(&self, leader: Address, id: LeadershipId) -> HistoryId {
        let known = self.members[leader].history_as_candidate();
        let log = &self.members[leader].disk.log;
        let is_new = known.current == 0 && (log.is_empty() || known.parent != 0);
        if is_new && !self.is_java(leader) {
            HistoryId { current: id + 1, parent: known.parent, fork: log.last_id() }
        } else {
            known
        }
    }
}
