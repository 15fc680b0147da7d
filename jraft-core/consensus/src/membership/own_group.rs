//! Keeps a process with seeds out of another group, and out of another member's place.
//!
//! # Another group
//!
//! A node without data has no history ID with which it could reject a leader. Another group with
//! the same name may still list its address, and would repair it as that member. Such a node
//! therefore follows only the history that its survey has found. It reports any other leader that
//! calls, which counts as a group that it has seen.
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

/// The number of election timeouts for which a rejected leader is reported.
const REJECTED_LEADER_TIMEOUTS: u32 = 10;

/// Two are enough to show a second group.
const MAX_REJECTED_LEADERS: usize = 2;

#[derive(Debug)]
pub(super) struct RejectedLeader {
    leader: PeerId,
    history: HistoryId,
    rejected_at: MonoTime,
}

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
        let rejected = &mut self.membership.rejected_leaders;
        rejected.retain(|other| other.history != history && other.leader != *leader);
        if rejected.len() == MAX_REJECTED_LEADERS {
            rejected.remove(0);
        }
        rejected.push(RejectedLeader { leader: leader.clone(), history, rejected_at: now });
        Err(Reason::GroupNotFound(self.me().clone()))
    }

    /// Returns the leaders that this node has recently rejected for lack of a group, with their
    /// histories. The latest one is last.
    pub fn rejected_leaders(&self, now: MonoTime) -> impl Iterator<Item = (&PeerId, HistoryId)> {
        let max_age = self.timing().election_timeout * REJECTED_LEADER_TIMEOUTS;
        let rejected = self.membership.rejected_leaders.iter();
        let recent = rejected.filter(move |rejected| now.since(rejected.rejected_at) < max_age);
        recent.map(|rejected| (&rejected.leader, rejected.history))
    }

    /// Stops this node, once it has persisted that its directory is a copy of that of `original`.
    pub(super) fn stop_as_copy(&mut self, original: PeerId, step: &mut Step) {
        self.membership.copy_of = Some(original.clone());
        self.fail_once_persisted(&Reason::CopyOfRunningMember(original), step);
    }

    /// Returns the member beside which this directory has run as a copy, if it has.
    pub const fn copy_of(&self) -> Option<&PeerId> {
        self.membership.copy_of.as_ref()
    }
}
