//! Checks the safety invariants of the group after every *step* (one call of a node's event
//! handler) and whenever a message is sent.
//!
//! The checks read the disks instead of the nodes' own records. An entry or a vote counts only for
//! the incarnation that stored it, and losing a disk exempts a node from no check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, RaftRequest, RaftResponse, RequestVoteRequest,
};
use jraft_spi::{ConfigurationEntry, LogEntry, LogId, LogIndex, PeerId, Term};

use super::disk::DiskImage;
use super::support::Member;
use crate::node_state::NodeState;
use crate::node_status::Role;

/// Event counts. Randomized tests use them to verify that the checks were exercised.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub(super) elections: u64,
    pub(super) commits: u64,
    pub(super) truncations: u64,
    /// Votes that were granted, excluding pre-votes.
    pub(super) granted_votes: u64,
    /// Successful AppendEntries responses.
    pub(super) accepted_appends: u64,
    pub(super) log_reads: u64,
    /// ReadIndex requests that succeeded.
    pub(super) read_indexes: u64,
    pub(super) restarts: u64,
    /// Simulated losses of a node's disk.
    pub(super) wipes: u64,
    /// Restarts with a directory that the node had used before its current one.
    pub(super) returned_directories: u64,
    pub(super) unknown_outcomes: u64,
    /// Joint configurations that were committed.
    pub(super) joint_commits: u64,
    /// Steps after which the node was a leader with a valid lease.
    pub(super) steps_with_lease: u64,
    pub(super) compactions: u64,
    /// Snapshots that a node has loaded from a leader.
    pub(super) installs: u64,
    /// Snapshots from a leader that were published beside a longer log that conflicts with them.
    pub(super) conflicting_installs: u64,
}

impl Stats {
    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            elections: self.elections + other.elections,
            commits: self.commits + other.commits,
            truncations: self.truncations + other.truncations,
            granted_votes: self.granted_votes + other.granted_votes,
            accepted_appends: self.accepted_appends + other.accepted_appends,
            log_reads: self.log_reads + other.log_reads,
            read_indexes: self.read_indexes + other.read_indexes,
            restarts: self.restarts + other.restarts,
            wipes: self.wipes + other.wipes,
            returned_directories: self.returned_directories + other.returned_directories,
            unknown_outcomes: self.unknown_outcomes + other.unknown_outcomes,
            joint_commits: self.joint_commits + other.joint_commits,
            steps_with_lease: self.steps_with_lease + other.steps_with_lease,
            compactions: self.compactions + other.compactions,
            installs: self.installs + other.installs,
            conflicting_installs: self.conflicting_installs + other.conflicting_installs,
        }
    }
}

/// The state of a node just before a step.
#[derive(Debug)]
pub(super) struct StateBeforeStep {
    role: Role,
    term: Term,
    last: LogIndex,
    committed: LogIndex,
    conf: Arc<ConfigurationEntry>,
    has_forced_conf: bool,
}

impl StateBeforeStep {
    pub(super) fn capture(state: &NodeState) -> Self {
        let (role, term) = (state.role(), state.term());
        Self {
            role,
            term,
            last: state.last_log().index,
            committed: state.committed(),
            conf: Arc::clone(&state.conf),
            has_forced_conf: state.has_forced_conf(),
        }
    }
}

/// The committed entries in index order, each with the term in which it was committed.
type CommittedEntries = Vec<(LogId, Term)>;

/// The ID of the history that a forced configuration has begun, or `None` for the original one.
type Fork = Option<u64>;

/// Records the history of a group and checks new events against it.
#[derive(Debug, Default)]
pub(super) struct InvariantChecker {
    leaders: BTreeMap<(Term, Fork), usize>,
    /// The committed entries of the original history.
    pub(super) committed: CommittedEntries,
    committed_in_forks: BTreeMap<u64, CommittedEntries>,
    /// The vote of each node, by incarnation and term.
    votes: BTreeMap<(usize, u64, Term), PeerId>,
    /// For every entry seen so far, the term of the preceding entry and the entry's own payload.
    entries: BTreeMap<LogId, BTreeSet<(Term, Bytes)>>,
    /// The sender, the term and the last entry of each successful InstallSnapshot response.
    acknowledged_installs: BTreeSet<(PeerId, Term, LogId)>,
    pub(super) stats: Stats,
    /// Whether the first leader of a forced configuration begins a history that is checked on its
    /// own, because the original one may continue. Guarantee: "A term of a history has at most one
    /// leader". By default, a forced configuration must lose nothing.
    pub(super) allows_forks: bool,
}

