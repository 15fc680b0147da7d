//! The leader's replication progress for one peer.
//!
//! `Sender`, which builds the leader's requests, reads a [`Replicator`] to decide what to send. The
//! response handlers update the replicator. Unlike SOFAJRaft's `Replicator`, this one needs no
//! lock: it is part of the `Leadership`, which is dropped when the leader steps down, so a
//! replicator of an earlier term cannot send.

use std::collections::VecDeque;

use jraft_spi::env::MonoTime;
use jraft_spi::message::ApplyProgress;
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, PeerId};

use super::contact::Contact;
use super::flow_control::FlowControl;
use super::heartbeats::Heartbeats;
use crate::effect::Step;
use crate::handover::starvation::EntryWait;
use crate::health::progress::{Progress, Target};
use crate::ids::Version;
use crate::log_event::LogEvent;
use crate::report::ReplicationState;
use crate::setup::Timing;

/// The replication mode of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicatorState {
    /// The next index is unconfirmed. One empty request is sent at a time.
    Probe,
    /// The logs match, and requests are pipelined.
    Replicate,
    /// The entries that the peer needs are compacted, or replaying them could make its state
    /// machine halt or diverge (see `Sender::last_unreplayable_index`). No entries are retained for
    /// the peer yet.
    NeedsSnapshot,
    /// The peer is installing a snapshot that ends at this index, and is only sent heartbeats.
    Installing(LogIndex),
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct Inflight {
    seq: u64,
    /// The index of the request's first entry.
    first: LogIndex,
    count: u64,
    bytes: usize,
    /// The peer's match index at the time when the request was sent.
    matched_when_sent: LogIndex,
}

/// Whether the peer has lost entries that it had acknowledged, and whether it knows that. The peer
/// can detect such a loss only from a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    None,
    /// The leader detected the loss at this time. The peer has not yet responded to a heartbeat
    /// that was sent after this time.
    Detected(MonoTime),
    /// A heartbeat has revealed the loss to the peer.
    Notified,
}

/// The progress of one peer during the leader's term.
#[derive(Debug)]
pub(crate) struct Replicator {
    pub(crate) peer: PeerId,
    state: ReplicatorState,
    /// A generation number, which changes whenever the requests in flight are dropped. The leader
    /// stores the version with each request, in order to recognize stale responses. The methods
    /// that drop these requests, such as `reset` and `pause`, take the new version as an argument.
    version: Version,
    next_seq: u64,
    next_index: LogIndex,
    /// Raft's match index: the last entry that the peer is known to have persisted.
    matched: LogIndex,
    inflights: VecDeque<Inflight>,
    inflight_bytes: usize,
    paused_until: Option<MonoTime>,
    /// Whether entries are being read from disk.
    is_reading: bool,
    pub(crate) heartbeats: Heartbeats,
    loss: Loss,
    /// The times and results of the latest requests to the peer.
    pub(crate) contact: Contact,
    progress: Progress,
    /// Set while the peer responds to heartbeats, and waits for entries.
    pub(crate) entry_wait: Option<EntryWait>,
    /// See `AppendEntriesRequest::commit_latency_ms`.
    pub(crate) commit_latency_ms: u32,
    /// See `AppendEntriesRequest::is_voter_of_other_history`.
    pub(crate) is_voter_of_other_history: bool,
    /// See `AppendEntriesRequest::offers_repair`.
    pub(crate) is_offered_repair: bool,
    /// The number of those offers that have ended with a transfer.
    pub(crate) repair_attempts: u32,
    /// Whether the peer accepted the last heartbeat, and reported no failed readiness check.
    pub(crate) is_ready: bool,
    /// What the peer last reported about its state machine.
    pub(crate) state_machine: ApplyProgress,
    /// The highest commit index that the peer can have learned from the requests sent so far.
    commit_sent: LogIndex,
    flow_control: FlowControl,
    /// Failures since the peer last accepted entries.
    errors: u32,
    /// An additional limit on the number of requests in flight. A failure sets it to one, and it
    /// doubles whenever the peer accepts entries.
    max_in_flight: usize,
    /// The number of entries by which the next mismatch decreases `next_index`.
    stride: u64,
    /// The new incarnation of a voter that lost its data. Such a voter receives the log, but does
    /// not count toward the quorum until it is readmitted.
    pending_incarnation: Option<u64>,
    /// Requests with an older version were sent to a previous incarnation of the peer.
    incarnation_first_version: Version,
    /// If the peer lost its data, the index that a snapshot for it must include; otherwise zero.
    /// The peer then does not replay an entry on which its state machine may have halted.
    min_snapshot_index: LogIndex,
    /// Whether the peer must get a snapshot instead of the first entry, because its initial state
    /// may differ from that of the group.
    pub(crate) needs_initial_state: bool,
    /// The peer gets the entries up to this index as a snapshot, because reading them failed.
    snapshot_upto: LogIndex,
    /// The checkpoint of the peer's lost database. The peer needs a later snapshot, but receives
    /// entries until it installs one, because the quorum may need it.
    lost_checkpoint: Option<LogIndex>,
    /// Identifies the snapshot transfer that is queued or running.
    transfer: Option<Version>,
    /// The leader's last index when the latest snapshot transfer started, or zero.
    last_log_at_transfer: LogIndex,
    /// The number of snapshot transfers that have started since the peer was last caught up.
    snapshots_since_caught_up: u32,
}

