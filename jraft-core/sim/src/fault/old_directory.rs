//! Returns the data directory that a wipe has removed, as when a node has started without its
//! volume, and the volume is mounted later.
//!
//! Unlike a stale backup, such a directory has everything that its incarnation has ever persisted.
//! All guarantees therefore hold, and it may return during crashes, partitions and stalls.
//! Like every data loss, it waits until no other member needs a repair.

use std::sync::Arc;

use jraft_core::sim::NodeView;

use crate::group::SimGroup;
use crate::plan::CrashMode;
use crate::world::World;

impl World {
    /// Keeps the directory of a stopped node, so that it can return. A corrupt one never returns.
    pub(super) fn keep_directory(&self, node: usize) {
        let is_intact = !self.nodes[node].may_find_corruption()
            && self.members(node).all(|member| member.removal.lock().is_none());
        // Without fsync, the copy would lack acknowledged entries.
        if is_intact && self.options().raft.sync {
            *self.nodes[node].old_directory.lock() = Some(self.copy_directory(node));
        }
    }

    /// Exchanges the directory of a voter with its previous one, and restarts the node.
    pub(super) fn return_old_directory(self: &Arc<Self>, node: usize) {
        // Guarantee: a repair assumes "A quorum of intact voters".
        let is_tolerated = node < self.voter_count()
            && self.are_other_disks_intact(node)
            && self.all_groups(|group| self.are_other_members_intact(group, node));
        let Some(old) = self.nodes[node].old_directory.lock().take_if(|_| is_tolerated) else {
            return;
        };

        self.crash(node, CrashMode::Power);
        self.match_databases(node);
        self.keep_directory(node);
        self.replace_directory(node, old);
        self.match_databases(node);
        for group in &self.groups {
            *group.last_wiped.lock() = None;
            *group.last_returned.lock() = Some(node);
        }
        self.fault_counts.lock().increment("old directory");
        self.ensure_running(node);
    }

    /// Gives the node the databases that belong to its directory, so that they move together.
    fn match_databases(&self, node: usize) {
        for member in self.members(node) {
            member.database.match_directory();
        }
    }

    /// Returns whether no member other than that on `node` needs a repair.
    fn are_other_members_intact(&self, group: &SimGroup, node: usize) -> bool {
        let was_wiped = group.last_wiped.lock().is_some_and(|wiped| wiped.node == node);
        let has_returned = *group.last_returned.lock() == Some(node);
        if !was_wiped && !has_returned {
            return self.is_readmission_committed(group);
        }
        let mut others = (0..self.nodes.len()).filter(|other| *other != node);
        others.all(|other| self.is_database_repaired(group, other))
    }

    /// Returns whether the last member whose directory has returned counts toward the quorum. Also
    /// returns `true` if there is no such member.
    pub(super) fn has_returned_member_rejoined(&self, group: &SimGroup) -> bool {
        let Some(node) = *group.last_returned.lock() else { return true };
        let has_rejoined = self.is_repaired(group, node)
            && group.leaders().any(|leader| self.is_counted_by(group, leader, node));
        if has_rejoined {
            *group.last_returned.lock() = None;
        }
        has_rejoined
    }

    /// Returns whether `leader` counts the current incarnation of `node`. The committed
    /// configuration does not show that: it can record the directory that has returned, while the
    /// leader has excluded the member, or is readmitting the other directory.
    fn is_counted_by(&self, group: &SimGroup, leader: usize, node: usize) -> bool {
        let Some((leader, member)) = group.node(leader).zip(group.node(node)) else { return false };
        let conf = leader.inspect(|inspector| inspector.conf().clone());
        let incarnation = member.inspect(|inspector| inspector.incarnation());
        let report = member.report();
        leader.status().awaiting_readmission.is_empty()
            && conf.incarnation(&self.peers()[node]) == Some(incarnation)
            && report.status.term == conf.id.term
            && report.status.committed >= conf.id.index
            && report.is_ready()
    }
}
