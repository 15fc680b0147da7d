//! Checks the safety invariants of the group after every step and whenever a message is sent.
//! `tests/sim/INVARIANTS.md` defines their numbers.

use std::collections::BTreeMap;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, RaftRequest, RaftResponse, RequestVoteRequest,
};
use jraft_spi::{LogEntry, LogId, LogIndex, PeerId, Term};

use super::support::Member;
use crate::node_status::Role;
use crate::raft::state::node_state::NodeState;

/// Event counts, which show that a random search has exercised the checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub(super) elections: u64,
    pub(super) commits: u64,
    pub(super) truncations: u64,
    pub(super) grants: u64,
    pub(super) acceptances: u64,
    pub(super) reads: u64,
    /// Reads that returned a read index.
    pub(super) indexes: u64,
    pub(super) restarts: u64,
    pub(super) wipes: u64,
    pub(super) unknown: u64,
    /// Joint configurations that were committed.
    pub(super) joint: u64,
    /// Steps of leaders that had a lease.
    pub(super) leased: u64,
}

impl Stats {
    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            elections: self.elections + other.elections,
            commits: self.commits + other.commits,
            truncations: self.truncations + other.truncations,
            grants: self.grants + other.grants,
            acceptances: self.acceptances + other.acceptances,
            reads: self.reads + other.reads,
            indexes: self.indexes + other.indexes,
            restarts: self.restarts + other.restarts,
            wipes: self.wipes + other.wipes,
            unknown: self.unknown + other.unknown,
            joint: self.joint + other.joint,
            leased: self.leased + other.leased,
        }
    }
}

/// The state of a node just before a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct StateBeforeStep {
    role: Role,
    term: Term,
    last: LogIndex,
    committed: LogIndex,
}

impl StateBeforeStep {
    pub(super) fn of(state: &NodeState) -> Self {
        let (role, term) = (state.role(), state.term());
        Self { role, term, last: state.last_log().index, committed: state.committed() }
    }
}

/// Records the history of a group and checks new events against it.
#[derive(Debug, Default)]
pub(super) struct InvariantChecker {
    leaders: BTreeMap<Term, usize>,
    /// The committed entries in index order, each with the term in which it was committed.
    pub(super) committed: Vec<(LogId, Term)>,
    votes: BTreeMap<(usize, Term), PeerId>,
    /// The previous term and the payload of every entry seen so far.
    entries: BTreeMap<LogId, (Term, Bytes)>,
    pub(super) stats: Stats,
    /// Set after a forced configuration. The invariants do not hold across the two resulting
    /// groups.
    pub(super) has_several_groups: bool,
}

impl InvariantChecker {
    /// Checks the safety invariants after a step of node `i` (I-1, I-2, I-4, I-5, I-6, I-8, I-10,
    /// I-25).
    pub(super) fn after_step(
        &mut self,
        i: usize,
        now: MonoTime,
        before: StateBeforeStep,
        members: &[Member],
    ) {
        let Some(state) = &members[i].state else { return };
        if self.has_several_groups {
            return;
        }
        let (role, term, last) = (state.role(), state.term(), state.last_log().index);
        assert!(term >= before.term, "I-6: the term of {i} decreased");
        assert!(state.committed() >= before.committed, "I-6: the commit index of {i} decreased");
        assert!(state.committed() <= last, "I-6: {i} committed beyond its log");
        let led = before.role.is_leader_like() && term == before.term && role.is_leader_like();
        assert!(!led || last >= before.last, "I-2: leader {i} shortened its log");
        if role.is_leader_like() {
            self.check_leader(i, led, state, members);
            self.check_leases(i, now, state, members);
        }
        if state.committed() > before.committed {
            self.learn_commit(before, state, members);
        }
    }

