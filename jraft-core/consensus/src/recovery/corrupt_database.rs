//! The repair of a node whose database has a bad page.
//!
//! The rest of that database may be the only intact copy, so the node continues to serve from it,
//! and gives it up only for one that is known to be better:
//!
//! 1. The node reports the corruption in its heartbeat responses. A leader
//!    [hands over](crate::handover) to a voter that reports none.
//! 2. The leader reads its own database completely. If it is intact, the leader's heartbeats
//!    *offer* a repair, to one peer at a time, because a peer receives no entries during its
//!    download.
//! 3. While the offer lasts, the node behaves as if it had [lost](super::lost_database) its
//!    database, and so gets a snapshot. It keeps the database until the download is complete,
//!    unless it has no room for both (`snapshot/stream.rs`).
//! 4. The offer ends with the transfer, with the leadership, or if the leader finds corruption too.
//!    A node that still has its database then continues from it.
//!
//! A state machine that has halted, because it could not store an entry, loads that snapshot too.
//! Nothing here is persisted: after a restart, the next read of the page finds it again.

use jraft_spi::env::MonoTime;
use jraft_spi::{Status, Term};

use crate::effect::{Effect, Step};
use crate::leadership::Leadership;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

/// What a node knows about the corruption of its database.
#[derive(Debug)]
pub(crate) struct Corruption {
    /// The first bad page.
    description: String,
    /// Whether the last heartbeat of the current leader has offered a repair.
    pub(crate) is_repair_offered: bool,
}

impl Corruption {
    pub(crate) const fn new(description: String) -> Self {
        Self { description, is_repair_offered: false }
    }
}

/// The methods of a corrupt node.
impl NodeState {
    /// Records that the database is corrupt.
    pub(crate) fn on_database_corrupt(&mut self, description: String, step: &mut Step) {
        // A database that is lost or discarded is replaced anyway.
        if self.data.corruption.is_some() || self.data.lost_database.is_some() {
            return;
        }
        step.record(LogEvent::DatabaseCorrupt(description.clone()));
        self.data.corruption = Some(Corruption::new(description));
        for replicator in self.leadership.iter_mut().flat_map(|own| own.replicators.values_mut()) {
            replicator.is_offered_repair = false;
        }
        self.hand_over_if_due(step);
    }

    /// Records that the state machine has loaded a snapshot in place of its database, and runs.
    pub(crate) fn on_database_replaced(&mut self) {
        self.data.corruption = None;
        self.health.clear_halt();
    }

    pub(crate) const fn set_repair_offered(&mut self, is_offered: bool) {
        if let Some(corruption) = &mut self.data.corruption {
            corruption.is_repair_offered = is_offered;
        }
    }

    /// Returns the first bad page, if this node has given up its database for an offered repair.
    pub(crate) fn corruption_under_repair(&self) -> Option<&str> {
        let corruption = self.data.corruption.as_ref()?;
        corruption.is_repair_offered.then_some(&corruption.description)
    }

    /// Describes the corruption and its remedy, for the status.
    pub(crate) fn corruption_problem(&self) -> Option<String> {
        let description = &self.data.corruption.as_ref()?.description;
        let me = self.me().endpoint();
        Some(format!("the database of {me} is corrupt: {description}. {CORRUPTION_ADVICE}"))
    }
}

/// The methods of a leader.
impl NodeState {
    /// Starts a check of this leader's database, if a peer waits for an offer.
    pub(crate) fn check_database_if_needed(&mut self, step: &mut Step) {
        let can_repair = self.data.corruption.is_none() && self.can_provide_snapshot(step.now);
        let Some(leadership) = &mut self.leadership else { return };
        if can_repair
            && !leadership.is_checking_database
            && leadership.next_to_repair(step.now).is_some()
        {
            leadership.is_checking_database = true;
            step.push(Effect::CheckDatabase(self.term));
        }
    }

    /// Handles the result of the check that was started in `term`.
    pub(crate) fn on_database_checked(
        &mut self,
        term: Term,
        result: Result<(), Status>,
        step: &mut Step,
    ) {
        let Some(leadership) = self.leadership.as_mut().filter(|_| term == self.term) else {
            return;
        };
        debug_assert!(leadership.is_checking_database, "a check must complete only once");
        leadership.is_checking_database = false;
        if let Err(status) = result {
            self.on_export_failed(status, step);
            return;
        }
        let Some(peer) = leadership.next_to_repair(step.now).map(|next| next.peer.clone()) else {
            return;
        };
        if self.data.corruption.is_none() {
            for replicator in leadership.replicators.values_mut() {
                replicator.is_offered_repair = replicator.peer == peer;
            }
        }
    }
}

impl Leadership {
    /// Returns the corrupt peer that gets the next offer, unless a responsive one has an offer. The
    /// peers take turns, because a repair can fail for a reason of its own.
    fn next_to_repair(&self, now: MonoTime) -> Option<&Replicator> {
        let corrupt =
            || self.responsive_peers(now).filter(|peer| self.reports.is_corrupt(&peer.peer));
        if corrupt().any(|peer| peer.is_offered_repair || peer.is_installing()) {
            return None;
        }
        corrupt().min_by_key(|peer| peer.repair_attempts)
    }
}

pub(crate) const CORRUPTION_ADVICE: &str = "Calls that need a bad page fail, until an intact member \
    has repaired this one. If there is none, restore a backup: see docs/tasks/corruption.md";