impl InvariantChecker {
    /// Returns the ID of the entry that is committed at `index`.
    pub(super) fn committed_id(&self, index: LogIndex) -> LogId {
        let Some(position) = index.0.checked_sub(1) else { return LogId::NONE };
        let Some(&(id, _)) = self.committed.get(position as usize) else {
            panic!("state_machine_safety: a snapshot covers the uncommitted index {index}");
        };
        id
    }

    /// Returns whether a node that starts from `image` has the entry, in its log or its snapshot.
    pub(super) fn is_stored(&self, image: &DiskImage, id: LogId) -> bool {
        if id.index <= image.snapshot.id.index {
            return self.committed_id(id.index) == id;
        }
        image.log_follows_snapshot() && image.term_at(id.index) == Some(id.term)
    }

    /// Returns whether this incarnation of `member` has the entry, or had it until it lost data.
    fn has_stored(&self, member: &Member, incarnation: Option<u64>, id: LogId) -> bool {
        member.images_of(incarnation).any(|image| self.is_stored(image, id))
    }

    /// Returns the incarnation of `peer` that must have stored `matched`, the entry at its match
    /// index: the one that awaits its readmission, or else the recorded one.
    ///
    /// Returns `None` if an install has set the match index, because its response names no
    /// incarnation. Such an index is already committed, so it counts toward no quorum. It can cause
    /// a needless readmission, which is one of the limits in `docs/concepts/data-loss.md`.
    fn matched_incarnation(
        &self,
        leader: &NodeState,
        peer: &PeerId,
        matched: LogId,
    ) -> Option<u64> {
        if self.acknowledged_installs.contains(&(peer.clone(), leader.term(), matched)) {
            return None;
        }
        let replicator = leader.replicators().find(|replicator| replicator.peer == *peer)?;
        replicator.pending_incarnation().or_else(|| leader.conf().incarnation(peer))
    }

    /// Returns the ID of a node's entry at `index`, which may be compacted.
    fn id_at(&self, state: &NodeState, index: LogIndex) -> Option<LogId> {
        if index < state.log.first().prev() {
            return Some(self.committed_id(index));
        }
        state.log.term_at(index).map(|term| LogId::new(index, term))
    }

    /// Called when node `i` loses its disk. A node without an incarnation, as in SOFAJRaft, can
    /// then vote again in the same term. Guarantee: that is one of the exceptions.
    pub(super) fn forget_votes_without_incarnation(&mut self, i: usize) {
        self.votes.retain(|&(voter, incarnation, _), _| voter != i || incarnation != 0);
    }

    /// Returns whether any node has written or sent an entry with this payload.
    pub(super) fn has_seen_payload(&self, payload: &[u8]) -> bool {
        self.entries.values().flatten().any(|(_, data)| data == payload)
    }

    /// Checks that a snapshot that is published on `image` ends in a committed entry
    /// (`state_machine_safety`). By log matching, it then covers only committed entries.
    pub(super) fn check_snapshot(&mut self, image: &DiskImage, last: LogId, is_from_leader: bool) {
        assert_eq!(
            last,
            self.committed_id(last.index),
            "state_machine_safety: a snapshot ends in an uncommitted entry"
        );
        let conflicts = image.last() > last.index && image.term_at(last.index) != Some(last.term);
        self.stats.conflicting_installs += u64::from(is_from_leader && conflicts);
    }

    /// Checks the safety invariants after a step of node `i`: election safety (`election_safety`),
    /// append-only leaders (`append_only`), leader completeness (`leader_completeness`), state
    /// machine safety (`state_machine_safety`), monotonicity (`monotonic_state`), replication
    /// progress (`match_index`), the commit rule (`commit_rule`) and leases (`lease_safety`).
    pub(super) fn after_step(
        &mut self,
        i: usize,
        now: MonoTime,
        before: &StateBeforeStep,
        members: &[Member],
    ) {
        let Some(state) = &members[i].state else { return };
        let (role, term, last) = (state.role(), state.term(), state.last_log().index);
        assert!(term >= before.term, "monotonic_state: the term of {i} decreased");
        assert!(
            state.committed() >= before.committed,
            "monotonic_state: the commit index of {i} decreased"
        );
        assert!(state.committed() <= last, "monotonic_state: {i} committed beyond its log");
        // `is_leader_like` also covers a leader that is transferring leadership.
        let was_leader =
            before.role.is_leader_like() && term == before.term && role.is_leader_like();
        assert!(!was_leader || last >= before.last, "append_only: leader {i} shortened its log");
        // A leader that is removed from the group steps down in the step that commits its removal.
        let has_led = before.role.is_leader_like() && term == before.term;
        let is_leader = has_led || role.is_leader_like();
        let has_committed = state.committed() > before.committed;
        if is_leader && has_committed {
            // Committing a joint configuration appends the next one in the same step.
            let conf = if has_led { &before.conf } else { &state.conf };
            self.check_quorum(state, conf, members);
        }

        if role.is_leader_like() && before.has_forced_conf && self.allows_forks {
            self.begin_fork(state, before.committed);
        }
        if role.is_leader_like() {
            self.check_leader(i, was_leader, state, members);
            self.check_leases(i, now, state, members);
        }
        if has_committed {
            self.check_commit(before, state, is_leader);
        }
    }