impl Replicator {
    /// Creates a replicator in the probe state. `last_log` is the leader's last log index. Until
    /// its first response, the peer counts as alive for the duration of one leader lease.
    pub(crate) fn new(peer: PeerId, version: Version, last_log: LogIndex, now: MonoTime) -> Self {
        Self {
            peer,
            state: ReplicatorState::Probe,
            version,
            next_seq: 0,
            next_index: last_log.next(),
            matched: LogIndex::ZERO,
            inflights: VecDeque::new(),
            inflight_bytes: 0,
            paused_until: None,
            is_reading: false,
            heartbeats: Heartbeats::new(),
            loss: Loss::None,
            contact: Contact::new(now),
            progress: Progress::default(),
            entry_wait: None,
            commit_latency_ms: 0,
            is_voter_of_other_history: false,
            is_offered_repair: false,
            repair_attempts: 0,
            is_ready: false,
            state_machine: ApplyProgress::Unknown,
            commit_sent: LogIndex::ZERO,
            flow_control: FlowControl::new(now),
            errors: 0,
            max_in_flight: usize::MAX,
            stride: 1,
            pending_incarnation: None,
            incarnation_first_version: version,
            min_snapshot_index: LogIndex::ZERO,
            needs_initial_state: false,
            snapshot_upto: LogIndex::ZERO,
            lost_checkpoint: None,
            transfer: None,
            last_log_at_transfer: LogIndex::ZERO,
            snapshots_since_caught_up: 0,
        }
    }

    /// Records a response of the current term.
    pub(crate) fn on_response(&mut self, step: &mut Step) {
        if let Some(since_contact) = self.contact.on_response(step.now) {
            step.record(LogEvent::PeerRecovered { peer: self.peer.clone(), since_contact });
        }
    }

    /// Discards all progress, because the peer lost its data.
    pub(crate) fn reset_after_data_loss(
        &mut self,
        new_incarnation: u64,
        version: Version,
        last_log: LogIndex,
        now: MonoTime,
    ) {
        *self = Self::new(self.peer.clone(), version, last_log, now);
        self.pending_incarnation = Some(new_incarnation);
        self.min_snapshot_index = last_log;
    }

