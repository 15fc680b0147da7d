//! Promises and the disk: what leaves when something has become durable (ARCHITECTURE.md, the gate for promises).

use jraft_spi::message::{AppendEntriesResponse, MemberReport};

use crate::raft::state::effect::{Effect, SnapshotWork, Step};
use crate::raft::state::ids::WriteId;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::{Accept, Deferred};

/// A write that takes longer than this part of an election timeout is worth a note.
const SLOW: u32 = 10;

impl NodeState {
    /// Lets a promise leave now or when its ticket is durable. When nothing is pending this is one comparison.
    pub(in crate::raft) fn promise(&mut self, after: WriteId, promise: Deferred, step: &mut Step) {
        if self.persist.writes.is_durable(after) {
            return self.fulfil(promise, step);
        }
        if let Some(oldest) = self.persist.writes.hold(after, promise) {
            give_up(oldest, Reason::TooManyPromises, step);
        }
    }

    /// Everything up to `ticket` is on the disk.
    pub(crate) fn on_durable(&mut self, ticket: WriteId, step: &mut Step) {
        if !self.role.is_active() || !self.persist.writes.reach(ticket) {
            return;
        }
        self.health.disk.answered();
        let slow = self.timing().election_timeout / SLOW;
        if let Some(took) = self.health.disk.wrote(ticket, step.now).filter(|took| *took > slow) {
            step.note(LogEvent::SlowDisk(took));
        }
        self.log.on_durable(ticket);
        self.acknowledge_own(step);
        self.count_own_vote(step);
        while let Some(promise) = self.persist.writes.release() {
            self.fulfil(promise, step);
        }
        self.look_for_room(step);
    }

    /// A promise leaves, if it still fits: grants and candidacies of another term are void, a stale acceptance is a
    /// refusal.
    fn fulfil(&mut self, promise: Deferred, step: &mut Step) {
        match promise {
            Deferred::Vote { term, candidate, reply } => {
                self.release_vote(term, &candidate, reply, step);
            }
            Deferred::Fail(found) => self.on_error(&Reason::Contradicts(found).status(), step),
            Deferred::Accept(accept) => self.release_accept(accept, step),
            Deferred::RequestVotes { term, last_log } => self.request_votes(term, last_log, step),
            Deferred::Publish { number, installed } => {
                step.push(Effect::Snapshot(number, SnapshotWork::Publish { installed }));
            }
            Deferred::Settle(number) => step.push(Effect::Snapshot(number, SnapshotWork::Settle)),
            Deferred::Installed { term, reply } => self.release_install(term, reply, step),
        }
    }

    fn release_accept(&mut self, accept: Accept, step: &mut Step) {
        let success = self.term == accept.term && self.role.is_active();
        if success {
            self.commit_as_told(accept.commit, step);
        }
        let answer = AppendEntriesResponse {
            term: self.term,
            success,
            last_log_index: accept.last_log_index.filter(|_| success),
            incarnation: self.membership.incarnation,
            lease: accept.lease,
            report: MemberReport::default(),
        };
        self.answer_append(accept.reply, answer, accept.is_heartbeat, step);
    }

    /// The node failed or goes down: nothing held may leave any more.
    pub(in crate::raft) fn drop_promises(&mut self, step: &mut Step) {
        for promise in self.persist.writes.drain() {
            give_up(promise, Reason::PromiseDropped, step);
        }
    }
}

fn give_up(promise: Deferred, why: Reason, step: &mut Step) {
    match promise {
        Deferred::Vote { reply, .. }
        | Deferred::Accept(Accept { reply, .. })
        | Deferred::Installed { reply, .. } => step.refuse(reply, why),
        Deferred::Publish { number, .. } => {
            step.push(Effect::Snapshot(number, SnapshotWork::Discard));
        }
        // The mark stays until the next start, which finds that the log fits.
        Deferred::Settle(_) | Deferred::RequestVotes { .. } | Deferred::Fail(_) => {}
    }
}