    /// Records a new history, which inherits the entries of its first `leader` up to `committed`.
    fn begin_fork(&mut self, leader: &NodeState, committed: LogIndex) {
        let id_at = |index| self.id_at(leader, LogIndex(index)).expect("the entry is committed");
        let inherited = (1..=committed.0).map(|index| (id_at(index), leader.term())).collect();
        let history_id = leader.data.leader_history_id.current;
        let original_id = leader.log.conf_at(LogIndex(1)).history_id.current;
        assert_ne!(history_id, original_id, "a forced configuration must begin a new history");
        self.committed_in_forks.entry(history_id).or_insert(inherited);
    }

    /// Returns the history that a node leads or follows.
    fn fork_of(&self, state: &NodeState) -> Fork {
        let history_id = state.data.leader_history_id.current;
        self.committed_in_forks.contains_key(&history_id).then_some(history_id)
    }

    fn committed_in(&self, fork: Fork) -> &CommittedEntries {
        fork.map_or(&self.committed, |history_id| &self.committed_in_forks[&history_id])
    }

    /// `was_leader` is set if node `i` was already the leader of this term before the step.
    fn check_leader(&mut self, i: usize, was_leader: bool, state: &NodeState, members: &[Member]) {
        if !was_leader {
            // Even the same address must not win twice, because it may have another log by then.
            let fork = self.fork_of(state);
            let earlier_leader = self.leaders.insert((state.term(), fork), i);
            assert_eq!(
                earlier_leader,
                None,
                "election_safety: two leaders in term {}",
                state.term()
            );
            self.stats.elections += 1;
            for &(id, commit_term) in self.committed_in(fork) {
                // Delayed votes can elect a leader after a later term has committed entries.
                let has_entry =
                    commit_term >= state.term() || self.id_at(state, id.index) == Some(id);
                assert!(
                    has_entry,
                    "leader_completeness: leader {i} of {} lacks {id}, committed in {commit_term}",
                    state.term()
                );
            }
        }
        for replicator in state.replicators() {
            let (matched, next) = (replicator.matched(), replicator.next_index());
            let is_ordered = matched < next && next <= state.last_log().index.next();
            assert!(
                is_ordered,
                "match_index: {} has the inconsistent match index {matched} and next index {next}",
                replicator.peer
            );
            let id = self.id_at(state, matched).expect("the match index must be in the log");
            let incarnation = self.matched_incarnation(state, &replicator.peer, id);
            let Some(peer) = find_member(members, &replicator.peer) else { continue };
            // The leader of a later term may have replaced an uncommitted entry.
            let may_be_replaced =
                |image: &DiskImage| image.meta.term > state.term() && matched > state.committed();
            assert!(
                peer.images_of(incarnation)
                    .any(|image| self.is_stored(image, id) || may_be_replaced(image)),
                "match_index: {} differs from the leader at its match index {matched}",
                replicator.peer
            );
        }
    }

    /// Checks that no node holds a lease in a term older than that of leader `i` (`lease_safety`).
    fn check_leases(&mut self, i: usize, now: MonoTime, state: &NodeState, members: &[Member]) {
        for (j, member) in members.iter().enumerate() {
            let Some(other) = &member.state else { continue };
            let is_leased = other.lease_read_index(now).is_some();
            self.stats.steps_with_lease += u64::from(is_leased && j == i);
            let is_in_older_term =
                other.term() < state.term() && self.fork_of(other) == self.fork_of(state);
            assert!(
                !is_leased || !is_in_older_term,
                "lease_safety: {j} has a lease in term {} while {i} leads term {}",
                other.term(),
                state.term()
            );
        }
    }

