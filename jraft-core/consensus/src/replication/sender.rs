//! Builds a leader's AppendEntries requests: heartbeats, probes and pipelined entries (Raft thesis
//! 10.2.2).
//!
//! Each request is tagged with `Replicator::version`, a counter that changes whenever the peer's
//! requests in flight are dropped, so that stale responses can be recognized. That counter is
//! unrelated to the protocol and application versions in `Sender::versions`.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, LeaseRequest, RaftRequest, SupportedVersions,
    TermIds,
};
use jraft_spi::storage::ReadLimit;
use jraft_spi::{HistoryId, LogId, LogIndex, ReadOnlyOption, Term};

use super::flow_control::transmission_timeout;
use super::replicator::Replicator;
use crate::effect::{Effect, RequestKind, SentRequest, Step};
use crate::log::{BatchLimit, Log};
use crate::node_state::NodeState;
use crate::peer_reports::group_clock::GroupClock;
use crate::setup::Setup;

/// A request of this size costs mostly for its entries.
const LARGE_REQUEST_BYTES: usize = 32 << 10;

/// Builds a leader's requests. Holds the values that are common to all peers.
#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) setup: Arc<Setup>,
    pub(crate) term: Term,
    /// The lease request sent with each message, or `None` if reads do not use leases.
    pub(crate) lease: Option<LeaseRequest>,
    /// The history ID in this leader's log.
    pub(crate) history_id: HistoryId,
    /// The IDs of this term and of the latest ones before it.
    pub(crate) term_ids: TermIds,
    /// The protocol and application versions that all members support. Heartbeats announce them to
    /// the followers.
    pub(crate) versions: SupportedVersions,
    /// A copy of the leader's clock for the group time, which heartbeats and probes carry.
    pub(crate) group_clock: Option<GroupClock>,
    /// The index at which a hash check found that the members' state machines differ. Zero if they
    /// do not differ. Also zero if sending a snapshot cannot repair the difference.
    pub(crate) state_diverged_at: LogIndex,
    /// Whether saving a snapshot is likely to succeed: snapshots are supported, the state machine
    /// is running, and no save has failed recently.
    pub(crate) can_save_snapshot: bool,
    /// See [`NodeState::set_crowded`].
    is_crowded: bool,
}

impl NodeState {
    /// Sets whether many groups on this node's event loop are writing concurrently.
    ///
    /// The CPU then limits the throughput, and most of it goes to requests, not to their entries. A
    /// leader therefore collects new entries while only small requests to a peer are in flight.
    pub fn set_crowded(&mut self, is_crowded: bool) {
        if let Some(leadership) = &mut self.leadership {
            leadership.outbound.is_crowded = is_crowded;
        }
    }
}

/// The part of an AppendEntries request that differs between heartbeats, probes and entries.
struct Payload {
    kind: AppendKind,
    /// The entry that the peer's log must contain for the request to succeed.
    prev: LogId,
    entries: EntryBatch,
}

impl Payload {
    fn empty(kind: AppendKind, prev: LogId) -> Self {
        Self { kind, prev, entries: EntryBatch::default() }
    }
}

impl Sender {
    pub(crate) fn new(setup: Arc<Setup>, term: Term) -> Self {
        // A lease lasts one election timeout. Lease requests are numbered from 1 in each term.
        let ms = setup.timing.election_timeout_ms();
        let uses_leases = setup.options.raft.read_only_options == ReadOnlyOption::LeaseBased;
        let lease = uses_leases.then_some(LeaseRequest { number: 1, ms });
        Self {
            setup,
            term,
            lease,
            history_id: HistoryId::UNKNOWN,
            term_ids: TermIds::default(),
            versions: SupportedVersions::MIN,
            group_clock: None,
            state_diverged_at: LogIndex::ZERO,
            can_save_snapshot: false,
            is_crowded: false,
        }
    }

