//! Corrupts the data directory of a stopped node. The node must then be repaired without an
//! operator, or fail to start with an error that names the file and the remedy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::DATA_LOSS_REMEDY;
use jraft_storage::sim_disk::SimDisk;

use super::membership::await_catch_up;
use crate::checks::Observation;
use crate::sim::observer::columns::LineKind;
use crate::sim::plan::{Action, Damage};
use crate::sim::rng::KeyedRng;
use crate::sim::storage::database::Contents;
use crate::sim::storage::log::DATA_DIR;
use crate::sim::world::World;

/// The parts of a data directory. These are both their paths and their names in simulation plans.
pub(crate) const DATA_DIR_PARTS: [&str; 3] = ["log", "END", "snapshot"];

/// How long a log must be unchanged before a crash to be sure that the storage has recorded where
/// the log ends. The storage does so within a second, but the node's clock may be slow.
const MIN_IDLE_NANOS: u64 = 2_000_000_000;
const BLOCK_BYTES: usize = 4096;

impl World {
    /// Flips one bit in `part`. `selector` determines the file and the bit.
    pub(crate) fn flip_bit(&self, node: usize, part: &str, selector: u64) {
        let files = self.part_files(node, part);
        if !self.may_corrupt(node) || files.is_empty() {
            return;
        }
        let (path, length) = &files[selector as usize % files.len()];
        let key = KeyedRng::new(selector, /* purpose */ 0xf11b);
        let bit = (key.with(1).number() % 8) as u8;
        self.mark_corrupt(node, "bit flip");
        self.nodes[node].disk.flip_bit(path, key.number() % length, bit);
    }

    /// Deletes all files of `part`.
    pub(crate) fn delete_part(&self, node: usize, part: &str) {
        let files = self.part_files(node, part);
        if !self.may_corrupt(node) || files.is_empty() {
            return;
        }
        self.mark_corrupt(node, "part deleted");
        files.iter().for_each(|(path, _)| self.nodes[node].disk.remove_file(path));
    }

    /// Calls [`Self::damage_any_file`] if the group tolerates that.
    pub(crate) fn corrupt_file(&self, node: usize, damage: Damage, selector: u64) {
        if self.may_corrupt(node) {
            self.damage_any_file(node, damage, selector);
        }
    }

    /// Damages any file of the data directory. `selector` determines the file and the position.
    pub(crate) fn damage_any_file(&self, node: usize, damage: Damage, selector: u64) {
        let key = KeyedRng::new(selector, /* purpose */ 0xc022);
        // Half of the faults hit the log, where a fault is most likely to lose entries.
        let files = self.part_files(node, if key.with(0).chance(500) { "log" } else { "" });
        if files.is_empty() {
            return;
        }
        let (path, _) = &files[key.with(1).number() as usize % files.len()];
        self.mark_corrupt(node, damage.fault_name());
        let offset = damage_file(&self.nodes[node].disk, path, damage, key.with(2));
        self.record_event(Some(node), LineKind::Other, || {
            format!("{} at byte {offset} of {}", damage.fault_name(), path.display())
        });
    }

    /// Returns whether corrupting `node` now is within the guarantees of the library.
    fn may_corrupt(&self, node: usize) -> bool {
        let previous = *self.last_corrupted.lock();
        // In a plan with membership changes, a node that fails to start gets an empty data
        // directory. That is safe only if the other voters can detect the data loss.
        let may_be_wiped =
            || self.committed_incarnation(node).is_some() && self.do_others_know_incarnation(node);
        self.executor.pid(node).is_none()
            && !*self.nodes[node].is_corrupt.lock()
            // The other members must be intact. A node may lose data again during its own repair.
            && previous.is_none_or(|previous| previous == node || self.is_repaired(previous))
            // Before the bootstrap, no other member could repair the node.
            && self.has_cluster_id(node)
            && self.has_recorded_end_of_log(node)
            && (!self.plan().changes_members() || may_be_wiped())
    }

    /// Returns whether the storage is certain to have recorded the end of the log before the node
    /// stopped. Otherwise corruption of the last writes is indistinguishable from a torn write.
    fn has_recorded_end_of_log(&self, node: usize) -> bool {
        let has_crashed =
            self.executor.last_pid(node).is_some_and(|pid| self.crashed.lock().contains(&pid));
        let may_be_delayed = self.plan().events.iter().any(|event| match event.action {
            Action::StallDisk(other, _) | Action::SlowDisk(other, _) => other == node,
            Action::Pause(other, _) => other == node && has_crashed,
            _ => false,
        });
        let has_disk_fault = self.nodes[node].armed_faults.lock().may_fail_to_start();
        let checker = self.observer.checker.lock();
        let facts = &checker.facts.nodes[node];
        let was_idle = facts.exited_at >= facts.log_changed_at + MIN_IDLE_NANOS;
        !may_be_delayed && !has_disk_fault && (!has_crashed || was_idle && self.options().raft.sync)
    }