    fn check_leader(&mut self, i: usize, led: bool, state: &NodeState, members: &[Member]) {
        let other = *self.leaders.entry(state.term()).or_insert(i);
        assert_eq!(other, i, "I-1: two leaders in term {}", state.term());
        if !led {
            self.stats.elections += 1;
            for &(id, by) in &self.committed {
                let has = by >= state.term() || state.log.term_of(id.index) == Some(id.term);
                assert!(has, "I-4: leader {i} of {} lacks {id}, committed in {by}", state.term());
            }
        }
        for to in state.replicators() {
            let (matched, next) = (to.matched(), to.next_index());
            let sane = matched < next && next <= state.last_log().index.next();
            assert!(sane, "I-8: matched {matched}, next {next} of {}", to.peer);
            let Some(them) = members.iter().find(|member| member.id == to.peer) else { continue };
            if !them.wiped && them.disk.durable.meta.term <= state.term() {
                let there = them.disk.durable.term_of(matched);
                assert_eq!(there, state.log.term_of(matched), "I-8: {matched} of {}", to.peer);
            }
        }
    }

    /// I-25: only the newest leader may hold a lease.
    fn check_leases(&mut self, i: usize, now: MonoTime, state: &NodeState, members: &[Member]) {
        for (old, member) in members.iter().enumerate() {
            let Some(other) = &member.state else { continue };
            let is_leased = other.leased_index(now).is_some();
            self.stats.leased += u64::from(is_leased && old == i);
            let is_old = other.term() < state.term();
            assert!(
                !is_leased || !is_old,
                "I-25: {old} has a lease in term {} while {i} leads term {}",
                other.term(),
                state.term()
            );
        }
    }

    fn learn_commit(&mut self, before: StateBeforeStep, state: &NodeState, members: &[Member]) {
        // A removed leader steps down in the step that commits its removal.
        let leads = before.role.is_leader_like() || state.role().is_leader_like();
        for index in before.committed.next().0..=state.committed().0 {
            let index = LogIndex(index);
            let id = LogId::new(
                index,
                state.log.term_of(index).expect("a committed entry is in the log"),
            );
            match self.committed.get(index.0 as usize - 1) {
                Some(&(known, _)) => {
                    assert_eq!(known, id, "I-5: two entries are committed at one index")
                }
                None => {
                    assert!(leads, "I-10: {id} was committed by a non-leader");
                    self.committed.push((id, state.term()));
                    self.stats.commits += 1;
                    let conf = state.log.conf_at(index);
                    self.stats.joint += u64::from(conf.id == id && !conf.is_stable());
                }
            }
        }
        if state.role().is_leader_like() {
            Self::check_quorum(state, members);
        }
    }

    /// I-10: the entry at the commit index is from the leader's term and durable on a quorum.
    fn check_quorum(state: &NodeState, members: &[Member]) {
        let index = state.committed();
        assert_eq!(
            state.log.term_of(index),
            Some(state.term()),
            "I-10: an entry of an older term was committed by counting"
        );
        let conf = state.log.conf_at(index);
        for part in [&conf.conf, &conf.old_conf].into_iter().filter(|part| !part.is_empty()) {
            let has = |peer: &&PeerId| {
                let member = members.iter().find(|member| member.id == **peer);
                member.is_some_and(|member| {
                    member.disk.durable.term_of(index) == Some(state.term()) || member.wiped
                })
            };
            let count = part.peers().iter().filter(has).count();
            assert!(count >= part.quorum(), "I-10: {index} is durable on {count} of {part}");
        }
    }

    /// I-3: entries with the same index and term have the same payload and previous term.
    pub(super) fn saw_entries(&mut self, before: Term, entries: &[LogEntry]) {
        if self.has_several_groups {
            return;
        }
        let mut before = before;
        for entry in entries {
            let known =
                self.entries.entry(entry.id).or_insert_with(|| (before, entry.data.clone()));
            assert_eq!(
                *known,
                (before, entry.data.clone()),
                "I-3: two different entries have the ID {}",
                entry.id
            );
            before = entry.id.term;
        }
    }

    /// I-5: only committed entries are applied.
    pub(super) fn applies(&self, entry: &LogEntry) {
        let known = self.committed.get(entry.id.index.0 as usize - 1).map(|&(id, _)| id);
        let is_known = self.has_several_groups || known == Some(entry.id);
        assert!(is_known, "I-5: applied, but not committed");
    }

