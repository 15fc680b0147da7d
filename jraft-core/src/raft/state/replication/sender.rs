//! Builds a leader's AppendEntries requests: heartbeats, probes and pipelined entries (Raft thesis
//! 10.2.2).

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, LeaseRequest, RaftRequest, SupportedVersions,
};
use jraft_spi::storage::ReadLimit;
use jraft_spi::{ClusterId, LogId, LogIndex, ReadOnlyOption, Term};

use super::flow_control::transmission_timeout;
use super::replicator::Replicator;
use crate::raft::state::effect::{Effect, RequestKind, SentRequest, Step};
use crate::raft::state::log::{BatchLimit, Log};
use crate::raft::state::setup::Setup;

/// The request fields that are common to all peers during the leader's term.
#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) setup: Arc<Setup>,
    pub(crate) term: Term,
    /// The lease request sent with each message, or `None` if reads do not use leases.
    pub(crate) lease: Option<LeaseRequest>,
    /// The cluster ID in this leader's log.
    pub(crate) cluster_id: ClusterId,
    /// The cluster version, which heartbeats announce.
    pub(crate) versions: SupportedVersions,
    /// The index at which the members' states were found to differ, or zero if the leader cannot
    /// repair the divergence.
    pub(crate) state_diverged_at: LogIndex,
    /// Whether the leader can expect to save a snapshot.
    pub(crate) can_save: bool,
}

impl Sender {
    pub(crate) fn new(setup: Arc<Setup>, term: Term) -> Self {
        let ms = setup.options.election_timeout_ms;
        let uses_leases = setup.options.raft.read_only_options == ReadOnlyOption::LeaseBased;
        let lease = uses_leases.then_some(LeaseRequest { number: 1, ms });
        Self {
            setup,
            term,
            lease,
            cluster_id: ClusterId::UNKNOWN,
            versions: SupportedVersions::MIN,
            state_diverged_at: LogIndex::ZERO,
            can_save: false,
        }
    }

    /// Returns the index up to which the peer gets entries only as part of a snapshot, or zero.
    ///
    /// Replaying those entries could make a member diverge again, or repeat the halt that made the
    /// operator wipe its directory. A leader that cannot save a snapshot sends a wiped member the
    /// log instead, since most directories are lost for other reasons.
    pub(crate) fn withheld_index(&self, replicator: &Replicator) -> LogIndex {
        if self.can_save {
            self.state_diverged_at.max(replicator.emptied_at())
        } else {
            self.state_diverged_at
        }
    }

    /// Sends as much as the peer's window allows.
    pub(crate) fn fill_window(&self, replicator: &mut Replicator, log: &mut Log, step: &mut Step) {
        if replicator.wants_probe(step.now) {
            return self.send_probe(replicator, log, step);
        }
        let raft = &self.setup.options.raft;
        let max_requests =
            if raft.replicator_pipeline { raft.max_replicator_inflight_msgs as usize } else { 1 };
        while replicator.next_index() <= log.last().index
            && replicator.wants_entries(step.now, max_requests)
        {
            if replicator.next_index() <= self.withheld_index(replicator) {
                return replicator.mark_needs_snapshot();
            }
            let limit = self.batch_limit(replicator.flow_control().request_bytes());
            match log.batch(replicator.next_index(), limit) {
                Some(batch) => self.send_entries(replicator, batch, log, step),
                None if replicator.next_index() < log.first() => replicator.mark_needs_snapshot(),
                None => read_entries(replicator, limit, step),
            }
        }
    }

    /// Returns the limits of one request, for a peer whose target request size is `bytes`.
    pub(crate) fn batch_limit(&self, bytes: usize) -> BatchLimit {
        let raft = &self.setup.options.raft;
        BatchLimit {
            entries: raft.max_entries_size as usize,
            bytes: (raft.max_body_size as usize).min(bytes),
            frame: self.setup.max_entry_bytes,
        }
    }

    fn send_probe(&self, replicator: &mut Replicator, log: &Log, step: &mut Step) {
        let prev = replicator.next_index().prev();
        let Some(term) = log.term_at(prev) else { return replicator.mark_needs_snapshot() };
        let request_kind = RequestKind::Append {
            version: replicator.version(),
            seq: replicator.record_sent(0, 0),
        };
        let request = (AppendKind::Probe, LogId::new(prev, term), EntryBatch::default());
        // A probe blocks all entries, so use a short timeout in case it is lost.
        self.send(replicator, request, request_kind, self.setup.timing.election_timeout, log, step);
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
        let Some(term) = log.term_at(prev) else { return replicator.mark_needs_snapshot() };
        let bytes = entries.entries().iter().map(|entry| entry.data.len()).sum();
        let seq = replicator.record_sent(entries.len() as u64, bytes);
        let request_kind = RequestKind::Append { version: replicator.version(), seq };
        // The response queues behind those of all requests in flight.
        let timeout = self.setup.timing.rpc + transmission_timeout(replicator.inflight_bytes());
        let request = (AppendKind::Entries, LogId::new(prev, term), entries);
        self.send(replicator, request, request_kind, timeout, log, step);
    }

    /// Sends a heartbeat with the commit index, unless one is in flight. It never queues behind
    /// entries, either here or in the transport.
    pub(crate) fn send_heartbeat(&self, replicator: &mut Replicator, log: &Log, step: &mut Step) {
        if !replicator.start_heartbeat() {
            return;
        }
        let request_kind = RequestKind::Heartbeat { version: replicator.version() };
        // A heartbeat can overtake entries, so `prev` is the match index. If that is compacted, the
        // heartbeat only signals liveness.
        let matched = replicator.matched();
        let prev = log.term_at(matched).map_or(LogId::NONE, |term| LogId::new(matched, term));
        let request = (AppendKind::Heartbeat, prev, EntryBatch::default());
        self.send(
            replicator,
            request,
            request_kind,
            self.setup.timing.election_timeout / 2,
            log,
            step,
        );
    }

    fn send(
        &self,
        replicator: &mut Replicator,
        (kind, prev, entries): (AppendKind, LogId, EntryBatch),
        request_kind: RequestKind,
        timeout: Duration,
        log: &Log,
        step: &mut Step,
    ) {
        let committed = log.committed();
        let peer = replicator.peer.clone();
        let verified_index = entries.entries().last().map_or(prev.index, |last| last.id.index);
        replicator.record_commit_sent(committed.min(verified_index));
        replicator.contact.on_request_sent(step.now);
        let request = RaftRequest::AppendEntries(AppendEntriesRequest {
            group: self.setup.id.group.clone(),
            server: self.setup.me().clone(),
            peer: peer.clone(),
            term: self.term,
            prev,
            committed,
            kind,
            entries,
            lease: self.lease,
            cluster_id: self.cluster_id,
            versions: if kind == AppendKind::Heartbeat {
                self.versions
            } else {
                SupportedVersions::MIN
            },
        });
        let sent =
            SentRequest { peer: peer.clone(), term: self.term, at: step.now, kind: request_kind };
        step.push(Effect::Send { to: peer, request, timeout, sent });
    }
}

fn read_entries(replicator: &mut Replicator, limit: BatchLimit, step: &mut Step) {
    replicator.start_reading();
    let limit = ReadLimit { entries: limit.entries, bytes: limit.bytes };
    let peer = replicator.peer.clone();
    let version = replicator.version();
    let from = replicator.next_index();
    step.push(Effect::ReadLog { peer, version, from, limit });
}
