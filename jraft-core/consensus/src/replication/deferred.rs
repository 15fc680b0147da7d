//! Defers messages until the write that they depend on is persisted, and then releases them.
//!
//! Each write gets an increasing `WriteId`, and writes become durable in ID order. A deferred
//! message waits for the latest write that it depends on, even if an earlier request caused that
//! write. For example, only the first AppendEntries of a new term causes the term to be written,
//! but the response to the second must also wait for that write. The [parent module](super)
//! describes the rules. The queue is comparable to `msgsAfterAppend` in etcd.

use std::collections::VecDeque;

use jraft_spi::message::{AppendEntriesResponse, ApplyProgress, MemberReport};
use jraft_spi::sim::threshold;
use jraft_spi::{LogId, LogIndex, PeerId, Status, Term};

use crate::diagnosis::trace::ElectionEvent;
use crate::effect::{Effect, ReplyTo, SnapshotWork, Step};
use crate::ids::{JobId, WriteId};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// Maximum number of deferred messages. On overflow, the oldest is removed and the request that it
/// answers is rejected, so that the peer retries.
pub(crate) const MAX_DEFERRED: usize = 8192;

/// An action that runs once its write is durable, unless it has become invalid in the meantime.
#[derive(Debug)]
pub(crate) enum Deferred {
    /// Grants a vote.
    Vote { term: Term, candidate: PeerId, reply: ReplyTo },
    /// Accepts entries, a heartbeat or a probe.
    AcknowledgeAppend(AppendAck),
    /// Sends this node's RequestVote messages.
    RequestVotes { term: Term, last_log: LogId },
    /// Makes a completely written snapshot the current one. `is_from_leader` is true if it was
    /// received from the leader.
    PublishSnapshot { job_id: JobId, is_from_leader: bool },
    /// Removes the on-disk marker of an unfinished snapshot install, because the log now follows
    /// the snapshot without a gap.
    ClearInstallMarker(JobId),
    /// Acknowledges InstallSnapshot.
    AcknowledgeInstall { term: Term, reply: ReplyTo },
    /// Stops the node, which has persisted the reason so that a restart does not forget it.
    Fail(Status),
}

/// A successful AppendEntries response.
#[derive(Debug)]
pub(crate) struct AppendAck {
    pub(crate) term: Term,
    /// The follower advances its commit index to this index once the write is durable.
    pub(crate) commit: LogIndex,
    /// The index of the follower's last log entry. `Some` only in responses to heartbeats and
    /// probes.
    pub(crate) last_log_index: Option<LogIndex>,
    /// Whether this responds to a heartbeat. Only heartbeat responses carry the node's versions and
    /// health (`MemberReport`).
    pub(crate) is_heartbeat: bool,
    /// The number of the lease request that this response confirms.
    pub(crate) lease: Option<u64>,
    pub(crate) reply: ReplyTo,
}

/// Allocates write IDs, and holds each deferred message until its write is durable.
#[derive(Debug, Default)]
pub(crate) struct AfterPersist {
    /// The most recently allocated write ID.
    issued: WriteId,
    durable: WriteId,
    /// The ID of the latest write of the metadata, which includes the term and the vote.
    meta: WriteId,
    /// Sorted by write ID.
    queue: VecDeque<(WriteId, Deferred)>,
}

impl AfterPersist {
    /// Allocates the ID of the next write.
    pub(crate) const fn allocate_write_id(&mut self) -> WriteId {
        self.issued.0 += 1;
        self.issued
    }

    /// Allocates the ID of a metadata write.
    pub(crate) const fn allocate_meta_write_id(&mut self) -> WriteId {
        self.meta = self.allocate_write_id();
        self.meta
    }

    /// Returns the write to wait for if a message depends only on the term and the vote.
    pub(crate) const fn meta_write_id(&self) -> WriteId {
        self.meta
    }

    /// Returns the write to wait for if a message depends on the log.
    pub(crate) const fn last_write_id(&self) -> WriteId {
        self.issued
    }

    /// Returns the write after which the marker of an earlier install is cleared. Returns the
    /// default ID, which requires no waiting, if there is no such marker.
    pub(crate) fn install_marker_write_id(&self) -> WriteId {
        let mut queue = self.queue.iter();
        let clear =
            queue.rfind(|(_, deferred)| matches!(deferred, Deferred::ClearInstallMarker(_)));
        clear.map(|(write_id, _)| *write_id).unwrap_or_default()
    }

    /// Marks all writes up to `write_id` as durable. Returns `false` if they already were.
    pub(crate) fn mark_durable(&mut self, write_id: WriteId) -> bool {
        assert!(
            write_id <= self.issued,
            "{write_id:?} was never issued; the last is {:?}",
            self.issued
        );
        let has_advanced = write_id > self.durable;
        self.durable = self.durable.max(write_id);
        has_advanced
    }

