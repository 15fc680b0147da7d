//! Restores a data directory from a stale backup, after the fault phase of the run has ended.
//!
//! A leader detects the data loss when entries that the node acknowledged to this leader are
//! missing from the node's log. A new leader would not know of these acknowledgements, so the
//! backup is restored only when no fault can depose the leader. The backup must also contain the
//! current configuration, since with an older one the node could elect itself.

use std::sync::Arc;

use jraft_core::LogIndex;
use jraft_core::members::ConfigurationEntry;
use jraft_storage::sim_disk::{Crash, SimDisk};

use crate::checks::Observation;
use crate::checks::confs::has_same_members;
use crate::checks::record::DiskCopy;
use crate::sim::plan::CrashMode;
use crate::sim::storage::database::Contents;
use crate::sim::workload::machine::MachineState;
use crate::sim::world::World;

/// A copy of a node's disk.
pub(crate) struct Backup {
    disk: SimDisk,
    database: Contents<MachineState>,
    /// The checker's record of what the disk contains.
    tracked_contents: DiskCopy,
    /// The node's persisted configuration at the time of the backup.
    members: ConfigurationEntry,
}

impl World {
    /// Backs up the data directory of `node`. Does nothing if fsync is disabled, if the node is
    /// down, or if its persisted configuration does not contain its current incarnation. A node
    /// that starts from such a backup cannot detect that it is stale.
    pub(crate) fn back_up(&self, node: usize) {
        let members = self.persisted_conf(node);
        // Without fsync, a node can lose acknowledged entries in any power failure, so the scenario
        // is skipped.
        let incarnation = self.observer.node(node).map(|node| node.inspect(|it| it.incarnation()));
        let recorded = members.incarnation(&self.peers()[node]);
        if !self.options().raft.sync || recorded.is_none() || recorded != incarnation {
            return;
        }
        // Copy only the synced data, which is what a power failure would leave.
        let disk = self.nodes[node].disk.fork().crash(Crash::LoseUnsynced);
        let tracked_contents = self.nodes[node].durability.lock().backup();
        let database = self.nodes[node].database.durable();
        *self.nodes[node].backup.lock() =
            Some(Backup { disk, database, tracked_contents, members });
    }

    /// Restores the backup of the first node for which the leader can detect the data loss. Returns
    /// whether a backup was restored.
    pub(crate) fn restore_backup(self: &Arc<Self>) -> bool {
        let stale_node = (0..self.voter_count()).find(|&node| self.has_stale_backup(node));
        // Readmitting the node (committing its new incarnation) needs a quorum without it, so the
        // group must have at least three voters.
        let Some(node) = stale_node.filter(|_| self.voter_count() > 2) else { return false };
        let restorable =
            self.committed_incarnation(node).zip(self.nodes[node].backup.lock().take());
        let Some((incarnation, Backup { disk, database, tracked_contents, .. })) = restorable
        else {
            return false;
        };
        self.lose_disk(node, incarnation);
        self.nodes[node].disk.restore(&disk);
        self.nodes[node].database.on_directory_replaced(database);
        self.nodes[node].durability.lock().replace_contents(tracked_contents);
        self.fault_counts.lock().increment("stale backup");
        self.ensure_running(node);
        true
    }

    /// Crashes the node and erases its disk. `old_incarnation` identifies the erased data
    /// directory. The node is excluded from quorums until the configuration records its new
    /// incarnation.
    pub(crate) fn lose_disk(&self, node: usize, old_incarnation: u64) {
        *self.last_wiped.lock() = Some((node, old_incarnation));
        self.crash(node, CrashMode::Power);
        self.nodes[node].disk.clear();
        self.observer.observe(&Observation::Wiped { node });
    }

    /// Returns whether the backup of `node` lacks entries that the node has acknowledged to the
    /// current leader, and has the same non-joint configuration as the node has now.
    fn has_stale_backup(&self, node: usize) -> bool {
        let match_indexes =
            (0..self.nodes.len()).filter_map(|leader| self.match_index_on_leader(leader, node));
        let (backup, current) = (self.nodes[node].backup.lock(), self.persisted_conf(node));
        backup.as_ref().zip(match_indexes.max()).is_some_and(|(backup, match_index)| {
            let is_stable = backup.members.is_stable() && current.is_stable();
            is_stable
                && has_same_members(&backup.members.conf, &current.conf)
                && backup.tracked_contents.max_last_index() < match_index
        })
    }

    /// Returns the match index of `node` on `leader`, if the leader still has that entry and is not
    /// about to transfer leadership.
    fn match_index_on_leader(&self, leader: usize, node: usize) -> Option<LogIndex> {
        let handle = self.observer.node(leader).filter(|handle| handle.is_leader())?;
        let match_index = handle.inspect(|inspector| {
            let matched =
                inspector.peers().find(|peer_view| *peer_view.peer == self.peers()[node])?.matched;
            inspector.term_at(matched).map(|_| matched)
        });
        match_index.filter(|_| !self.might_transfer_for_priority(leader))
    }
}