    /// Detects that the peer lost its data: it has acknowledged entries, and now reports an empty
    /// log. This covers peers whose incarnation is not recorded, such as learners.
    ///
    /// Such a peer is restored from a snapshot, which must include all entries up to `committed`.
    /// Requiring the snapshot to include the leader's whole log could deadlock: a snapshot includes
    /// only committed entries, and the leader may need this peer to commit the remaining ones.
    pub(crate) fn detect_emptied_log(&mut self, peer_last: LogIndex, committed: LogIndex) {
        if peer_last == LogIndex::ZERO && self.matched > LogIndex::ZERO {
            self.min_snapshot_index = committed;
        }
    }

    /// Makes the peer get a snapshot that includes the index `upto`.
    pub(crate) fn require_snapshot(&mut self, upto: LogIndex) {
        self.mark_needs_snapshot();
        self.snapshot_upto = upto;
    }

    /// Returns the index that a snapshot for the peer should include, or zero if any snapshot will
    /// do. It is nonzero if the peer lost its data and its log is still empty, or after
    /// [`Self::require_snapshot`].
    pub(crate) fn required_snapshot_index(&self) -> LogIndex {
        let for_lost_data = if self.is_empty() { self.min_snapshot_index } else { LogIndex::ZERO };
        self.snapshot_upto.max(for_lost_data)
    }

