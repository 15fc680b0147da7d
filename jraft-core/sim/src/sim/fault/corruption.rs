//! Damage to the data directory of a node that is down: a bit that flips, or a part that is gone. The node must refuse to start, or find
//! all that it had.

use std::path::Path;

use crate::sim::rng::KeyedRng;
use crate::sim::storage::log::DATA;
use crate::sim::world::World;

/// The parts of a data directory. The plan names them so, too.
pub(crate) const PARTS: [&str; 3] = ["log", "raft_meta", "snapshot"];

impl World {
    /// Flips a bit of a part, chosen by a number.
    pub(crate) fn flip(&self, node: usize, part: &str, number: u64) {
        // After a crash, damage to what was written last is taken for what the crash left: nobody can tell the two apart.
        let crashed =
            self.executor.last_pid(node).is_some_and(|pid| self.crashed.lock().contains(&pid));
        // Before a node knows its group, nothing in `raft_meta` is ours, and SOFAJRaft's fields have no checksum.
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

    /// Removes all files of a part.
    pub(crate) fn delete_part(&self, node: usize, part: &str) {
        // Before there is a group, a node without `raft_meta` looks like a new one. It does no harm, since a first leader needs all votes.
        let is_detectable = part != "raft_meta" || self.has_cluster_id(node);
        let files = self.files_of(node, part);
        if self.executor.pid(node).is_some() || !is_detectable || files.is_empty() {
            return;
        }
        files.iter().for_each(|(path, _)| self.nodes[node].disk.remove_file(path));
        self.mark_damaged(node, "part lost");
    }

    /// Those that are not empty, with their lengths.
    fn files_of(&self, node: usize, part: &str) -> Vec<(std::path::PathBuf, u64)> {
        let dir = Path::new(DATA).join(part);
        let files = self.nodes[node].disk.files().into_iter();
        files.filter(|(path, length)| path.starts_with(&dir) && *length > 0).collect()
    }

    fn mark_damaged(&self, node: usize, kind: &'static str) {
        *self.nodes[node].damaged.lock() = true;
        self.nodes[node].record.lock().damaged();
        // The account of what is durable does not follow a file whose bytes changed by themselves.
        self.observer.checker.lock().facts.nodes[node].forgetful = true;
        self.faults.lock().count(kind);
    }

    /// Whether the disk of a node says which group it belongs to.
    pub(crate) fn has_cluster_id(&self, node: usize) -> bool {
        self.nodes[node].record.lock().durable_meta().cluster_id.current != 0
    }
}
