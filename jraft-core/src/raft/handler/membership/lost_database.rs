//! The repair of a node whose state machine is on disk, and whose database is lost or stale.
//!
//! The node cannot rebuild the state, because the log before its checkpoint is compacted.
//!
//! 1. The node starts as if its log were empty, but does not vote or campaign, and changes nothing
//!    on disk. If all members start without their database volume, nothing is lost.
//! 2. A request from a leader proves that the state exists elsewhere. The node persists a new
//!    incarnation, and only then discards its log and checkpoints.
//! 3. The leader repairs it like any member that has lost data (see `data_loss`).
//!
//! A node that crashes before its checkpoint is deleted repeats these steps.

use jraft_spi::Cause;

use crate::raft::state::effect::{ReplyTo, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::Deferred;

impl NodeState {
    /// Returns why this node does not participate, if it waits for a leader to repair its database.
    pub(in crate::raft) fn lost_database_reason(&self) -> Option<Reason> {
        let lost = self.membership.lost_database.as_ref()?;
        Some(Reason::DatabaseLost(lost.description.clone()))
    }

    /// Reports a lost database at startup. Returns whether the database is lost.
    pub(in crate::raft::handler) fn report_if_database_lost(&mut self, step: &mut Step) -> bool {
        let Some(reason) = self.lost_database_reason() else { return false };
        self.election.no_leader.set_diagnosis(&reason.status());
        step.record(LogEvent::NoLeader(reason.status(), Cause::Unknown));
        true
    }

    /// Handles a valid request from a leader. If the database is lost, starts the repair, rejects
    /// the request and returns `None`. Otherwise returns `reply`.
    pub(in crate::raft::handler) fn start_repair_if_database_lost(
        &mut self,
        reply: ReplyTo,
        step: &mut Step,
    ) -> Option<ReplyTo> {
        if self.membership.lost_database.take().is_none() {
            return Some(reply);
        }
        // The operator forced that configuration on the data as it was before the loss.
        self.membership.forced_conf = None;
        self.renew_incarnation(step);
        self.reload_conf(step);
        step.record(LogEvent::RepairingDatabase);
        // The log is reset by the first write to it (`pending_log_reset`), which comes later.
        let write_id = self.membership.incarnation_write_id;
        self.defer_until_persisted(write_id, Deferred::DiscardSnapshots, step);
        step.reject(reply, Reason::RenewingIncarnation);
        None
    }
}
