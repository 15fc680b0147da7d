//! Corrupts the data directory of a node. The node must then be repaired without an operator,
//! or fail to start with an error that names the file and the remedy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_core::sim::NodeView;
use jraft_spi::storage::DATA_LOSS_REMEDY;
use jraft_storage::sim_disk::{SECTOR, SimDisk};

use crate::checks::Observation;
use crate::checks::record::{DATA_DIR, LOG_DIR};
use crate::group::SimGroup;
use crate::plan::{Action, Damage};
use crate::rng::KeyedRng;
use crate::storage::database::Contents;
use crate::timeline::columns::LineKind;
use crate::world::World;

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
        for (path, _) in &files {
            self.nodes[node].disk.remove_file(path);
        }
    }

    /// Zeroes a sector of an old log segment, whether or not the node is running. `selector`
    /// determines the segment and the sector.
    pub(crate) fn zero_old_sector(&self, node: usize, selector: u64) {
        let mut segments = self.nodes[node].disk.files();
        segments.retain(|(path, _)| {
            path.starts_with(LOG_DIR) && path.extension() == Some("wal".as_ref())
        });
        // The last two may be the active segment and a prepared one.
        segments.truncate(segments.len().saturating_sub(2));
        if segments.is_empty()
            || self.nodes[node].may_find_corruption()
            || !self.tolerates_loss_of(node)
        {
            return;
        }

        let key = KeyedRng::new(selector, /* purpose */ 0x5ec7);
        let (path, length) = &segments[key.with(0).number() as usize % segments.len()];
        let sector = key.with(1).number() % (length / SECTOR).max(1);
        self.nodes[node].disk.zero_sector(path, sector);
        self.record_event(Some(node), LineKind::Other, || {
            format!("sector {sector} of {} is zeroed", path.display())
        });

        self.nodes[node].armed_faults.lock().has_latent_corruption = true;
        *self.nodes[node].exits_on_corruption.lock() = 0;
        self.mark_corrupt(node, "latent corruption");
        // The node need not find it when it next starts.
        self.set_corrupt(node, false);
    }

    /// Damages any file of the data directory. `selector` determines the file and the position.
    pub(crate) fn corrupt_file(&self, node: usize, damage: Damage, selector: u64) {
        if !self.may_corrupt(node) {
            return;
        }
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
        // In a plan with membership changes, a node that fails to start gets an empty data
        // directory. That is safe only if the other voters can detect the data loss.
        self.executor.pid(node).is_none()
            && !self.nodes[node].may_find_corruption()
            && self.are_other_disks_intact(node)
            // Before the bootstrap, no other member could repair the node.
            && self.all_groups(|group| has_history_id(group, node))
            && self.has_recorded_end_of_log(node)
            && (!self.plan().changes_members() || self.tolerates_loss_of(node))
    }

    /// Returns whether no node other than `node` suffers from a corruption. A node may lose data
    /// again during its own repair.
    pub(super) fn are_other_disks_intact(&self, node: usize) -> bool {
        let previous = self.last_corrupted.lock().filter(|previous| *previous != node);
        previous.is_none_or(|previous| {
            !self.nodes[previous].may_find_corruption()
                && self.all_groups(|group| self.is_repaired(group, previous))
        })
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
        let was_idle = self.all_groups(|group| {
            let facts = &group.checker.lock().facts.nodes[node];
            facts.exited_at >= facts.log_changed_at + MIN_IDLE_NANOS
        });
        !may_be_delayed && !has_disk_fault && (!has_crashed || was_idle && self.options().raft.sync)
    }

    /// Returns the non-empty files of `part` with their lengths.
    fn part_files(&self, node: usize, part: &str) -> Vec<(PathBuf, u64)> {
        let dir = Path::new(DATA_DIR).join(part);
        let files = self.nodes[node].disk.files().into_iter();
        files.filter(|(path, length)| path.starts_with(&dir) && *length > 0).collect()
    }

    fn mark_corrupt(&self, node: usize, kind: &'static str) {
        self.observe(&Observation::Corrupted { node });
        self.set_corrupt(node, true);
        for member in self.members(node) {
            member.durability.lock().mark_corrupt();
        }
        *self.last_corrupted.lock() = Some(node);
        self.fault_counts.lock().increment(kind);
    }

    /// Records whether the disk has corruption that the node has not yet recovered from by starting
    /// successfully.
    pub(crate) fn set_corrupt(&self, node: usize, is_corrupt: bool) {
        *self.nodes[node].is_corrupt.lock() = is_corrupt;
        let may_lose_data = self.nodes[node].may_find_corruption();
        for member in self.members(node) {
            member.durability.lock().set_may_lose_data(may_lose_data);
        }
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
            self.erase_disk(node, |_| Contents::default());
        } else {
            *self.nodes[node].start_error.lock() = Some(reason.to_owned());
        }
    }

    /// Returns whether a member is running with all its data, and counts toward the quorum.
    pub(crate) fn is_repaired(&self, group: &SimGroup, node: usize) -> bool {
        let is_corrupt = *self.nodes[node].is_corrupt.lock();
        let Some(handle) = group.node(node) else { return false };
        if is_corrupt {
            return false;
        }
        let conf = handle.inspect(|inspector| inspector.conf().clone());
        let peer = &self.peers()[node];
        conf.is_stable()
            && conf.incarnation(peer).is_some()
            && conf.incarnation(peer) == self.committed_incarnation(group, node)
            && !handle.report().lost_data
            && !handle.inspect(|inspector| inspector.has_lost_database())
            && !group.members[node].durability.lock().durable_meta().lost_data
    }

    /// If a node was corrupted, ends all faults and waits until that node is repaired or has failed
    /// to start (`corruption_repair`).
    pub(crate) fn await_repair(self: &Arc<Self>) {
        let last_corrupted = *self.last_corrupted.lock();
        let Some(node) = last_corrupted else { return };
        if !self.is_ok() {
            return;
        }
        self.heal();
        // A learner only has to start here. The last phase checks that it catches up.
        let is_running_learner =
            || node >= self.voter_count() && !*self.nodes[node].is_corrupt.lock();
        let is_done = || {
            self.failed_to_start(node)
                || is_running_learner()
                || self.all_groups(|group| self.is_repaired(group, node))
        };
        self.await_catch_up(is_done, &format!("corruption_repair: node {node} was not repaired"));
    }
}

/// Returns whether the member on `node` has persisted a history ID.
pub(super) fn has_history_id(group: &SimGroup, node: usize) -> bool {
    group.members[node].durability.lock().durable_meta().history_id.current != 0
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
            if let Some(block) = bytes.chunks_mut(BLOCK_BYTES).nth(offset / BLOCK_BYTES) {
                block.fill(0);
            }
        }),
        Damage::Truncate => disk.truncate(path, offset as u64),
        Damage::Delete => disk.remove_file(path),
    }
    offset
}
