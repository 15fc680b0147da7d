//! Two histories of one group: a leader has another entry where this node has a committed one.
//!
//! One of the two sides has data that the other one lacks, and a person must decide which. Until then the node takes no part. It remembers
//! that on its disk: after a restart it does not know what was committed, and would take the entries of the leader for its own.

use jraft_spi::storage::LogDivergence;
use jraft_spi::{Cause, LogIndex, PeerId};

use crate::raft::state::effect::{ReplyTo, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::Deferred;

impl NodeState {
    /// Refuses what contradicts the committed entry at `index`. The node fails when that is on its disk.
    pub(in crate::raft) fn on_log_divergence(
        &mut self,
        leader: &PeerId,
        index: LogIndex,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        let found = LogDivergence { leader: leader.clone(), index };
        self.mark_meta_changed();
        self.membership.divergence = Some(found.clone());
        self.defer_until_persisted(
            self.persist.writes.meta_write_id(),
            Deferred::Fail(found.clone()),
            step,
        );
        step.reject(reply, Reason::CommittedConflict(found));
    }

    /// Where the answer to a request goes; nothing if this node waits for a decision about its data.
    pub(super) fn check_not_diverged(&self, reply: ReplyTo, step: &mut Step) -> Option<ReplyTo> {
        if self.membership.divergence.is_none() {
            return Some(reply);
        }
        step.reject(reply, Reason::LogDiverged(self.id().clone()));
        None
    }

    /// Says at the start that this node takes no part. False if it does.
    pub(in crate::raft) fn report_divergence(&mut self, step: &mut Step) -> bool {
        let Some(found) = &self.membership.divergence else { return false };
        let reason = Reason::CommittedConflict(found.clone()).status();
        self.election.no_leader.set_diagnosis(reason.clone());
        step.record(LogEvent::NoLeader(reason, Cause::Unknown));
        true
    }
}