    pub(crate) fn is_durable(&self, write_id: WriteId) -> bool {
        write_id <= self.durable
    }

    /// Queues a message. If the queue overflows, returns the oldest one, which must be rejected.
    #[must_use]
    pub(crate) fn defer(&mut self, write_id: WriteId, deferred: Deferred) -> Option<Deferred> {
        let position = self.queue.partition_point(|&(queued_id, _)| queued_id <= write_id);
        self.queue.insert(position, (write_id, deferred));
        if self.queue.len() > threshold("deferred_messages", MAX_DEFERRED) {
            self.queue.pop_front().map(|(_, oldest)| oldest)
        } else {
            None
        }
    }

    /// Removes and returns the next message whose write is durable.
    pub(crate) fn pop_ready(&mut self) -> Option<Deferred> {
        let durable = self.durable;
        self.queue.pop_front_if(|(write_id, _)| *write_id <= durable).map(|(_, deferred)| deferred)
    }

    /// Removes and returns the vote that waits for its write, if that is of a term before `term`.
    fn take_vote_before(&mut self, term: Term) -> Option<Deferred> {
        let position = self.queue.iter().position(|(_, deferred)| match deferred {
            Deferred::Vote { term: vote_term, .. } => *vote_term < term,
            _ => false,
        })?;
        self.queue.remove(position).map(|(_, vote)| vote)
    }

    /// Removes and returns all messages.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Deferred> {
        std::mem::take(&mut self.queue).into_iter().map(|(_, deferred)| deferred)
    }

    /// Returns the number of deferred messages.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn queue_len(&self) -> usize {
        self.queue.len()
    }
}

/// A write is recorded as slow if it takes longer than the election timeout divided by this.
const SLOW_WRITE_DIVISOR: u32 = 10;

impl NodeState {
    /// Releases `deferred` once the write `write_id` is durable, which may be immediately.
    pub(crate) fn defer_until_persisted(
        &mut self,
        write_id: WriteId,
        deferred: Deferred,
        step: &mut Step,
    ) {
        if self.persist.writes.is_durable(write_id) {
            self.release_deferred(deferred, step);
            return;
        }
        if let Some(oldest) = self.persist.writes.defer(write_id, deferred) {
            cancel_deferred(oldest, Reason::TooManyDeferredResponses(MAX_DEFERRED), step);
        }
    }

    /// Persists the metadata, in which the caller has recorded `reason`, and then stops this node.
    pub(crate) fn fail_once_persisted(&mut self, reason: &Reason, step: &mut Step) {
        self.mark_meta_changed();
        let write_id = self.persist.writes.meta_write_id();
        self.defer_until_persisted(write_id, Deferred::Fail(reason.status()), step);
    }

    /// Handles the completion of all writes up to `write_id`.
    pub(crate) fn on_durable(&mut self, write_id: WriteId, step: &mut Step) {
        let meta_write_id = self.persist.writes.meta_write_id();
        let was_meta_pending = !self.persist.writes.is_durable(meta_write_id);
        if !self.role.is_active() || !self.persist.writes.mark_durable(write_id) {
            return;
        }
        if was_meta_pending && self.persist.writes.is_durable(meta_write_id) {
            let voted_for = self.voted_for.clone();
            self.trace_election(ElectionEvent::Persisted { term: self.term, voted_for }, step);
        }

        self.health.disk.on_write_completed();
        if let Some(duration) = self.health.disk.finish_timing(write_id, step.now)
            && duration > self.timing().election_timeout / SLOW_WRITE_DIVISOR
        {
            step.record(LogEvent::SlowDisk(duration));
        }

        self.log.on_durable(write_id);
        self.acknowledge_own_entries(step);
        self.count_own_vote(step);
        while let Some(deferred) = self.persist.writes.pop_ready() {
            self.release_deferred(deferred, step);
        }
        self.clear_disk_full_if_unblocked(step);
    }

    /// Rejects a vote request of an earlier term whose vote is still being persisted.
    ///
    /// Its candidate thereby learns at once that this voter is slow and not unreachable, and waits
    /// longer in its next election.
    pub(crate) fn reject_obsolete_vote(&mut self, step: &mut Step) {
        if let Some(vote) = self.persist.writes.take_vote_before(self.term) {
            self.release_deferred(vote, step);
        }
    }

