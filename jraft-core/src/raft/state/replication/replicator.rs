//! `Replicator`: what a leader knows of one peer. `Sender` asks it what may leave, `answers` tells it what came back.
//!
//! The reference's `Replicator`, without its lock: a replicator lives inside the state of the node that leads, and dies
//! in the same step in which that node stops leading, so a stale one cannot send.

use std::collections::VecDeque;

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, PeerId};

use super::contact::Contact;
use super::flow_control::FlowControl;
use crate::raft::state::effect::Step;
use crate::raft::state::ids::Version;
use crate::raft::state::log_event::LogEvent;
use crate::report::ReplicationState;

/// Where replication to a peer stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicatorState {
    /// The next index is uncertain: one empty request at a time.
    Probe,
    /// The logs match up to `matched`: requests are pipelined.
    Replicate,
    /// The entries that the peer lacks are compacted.
    NeedsSnapshot,
    /// The peer installs a snapshot that ends here. Meanwhile it hears heartbeats only.
    Installing(LogIndex),
}

/// A request whose answer is outstanding.
#[derive(Clone, Copy, Debug)]
struct Inflight {
    seq: u64,
    first: LogIndex,
    count: u64,
    bytes: usize,
    /// What the peer had acknowledged when it left.
    known: LogIndex,
}

/// Whether the peer lacks entries that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    None,
    /// It was found at this time. No later heartbeat was answered yet.
    Detected(MonoTime),
    /// A heartbeat has told the peer.
    Notified,
}

/// One per peer and leadership.
#[derive(Debug)]
pub(crate) struct Replicator {
    pub(crate) peer: PeerId,
    state: ReplicatorState,
    version: Version,
    next_seq: u64,
    next_index: LogIndex,
    matched: LogIndex,
    inflights: VecDeque<Inflight>,
    inflight_bytes: usize,
    blocked_until: Option<MonoTime>,
    /// A read of entries from the disk is under way.
    reading: bool,
    heartbeat_in_flight: bool,
    loss: Loss,
    pub(crate) contact: Contact,
    /// What the peer was told of the commit index, and could believe.
    commit_sent: LogIndex,
    flow_control: FlowControl,
    /// Failures since the peer last took entries.
    errors: u32,
    /// Requests that may be unanswered after a failure: one at first, twice as many each time that the peer takes entries.
    max_in_flight: usize,
    /// How far the next step back goes.
    stride: u64,
    /// The number of the data directory of a voter that lost its data, or 0. It gets the log, and does not count.
    pending_incarnation: u64,
    /// Answers to older requests are those of an earlier life of the peer.
    first_version: Version,
    /// If the peer lost its data, an upper bound on what it had tried to apply; otherwise zero.
    lost_at: LogIndex,
}

