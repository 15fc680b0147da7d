//! Loses the database of a member, while its data directory stays intact.

use jraft_core::sim::NodeView;

use std::sync::Arc;

use crate::checks::Observation;
use crate::group::SimGroup;
use crate::plan::CrashMode;
use crate::storage::database::SimDatabase;
use crate::workload::state::MachineState;
use crate::world::World;

/// An age that no copy of a database has. Reverting to it empties the database.
pub(crate) const BEFORE_CREATION: u64 = u64::MAX;

impl World {
    /// Restarts `node` with copies of its databases that are `age` syncs old. Does nothing unless
    /// the groups could also tolerate a wipe of that node.
    pub(crate) fn revert_databases(self: &Arc<Self>, node: usize, age: u64) {
        if self.tolerates_loss_of(node) {
            self.replace_databases(node, |database| database.revert(age));
            let kind = if age == BEFORE_CREATION { "database lost" } else { "stale database" };
            self.fault_counts.lock().increment(kind);
        }
    }

    /// Restarts the nodes in `mask` without their databases, which return after `micros`. Any
    /// number of nodes may be affected, because nothing is lost.
    pub(crate) fn unmount_databases(self: &Arc<Self>, mask: u64, micros: u64) {
        let nodes = (0..self.nodes.len()).filter(|node| mask >> node & 1 == 1);
        if !nodes.clone().all(|node| self.tolerates_loss_of(node)) {
            return;
        }
        for node in nodes {
            self.replace_databases(node, SimDatabase::unmount);
            self.fault_counts.lock().increment("database unmounted");
            let world = Arc::clone(self);
            self.executor.schedule_after(micros * 1000, move || {
                if world.remount_databases(node) {
                    world.ensure_running(node);
                }
            });
        }
    }

    /// Kills `node` and gives it back its databases, if any is not mounted. Returns whether it did.
    pub(crate) fn remount_databases(&self, node: usize) -> bool {
        let is_unmounted = self.members(node).any(|member| member.database.is_unmounted());
        if is_unmounted {
            self.crash(node, CrashMode::Kill);
            for member in self.members(node) {
                member.database.remount();
            }
        }
        is_unmounted
    }

    fn replace_databases(
        self: &Arc<Self>,
        node: usize,
        replace: impl Fn(&SimDatabase<MachineState>),
    ) {
        self.crash(node, CrashMode::Kill);
        for member in self.members(node) {
            replace(&member.database);
            *member.may_lack_database.lock() = true;
        }
        self.observe(&Observation::DatabaseReplaced { node });
        self.ensure_running(node);
    }

    /// Returns whether the members whose databases were replaced have their state again. A member
    /// needs no repair if its log reaches back far enough.
    pub(crate) fn are_databases_repaired(&self, group: &SimGroup) -> bool {
        (0..self.nodes.len()).all(|node| self.is_database_repaired(group, node))
    }

    pub(super) fn is_database_repaired(&self, group: &SimGroup, node: usize) -> bool {
        let member = &group.members[node];
        let mut may_lack_database = member.may_lack_database.lock();
        if *may_lack_database
            && !member.database.is_unmounted()
            && (self.is_repaired(group, node) || self.is_learner_with_database(group, node))
        {
            *may_lack_database = false;
        }
        !*may_lack_database
    }

    /// A learner discards its database for a stream too, but never counts toward the quorum.
    fn is_learner_with_database(&self, group: &SimGroup, node: usize) -> bool {
        let Some(handle) = group.node(node) else { return false };
        handle.inspect(|inspector| {
            inspector.conf().conf.learners().contains(&self.peers()[node])
                && !inspector.has_lost_database()
        })
    }
}
