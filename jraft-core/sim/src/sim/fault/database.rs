//! Loses the database of a state machine on disk, while its data directory stays intact.

use std::sync::Arc;

use crate::checks::Observation;
use crate::sim::plan::CrashMode;
use crate::sim::world::World;

/// An age that no copy of a database has. Reverting to it empties the database.
pub(crate) const BEFORE_CREATION: u64 = u64::MAX;

impl World {
    /// Restarts `node` with a copy of its database that is `age` syncs old. Does nothing unless the
    /// group could also tolerate a wipe of that node.
    pub(crate) fn revert_database(self: &Arc<Self>, node: usize, age: u64) {
        if self.incarnation_if_expendable(node).is_none() {
            return;
        }
        self.crash(node, CrashMode::Kill);
        self.nodes[node].database.revert(age);
        self.observer.observe(&Observation::DatabaseReplaced { node });
        *self.unrepaired_database.lock() = Some(node);
        self.count_database_loss(age);
        self.ensure_running(node);
    }

    pub(crate) fn count_database_loss(&self, age: u64) {
        let kind = if age == BEFORE_CREATION { "database lost" } else { "stale database" };
        self.fault_counts.lock().increment(kind);
    }

    /// Returns whether the last node whose database was replaced has its state again. It
    /// needs no repair if its log reaches back far enough.
    pub(crate) fn is_database_repaired(&self) -> bool {
        let mut node = self.unrepaired_database.lock();
        node.take_if(|node| self.is_repaired(*node));
        node.is_none()
    }
}
