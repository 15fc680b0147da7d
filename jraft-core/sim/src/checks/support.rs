//! Fake nodes, disks and messages for testing the checks.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::{NodeView, PeerProgress};
use jraft_core::status::Role;
use jraft_core::storage::{LogEntry, RaftMeta};
use jraft_core::{Configuration, GroupId, LogId, LogIndex, NodeOptions, PeerId, Term};
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, AppendKind, EntryBatch, InstallSnapshotRequest,
    InstallSnapshotResponse, RaftRequest, RaftResponse, RequestVoteRequest, RequestVoteResponse,
    TimeoutNowRequest,
};
use jraft_spi::snapshot::SnapshotUri;
use parking_lot::Mutex;

use super::disk_log::Fingerprint;
use super::facts::Facts;
use super::record::{Durability, DurabilityTracker};
use super::{Check, Observation, Verdict};

/// The sequence number that the fixture reports for every disk operation.
const DISK_OP: u64 = 1;

/// A disk on which the test decides which operations are durable. By default, all of them are.
#[derive(Clone)]
pub(super) struct FakeDisk(Arc<AtomicU64>);

impl FakeDisk {
    /// Makes the disk operations with a sequence number below `first_unsynced_op` durable, and all
    /// others not durable.
    pub(super) fn make_durable_below(&self, first_unsynced_op: u64) {
        self.0.store(first_unsynced_op, Ordering::Relaxed);
    }
}

impl Default for FakeDisk {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(u64::MAX)))
    }
}

impl Durability for FakeDisk {
    fn is_durable(&self, _: &Path, op: u64) -> bool {
        op < self.0.load(Ordering::Relaxed)
    }
}

/// A node whose state is set by the test.
#[derive(Clone)]
pub(super) struct FakeNode {
    pub(super) role: Role,
    pub(super) term: u64,
    pub(super) vote: Option<PeerId>,
    pub(super) leader: Option<PeerId>,
    /// The term of each log entry, starting at index 1.
    pub(super) log: Vec<u64>,
    pub(super) committed: u64,
    /// The first log index.
    pub(super) first: u64,
    pub(super) snapshot: LogId,
    pub(super) has_lost_database: bool,
    /// The number of messages waiting for an fsync.
    pub(super) deferred: usize,
    /// The total size of the entries in memory.
    pub(super) bytes: usize,
    /// For each peer: its ID, match index, next index, and number of requests in flight.
    pub(super) peers: Vec<(PeerId, u64, u64, usize)>,
    pub(super) conf: ConfigurationEntry,
}

impl FakeNode {
    pub(super) fn new(role: Role, term: u64, log: &[u64]) -> Self {
        let conf = Configuration::new((0..3).map(peer).collect(), Vec::new());
        Self {
            role,
            term,
            vote: None,
            leader: None,
            log: log.to_vec(),
            committed: 0,
            first: 1,
            snapshot: LogId::NONE,
            has_lost_database: false,
            deferred: 0,
            bytes: 0,
            peers: Vec::new(),
            conf: ConfigurationEntry::new(LogId::NONE, conf, Configuration::default()),
        }
    }

    /// Sets the commit index.
    pub(super) fn committed(self, committed: u64) -> Self {
        Self { committed, ..self }
    }

    /// Adds this leader's replication progress for `node`: its match index and next index.
    pub(super) fn with_peer(mut self, node: usize, matched: u64, next: u64) -> Self {
        self.peers.push((peer(node), matched, next, 0));
        self
    }
}

impl NodeView for FakeNode {
    fn role(&self) -> Role {
        self.role
    }

    fn term(&self) -> Term {
        Term(self.term)
    }

    fn voted_for(&self) -> Option<&PeerId> {
        self.vote.as_ref()
    }

    fn leader(&self) -> Option<&PeerId> {
        self.leader.as_ref()
    }

    fn first_log_index(&self) -> LogIndex {
        LogIndex(self.first)
    }

    fn last_log(&self) -> LogId {
        let term = self.log.last().copied().unwrap_or_default();
        LogId::new(LogIndex(self.log.len() as u64), Term(term))
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        match index.0.checked_sub(1) {
            None => Some(Term::ZERO),
            Some(position) => self.log.get(position as usize).map(|&term| Term(term)),
        }
    }

    fn committed(&self) -> LogIndex {
        LogIndex(self.committed)
    }

