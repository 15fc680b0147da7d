//! Keeps a process with seeds out of another group, and out of another member's place.
//!
//! # Another group
//!
//! A node without data has no history ID with which it could reject a leader. Another group with
//! the same name may still list its address, and would repair it as that member. Such a node
//! therefore follows only the history that its survey has found. It reports any other leader that
//! calls, so that the next survey includes that leader's group.
//!
//! # Another member's place
//!
//! A copy of a directory looks like a member that has moved, as soon as its original is down. A
//! copy that has seen its original running persists that, and then never asks for a change. The
//! record is cleared when an operator has made the copy a member.

use jraft_spi::env::MonoTime;
use jraft_spi::{HistoryId, PeerId};

use crate::effect::Step;
use crate::node_state::NodeState;
use crate::reason::Reason;
use crate::replication::deferred::Deferred;

/// The number of election timeouts for which a rejected leader is reported.
const REJECTED_LEADER_TIMEOUTS: u32 = 10;

impl NodeState {
    /// Returns whether this node has seeds, and no data that ties it to a group.
    pub fn is_without_group(&self) -> bool {
        self.has_seeds() && !self.has_log() && self.history_id().latest() == 0
    }

    /// Fails if this node has no group yet, and nothing shows that `leader` has the right one.
    pub(crate) fn check_leader_is_expected(
        &mut self,
        leader: &PeerId,
        history: HistoryId,
        now: MonoTime,
    ) -> Result<(), Reason> {
        // A group without data directories has no ID by which to recognize it.
        let is_expected = history.current == 0
            || self.membership.found_history == Some(history.current)
            || self.membership.initial_conf.contains(leader);
        if is_expected || !self.is_without_group() {
            return Ok(());
        }
        self.membership.rejected_leader = Some((leader.clone(), now));
        Err(Reason::GroupNotFound(self.me().clone()))
    }

    /// Returns the last leader that [`Self::check_leader_is_expected`] has recently rejected.
    pub(super) fn recently_rejected_leader(&self, now: MonoTime) -> Option<&PeerId> {
        let (leader, rejected_at) = self.membership.rejected_leader.as_ref()?;
        let max_age = self.timing().election_timeout * REJECTED_LEADER_TIMEOUTS;
        (now.since(*rejected_at) < max_age).then_some(leader)
    }

    /// Stops this node, once it has persisted that its directory is a copy of that of `original`.
    pub(super) fn stop_as_copy(&mut self, original: PeerId, step: &mut Step) {
        self.membership.copy_of = Some(original.clone());
        self.mark_meta_changed();
        let failure = Deferred::Fail(Reason::CopyOfRunningMember(original).status());
        self.defer_until_persisted(self.persist.writes.meta_write_id(), failure, step);
    }

    /// Returns the member beside which this directory has run as a copy, if it has.
    pub const fn copy_of(&self) -> Option<&PeerId> {
        self.membership.copy_of.as_ref()
    }
}
