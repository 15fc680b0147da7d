//! Corrupts the data directory of a stopped node, by flipping a bit or deleting a part. The node
//! must either refuse to start or recover all of its data.

use std::path::Path;

use crate::sim::rng::KeyedRng;
use crate::sim::storage::log::DATA;
use crate::sim::world::World;

/// The parts of a data directory, as plans name them.
pub(crate) const PARTS: [&str; 3] = ["log", "raft_meta", "snapshot"];

impl World {
    /// Flips one bit in `part`, selected by `number`.
    pub(crate) fn flip(&self, node: usize, part: &str, number: u64) {
        // After a crash, corruption of the last write is indistinguishable from a torn write.
        let crashed =
            self.executor.last_pid(node).is_some_and(|pid| self.crashed.lock().contains(&pid));
        // Without a cluster ID, `raft_meta` has only SOFAJRaft's fields, which have no checksum.
        let is_checked = part != "raft_meta" || self.has_cluster_id(node);
        let files = self.files_of(node, part);
        if self.executor.pid(node).is_some() || crashed || !is_checked || files.is_empty() {
            return;
        }
        let (path, length) = &files[number as usize % files.len()];
        let key = KeyedRng::new(number, 0xf11b);
        let bit = (key.with(1).number() % 8) as u8;
        self.nodes[node].disk.flip_bit(path, key.number() % length, bit);
        self.mark_damaged(node, "bit flip");
    }

    /// Deletes all files of `part`.
    pub(crate) fn delete_part(&self, node: usize, part: &str) {
        // Before bootstrap, a node without `raft_meta` looks like a new node. That is safe, because
        // the first leader needs all votes.
        let is_detectable = part != "raft_meta" || self.has_cluster_id(node);
        let files = self.files_of(node, part);
        if self.executor.pid(node).is_some() || !is_detectable || files.is_empty() {
            return;
        }
        files.iter().for_each(|(path, _)| self.nodes[node].disk.remove_file(path));
        self.mark_damaged(node, "part deleted");
    }

    /// Returns the non-empty files of `part` with their lengths.
    fn files_of(&self, node: usize, part: &str) -> Vec<(std::path::PathBuf, u64)> {
        let dir = Path::new(DATA).join(part);
        let files = self.nodes[node].disk.files().into_iter();
        files.filter(|(path, length)| path.starts_with(&dir) && *length > 0).collect()
    }

    fn mark_damaged(&self, node: usize, kind: &'static str) {
        *self.nodes[node].damaged.lock() = true;
        self.nodes[node].record.lock().mark_corrupt();
        // The durability record does not model corruption.
        self.observer.checker.lock().facts.nodes[node].lost_data = true;
        self.faults.lock().count(kind);
    }

    /// Returns whether the node has persisted a cluster ID.
    pub(crate) fn has_cluster_id(&self, node: usize) -> bool {
        self.nodes[node].record.lock().durable_meta().cluster_id.current != 0
    }
}