    /// I-7: applied entries are never truncated.
    pub(super) fn truncates(&mut self, member: &Member, last_kept: LogIndex) {
        assert!(last_kept >= member.applied, "I-7: {} truncates applied entries", member.id);
        self.stats.truncations += 1;
    }

    /// Checks an outgoing request: vote durability (I-13), log matching (I-3), and the conditions
    /// for TimeoutNow (I-37).
    pub(super) fn sends(&mut self, i: usize, members: &[Member], request: &RaftRequest) {
        let member = &members[i];
        match request {
            RaftRequest::RequestVote(request) if !request.pre_vote => {
                self.votes_for(i, member, request, "a candidacy");
            }
            RaftRequest::AppendEntries(request) => {
                self.saw_entries(request.prev.term, request.entries.entries());
                let newest = request.entries.entries().last().map_or(request.prev, |last| last.id);
                assert!(newest.term <= request.term, "an entry's term is above its request's term");
            }
            RaftRequest::TimeoutNow(request) => {
                Self::check_timeout_now(member, &request.peer, members)
            }
            _ => {}
        }
    }

    /// I-37: the target of TimeoutNow has the whole log, and all of it is committed.
    fn check_timeout_now(leader: &Member, to: &PeerId, members: &[Member]) {
        let Some(state) = leader.state.as_ref().filter(|state| state.role().is_leader_like())
        else {
            return;
        };
        let last = state.last_log();
        assert_eq!(state.committed(), last.index, "I-37: the leader has uncommitted entries");
        let Some(successor) = members.iter().find(|member| member.id == *to) else { return };
        let has = successor.wiped || successor.disk.durable.term_of(last.index) == Some(last.term);
        assert!(has, "I-37: {to} lacks {last}");
    }

    /// Checks that the entries (I-12) or the vote (I-13) in an outgoing response are durable.
    pub(super) fn check_response(
        &mut self,
        i: usize,
        member: &Member,
        request: &RaftRequest,
        response: &RaftResponse,
    ) {
        match (request, response) {
            (RaftRequest::RequestVote(request), RaftResponse::RequestVote(response))
                if response.granted && !request.pre_vote =>
            {
                self.stats.grants += 1;
                assert_eq!(response.term, request.term, "a grant carries the request's term");
                self.votes_for(i, member, request, "a grant");
            }
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(response))
                if response.success =>
            {
                self.stats.acceptances += 1;
                Self::accepts(member, request, *response);
            }
            _ => {}
        }
    }

    fn votes_for(&mut self, i: usize, member: &Member, request: &RequestVoteRequest, kind: &str) {
        let meta = &member.disk.durable.meta;
        let durable = meta.term == request.term && meta.voted_for.as_ref() == Some(&request.server);
        assert!(
            durable,
            "I-13: {kind} was sent by {} in term {}, but its disk has {meta:?}",
            i, request.term
        );
        if member.wiped {
            return;
        }
        let known = self.votes.entry((i, request.term)).or_insert_with(|| request.server.clone());
        assert_eq!(*known, request.server, "I-9: {i} votes twice in term {}", request.term);
    }

    fn accepts(member: &Member, request: &AppendEntriesRequest, response: AppendEntriesResponse) {
        let (me, durable) = (&member.id, &member.disk.durable);
        assert_eq!(response.term, request.term, "an acknowledgement carries the leader's term");
        assert!(
            durable.meta.term >= response.term,
            "I-12: {me} acknowledges in a term that is not durable"
        );
        for entry in request.entries.entries() {
            let there = durable.term_of(entry.id.index);
            assert_eq!(there, Some(entry.id.term), "I-12: {me} may lose {}", entry.id);
        }
        if !request.entries.is_empty() {
            let there = durable.term_of(request.prev.index);
            assert_eq!(there, Some(request.prev.term), "I-12: {me} may lose {}", request.prev);
        }
    }
}
