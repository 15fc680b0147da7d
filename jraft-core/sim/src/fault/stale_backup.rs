//! Restores a data directory from a stale backup, after the fault phase of the run has ended.
//!
//! A leader detects the data loss when entries that the node acknowledged to this leader are
//! missing from the node's log. A new leader would not know of these acknowledgements, so the
//! backup is restored only when no fault can depose the leader. The backup must also contain the
//! current configuration, since with an older one the node could elect itself.

use std::sync::Arc;

use jraft_core::LogIndex;
use jraft_core::sim::NodeView;
use jraft_storage::sim_disk::Crash;

use super::membership::persisted_conf;
use crate::checks::Observation;
use crate::checks::confs::has_same_members;
use crate::group::SimGroup;
use crate::plan::CrashMode;
use crate::world::{Backup, MemberBackup, World};

impl World {
    /// Backs up the data directory of `node`. Does nothing if fsync is disabled, if a member is
    /// down, or if its persisted configuration does not contain its current incarnation. A member
    /// that starts from such a backup cannot detect that it is stale.
    pub(crate) fn back_up(&self, node: usize) {
        let is_recorded = |group: &SimGroup| {
            let Some(handle) = group.node(node) else { return false };
            let incarnation = handle.inspect(|inspector| inspector.incarnation());
            persisted_conf(group, node).incarnation(&self.peers()[node]) == Some(incarnation)
                && group.members[node].removal.lock().is_none()
        };
        // Without fsync, a node can lose acknowledged entries in any power failure, so the scenario
        // is skipped.
        if self.all_groups(is_recorded) && self.options().raft.sync {
            *self.nodes[node].backup.lock() = Some(self.copy_directory(node));
        }
    }

    /// Copies the synced data of `node`, which is what a power failure would leave.
    pub(super) fn copy_directory(&self, node: usize) -> Backup {
        let copy_member = |group: &Arc<SimGroup>| {
            let member = &group.members[node];
            let conf = persisted_conf(group, node);
            MemberBackup {
                database: member.database.durable(),
                lost_database: group.checker.lock().facts.nodes[node].lost_database,
                tracked_contents: member.durability.lock().backup(),
                conf,
            }
        };
        let members = self.groups.iter().map(copy_member).collect();
        Backup { disk: self.nodes[node].disk.fork().crash(Crash::LoseUnsynced), members }
    }

    /// Replaces the data directory of a stopped node with `copy`.
    pub(super) fn replace_directory(&self, node: usize, copy: Backup) {
        self.erase_disk(node, |group| copy.members[group.number].database.clone());
        self.nodes[node].disk.restore(&copy.disk);
        for (group, member) in self.groups.iter().zip(copy.members) {
            group.members[node].durability.lock().replace_contents(member.tracked_contents);
            if member.lost_database {
                group.observe(&Observation::DatabaseReplaced { node });
            }
        }
    }

    /// Restores the backup of the first node for which the leaders can detect the data loss.
    /// Returns whether a backup was restored.
    pub(crate) fn restore_backup(self: &Arc<Self>) -> bool {
        let is_stale = |node: &usize| self.all_groups(|group| self.has_stale_backup(group, *node));
        // Readmitting the node (committing its new incarnation) needs a quorum without it, so the
        // group must have at least three voters.
        let Some(node) = (0..self.voter_count()).find(is_stale) else { return false };
        if self.voter_count() < 3 {
            return false;
        }
        let Some(backup) = self.nodes[node].backup.lock().take() else {
            return false;
        };

        self.crash(node, CrashMode::Power);
        self.replace_directory(node, backup);
        self.fault_counts.lock().increment("stale backup");
        self.ensure_running(node);
        true
    }

    /// Returns whether the backup of a member lacks entries that the member has acknowledged to the
    /// current leader, and has the same non-joint configuration as the member has now.
    fn has_stale_backup(&self, group: &SimGroup, node: usize) -> bool {
        let backup = self.nodes[node].backup.lock();
        let Some(backup) = backup.as_ref().map(|backup| &backup.members[group.number]) else {
            return false;
        };
        let match_indexes =
            group.leaders().filter_map(|leader| self.match_index_on_leader(group, leader, node));
        let current = persisted_conf(group, node);
        backup.conf.is_stable()
            && current.is_stable()
            && has_same_members(&backup.conf.conf, &current.conf)
            && self.committed_incarnation(group, node).is_some()
            && Some(backup.tracked_contents.max_last_index()) < match_indexes.max()
    }

    /// Returns the match index of `node` on `leader`, if the leader still has that entry and is not
    /// about to transfer leadership.
    fn match_index_on_leader(
        &self,
        group: &SimGroup,
        leader: usize,
        node: usize,
    ) -> Option<LogIndex> {
        let match_index = group.node(leader)?.inspect(|inspector| {
            let matched =
                inspector.peers().find(|peer_view| *peer_view.peer == self.peers()[node])?.matched;
            inspector.term_at(matched).map(|_| matched)
        });
        match_index.filter(|_| !self.might_transfer_for_priority(leader))
    }
}
