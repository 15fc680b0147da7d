//! Limits the size of the disks in some episodes, and checks `room_for_moves`.
//!
//! The data of a simulation is tiny, so the database of each replica counts as some GiB of its
//! simulated disk, which is what the library measures. An `App` has no database, and keeps its real
//! size.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use jraft_cluster::Sharded;

use super::world::{Check, MACHINES, Machine, World};
use crate::app::checker::hash_bytes;

const GIB: u64 = 1 << 30;
/// The option `min_free_disk_bytes`.
pub(super) const RESERVE_BYTES: u64 = GIB;
const MAX_SHARD_GIB: u64 = 4;
/// The time within which every machine measures its disk and reports the result.
const MEASUREMENT_MS: u64 = 5000;

#[derive(Default)]
pub(super) struct DiskLimits {
    /// The size of the disk at each address, which a replacement has too. Empty without limits.
    capacities: Vec<u64>,
    /// When the operator makes all disks large again.
    pub(super) until: Duration,
}

impl Machine {
    /// Returns the size that the database of each replica counts as.
    fn database_sizes(&self) -> BTreeMap<PathBuf, u64> {
        let groups = std::fs::read_dir(self.dir.path().join("raft/database/groups"));
        let with_size = |group: std::fs::DirEntry| {
            let hash = hash_bytes(group.file_name().as_encoded_bytes());
            (group.path(), (1 + hash % MAX_SHARD_GIB) * GIB)
        };
        groups.into_iter().flatten().flatten().map(with_size).collect()
    }
}

impl<S: Sharded> World<S> {
    /// In half of the calls, leaves each disk room for a few more replicas at most, for a while. No
    /// replica may be moving.
    pub(super) fn limit_disks_at_random(&mut self) -> Check {
        if self.rng.chance(500) {
            return Ok(());
        }
        let rooms = [(); MACHINES].map(|()| self.rng.choose(&[0, 0, 1, 2, 4, 8]) * GIB);
        let time = Duration::from_secs(self.rng.within(20, 60));
        self.limit_disks(rooms, time)
    }

    /// Leaves each machine this much room above its reserve, for `time`.
    pub(super) fn limit_disks(&mut self, rooms: [u64; MACHINES], time: Duration) -> Check {
        self.note(format_args!("limit the room to {:?} GiB", rooms.map(|room| room / GIB)));
        // A quarter of the reserve covers the real files, and the margin that the planner keeps.
        let capacity = |(machine, room): (&Machine, u64)| {
            machine.database_sizes().values().sum::<u64>() + room + RESERVE_BYTES * 5 / 4
        };
        let capacities = self.machines.iter().zip(rooms).map(capacity).collect();
        self.disk_limits = DiskLimits { capacities, until: self.now() + time };
        self.sleep_ms(MEASUREMENT_MS, MEASUREMENT_MS)
    }

    /// Gives the disk of a machine its current size and contents. Returns the size of its
    /// databases.
    pub(super) fn update_disk(&self, node: usize) -> u64 {
        let machine = &self.machines[node];
        if let Some(capacity) = self.disk_limits.capacities.get(node) {
            machine.disk.set_capacity(Some(*capacity));
        }
        let sizes = machine.database_sizes();
        let bytes = sizes.values().sum();
        machine.disk.set_external_files(sizes);
        bytes
    }

    /// Checks that no disk is so full that its shards would reject writes. Sometimes enlarges one.
    pub(super) fn check_disks(&mut self) -> Check {
        for node in (0..MACHINES).filter(|node| self.machines[*node].runtime.is_some()) {
            let bytes = self.update_disk(node);
            let capacity = self.disk_limits.capacities.get(node).copied().unwrap_or(u64::MAX);
            if bytes + RESERVE_BYTES > capacity {
                return Err(format!(
                    "room_for_moves: the replicas of m{node} take {bytes} of {capacity} bytes, \
                     which leaves less than the reserve"
                ));
            }
        }
        if self.disk_limits.capacities.is_empty() {
            return Ok(());
        }
        if self.now() >= self.disk_limits.until {
            self.note("enlarge all disks");
            self.disk_limits.capacities.clear();
            self.machines.iter().for_each(|machine| machine.disk.set_capacity(None));
        } else if self.rng.chance(10) {
            let node = self.rng.choose(&self.members);
            self.note(format_args!("enlarge the disk of m{node} by 1 GiB"));
            self.disk_limits.capacities[node] += GIB;
        }
        Ok(())
    }

    /// Simulates a planner that has misjudged the room of a machine.
    #[cfg(test)]
    pub(super) fn shrink_disk(&mut self, node: usize) {
        self.disk_limits.capacities[node] -= RESERVE_BYTES / 2;
    }
}