    /// Returns the non-empty files of `part` with their lengths.
    fn part_files(&self, node: usize, part: &str) -> Vec<(PathBuf, u64)> {
        let dir = Path::new(DATA_DIR).join(part);
        let files = self.nodes[node].disk.files().into_iter();
        files.filter(|(path, length)| path.starts_with(&dir) && *length > 0).collect()
    }

    fn mark_corrupt(&self, node: usize, kind: &'static str) {
        self.observer.observe(&Observation::Corrupted { node });
        self.set_corrupt(node, true);
        self.nodes[node].durability.lock().mark_corrupt();
        *self.last_corrupted.lock() = Some(node);
        self.fault_counts.lock().increment(kind);
    }

    /// Records whether the disk has corruption that the node has not yet recovered from by starting
    /// successfully.
    pub(crate) fn set_corrupt(&self, node: usize, is_corrupt: bool) {
        *self.nodes[node].is_corrupt.lock() = is_corrupt;
        self.nodes[node].durability.lock().set_may_lose_data(is_corrupt);
    }

    /// Handles a failed start of a node with a corrupt disk. The node's process has ended.
    pub(crate) fn on_corrupt_start_error(&self, node: usize, reason: &str) {
        if !(reason.contains(DATA_DIR) && reason.contains(DATA_LOSS_REMEDY)) {
            if !self.nodes[node].armed_faults.lock().may_fail_to_start() {
                let message =
                    format!("corruption_repair: node {node} names no file and remedy: {reason}");
                self.executor.fail(message);
            }
            return;
        }
        self.fault_counts.lock().increment("start failed");
        if self.plan().changes_members() {
            // All nodes must become members again later, so apply the remedy: an empty disk.
            self.nodes[node].disk.clear();
            self.nodes[node].database.on_directory_replaced(Contents::default());
            self.observer.observe(&Observation::Wiped { node });
            self.set_corrupt(node, false);
        } else {
            *self.nodes[node].start_error.lock() = Some(reason.to_owned());
        }
    }

    /// Returns whether `node` is running with all its data, and counts toward the quorum.
    pub(super) fn is_repaired(&self, node: usize) -> bool {
        let is_started = !*self.nodes[node].is_corrupt.lock();
        let Some(handle) = self.observer.node(node).filter(|_| is_started) else { return false };
        let conf = handle.inspect(|inspector| inspector.conf().clone());
        let peer = &self.peers()[node];
        conf.is_stable()
            && conf.incarnation(peer).is_some()
            && conf.incarnation(peer) == self.committed_incarnation(node)
            && !handle.report().lost_data
            && !handle.inspect(|inspector| inspector.has_lost_database())
            && !self.nodes[node].durability.lock().durable_meta().lost_data
    }

    /// Returns whether the node has persisted a cluster ID.
    pub(crate) fn has_cluster_id(&self, node: usize) -> bool {
        self.nodes[node].durability.lock().durable_meta().cluster_id.current != 0
    }
}

/// If a node was corrupted, ends all faults and waits until that node is repaired or has failed to
/// start (`corruption_repair`).
pub(crate) fn await_repair(world: &Arc<World>) {
    let Some(node) = *world.last_corrupted.lock() else { return };
    world.heal();
    // A learner only has to start here. The last phase checks that it catches up.
    let is_running_learner =
        |world: &World| node >= world.voter_count() && !*world.nodes[node].is_corrupt.lock();
    let is_done = |world: &World| {
        world.failed_to_start(node) || is_running_learner(world) || world.is_repaired(node)
    };
    await_catch_up(world, is_done, &format!("corruption_repair: node {node} was not repaired"));
}

/// Damages the file at `path`, and returns the position of the damage.
fn damage_file(disk: &SimDisk, path: &Path, damage: Damage, key: KeyedRng) -> usize {
    // Skip the zeros at the end of a preallocated file, and favor the most recent writes.
    let last = disk.bytes(path).iter().rposition(|byte| *byte != 0).unwrap_or_default();
    let range = if key.with(0).chance(400) { last.min(200) } else { last };
    let offset = last - key.with(1).number() as usize % (range + 1);
    match damage {
        Damage::FlipBit => disk.flip_bit(path, offset as u64, (key.with(2).number() % 8) as u8),
        Damage::ZeroBlock => disk.edit(path, |bytes| {
            let block = bytes.chunks_mut(BLOCK_BYTES).nth(offset / BLOCK_BYTES);
            block.into_iter().for_each(|block| block.fill(0));
        }),
        Damage::Truncate => disk.truncate(path, offset as u64),
        Damage::Delete => disk.remove_file(path),
    }
    offset
}