    /// Sends a deferred message, or performs a deferred action. If the term has changed since it
    /// was deferred, a granted vote or a successful AppendEntries response becomes a rejection, and
    /// this node's own vote requests are not sent.
    fn release_deferred(&mut self, deferred: Deferred, step: &mut Step) {
        match deferred {
            Deferred::Vote { term, candidate, reply } => {
                self.respond_to_persisted_vote(term, &candidate, reply, step);
            }
            Deferred::Fail(error) => self.on_error(&error, step),
            Deferred::AcknowledgeAppend(ack) => self.send_deferred_append_response(ack, step),
            Deferred::RequestVotes { term, last_log } => self.request_votes(term, last_log, step),
            Deferred::PublishSnapshot { job_id, is_from_leader } => {
                step.push(Effect::Snapshot(job_id, SnapshotWork::Publish { is_from_leader }));
            }
            Deferred::ClearInstallMarker(job_id) => {
                step.push(Effect::Snapshot(job_id, SnapshotWork::ClearInstallMarker))
            }
            Deferred::AcknowledgeInstall { term, reply } => {
                self.send_deferred_install_response(term, reply, step)
            }
        }
    }

    fn send_deferred_append_response(&mut self, ack: AppendAck, step: &mut Step) {
        let success = self.term == ack.term && self.role.is_active();
        if success {
            self.commit_as_follower(ack.commit, step);
        }
        let response = AppendEntriesResponse {
            term: self.term,
            success,
            last_log_index: if success { ack.last_log_index } else { None },
            incarnation: self.data.incarnation,
            // On the wire, 0 means that no lease request is confirmed.
            lease: ack.lease.unwrap_or(0),
            report: MemberReport::default(),
            state_machine: ApplyProgress::Unknown,
        };
        self.respond_to_append(ack.reply, response, ack.is_heartbeat, step);
    }

    /// Cancels all deferred messages, because the node has failed or is shutting down.
    pub(crate) fn cancel_deferred_messages(&mut self, step: &mut Step) {
        for deferred in self.persist.writes.drain() {
            cancel_deferred(deferred, Reason::Stopped, step);
        }
    }
}

fn cancel_deferred(deferred: Deferred, reason: Reason, step: &mut Step) {
    match deferred {
        Deferred::Vote { reply, .. }
        | Deferred::AcknowledgeAppend(AppendAck { reply, .. })
        | Deferred::AcknowledgeInstall { reply, .. } => step.reject(reply, reason),
        Deferred::PublishSnapshot { job_id, .. } => {
            step.push(Effect::Snapshot(job_id, SnapshotWork::Discard));
        }
        // These have no request to reject. The install marker is an on-disk record of an unfinished
        // snapshot install. Leaving it is harmless: the next startup finds that the log continues
        // from the snapshot without a gap, and keeps the log.
        Deferred::ClearInstallMarker(_) | Deferred::RequestVotes { .. } | Deferred::Fail(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_votes(term: u64) -> Deferred {
        Deferred::RequestVotes { term: Term(term), last_log: LogId::NONE }
    }

    fn vote_term(deferred: Option<Deferred>) -> Option<u64> {
        match deferred? {
            Deferred::RequestVotes { term, .. } => Some(term.0),
            _ => None,
        }
    }

    #[test]
    fn releases_messages_in_write_order() {
        let mut writes = AfterPersist::default();
        let (meta, log) = (writes.allocate_meta_write_id(), writes.allocate_write_id());
        assert_eq!((writes.meta_write_id(), writes.last_write_id()), (meta, log));
        assert!(writes.defer(log, request_votes(1)).is_none());
        // These depend only on the metadata, so they overtake the one that depends on the log.
        assert!(writes.defer(meta, request_votes(2)).is_none());
        assert!(writes.defer(meta, request_votes(3)).is_none());
        assert!(writes.pop_ready().is_none());
        assert!(writes.mark_durable(meta));
        assert_eq!(
            [vote_term(writes.pop_ready()), vote_term(writes.pop_ready())],
            [Some(2), Some(3)]
        );
        assert!(writes.pop_ready().is_none() && writes.queue_len() == 1);
        assert!(
            writes.mark_durable(log) && !writes.mark_durable(meta) && !writes.mark_durable(log),
            "only the first report of a durable write must return true"
        );
        assert_eq!(vote_term(writes.pop_ready()), Some(1));
        assert_eq!(writes.queue_len(), 0);
    }

    #[test]
    fn evicts_oldest_message_when_full() {
        let mut writes = AfterPersist::default();
        let write_id = writes.allocate_write_id();
        for term in 0..MAX_DEFERRED as u64 {
            assert!(writes.defer(write_id, request_votes(term)).is_none());
        }
        assert_eq!(vote_term(writes.defer(write_id, request_votes(9999))), Some(0));
        assert_eq!(writes.queue_len(), MAX_DEFERRED);
    }

    #[test]
    #[should_panic(expected = "was never issued")]
    fn panics_on_unissued_write_id() {
        AfterPersist::default().mark_durable(WriteId(1));
    }
}