    /// Returns whether the peer needs the log from its first entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.next_index == LogIndex(1)
    }

    /// Records whether the peer needs a snapshot that ends after `checkpoint` to repair its
    /// database. If it no longer needs any, cancels the queued transfer.
    pub(crate) const fn set_lost_checkpoint(&mut self, checkpoint: Option<LogIndex>) {
        self.lost_checkpoint = checkpoint;
        if checkpoint.is_none() && !self.needs_snapshot() {
            self.transfer = None;
        }
    }

    pub(crate) const fn lost_checkpoint(&self) -> Option<LogIndex> {
        self.lost_checkpoint
    }

    /// Returns the new incarnation of a voter that is not readmitted yet.
    pub(crate) const fn pending_incarnation(&self) -> Option<u64> {
        self.pending_incarnation
    }

    /// Returns whether the peer is a voter that lost its data, and does not count toward the quorum
    /// yet.
    pub(crate) const fn is_awaiting_readmission(&self) -> bool {
        self.pending_incarnation.is_some()
    }

    /// Makes the peer count toward the quorum again. Returns its new incarnation, which the caller
    /// must record in the configuration.
    pub(crate) const fn readmit(&mut self) -> u64 {
        self.pending_incarnation.take().expect("only an excluded voter can be readmitted")
    }

    /// Returns whether a request of this version was sent to a previous incarnation of the peer.
    pub(crate) const fn was_sent_to_previous_incarnation(&self, version: Version) -> bool {
        version.number < self.incarnation_first_version.number
    }

    pub(crate) const fn version(&self) -> Version {
        self.version
    }

    pub(crate) const fn next_index(&self) -> LogIndex {
        self.next_index
    }

    /// Returns the number of requests in flight.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn inflight_count(&self) -> usize {
        self.inflights.len()
    }

    pub(crate) const fn matched(&self) -> LogIndex {
        self.matched
    }

    pub(crate) const fn flow_control(&self) -> &FlowControl {
        &self.flow_control
    }

    pub(crate) const fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    pub(crate) const fn error_count(&self) -> u32 {
        self.errors
    }

    /// Returns the replication state, for reports.
    pub(crate) const fn replication_state(&self) -> ReplicationState {
        match self.state {
            ReplicatorState::Probe => ReplicationState::Probe,
            ReplicatorState::Replicate => ReplicationState::Replicate,
            ReplicatorState::NeedsSnapshot => ReplicationState::NeedsSnapshot,
            ReplicatorState::Installing(_) => ReplicationState::InstallingSnapshot,
        }
    }

    /// Returns the last entry that the peer is known to have, or `None` if this leader has not
    /// learned it yet. This can exceed the match index, which a successful probe does not raise.
    pub(crate) fn position(&self) -> Option<LogIndex> {
        let is_confirmed = self.state == ReplicatorState::Replicate;
        let probed = if is_confirmed { self.log_needed_after() } else { None };
        let acknowledged = (self.matched > LogIndex::ZERO).then_some(self.matched);
        probed.max(acknowledged)
    }

    /// Compares the peer's position with `last`, the leader's last index.
    pub(crate) fn update_progress(&mut self, last: LogIndex, timing: &Timing, now: MonoTime) {
        self.progress.update(self.position().unwrap_or_default(), Target { index: last, at: now });
        let is_repaired =
            self.state == ReplicatorState::Replicate && self.lost_checkpoint.is_none();
        if self.snapshots_since_caught_up > 0
            && is_repaired
            && self.progress.is_caught_up(timing.election_timeout, now)
        {
            self.snapshots_since_caught_up = 0;
        }
    }

    /// Returns why the peer is unhealthy, as far as the leader can observe that without the peer's
    /// own report. See `health::readiness`.
    pub(crate) fn problem(&self, timing: &Timing, now: MonoTime) -> Option<&'static str> {
        if !self.contact.has_responded_within(timing.leader_lease, now) {
            Some("does not respond to the leader")
        } else if self.is_awaiting_readmission() {
            Some("lost its data; excluded from the quorum until readmitted")
        } else if self.needs_snapshot() {
            Some("must install a snapshot before it can store new entries")
        } else if !self.progress.is_caught_up(timing.election_timeout, now) {
            Some("has not caught up with the leader's log")
        } else {
            None
        }
    }

    /// Returns the error if replication to the peer fails and the peer lags, as it does with a full
    /// or stalled disk. A failure without lag is normal under load.
    pub(crate) fn lasting_error(&self, timing: &Timing, now: MonoTime) -> Option<&RpcError> {
        let is_caught_up = self.progress.is_caught_up(timing.election_timeout, now);
        if is_caught_up { None } else { self.contact.replication_error.as_ref() }
    }

    /// Records that the peer can only catch up from a snapshot.
    pub(crate) fn mark_needs_snapshot(&mut self) {
        self.state = ReplicatorState::NeedsSnapshot;
    }

    pub(crate) const fn needs_snapshot(&self) -> bool {
        !matches!(self.state, ReplicatorState::Probe | ReplicatorState::Replicate)
    }

    /// Returns whether to queue a snapshot transfer now.
    pub(crate) fn wants_snapshot(&self, now: MonoTime) -> bool {
        let is_needed = self.needs_snapshot() || self.lost_checkpoint.is_some();
        is_needed && self.transfer.is_none() && !self.is_paused(now)
    }

    /// Returns whether the peer is installing a snapshot.
    pub(crate) const fn is_installing(&self) -> bool {
        matches!(self.state, ReplicatorState::Installing(_))
    }

    /// Returns whether the peer is installing a snapshot that ends before `index`.
    pub(crate) fn is_installing_snapshot_older_than(&self, index: LogIndex) -> bool {
        matches!(self.state, ReplicatorState::Installing(last) if last < index)
    }

    /// Records that the snapshot transfer `id` is queued, where it waits for a slot or for a save.
    pub(crate) fn queue_transfer(&mut self, id: Version) {
        assert!(self.transfer.is_none(), "a peer must have at most one transfer");
        if self.needs_snapshot() {
            self.drop_requests(id);
        }
        self.transfer = Some(id);
    }

    /// Returns whether the snapshot transfer `id` is queued or running.
    pub(crate) fn has_transfer(&self, id: Version) -> bool {
        self.transfer == Some(id)
    }

    /// Records that the transfer has ended. A later heartbeat shows if the database is still lost.
    /// Another download needs another check of the leader's database.
    pub(crate) const fn end_transfer(&mut self) {
        if self.is_offered_repair && self.is_installing() {
            self.is_offered_repair = false;
            self.repair_attempts = self.repair_attempts.saturating_add(1);
        }
        self.transfer = None;
        self.lost_checkpoint = None;
    }

    /// Records that a snapshot ending at `last` is sent, and moves the next index past `last`. If
    /// the response is lost, the next probe then shows whether the peer has installed the snapshot.
    pub(crate) fn start_install(&mut self, last: LogIndex, last_log: LogIndex, version: Version) {
        assert!(self.transfer.is_some(), "a transfer must be queued before it starts");
        self.drop_requests(version);
        self.next_index = last.next().max(self.matched.next());
        self.state = ReplicatorState::Installing(last);
        self.last_log_at_transfer = last_log;
        self.snapshots_since_caught_up = self.snapshots_since_caught_up.saturating_add(1);
    }

    pub(crate) const fn snapshots_since_caught_up(&self) -> u32 {
        self.snapshots_since_caught_up
    }

    pub(crate) const fn last_log_at_transfer(&self) -> LogIndex {
        self.last_log_at_transfer
    }

    /// Records that the peer has persisted a snapshot ending at `last`. Replication resumes with a
    /// probe at that index.
    pub(crate) fn on_snapshot_installed(&mut self, last: LogIndex, version: Version) {
        self.reset(version);
        self.matched = self.matched.max(last);
        self.next_index = last.next().max(self.matched.next());
        self.errors = 0;
        self.contact.on_persisted();
        self.stride = 1;
    }

    /// Returns the index after which to retain the log for the peer, or `None` if it needs a
    /// snapshot. The log is compacted up to `base`.
    pub(crate) fn retain_after(&self, base: LogIndex) -> Option<LogIndex> {
        let needed = self.log_needed_after().filter(|index| *index >= base)?;
        // A probe also matches entries that the peer has not persisted, and loses if it restarts.
        let has_persisted_base = self.matched >= base.max(LogIndex(1)) && !self.is_installing();
        Some(if has_persisted_base { needed.min(self.matched) } else { needed })
    }

    /// Returns the index after which the peer still needs the log, or `None` if it needs a
    /// snapshot.
    fn log_needed_after(&self) -> Option<LogIndex> {
        match self.state {
            ReplicatorState::NeedsSnapshot => None,
            ReplicatorState::Installing(last) => Some(last),
            ReplicatorState::Probe | ReplicatorState::Replicate => {
                let oldest_request = self.inflights.front();
                let first_needed = oldest_request.map_or(self.next_index, |request| request.first);
                Some(first_needed.prev())
            }
        }
    }

    /// Returns whether to send a probe now.
    pub(crate) fn wants_probe(&self, now: MonoTime) -> bool {
        self.state == ReplicatorState::Probe && self.inflights.is_empty() && !self.is_paused(now)
    }

    /// Returns whether more entries may be sent now. The limits on the requests and bytes in flight
    /// provide backpressure for each peer.
    ///
    /// At most `max_requests` may be in flight. The limit is lower after a failure, because a peer
    /// whose log is full would reject a whole window of requests again.
    pub(crate) fn wants_entries(&self, now: MonoTime, max_requests: usize) -> bool {
        self.state == ReplicatorState::Replicate
            && !self.is_reading
            && !self.is_paused(now)
            && self.inflights.len() < max_requests.min(self.max_in_flight)
            && (self.inflight_bytes < self.flow_control.window() || self.inflights.is_empty())
    }

    /// Returns whether the peer is in the `Replicate` state, and already has or has been sent all
    /// entries up to `last`.
    pub(crate) fn has_been_sent_up_to(&self, last: LogIndex) -> bool {
        self.state == ReplicatorState::Replicate && self.next_index > last
    }

    /// Returns whether the peer should be sent the commit index `committed`. This is the case if
    /// the peer's log contains entries that it does not yet know to be committed, and no request is
    /// in flight.
    pub(crate) fn needs_commit_index(&self, committed: LogIndex) -> bool {
        self.state == ReplicatorState::Replicate
            && self.inflights.is_empty()
            && self.heartbeats.is_idle()
            && self.commit_sent < committed.min(self.matched)
    }

    /// Records that a request lets the peer commit up to `committed`.
    pub(crate) fn record_commit_sent(&mut self, committed: LogIndex) {
        self.commit_sent = self.commit_sent.max(committed);
    }

    /// Returns whether the peer needs a snapshot or entries that are no longer in memory, or has
    /// failed to accept the entries up to `last`.
    pub(crate) fn is_catching_up(&self, first_in_memory: LogIndex, last: LogIndex) -> bool {
        self.needs_snapshot()
            || self.next_index < first_in_memory
            || (self.errors > 0 && self.matched < last)
    }

    fn is_paused(&self, now: MonoTime) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Records that a request with `count` entries (0 for a probe) is in flight, and advances the
    /// next index. Returns the request's sequence number.
    pub(crate) fn record_sent(&mut self, count: u64, bytes: usize) -> u64 {
        assert!(!self.is_installing(), "a peer that installs a snapshot must get only heartbeats");
        assert!(
            self.state == ReplicatorState::Replicate || count == 0,
            "entries must be sent only after a probe has succeeded"
        );

        let seq = self.next_seq;
        self.next_seq += 1;
        let first = self.next_index;
        let matched_when_sent = self.matched;
        self.inflights.push_back(Inflight { seq, first, count, bytes, matched_when_sent });
        self.inflight_bytes += bytes;
        self.next_index = LogIndex(self.next_index.0 + count);
        seq
    }

    /// Records the response, in this term, to a heartbeat sent at `sent_at`. The caller has already
    /// called `on_response`.
    pub(crate) fn on_heartbeat_response(&mut self, sent_at: MonoTime, now: MonoTime) {
        self.heartbeats.record_response(sent_at, now);
        self.flow_control.record_round_trip(now.since(sent_at), now);
        if matches!(self.loss, Loss::Detected(at) if at <= sent_at) {
            self.loss = Loss::Notified;
            self.paused_until = None;
        }
    }

    pub(crate) const fn is_reading(&self) -> bool {
        self.is_reading
    }

    pub(crate) const fn start_log_read(&mut self) {
        assert!(!self.is_reading, "a peer must have at most one log read in flight");
        self.is_reading = true;
    }

    pub(crate) const fn end_log_read(&mut self) {
        self.is_reading = false;
    }

    /// Records that the peer has persisted the entries of request `seq`. Returns the match index if
    /// it increased.
    ///
    /// A probe proves that the logs match but not that they are durable, so it never raises the
    /// match index.
    pub(crate) fn on_accepted(&mut self, seq: u64, now: MonoTime) -> Option<LogIndex> {
        let position = self.inflights.iter().position(|inflight| inflight.seq == seq)?;
        let request = self.inflights.remove(position)?;
        self.inflight_bytes -= request.bytes;

        self.state = ReplicatorState::Replicate;
        self.paused_until = None;
        self.loss = Loss::None;
        self.stride = 1;
        if request.count == 0 {
            return None;
        }

        self.errors = 0;
        self.contact.on_persisted();
        self.max_in_flight = self.max_in_flight.saturating_mul(2);
        self.flow_control.record_acknowledged(request.bytes, now);

        let last = LogIndex(request.first.0 + request.count - 1);
        let has_advanced = last > self.matched;
        self.matched = self.matched.max(last);
        has_advanced.then_some(last)
    }

    /// Returns whether request `seq` is in flight.
    pub(crate) fn is_in_flight(&self, seq: u64) -> bool {
        self.inflights.iter().any(|inflight| inflight.seq == seq)
    }

    /// Handles a log mismatch for request `seq`: decreases the next index by `stride`, or to the
    /// end of the peer's log if that is lower.
    ///
    /// The stride doubles each time, because a former leader may have many entries that no other
    /// node has. Going back too far is harmless, since the peer skips entries that it already has.
    ///
    /// The match index decreases only if the peer had already acknowledged the mismatched entry
    /// when the request was sent, which means that the peer lost entries. Otherwise the rejection
    /// may be older than the acknowledgement, so the next index stays above the match index.
    ///
    /// `base` is the leader's last compacted index. If the stride would skip past it, the leader
    /// first probes at `base`, because a match there avoids sending a snapshot.
    pub(crate) fn on_mismatch(
        &mut self,
        seq: u64,
        peer_last: LogIndex,
        base: LogIndex,
        version: Version,
    ) {
        let Some(position) = self.inflights.iter().position(|inflight| inflight.seq == seq) else {
            return;
        };
        let Inflight { first: rejected_first, matched_when_sent, .. } = self.inflights[position];
        self.reset(version);

        let backtracked_index = LogIndex(rejected_first.0.saturating_sub(self.stride));
        if peer_last.next() > backtracked_index {
            self.stride = self.stride.saturating_mul(2);
        }
        let next = peer_last.next().min(backtracked_index).max(LogIndex(1));

        if rejected_first.prev() <= matched_when_sent {
            self.matched = self.matched.min(next.prev());
        }
        self.next_index = next.max(self.matched.next());
        if self.next_index <= base && peer_last >= base && rejected_first > base.next() {
            self.next_index = base.next();
        }
    }

    /// Drops the requests in flight, and returns to probing at the first unacknowledged entry. A
    /// peer that receives entries while it waits for a transfer keeps its place in the queue.
    pub(crate) fn reset(&mut self, version: Version) {
        if self.needs_snapshot() {
            self.end_transfer();
        }
        self.drop_requests(version);
        self.state = ReplicatorState::Probe;
    }

    fn drop_requests(&mut self, version: Version) {
        if let Some(oldest_request) = self.inflights.front() {
            // Responses can be reordered, so the match index may be higher.
            self.next_index = oldest_request.first.max(self.matched.next());
        }
        self.version = version;
        self.inflights.clear();
        self.inflight_bytes = 0;
        self.is_reading = false;
    }

    /// Records a failure, limits the peer to one request in flight, and pauses until `until`.
    pub(crate) fn pause_after_failure(&mut self, version: Version, until: MonoTime) {
        self.pause(version, until);
        self.errors = self.errors.saturating_add(1);
        self.max_in_flight = 1;
    }

    /// Checks whether the rejection of request `seq` shows that the peer has lost acknowledged
    /// entries, and records the loss. Returns `true` if the peer must still be notified of the loss
    /// by a heartbeat.
    pub(crate) fn detect_loss_unknown_to_peer(
        &mut self,
        seq: u64,
        peer_last: LogIndex,
        now: MonoTime,
    ) -> bool {
        let prev_was_acknowledged = |request: &Inflight| {
            request.seq == seq && request.first.prev() <= request.matched_when_sent
        };
        if peer_last >= self.matched && !self.inflights.iter().any(prev_was_acknowledged) {
            return false;
        }
        if self.loss == Loss::None {
            self.loss = Loss::Detected(now);
        }
        self.loss != Loss::Notified
    }

    /// Pauses until `until`, and then probes again.
    pub(crate) fn pause(&mut self, version: Version, until: MonoTime) {
        self.reset(version);
        self.paused_until = Some(until);
    }

    /// Handles a rejected heartbeat, which means that the peer lost acknowledged entries. Returns
    /// `true` if this starts a new probe.
    pub(crate) fn on_heartbeat_mismatch(&mut self, version: Version, peer_last: LogIndex) -> bool {
        self.loss = Loss::Notified;
        if self.state == ReplicatorState::Probe {
            return false;
        }
        self.reset(version);
        self.next_index = self.next_index.min(peer_last.next()).max(self.matched.next());
        true
    }
}

#[cfg(test)]
mod tests;