    fn check_commit(&mut self, before: &StateBeforeStep, state: &NodeState, is_leader: bool) {
        let fork = self.fork_of(state);
        for index in before.committed.next().0..=state.committed().0 {
            let index = LogIndex(index);
            let id = self.id_at(state, index).expect("a committed entry must be in the log");
            match self.committed_in(fork).get(index.0 as usize - 1) {
                Some(&(committed_id, _)) => {
                    assert_eq!(
                        committed_id, id,
                        "state_machine_safety: two entries are committed at one index"
                    )
                }
                None => {
                    assert!(is_leader, "commit_rule: {id} was committed by a non-leader");
                    let in_fork = fork.and_then(|fork| self.committed_in_forks.get_mut(&fork));
                    in_fork.unwrap_or(&mut self.committed).push((id, state.term()));
                    self.stats.commits += 1;
                    let conf = state.log.conf_at(index);
                    self.stats.joint_commits += u64::from(conf.id == id && !conf.is_stable());
                }
            }
        }
    }

    /// Checks that the entry at the commit index is from the leader's term and durable on a quorum
    /// of `conf`, the leader's latest configuration (`commit_rule`).
    fn check_quorum(&self, state: &NodeState, conf: &ConfigurationEntry, members: &[Member]) {
        let index = state.committed();
        assert_eq!(
            state.log.term_at(index),
            Some(state.term()),
            "commit_rule: an entry of an older term was committed by counting replicas"
        );
        let id = LogId::new(index, state.term());
        for voters in [&conf.conf, &conf.old_conf].into_iter().filter(|voters| !voters.is_empty()) {
            let has_entry = |peer: &&PeerId| {
                find_member(members, peer)
                    .is_some_and(|member| self.has_stored(member, conf.incarnation(peer), id))
            };
            let count = voters.peers().iter().filter(has_entry).count();
            assert!(
                count >= voters.quorum(),
                "commit_rule: {index} is durable on {count} of {voters}"
            );
        }
    }

    /// Checks log matching (`log_matching`): if two entries have the same index and term, their
    /// payloads are equal, and so are the terms of their preceding entries. Only the leaders of two
    /// histories may create different entries with one ID.
    pub(super) fn check_log_matching(&mut self, prev_term: Term, entries: &[LogEntry]) {
        let mut prev_term = prev_term;
        for entry in entries {
            let term = entry.id.term;
            let leader_count = self.leaders.range((term, None)..=(term, Some(u64::MAX))).count();
            let variants = self.entries.entry(entry.id).or_default();
            variants.insert((prev_term, entry.data.clone()));
            assert!(
                variants.len() <= leader_count.max(1),
                "log_matching: two different entries have the ID {}: {variants:?}",
                entry.id
            );
            prev_term = entry.id.term;
        }
    }

    /// Checks that only committed entries are applied (`state_machine_safety`).
    pub(super) fn check_apply(&self, entry: &LogEntry) {
        let position = entry.id.index.0 as usize - 1;
        let mut histories = self.committed_in_forks.values().chain([&self.committed]);
        let is_committed = histories
            .any(|committed| committed.get(position).is_some_and(|(id, _)| *id == entry.id));
        assert!(is_committed, "state_machine_safety: an uncommitted entry was applied");
    }

    /// Checks that applied entries are never truncated (`truncation`).
    pub(super) fn check_truncation(&mut self, member: &Member, last_kept: LogIndex) {
        assert!(last_kept >= member.applied, "truncation: {} truncates applied entries", member.id);
        self.stats.truncations += 1;
    }

    /// Checks an outgoing request: vote durability (`durable_vote`), log matching (`log_matching`),
    /// and the conditions for TimeoutNow (`leader_transfer`).
    pub(super) fn check_request(&mut self, i: usize, members: &[Member], request: &RaftRequest) {
        let member = &members[i];
        match request {
            RaftRequest::RequestVote(request) if !request.pre_vote => {
                Self::check_candidate_claims(member, request);
                self.check_vote(i, member, request, "a candidacy");
            }
            RaftRequest::AppendEntries(request) => {
                self.check_log_matching(request.prev.term, request.entries.entries());
                let last_id = request.entries.entries().last().map_or(request.prev, |last| last.id);
                assert!(
                    last_id.term <= request.term,
                    "an entry's term must not exceed its request's term"
                );
            }
            RaftRequest::TimeoutNow(request) => {
                self.check_timeout_now(member, &request.peer, members)
            }
            _ => {}
        }
    }

