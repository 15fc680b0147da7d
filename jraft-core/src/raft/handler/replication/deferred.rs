//! Defers messages until the write that they depend on is persisted, and then releases them.
//!
//! The rules are in the [parent module](super).

use jraft_spi::message::{AppendEntriesResponse, ApplyProgress, MemberReport};

use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::WriteId;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::{AppendAck, Deferred, MAX_DEFERRED};

/// A write is recorded as slow if it takes longer than the election timeout divided by this.
const SLOW_WRITE_DIVISOR: u32 = 10;

impl NodeState {
    /// Releases `deferred` once the write `write_id` is durable, which may be immediately.
    pub(in crate::raft::handler) fn defer_until_persisted(
        &mut self,
        write_id: WriteId,
        deferred: Deferred,
        step: &mut Step,
    ) {
        if self.persist.writes.is_durable(write_id) {
            return self.release_deferred(deferred, step);
        }
        if let Some(oldest) = self.persist.writes.defer(write_id, deferred) {
            cancel_deferred(oldest, Reason::TooManyDeferredResponses(MAX_DEFERRED), step);
        }
    }

    /// Handles the completion of all writes up to `write_id`.
    pub(in crate::raft) fn on_durable(&mut self, write_id: WriteId, step: &mut Step) {
        if !self.role.is_active() || !self.persist.writes.mark_durable(write_id) {
            return;
        }
        self.health.disk.on_write_completed();
        let slow_threshold = self.timing().election_timeout / SLOW_WRITE_DIVISOR;
        if let Some(duration) = self
            .health
            .disk
            .finish_timing(write_id, step.now)
            .filter(|duration| *duration > slow_threshold)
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

    /// Sends a deferred message, or performs a deferred action. If the term has changed since it
    /// was deferred, a granted vote or a successful AppendEntries response becomes a rejection, and
    /// this node's own vote requests are not sent.
    fn release_deferred(&mut self, deferred: Deferred, step: &mut Step) {
        match deferred {
            Deferred::Vote { term, candidate, reply } => {
                self.respond_to_persisted_vote(term, &candidate, reply, step);
            }
            // A leader's log conflicts with an entry that this node has committed.
            Deferred::FailOnDivergence(divergence) => {
                self.on_error(&Reason::CommittedConflict(divergence).status(), step)
            }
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
            last_log_index: ack.last_log_index.filter(|_| success),
            // The ID of this node's data directory.
            incarnation: self.membership.incarnation,
            // The sequence number of the leader lease that this response grants, or 0.
            lease: ack.lease,
            report: MemberReport::default(),
            state_machine: ApplyProgress::Unknown,
        };
        self.respond_to_append(ack.reply, response, ack.is_heartbeat, step);
    }

    /// Cancels all deferred messages, because the node has failed or is shutting down.
    pub(in crate::raft::handler) fn cancel_deferred_messages(&mut self, step: &mut Step) {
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
        Deferred::ClearInstallMarker(_)
        | Deferred::RequestVotes { .. }
        | Deferred::FailOnDivergence(_) => {}
    }
}
