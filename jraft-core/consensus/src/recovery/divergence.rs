//! Log divergence: a leader's log conflicts with an entry that is committed on this node, or with
//! the entries of [another leader of the same term](super::term_ids).
//!
//! The leader and this node may each have committed data that the other lacks, so the operator must
//! choose which log to keep. Until then this node does not participate in the group. The divergence
//! is persisted, because a restarted node does not know its commit index: it would not detect the
//! conflict again, and would let the leader overwrite its entries.

use jraft_spi::storage::LogDivergence;
use jraft_spi::{Cause, LogIndex, PeerId};

use crate::effect::{ReplyTo, Step};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Rejects a request that conflicts with the entry at `index`. The node enters the
    /// error state once the divergence is persisted.
    pub(crate) fn on_log_divergence(
        &mut self,
        leader: &PeerId,
        index: LogIndex,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        assert_eq!(
            self.role,
            Role::Follower,
            "only a follower compares its log with that of a leader"
        );
        assert!(index <= self.log.last().index, "only an entry of this node can diverge");
        let divergence = LogDivergence { leader: leader.clone(), index };
        self.data.divergence = Some(divergence.clone());
        let reason = Reason::CommittedConflict(divergence);
        self.fail_once_persisted(&reason, step);
        step.reject(reply, reason);
    }

    /// Forgets the divergence, because the operator has chosen this node's log. The caller must
    /// fork the history, which persists this change too.
    pub(crate) fn clear_divergence(&mut self) {
        self.data.divergence = None;
    }

    /// Reports a persisted divergence at startup. Returns whether there is one.
    pub(crate) fn report_if_log_diverged(&mut self, step: &mut Step) -> bool {
        let Some(divergence) = &self.data.divergence else { return false };
        let reason = Reason::CommittedConflict(divergence.clone()).status();
        self.no_leader.set_diagnosis(&reason);
        step.record(LogEvent::NoLeader(reason, Cause::Unknown));
        true
    }
}