    /// Sends the entries from the peer's next index on, as many as its window of requests in flight
    /// allows. Sends a probe instead while the leader does not know where the logs match.
    pub(crate) fn fill_window(&self, replicator: &mut Replicator, log: &mut Log, step: &mut Step) {
        if replicator.wants_probe(step.now) {
            self.send_probe(replicator, log, step);
            return;
        }

        if self.is_crowded && (1..LARGE_REQUEST_BYTES).contains(&replicator.inflight_bytes()) {
            return;
        }

        let raft = &self.setup.options.raft;
        let max_requests =
            if raft.replicator_pipeline { raft.max_replicator_inflight_msgs as usize } else { 1 };
        while replicator.next_index() <= log.last().index
            && replicator.wants_entries(step.now, max_requests)
        {
            if replicator.next_index() <= self.last_unreplayable_index(replicator) {
                replicator.mark_needs_snapshot();
                return;
            }
            let limit = self.batch_limit(replicator.flow_control().request_bytes());
            match log.batch(replicator.next_index(), limit) {
                Some(batch) => self.send_entries(replicator, batch, log, step),
                None if replicator.next_index() < log.first() => replicator.mark_needs_snapshot(),
                None => request_log_read(replicator, limit, step),
            }
        }
    }

    /// Sends entries, which must start at the peer's next index.
    pub(crate) fn send_entries(
        &self,
        replicator: &mut Replicator,
        entries: EntryBatch,
        log: &Log,
        step: &mut Step,
    ) {
        let prev = replicator.next_index().prev();
        let Some(term) = log.term_at(prev) else {
            replicator.mark_needs_snapshot();
            return;
        };
        let first = entries.entries().first().map(|entry| entry.id.index);
        assert_eq!(first, Some(prev.next()), "entries must start at the peer's next index");
        let bytes = entries.entries().iter().map(|entry| entry.data.len()).sum();
        let seq = replicator.record_sent(entries.len() as u64, bytes);
        let request_kind = RequestKind::Append { version: replicator.version(), seq };
        // This request is answered only after all earlier ones, so the timeout includes the time to
        // transmit all bytes in flight.
        let timeout =
            self.setup.timing.rpc_timeout + transmission_timeout(replicator.inflight_bytes());
        let payload = Payload { kind: AppendKind::Entries, prev: LogId::new(prev, term), entries };
        self.send(replicator, payload, request_kind, timeout, log, step);
    }

    fn send_probe(&self, replicator: &mut Replicator, log: &Log, step: &mut Step) {
        let prev = replicator.next_index().prev();
        let Some(term) = log.term_at(prev) else {
            replicator.mark_needs_snapshot();
            return;
        };
        let seq = replicator.record_sent(/* count */ 0, /* bytes */ 0);
        let request_kind = RequestKind::Append { version: replicator.version(), seq };
        // No entries are sent while a probe is in flight, so a lost probe must time out quickly.
        let timeout = self.setup.timing.round_trip_timeout;
        let payload = Payload::empty(AppendKind::Probe, LogId::new(prev, term));
        self.send(replicator, payload, request_kind, timeout, log, step);
    }

    /// Sends a heartbeat with the commit index. Heartbeats never queue behind entries, either here
    /// or in the transport.
    pub(crate) fn send_heartbeat(&self, replicator: &mut Replicator, log: &Log, step: &mut Step) {
        replicator.heartbeats.record_sent(step.now);
        let request_kind = RequestKind::Heartbeat { version: replicator.version() };
        // A heartbeat can overtake entries in flight, so `prev` must be the match index, which the
        // peer is known to have. If that entry is compacted, `prev` is empty and the heartbeat only
        // signals liveness.
        let matched = replicator.matched();
        let prev = log.term_at(matched).map_or(LogId::NONE, |term| LogId::new(matched, term));
        let timeout = self.setup.timing.round_trip_timeout;
        let payload = Payload::empty(AppendKind::Heartbeat, prev);
        self.send(replicator, payload, request_kind, timeout, log, step);
    }