impl Replicator {
    /// A peer of which nothing is known yet; it counts as alive for one lease.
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
            blocked_until: None,
            reading: false,
            heartbeat_in_flight: false,
            loss: Loss::None,
            contact: Contact::new(now),
            commit_sent: LogIndex::ZERO,
            flow_control: FlowControl::new(now),
            errors: 0,
            max_in_flight: usize::MAX,
            stride: 1,
            pending_incarnation: 0,
            first_version: version,
            lost_at: LogIndex::ZERO,
        }
    }

    /// An answer of this term arrived.
    pub(crate) fn on_response(&mut self, step: &mut Step) {
        if let Some(silent) = self.contact.on_response(step.now) {
            step.record(LogEvent::PeerRecovered { peer: self.peer.clone(), silent });
        }
    }

    /// The peer lost its data: nothing that is known of it is true any more.
    pub(crate) fn reset_after_data_loss(
        &mut self,
        pending_incarnation: u64,
        version: Version,
        last_log: LogIndex,
        now: MonoTime,
    ) {
        let new = Self::new(self.peer.clone(), version, last_log, now);
        *self = Self { pending_incarnation, lost_at: last_log, ..new };
    }

    /// Notices a loss that no incarnation reveals, such as a learner's: the peer has acknowledged
    /// entries, and now reports an empty log.
    ///
    /// The peer may still count for the quorum, so it must not wait for an uncommitted entry.
    pub(crate) fn detect_emptied_log(&mut self, peer_last: LogIndex, committed: LogIndex) {
        if peer_last == LogIndex::ZERO && self.matched > LogIndex::ZERO {
            self.lost_at = committed;
        }
    }

    /// The index that the peer's first snapshot should include, if it lost its data and its log is
    /// still empty. Otherwise zero.
    pub(crate) fn emptied_at(&self) -> LogIndex {
        if self.next_index == LogIndex(1) { self.lost_at } else { LogIndex::ZERO }
    }

    /// The data directory of a voter that does not count, since it lost its data.
    pub(crate) const fn pending_incarnation(&self) -> u64 {
        self.pending_incarnation
    }

    /// The members in force name its new data directory.
    pub(crate) const fn readmit(&mut self) {
        self.pending_incarnation = 0;
    }

    /// Whether a request of this version left for an earlier life of the peer.
    pub(crate) const fn predates_incarnation(&self, version: Version) -> bool {
        version.number < self.first_version.number
    }

    pub(crate) const fn version(&self) -> Version {
        self.version
    }

    pub(crate) const fn next_index(&self) -> LogIndex {
        self.next_index
    }

    /// Requests whose answers are outstanding.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn inflight(&self) -> usize {
        self.inflights.len()
    }

    pub(crate) const fn matched(&self) -> LogIndex {
        self.matched
    }

    pub(crate) const fn flow_control(&self) -> &FlowControl {
        &self.flow_control
    }

    /// Bytes of entries whose answers are outstanding.
    pub(crate) const fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    pub(crate) const fn errors(&self) -> u32 {
        self.errors
    }

    /// Where replication stands, for reports.
    pub(crate) const fn replication_state(&self) -> ReplicationState {
        match self.state {
            ReplicatorState::Probe => ReplicationState::Probe,
            ReplicatorState::Replicate => ReplicationState::Replicate,
            ReplicatorState::NeedsSnapshot => ReplicationState::NeedsSnapshot,
            ReplicatorState::Installing(_) => ReplicationState::InstallingSnapshot,
        }
    }

    /// The entry that it needs next, or the one before, is compacted.
    pub(crate) fn needs_snapshot(&mut self) {
        self.state = ReplicatorState::NeedsSnapshot;
    }

    /// Whether a snapshot should leave now.
    pub(crate) fn wants_snapshot(&self, now: MonoTime) -> bool {
        self.state == ReplicatorState::NeedsSnapshot && !self.is_blocked(now)
    }

    /// Whether it installs a snapshot that ends before `index`.
    pub(crate) fn installs_before(&self, index: LogIndex) -> bool {
        matches!(self.state, ReplicatorState::Installing(last) if last < index)
    }

    /// A snapshot that ends at `last` leaves. If the answer is lost, a probe behind it finds out whether the peer has it.
    pub(crate) fn start_install(&mut self, last: LogIndex, version: Version) {
        self.reset(version);
        self.next_index = last.next().max(self.matched.next());
        self.state = ReplicatorState::Installing(last);
    }

    /// The peer has a snapshot that ends at `last`, on its disk. A probe finds out whether it has more.
    pub(crate) fn installed(&mut self, last: LogIndex, version: Version) {
        self.reset(version);
        self.matched = self.matched.max(last);
        self.next_index = last.next().max(self.matched.next());
        self.errors = 0;
        self.contact.reasons.clear();
        self.stride = 1;
    }

    /// The last entry that the peer has for certain, or will have: it needs those behind it. Nothing if a snapshot must bring them.
    pub(crate) fn needs_after(&self) -> Option<LogIndex> {
        match self.state {
            ReplicatorState::NeedsSnapshot => None,
            ReplicatorState::Installing(last) => Some(last),
            ReplicatorState::Probe | ReplicatorState::Replicate => {
                let oldest = self.inflights.front().map_or(self.next_index, |oldest| oldest.first);
                Some(oldest.prev())
            }
        }
    }

    /// Whether a probe should leave now.
    pub(crate) fn wants_probe(&self, now: MonoTime) -> bool {
        self.state == ReplicatorState::Probe && self.inflights.is_empty() && !self.is_blocked(now)
    }

    /// Whether entries may leave now, if there are any. At most `requests` are unanswered at a time, and fewer after a failure: a peer
    /// whose log is full would refuse them all again.
    pub(crate) fn wants_entries(&self, now: MonoTime, requests: usize) -> bool {
        self.state == ReplicatorState::Replicate
            && !self.reading
            && !self.is_blocked(now)
            && self.inflights.len() < requests.min(self.max_in_flight)
            && (self.inflight_bytes < self.flow_control.window() || self.inflights.is_empty())
    }

    /// Whether the peer has everything up to `goal`, and takes entries.
    pub(crate) fn has_reached(&self, goal: LogIndex) -> bool {
        self.state == ReplicatorState::Replicate && self.next_index.prev() >= goal
    }

    /// Whether everything up to `last` has left for the peer, which takes entries.
    pub(crate) fn is_sent(&self, last: LogIndex) -> bool {
        self.state == ReplicatorState::Replicate && self.next_index > last
    }

    /// Whether the peer has everything but the news that `committed` is committed, and no request is on its way that
    /// would tell it.
    pub(crate) fn lacks_commit(&self, committed: LogIndex) -> bool {
        self.state == ReplicatorState::Replicate
            && self.inflights.is_empty()
            && !self.heartbeat_in_flight
            && self.commit_sent < committed.min(self.matched)
    }

    /// A request leaves that says that everything up to `committed` is, and proves it up to there.
    pub(crate) fn record_commit_sent(&mut self, committed: LogIndex) {
        self.commit_sent = self.commit_sent.max(committed);
    }

    fn is_blocked(&self, now: MonoTime) -> bool {
        self.blocked_until.is_some_and(|until| now < until)
    }

    /// A probe or entries leave; the number that their answer carries. The next request follows the last entry.
    pub(crate) fn sent(&mut self, count: u64, bytes: usize) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        let first = self.next_index;
        let known = self.matched;
        self.inflights.push_back(Inflight { seq, first, count, bytes, known });
        self.inflight_bytes += bytes;
        self.next_index = LogIndex(self.next_index.0 + count);
        seq
    }

    /// Whether a heartbeat may leave: one at a time. If so, it does.
    pub(crate) const fn start_heartbeat(&mut self) -> bool {
        let free = !self.heartbeat_in_flight;
        self.heartbeat_in_flight = true;
        free
    }

    /// A heartbeat was answered, or given up.
    pub(crate) const fn end_heartbeat(&mut self) {
        self.heartbeat_in_flight = false;
    }

    /// A heartbeat that left at `sent` was answered in this term. The caller has already called `answered`.
    pub(crate) fn on_heartbeat_response(&mut self, sent: MonoTime, now: MonoTime) {
        self.flow_control.record_round_trip(now.since(sent), now);
        if matches!(self.loss, Loss::Detected(at) if at <= sent) {
            self.loss = Loss::Notified;
            self.blocked_until = None;
        }
    }

    pub(crate) const fn start_reading(&mut self) {
        self.reading = true;
    }

    pub(crate) const fn end_reading(&mut self) {
        self.reading = false;
    }

    /// The peer has on its disk what request `seq` carried. The last such index, if it rose; nothing for an answer
    /// that nobody waits for. A probe proves a match, but no durability: it never raises `matched`.
    pub(crate) fn accepted(&mut self, seq: u64, now: MonoTime) -> Option<LogIndex> {
        let place = self.inflights.iter().position(|inflight| inflight.seq == seq)?;
        let done = self.inflights.remove(place)?;
        self.inflight_bytes -= done.bytes;
        self.state = ReplicatorState::Replicate;
        self.blocked_until = None;
        self.loss = Loss::None;
        self.stride = 1;
        if done.count == 0 {
            return None;
        }
        self.errors = 0;
        self.contact.reasons.clear();
        self.max_in_flight = self.max_in_flight.saturating_mul(2);
        self.flow_control.acknowledged(done.bytes, now);
        let last = LogIndex(done.first.0 + done.count - 1);
        let rose = last > self.matched;
        self.matched = self.matched.max(last);
        rose.then_some(last)
    }

    /// Whether an answer to request `seq` is still awaited.
    pub(crate) fn awaits(&self, seq: u64) -> bool {
        self.inflights.iter().any(|inflight| inflight.seq == seq)
    }

    /// The peer's log does not match before the entries of a request: steps back, or jumps to its end if that is lower. Each
    /// step is twice as long as the one before: a peer that led may have very many entries that nobody else has. It drops
    /// those that it is sent again.
    ///
    /// Below what it has acknowledged only if the request left after that: else the answer may be old news, now the peer
    /// has lost its log.
    ///
    /// A step may lead beyond `base`, behind which the log of this leader begins. Then the base is tried before a snapshot is sent.
    pub(crate) fn mismatch(
        &mut self,
        seq: u64,
        peer_last: LogIndex,
        base: LogIndex,
        version: Version,
    ) {
        let Some(place) = self.inflights.iter().position(|inflight| inflight.seq == seq) else {
            return;
        };
        let Inflight { first: tried, known, .. } = self.inflights[place];
        self.reset(version);
        let back = LogIndex(tried.0.saturating_sub(self.stride));
        if peer_last.next() > back {
            self.stride = self.stride.saturating_mul(2);
        }
        let next = peer_last.next().min(back).max(LogIndex(1));
        if tried.prev() <= known {
            self.matched = self.matched.min(next.prev());
        }
        self.next_index = next.max(self.matched.next());
        if self.next_index <= base && peer_last >= base && tried > base.next() {
            self.next_index = base.next();
        }
    }

    /// Forgets what is outstanding and starts to probe from behind what the peer certainly has, or where it stood.
    pub(crate) fn reset(&mut self, version: Version) {
        if let Some(oldest) = self.inflights.front() {
            // Answers may overtake each other: then the peer has more than that.
            self.next_index = oldest.first.max(self.matched.next());
        }
        self.state = ReplicatorState::Probe;
        self.version = version;
        self.inflights.clear();
        self.inflight_bytes = 0;
        self.reading = false;
    }

    /// Something went wrong: starts anew at `until`.
    pub(crate) fn block(&mut self, version: Version, until: MonoTime) {
        self.wait(version, until);
        self.errors = self.errors.saturating_add(1);
        self.max_in_flight = 1;
    }

    /// The peer refuses request `seq`. True if it lacks what it has acknowledged, and has not heard that yet.
    pub(crate) fn must_notify_of_loss(
        &mut self,
        seq: u64,
        peer_last: LogIndex,
        now: MonoTime,
    ) -> bool {
        let had = |tried: &Inflight| tried.seq == seq && tried.first.prev() <= tried.known;
        if peer_last >= self.matched && !self.inflights.iter().any(had) {
            return false;
        }
        if self.loss == Loss::None {
            self.loss = Loss::Detected(now);
        }
        self.loss != Loss::Notified
    }

    /// Asks the same again at `until`.
    pub(crate) fn wait(&mut self, version: Version, until: MonoTime) {
        self.reset(version);
        self.blocked_until = Some(until);
    }

    /// The peer says that it lacks an entry that it has acknowledged: it lost its log. True if a probe must find out where it
    /// stands now.
    pub(crate) fn heartbeat_mismatch(&mut self, version: Version, peer_last: LogIndex) -> bool {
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
