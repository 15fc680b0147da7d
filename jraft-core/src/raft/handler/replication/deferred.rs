//! Promises and the disk: what leaves when something has become durable (ARCHITECTURE.md, the gate for promises).

use jraft_spi::message::{AppendEntriesResponse, MemberReport};

use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::WriteId;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::{Accept, Deferred};

/// A write that takes longer than this part of an election timeout is worth a note.
const SLOW_WRITE_DIVISOR: u32 = 10;

impl NodeState {
    /// Lets a promise leave now or when its ticket is durable. When nothing is pending this is one comparison.
    pub(in crate::raft) fn defer_until_persisted(
        &mut self,
        after: WriteId,
        deferred: Deferred,
        step: &mut Step,
    ) {
        if self.persist.writes.is_durable(after) {
            return self.release_deferred(deferred, step);
        }
        if let Some(oldest) = self.persist.writes.hold(after, deferred) {
            cancel_deferred(oldest, Reason::TooManyDeferred, step);
        }
    }

    /// Everything up to `ticket` is on the disk.
    pub(crate) fn on_durable(&mut self, write_id: WriteId, step: &mut Step) {
        if !self.role.is_active() || !self.persist.writes.mark_durable(write_id) {
            return;
        }
        self.health.disk.on_write_completed();
        let slow = self.timing().election_timeout / SLOW_WRITE_DIVISOR;
        if let Some(took) =
            self.health.disk.finish_timing(write_id, step.now).filter(|took| *took > slow)
        {
            step.record(LogEvent::SlowDisk(took));
        }
        self.log.on_durable(write_id);
        self.acknowledge_own(step);
        self.count_own_vote(step);
        while let Some(deferred) = self.persist.writes.release() {
            self.release_deferred(deferred, step);
        }
        self.check_disk_space(step);
    }

    /// A promise leaves, if it still fits: grants and candidacies of another term are void, a stale acceptance is a
    /// refusal.
    fn release_deferred(&mut self, deferred: Deferred, step: &mut Step) {
        match deferred {
            Deferred::Vote { term, candidate, reply } => {
                self.release_vote(term, &candidate, reply, step);
            }
            Deferred::Fail(found) => {
                self.on_error(&Reason::CommittedConflict(found).status(), step)
            }
            Deferred::Accept(accept) => self.release_accept(accept, step),
            Deferred::RequestVotes { term, last_log } => self.request_votes(term, last_log, step),
            Deferred::Publish { number, installed } => {
                step.push(Effect::Snapshot(number, SnapshotWork::Publish { installed }));
            }
            Deferred::ClearMarker(number) => {
                step.push(Effect::Snapshot(number, SnapshotWork::ClearMarker))
            }
            Deferred::Installed { term, reply } => self.release_install(term, reply, step),
        }
    }

    fn release_accept(&mut self, accept: Accept, step: &mut Step) {
        let success = self.term == accept.term && self.role.is_active();
        if success {
            self.commit_as_follower(accept.commit, step);
        }
        let response = AppendEntriesResponse {
            term: self.term,
            success,
            last_log_index: accept.last_log_index.filter(|_| success),
            incarnation: self.membership.incarnation,
            lease: accept.lease,
            report: MemberReport::default(),
        };
        self.respond_to_append(accept.reply, response, accept.is_heartbeat, step);
    }

    /// The node failed or goes down: nothing held may leave any more.
    pub(in crate::raft) fn drop_deferred(&mut self, step: &mut Step) {
        for deferred in self.persist.writes.drain() {
            cancel_deferred(deferred, Reason::Stopped, step);
        }
    }
}

fn cancel_deferred(deferred: Deferred, reason: Reason, step: &mut Step) {
    match deferred {
        Deferred::Vote { reply, .. }
        | Deferred::Accept(Accept { reply, .. })
        | Deferred::Installed { reply, .. } => step.reject(reply, reason),
        Deferred::Publish { number, .. } => {
            step.push(Effect::Snapshot(number, SnapshotWork::Discard));
        }
        // The mark stays until the next start, which finds that the log fits.
        Deferred::ClearMarker(_) | Deferred::RequestVotes { .. } | Deferred::Fail(_) => {}
    }
}
