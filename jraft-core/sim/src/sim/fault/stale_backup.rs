//! Old copies of data directories, which are put back after the first phase.
//!
//! A node notices that its directory is old when its leader has acknowledgements of it for entries that it lacks. Between two leaders
//! nothing tells. So a copy is put back while no fault can end the leadership. It must know the members of now: with others it could elect
//! itself.

use std::sync::Arc;

use jraft_core::members::ConfigurationEntry;
use jraft_core::storage::LogIndex;
use jraft_storage::sim_disk::{Crash, SimDisk};

use crate::checks::Seen;
use crate::checks::confs::is_same;
use crate::checks::record::Copied;
use crate::sim::plan::CrashMode;
use crate::sim::world::World;

/// A copy of the disk of a node.
pub(crate) struct Backup {
    disk: SimDisk,
    copied: Copied,
    members: ConfigurationEntry,
}

impl World {
    /// Copies the data directory of a node, if it tells which member it is of.
    pub(crate) fn back_up(&self, node: usize) {
        let members = self.members_on_disk(node);
        // Without `sync` a node may always lack what it has acknowledged.
        if !self.options().raft.sync || members.incarnation_of(&self.peers()[node]).is_none() {
            return;
        }
        let disk = self.nodes[node].disk.fork().crash(Crash::Lose);
        let copied = self.nodes[node].record.lock().copy();
        *self.nodes[node].backup.lock() = Some(Backup { disk, copied, members });
    }

    /// Puts a copy back for the first node whose leader knows that it had more. Returns whether there is one.
    pub(crate) fn restore_backup(self: &Arc<Self>) -> bool {
        let old = (0..self.voters()).find(|&node| self.has_stale_backup(node));
        // Without the node a majority must be left, which restores it.
        let Some(node) = old.filter(|_| self.voters() > 2) else { return false };
        let old = self.committed_incarnation(node).zip(self.nodes[node].backup.lock().take());
        let Some((incarnation, Backup { disk, copied, .. })) = old else { return false };
        self.lose_disk(node, incarnation);
        self.nodes[node].disk.put_back(&disk);
        self.nodes[node].record.lock().replaced(copied);
        self.faults.lock().count("old copy");
        self.boot(node);
        true
    }

    /// Its disk is gone, and it does not count until it has another number.
    pub(crate) fn lose_disk(&self, node: usize, incarnation: u64) {
        *self.wiped.lock() = Some((node, incarnation));
        self.crash(node, CrashMode::Power);
        self.nodes[node].disk.clear();
        self.observer.see(&Seen::Emptied { node });
    }

    /// Whether the copy of a node lacks entries that a leader counts on, who stays.
    fn has_stale_backup(&self, node: usize) -> bool {
        let known = (0..self.nodes.len()).filter_map(|leader| self.acknowledged(leader, node));
        let (old, now) = (self.nodes[node].backup.lock(), self.members_on_disk(node));
        old.as_ref().zip(known.max()).is_some_and(|(old, known)| {
            let is_stable = old.members.is_stable() && now.is_stable();
            is_stable && is_same(&old.members.conf, &now.conf) && old.copied.last() < known
        })
    }

    /// What `leader` knows `node` to have, as long as its log has that entry.
    fn acknowledged(&self, leader: usize, node: usize) -> Option<LogIndex> {
        let handle = self.observer.node(leader).filter(|handle| handle.is_leader())?;
        let found = handle.inspect(|inside| {
            let matched = inside.peers().find(|to| *to.peer == self.peers()[node])?.matched;
            inside.term_of(matched).map(|_| matched)
        });
        found.filter(|_| !self.may_transfer(leader))
    }
}
