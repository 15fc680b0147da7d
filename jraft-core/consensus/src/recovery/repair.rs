//! The replacement of a state that is [corrupt](super::corrupt_database) or has
//! [diverged](super::diverged_state) with the leader's.
//!
//! 1. The node asks for a repair in its heartbeat responses.
//! 2. A leader with a database reads that completely. If it is intact, the leader's heartbeats
//!    *offer* a repair, to one peer at a time, because a peer receives no entries during its
//!    download.
//! 3. While the offer lasts, the node behaves as if it had [lost](super::lost_database) its
//!    database, and so gets a snapshot that is newer than its commit index. It keeps a database
//!    until the download is complete, unless it has no room for both (`snapshot/stream.rs`).
//! 4. The offer ends with the transfer, with the leadership, or if the leader needs a repair too.
//!    A node that still has its state then continues with it.

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, Status, Term};

use crate::effect::{Effect, Step};
use crate::leadership::Leadership;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

/// The methods of a node that needs a repair.
impl NodeState {
    /// Returns whether this node asks the leader to replace its state.
    pub(crate) fn needs_repair(&self, now: MonoTime) -> bool {
        self.data.corruption.is_some() || self.wants_state_replaced(now)
    }

    /// Records whether the last heartbeat of the current leader has offered a repair.
    pub(crate) fn set_repair_offered(&mut self, is_offered: bool, now: MonoTime) {
        self.data.is_repair_offered = is_offered && self.needs_repair(now);
    }

    /// Records that the leader's snapshot up to `last` is published, and will replace the state.
    pub(crate) fn on_replacement_published(&mut self, last: LogIndex, now: MonoTime) {
        self.data.diverged.installed_at = last;
        self.data.lost_database = None;
        self.data.corruption = None;
        self.data.is_repair_offered = false;
        self.count_repair(now);
    }

    /// Records that the state machine has loaded a snapshot, and runs even if it had halted.
    pub(crate) fn on_state_replaced(&mut self, step: &mut Step) {
        self.data.corruption = None;
        self.data.is_repair_offered = false;
        self.end_divergence(step);
        self.health.clear_halt();
    }
}

/// The methods of a leader.
impl NodeState {
    /// Prepares an offer, if a peer waits for one.
    pub(crate) fn offer_repair_if_needed(&mut self, step: &mut Step) {
        let can_repair = self.data.corruption.is_none() && self.can_provide_snapshot(step.now);
        let has_database = self.has_database();
        let Some(leadership) = &mut self.leadership else { return };
        if !can_repair
            || leadership.is_checking_database
            || leadership.next_to_repair(step.now).is_none()
        {
            return;
        }
        if has_database {
            leadership.is_checking_database = true;
            step.push(Effect::CheckDatabase(self.term));
        } else {
            // Every snapshot of a state in memory is verified when it is saved.
            leadership.offer_repair(step.now);
        }
    }

    /// Handles the result of the check that was started in `term`.
    pub(crate) fn on_database_checked(
        &mut self,
        term: Term,
        result: Result<(), Status>,
        step: &mut Step,
    ) {
        let is_intact = self.data.corruption.is_none() && !self.has_diverged_state();
        let Some(leadership) = self.leadership.as_mut().filter(|_| term == self.term) else {
            return;
        };
        debug_assert!(leadership.is_checking_database, "a check must complete only once");
        leadership.is_checking_database = false;
        match result {
            Ok(()) if is_intact => leadership.offer_repair(step.now),
            Ok(()) => {}
            Err(status) => self.on_export_failed(status, step),
        }
    }

    /// Ends the offers of a leader that needs a repair itself.
    pub(super) fn withdraw_repair_offers(&mut self) {
        for replicator in self.leadership.iter_mut().flat_map(|own| own.replicators.values_mut()) {
            replicator.is_offered_repair = false;
        }
    }
}

impl Leadership {
    fn offer_repair(&mut self, now: MonoTime) {
        let Some(peer) = self.next_to_repair(now).map(|next| next.peer.clone()) else { return };
        for replicator in self.replicators.values_mut() {
            replicator.is_offered_repair = replicator.peer == peer;
        }
    }

    /// Returns the peer that gets the next offer, unless a responsive one has an offer. The peers
    /// take turns, because a repair can fail for a reason of its own.
    fn next_to_repair(&self, now: MonoTime) -> Option<&Replicator> {
        let waiting =
            || self.responsive_peers(now).filter(|peer| self.reports.needs_repair(&peer.peer));
        if waiting().any(|peer| peer.is_offered_repair || peer.is_installing()) {
            return None;
        }
        waiting().min_by_key(|peer| peer.repair_attempts)
    }
}