    fn send(
        &self,
        replicator: &mut Replicator,
        payload: Payload,
        request_kind: RequestKind,
        timeout: Duration,
        log: &Log,
        step: &mut Step,
    ) {
        let Payload { kind, prev, entries } = payload;
        let committed = log.committed();
        let peer = replicator.peer.clone();
        // `verified_index` is the last index at which this request proves that the peer's log
        // matches the leader's. The peer does not commit beyond it.
        let verified_index = entries.entries().last().map_or(prev.index, |last| last.id.index);
        assert!(verified_index <= log.last().index, "a leader must send only entries of its log");
        replicator.record_commit_sent(committed.min(verified_index));
        replicator.contact.on_request_sent(step.now);

        let is_heartbeat = kind == AppendKind::Heartbeat;
        let is_peer_unhealthy =
            is_heartbeat && replicator.problem(&self.setup.timing, step.now).is_some();
        // A heartbeat may overtake the probe, and lets the peer serve reads.
        let needs_term_ids = kind == AppendKind::Probe || (is_heartbeat && prev == LogId::NONE);
        let request = RaftRequest::AppendEntries(AppendEntriesRequest {
            group: self.setup.id.group.clone(),
            server: self.setup.me().clone(),
            peer: peer.clone(),
            term: self.term,
            prev,
            committed,
            kind,
            entries,
            is_peer_unhealthy,
            is_voter_of_other_history: is_heartbeat && replicator.is_voter_of_other_history,
            offers_repair: is_heartbeat && replicator.is_offered_repair,
            commit_latency_ms: if is_heartbeat { replicator.commit_latency_ms } else { 0 },
            lease: self.lease,
            history_id: self.history_id,
            term_ids: if needs_term_ids { self.term_ids.clone() } else { TermIds::default() },
            versions: if is_heartbeat { self.versions } else { SupportedVersions::MIN },
            start_method: self.setup.start_method,
            group_time_us: self.group_time_us(kind, step.now),
        });
        let sent =
            SentRequest { peer: peer.clone(), term: self.term, at: step.now, kind: request_kind };
        step.push(Effect::Send { to: peer, request, timeout, sent });
    }

    /// Returns the limits of one request, for a peer whose target request size is `bytes`. In the
    /// result, `bytes` is a soft limit on the payload, and `frame_bytes` is a hard limit that keeps
    /// the request within one RPC frame.
    pub(crate) fn batch_limit(&self, bytes: usize) -> BatchLimit {
        let raft = &self.setup.options.raft;
        BatchLimit {
            entries: raft.max_entries_size as usize,
            bytes: (raft.max_body_size as usize).min(bytes),
            frame_bytes: self.setup.max_entry_bytes_per_request,
        }
    }

    /// Returns the group time for a request of this kind, or `None` if it carries none. A time of 0
    /// means that this leader has not initialized the group time yet.
    fn group_time_us(&self, kind: AppendKind, now: MonoTime) -> Option<u64> {
        let has_group_time = self.setup.has_group_time() && kind != AppendKind::Entries;
        has_group_time.then(|| self.group_clock.map_or(0, |clock| clock.time(now)))
    }

    /// Returns the index that a snapshot for the peer must include, or zero if any will do.
    pub(crate) fn min_snapshot_index_for(&self, replicator: &Replicator) -> LogIndex {
        let for_database = replicator.lost_checkpoint().map_or(LogIndex::ZERO, LogIndex::next);
        self.last_unreplayable_index(replicator).max(for_database)
    }

    /// Returns the last index that must reach the peer in a snapshot rather than as a log entry, or
    /// zero if there is none. This applies in four cases:
    ///
    /// - The members' state machines have diverged, and the peer is empty. Replaying the entries
    ///   could make it diverge again. A peer with a state keeps that, which may be the right one.
    /// - The peer has lost its data. The operator may have wiped it because an entry halted its
    ///   state machine, and replaying that entry would halt it again. Data is usually lost for
    ///   other reasons, however, so a leader that cannot save a snapshot sends the log instead.
    /// - The leader could not read the entries from its disk.
    /// - The peer would replay the log on its own initial state (`snapshot::initial_state`).
    fn last_unreplayable_index(&self, replicator: &Replicator) -> LogIndex {
        let diverged_at =
            if replicator.is_empty() { self.state_diverged_at } else { LogIndex::ZERO };
        let index = diverged_at.max(LogIndex(replicator.needs_initial_state.into()));
        if self.can_save_snapshot { index.max(replicator.required_snapshot_index()) } else { index }
    }
}

/// Requests a disk read of the peer's next entries, which are no longer in memory.
fn request_log_read(replicator: &mut Replicator, limit: BatchLimit, step: &mut Step) {
    replicator.start_log_read();
    let limit = ReadLimit { entries: limit.entries, bytes: limit.bytes };
    let peer = replicator.peer.clone();
    let version = replicator.version();
    let from = replicator.next_index();
    step.push(Effect::ReadLog { peer, version, from, limit });
}
