//! Old copies of data directories, which are put back after the first phase.
//!
//! A node notices that its directory is old when its leader has acknowledgements of it for entries that it lacks. Between two leaders
//! nothing tells. So a copy is put back while no fault can end the leadership. It must know the members of now: with others it could elect
//! itself.

use std::sync::Arc;

use jraft_core::members::ConfigurationEntry;
use jraft_core::storage::LogIndex;
use jraft_storage::sim_disk::{Crash, SimDisk};

use super::plan::Death;
use super::world::World;
use crate::checks::Seen;
use crate::checks::confs::is_same;
use crate::checks::record::Copied;

/// A copy of the disk of a node.
pub(super) struct OldCopy {
    disk: SimDisk,
    copied: Copied,
    members: ConfigurationEntry,
}

impl World {
    /// Copies the data directory of a node, if it tells which member it is of.
    pub(super) fn back_up(&self, node: usize) {
        let members = self.members_on_disk(node);
        // Without `sync` a node may always lack what it has acknowledged.
        if !self.options().raft.sync || members.incarnation_of(&self.peers()[node]).is_none() {
            return;
        }
        let disk = self.nodes[node].disk.fork().crash(Crash::Lose);
        let copied = self.nodes[node].record.lock().copy();
        *self.nodes[node].old.lock() = Some(OldCopy { disk, copied, members });
    }

    /// Puts a copy back for the first node whose leader knows that it had more. Returns whether there is one.
    pub(super) fn put_back(self: &Arc<Self>) -> bool {
        let old = (0..self.voters()).find(|&node| self.has_older(node));
        // Without the node a majority must be left, which restores it.
        let Some(node) = old.filter(|_| self.voters() > 2) else { return false };
        let old = self.committed_incarnation(node).zip(self.nodes[node].old.lock().take());
        let Some((incarnation, OldCopy { disk, copied, .. })) = old else { return false };
        self.lose(node, incarnation);
        self.nodes[node].disk.put_back(&disk);
        self.nodes[node].record.lock().replaced(copied);
        self.faults.lock().count("old copy");
        self.boot(node);
        true
    }

    /// Its disk is gone, and it does not count until it has another number.
    pub(super) fn lose(&self, node: usize, incarnation: u64) {
        *self.emptied.lock() = Some((node, incarnation));
        self.crash(node, Death::Power);
        self.nodes[node].disk.clear();
        self.watch.see(&Seen::Emptied { node });
    }

    /// Whether the copy of a node lacks entries that a leader counts on, who stays.
    fn has_older(&self, node: usize) -> bool {
        let known = (0..self.nodes.len()).filter_map(|leader| self.acknowledged(leader, node));
        let (old, now) = (self.nodes[node].old.lock(), self.members_on_disk(node));
        old.as_ref().zip(known.max()).is_some_and(|(old, known)| {
            let is_stable = old.members.is_stable() && now.is_stable();
            is_stable && is_same(&old.members.conf, &now.conf) && old.copied.last() < known
        })
    }

    /// What `leader` knows `node` to have, as long as its log has that entry.
    fn acknowledged(&self, leader: usize, node: usize) -> Option<LogIndex> {
        let handle = self.watch.node(leader).filter(|handle| handle.is_leader())?;
        let found = handle.inspect(|inside| {
            let matched = inside.peers().find(|to| *to.peer == self.peers()[node])?.matched;
            inside.term_of(matched).map(|_| matched)
        });
        found.filter(|_| !self.may_hand_over(leader))
    }
}
