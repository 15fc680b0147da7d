//! A node whose database has a bad page.
//!
//! The rest of that database may be the only intact copy, so the node continues to serve from it,
//! and gives it up only for one that is known to be better. It asks for a [repair](super::repair),
//! and a leader [hands over](crate::handover) to a voter that needs none.
//!
//! A state machine that has halted, because it could not store an entry, loads that snapshot too.
//! Nothing here is persisted: after a restart, the next read of the page finds it again.

use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;

impl NodeState {
    /// Records that the database is corrupt.
    pub(crate) fn on_database_corrupt(&mut self, description: String, step: &mut Step) {
        // A database that is lost or discarded is replaced anyway.
        if self.data.corruption.is_some() || self.data.lost_database.is_some() {
            return;
        }
        step.record(LogEvent::DatabaseCorrupt(description.clone()));
        self.data.corruption = Some(description);
        self.withdraw_repair_offers();
        self.hand_over_if_due(step);
    }

    /// Describes the corruption and its remedy, for the status.
    pub(crate) fn corruption_problem(&self) -> Option<String> {
        let description = self.data.corruption.as_ref()?;
        let me = self.me().endpoint();
        Some(format!("the database of {me} is corrupt: {description}. {CORRUPTION_ADVICE}"))
    }
}

pub(crate) const CORRUPTION_ADVICE: &str = "Calls that need a bad page fail, until an intact member \
    has repaired this one. If there is none, restore a backup: see docs/tasks/corruption.md";