    fn snapshot(&self) -> LogId {
        self.snapshot
    }

    fn has_lost_database(&self) -> bool {
        self.has_lost_database
    }

    fn conf(&self) -> &ConfigurationEntry {
        &self.conf
    }

    fn exceeds_log_share(&self) -> bool {
        false
    }

    fn bytes_in_memory(&self) -> usize {
        self.bytes
    }

    fn deferred_message_count(&self) -> usize {
        self.deferred
    }

    fn for_each_peer(&self, visit: &mut dyn FnMut(PeerProgress<'_>)) {
        for (peer, matched, next, inflight) in &self.peers {
            visit(PeerProgress {
                peer,
                matched: LogIndex(*matched),
                next: LogIndex(*next),
                inflight: *inflight,
            });
        }
    }
}

/// A test fixture: three nodes, the check under test, and the shared [`Facts`].
pub(super) struct World<C> {
    pub(super) check: C,
    pub(super) facts: Facts,
    pub(super) disks: Vec<FakeDisk>,
    /// When the last request arrived.
    received_at: u64,
}

impl<C: Check> World<C> {
    pub(super) fn new(check: C) -> Self {
        let disks: Vec<FakeDisk> = (0..3).map(|_| FakeDisk::default()).collect();
        let new_tracker =
            |disk: &FakeDisk| Arc::new(Mutex::new(DurabilityTracker::new(disk.clone())));
        let trackers = disks.iter().map(new_tracker).collect();
        let facts = Facts::new(NodeOptions::default(), (0..3).map(peer).collect(), trackers);
        Self { check, facts, disks, received_at: 0 }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>) -> Verdict {
        self.check.observe(observation, &self.facts)?;
        self.facts.update(observation);
        Ok(())
    }

    pub(super) fn inspect(&mut self, node: usize, view: &FakeNode) -> Verdict {
        self.observe(&Observation::Inspected { node, view })
    }

    /// Observes that `node` starts or restarts.
    pub(super) fn start(&mut self, node: usize) -> Verdict {
        self.observe(&Observation::Started { node })
    }

    pub(super) fn receives(&mut self, node: usize, request: &RaftRequest) -> Verdict {
        self.received_at = self.facts.now;
        self.observe(&Observation::Receives { node, request })
    }

    pub(super) fn sends(&mut self, node: usize, request: &RaftRequest) -> Verdict {
        self.observe(&Observation::Sends { node, request })
    }

    /// Observes that `node` responds to `request`. The request is assumed to have arrived at the
    /// time of the last call to [`Self::receives`].
    pub(super) fn responds(
        &mut self,
        node: usize,
        request: &RaftRequest,
        response: &RaftResponse,
    ) -> Verdict {
        self.observe(&Observation::Responds {
            node,
            request,
            received_at: self.received_at,
            response,
        })
    }

    /// Advances the time by `millis` milliseconds.
    pub(super) fn advance_ms(&mut self, millis: u64) {
        self.facts.now += millis * 1_000_000;
    }

    /// Appends one durable entry for each element of `terms` to the log of `node`.
    pub(super) fn persist_entries(&self, node: usize, terms: &[u64]) {
        let mut durability = self.facts.nodes[node].durability.lock();
        let last_index = durability.durable_log().last().0;
        durability.on_log_appended(&entries(last_index, terms));
        durability.on_log_synced(DISK_OP, &Ok(()));
    }

    /// Gives `node` an empty directory.
    pub(super) fn replace_directory(&mut self, node: usize, incarnation: u64) {
        self.observe(&Observation::Wiped { node }).unwrap();
        self.facts.nodes[node].durability.lock().set_directory_id(incarnation);
    }