    /// Checks the two claims for which a node votes although it has lost data (`readmission`).
    fn check_candidate_claims(candidate: &Member, request: &RequestVoteRequest) {
        let image = &candidate.disk.durable;
        let starts_history = request.last_log == LogId::NONE || image.meta.forced_conf.is_some();
        assert!(
            starts_history || !request.needs_all_votes,
            "readmission: {} claims a bootstrap or a forced configuration",
            candidate.id
        );
        let conf = image.recovered().conf_at(image.snapshot.clone(), request.last_log.index);
        assert!(
            [None, conf.incarnation(&request.peer)].contains(&request.voter_incarnation),
            "readmission: {} claims an incarnation that is not in its log",
            candidate.id
        );
    }

    /// Checks that the target of TimeoutNow has persisted the leader's whole log, and that the
    /// whole log is committed (`leader_transfer`).
    fn check_timeout_now(&self, leader: &Member, target: &PeerId, members: &[Member]) {
        let Some(state) = leader.state.as_ref().filter(|state| state.role().is_leader_like())
        else {
            return;
        };
        let last = state.last_log();
        assert_eq!(
            state.committed(),
            last.index,
            "leader_transfer: the leader has uncommitted entries"
        );
        let Some(successor) = find_member(members, target) else { return };
        let has_entry =
            self.has_stored(successor, self.matched_incarnation(state, target, last), last);
        assert!(has_entry, "leader_transfer: {target} lacks {last}");
    }

    /// Checks that the entries (`durable_ack`) or the vote (`durable_vote`) in an outgoing response
    /// are durable.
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
                self.stats.granted_votes += 1;
                assert_eq!(response.term, request.term, "a grant must carry the request's term");
                self.check_vote(i, member, request, "a grant");
            }
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(response))
                if response.success =>
            {
                self.stats.accepted_appends += 1;
                self.check_acknowledgement(member, request, response);
            }
            (RaftRequest::InstallSnapshot(request), RaftResponse::InstallSnapshot(response))
                if response.success =>
            {
                self.check_durable(member, request.last.id);
                self.acknowledged_installs.insert((
                    member.id.clone(),
                    response.term,
                    request.last.id,
                ));
            }
            _ => {}
        }
    }

    /// Checks that node `i` has persisted its vote for the candidate `request.server`
    /// (`durable_vote`), and has not voted for another candidate in that term (`single_vote`).
    /// `kind` describes the outgoing message, for the assertion text.
    fn check_vote(&mut self, i: usize, member: &Member, request: &RequestVoteRequest, kind: &str) {
        let meta = &member.disk.durable.meta;
        // A member that has lost data votes only after its readmission, for a candidate that has
        // the readmission, or in a forced configuration (see `docs/concepts/guarantees.md`).
        let recorded = member.state.as_ref().and_then(|state| state.conf().incarnation(&member.id));
        let is_grant = request.server != member.id;
        let recorded_by_candidate = request.voter_incarnation.filter(|_| is_grant);
        let may_vote =
            !meta.lost_data || [recorded, recorded_by_candidate].contains(&Some(meta.incarnation));
        let is_forced = request.needs_all_votes && request.last_log != LogId::NONE;
        assert!(may_vote || is_forced, "readmission: {i} sent {kind} after losing data");
        let is_durable =
            meta.term == request.term && meta.voted_for.as_ref() == Some(&request.server);
        assert!(
            is_durable,
            "durable_vote: {kind} was sent by {} in term {}, but its disk has {meta:?}",
            i, request.term
        );
        let key = (i, member.incarnation(), request.term);
        let first_vote = self.votes.entry(key).or_insert_with(|| request.server.clone());
        assert_eq!(
            *first_vote, request.server,
            "single_vote: {i} votes twice in term {}",
            request.term
        );
    }

    fn check_acknowledgement(
        &self,
        member: &Member,
        request: &AppendEntriesRequest,
        response: &AppendEntriesResponse,
    ) {
        let (me, durable) = (&member.id, &member.disk.durable);
        assert_eq!(response.term, request.term, "an acknowledgement must carry the leader's term");
        assert!(
            durable.meta.term >= response.term,
            "durable_ack: {me} acknowledges in a term that is not durable"
        );
        for entry in request.entries.entries() {
            self.check_durable(member, entry.id);
        }
        if !request.entries.is_empty() {
            self.check_durable(member, request.prev);
        }
    }

    fn check_durable(&self, member: &Member, id: LogId) {
        assert!(
            self.is_stored(&member.disk.durable, id),
            "durable_ack: {} may lose {id}",
            member.id
        );
    }
}

/// Returns `None` for a peer that is not a node of the group, and whose responses the test writes.
fn find_member<'a>(members: &'a [Member], peer: &PeerId) -> Option<&'a Member> {
    members.iter().find(|member| member.id == *peer)
}
