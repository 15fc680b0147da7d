//! Corrupts the data directory of a stopped node, by flipping a bit or deleting a part (the log,
//! the metadata or the snapshots). The node must then either fail to start or recover all of its
//! data.

use std::path::Path;

use crate::sim::rng::KeyedRng;
use crate::sim::storage::log::DATA_DIR;
use crate::sim::world::World;

/// The parts of a data directory. These are both their paths and their names in simulation plans.
pub(crate) const DATA_DIR_PARTS: [&str; 3] = ["log", "raft_meta", "snapshot"];

impl World {
    /// Flips one bit in `part`. `selector` determines the file and the bit. Does nothing if the
    /// node is running.
    pub(crate) fn flip_bit(&self, node: usize, part: &str, selector: u64) {
        // Skip a node that crashed: at startup, it could not distinguish corruption of its last
        // write from a torn write.
        let has_crashed =
            self.executor.last_pid(node).is_some_and(|pid| self.crashed.lock().contains(&pid));
        // Until a cluster ID is stored, `raft_meta` has only SOFAJRaft's fields and no checksum, so
        // a flipped bit could not be detected.
        let has_checksum = part != "raft_meta" || self.has_cluster_id(node);
        let files = self.part_files(node, part);
        if self.executor.pid(node).is_some() || has_crashed || !has_checksum || files.is_empty() {
            return;
        }
        let (path, length) = &files[selector as usize % files.len()];
        let key = KeyedRng::new(selector, /* purpose */ 0xf11b);
        let bit = (key.with(1).number() % 8) as u8;
        self.nodes[node].disk.flip_bit(path, key.number() % length, bit);
        self.mark_corrupt(node, "bit flip");
    }

    /// Deletes all files of `part`. Does nothing if the node is running.
    pub(crate) fn delete_part(&self, node: usize, part: &str) {
        // A node has no cluster ID until the group is bootstrapped. If it loses `raft_meta` before
        // then, it cannot detect the loss and starts as a new node, so that case is skipped. Such a
        // loss would not violate safety, because the first leader needs the votes of all members.
        let is_detectable = part != "raft_meta" || self.has_cluster_id(node);
        let files = self.part_files(node, part);
        if self.executor.pid(node).is_some() || !is_detectable || files.is_empty() {
            return;
        }
        files.iter().for_each(|(path, _)| self.nodes[node].disk.remove_file(path));
        self.mark_corrupt(node, "part deleted");
    }

    /// Returns the non-empty files of `part` with their lengths.
    fn part_files(&self, node: usize, part: &str) -> Vec<(std::path::PathBuf, u64)> {
        let dir = Path::new(DATA_DIR).join(part);
        let files = self.nodes[node].disk.files().into_iter();
        files.filter(|(path, length)| path.starts_with(&dir) && *length > 0).collect()
    }

    fn mark_corrupt(&self, node: usize, kind: &'static str) {
        *self.nodes[node].is_corrupt.lock() = true;
        self.nodes[node].durability.lock().mark_corrupt();
        // The checks cannot determine which persisted data is affected, so they treat the node as
        // having lost its data.
        self.observer.checker.lock().facts.nodes[node].lost_data = true;
        self.fault_counts.lock().increment(kind);
    }

    /// Returns whether the node has persisted a cluster ID.
    pub(crate) fn has_cluster_id(&self, node: usize) -> bool {
        self.nodes[node].durability.lock().durable_meta().cluster_id.current != 0
    }
}