    /// Durably saves a node's term and vote.
    pub(super) fn persist_meta(&self, node: usize, term: u64, vote: Option<usize>) {
        let mut durability = self.facts.nodes[node].durability.lock();
        durability.on_meta_written(&RaftMeta::new(Term(term), vote.map(peer)));
        durability.on_log_synced(DISK_OP, &Ok(()));
    }
}

/// Asserts that `verdict` is a violation of `invariant`.
#[track_caller]
pub(super) fn assert_violates(verdict: &Verdict, invariant: &str) {
    let text = verdict.as_ref().expect_err("the check must report a violation");
    assert!(text.starts_with(&format!("{invariant}: ")), "{text}");
}

pub(super) fn peer(node: usize) -> PeerId {
    format!("n{node}:1").parse().unwrap()
}

/// Returns the configuration stored in the entry with this index and term. It is joint if `old`,
/// the list of old voters, is not empty.
pub(super) fn conf(index: u64, term: u64, voters: &[usize], old: &[usize]) -> ConfigurationEntry {
    let configuration = |nodes: &[usize]| {
        Configuration::new(nodes.iter().map(|&node| peer(node)).collect(), Vec::new())
    };
    ConfigurationEntry::new(id(index, term), configuration(voters), configuration(old))
}

pub(super) fn id(index: u64, term: u64) -> LogId {
    LogId::new(LogIndex(index), Term(term))
}

pub(super) fn entry(index: u64, term: u64, data: &'static str) -> LogEntry {
    LogEntry::data(id(index, term), Bytes::from_static(data.as_bytes()))
}

/// Returns one entry for each element of `terms`, starting at index `prev_index + 1`.
pub(super) fn entries(prev_index: u64, terms: &[u64]) -> Vec<LogEntry> {
    let entry = |(index, &term)| entry(index, term, "x");
    (prev_index + 1..).zip(terms).map(entry).collect()
}

pub(super) fn fingerprint(index: u64, term: u64, data: &'static str) -> Fingerprint {
    Fingerprint::from_entry(&entry(index, term, data))
}

fn group() -> GroupId {
    "g".parse().unwrap()
}

/// Returns an AppendEntries request with one entry for each element of `terms`, or a heartbeat if
/// `terms` is empty. `prev` is the index and term of the preceding entry.
pub(super) fn append(leader: usize, term: u64, prev: (u64, u64), terms: &[u64]) -> RaftRequest {
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: group(),
        server: peer(leader),
        peer: peer(0),
        term: Term(term),
        prev: id(prev.0, prev.1),
        committed: LogIndex::ZERO,
        kind: if terms.is_empty() { AppendKind::Heartbeat } else { AppendKind::Entries },
        entries: EntryBatch::new(entries(prev.0, terms)),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    })
}

pub(super) fn append_response(term: u64) -> RaftResponse {
    let response = AppendEntriesResponse {
        term: Term(term),
        success: true,
        last_log_index: None,
        incarnation: 0,
        lease: 0,
        report: Default::default(),
        state_machine: Default::default(),
    };
    RaftResponse::AppendEntries(response)
}

/// Returns an InstallSnapshot request. `last` is the index and term of the last included entry.
pub(super) fn install(leader: usize, term: u64, last: (u64, u64)) -> RaftRequest {
    let endpoint = peer(leader).endpoint().clone();
    RaftRequest::InstallSnapshot(InstallSnapshotRequest {
        is_reservation: false,
        history_id: Default::default(),
        group: group(),
        server: peer(leader),
        peer: peer(0),
        term: Term(term),
        last: ConfigurationEntry { id: id(last.0, last.1), ..ConfigurationEntry::default() }.into(),
        uri: SnapshotUri { endpoint, reader_id: 1 },
    })
}

pub(super) fn install_response(term: u64) -> RaftResponse {
    let response = InstallSnapshotResponse { term: Term(term), success: true };
    RaftResponse::InstallSnapshot(response)
}

/// Returns a RequestVote request. `last` is the index and term of the candidate's last entry.
pub(super) fn vote(candidate: usize, term: u64, last: (u64, u64), pre_vote: bool) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        history_id: Default::default(),
        group: group(),
        server: peer(candidate),
        peer: peer(0),
        term: Term(term),
        last_log: id(last.0, last.1),
        pre_vote,
        needs_all_votes: false,
        initial_conf: None,
        voter_incarnation: None,
    })
}

pub(super) fn vote_response(term: u64, granted: bool) -> RaftResponse {
    RaftResponse::RequestVote(RequestVoteResponse {
        term: Term(term),
        granted,
        incarnation: 0,
        rejection: None,
        report: Default::default(),
    })
}

pub(super) fn timeout_now(leader: usize, term: u64) -> RaftRequest {
    RaftRequest::TimeoutNow(TimeoutNowRequest {
        history_id: Default::default(),
        cause: Default::default(),
        group: group(),
        server: peer(leader),
        peer: peer(0),
        term: Term(term),
    })
}
