//! The disk space of the machines, and how much of it each shard takes.
//!
//! Sizes change with every write, so they are not part of the placement. Each machine measures its
//! own disk and replicas, and sends the result in its report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jraft_core::members::Endpoint;
use serde::{Deserialize, Serialize};

use super::state::{Group, Placement};

/// What one machine has measured, all at about the same time.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MachineSpace {
    /// The bytes that replicas can add, and still leave the reserve free.
    pub(crate) room_bytes: u64,
    /// The size of its replica of each shard.
    pub(crate) replica_bytes: BTreeMap<usize, u64>,
    /// The shards of which that replica is not filled yet.
    pub(crate) incomplete: BTreeSet<usize>,
}

/// The measurements of a cluster. The default has none, and lets everything fit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Space {
    machines: BTreeMap<Endpoint, Arc<MachineSpace>>,
    /// The size of the largest complete replica of each shard.
    shard_bytes: BTreeMap<usize, u64>,
    /// Whether a move must wait until its shard and its target have been measured.
    needs_measurements: bool,
}

/// The replicas that must move, but fit on no machine.
#[derive(Debug, Default)]
pub(crate) struct Shortfall {
    pub(crate) groups: Vec<Group>,
    /// The size of one replica of each.
    pub(crate) bytes: u64,
    /// The room of each machine that could take one of them, after the moves that do fit.
    pub(crate) rooms: BTreeMap<Endpoint, u64>,
}

impl Space {
    /// Combines the reports of the machines. What they do not cover fits nowhere.
    pub(crate) fn new(
        reports: impl Iterator<Item = (Endpoint, Option<Arc<MachineSpace>>)>,
    ) -> Self {
        let mut space = Self { needs_measurements: true, ..Self::default() };
        for (machine, measured) in reports {
            let Some(measured) = measured else { continue };
            for (shard, bytes) in &measured.replica_bytes {
                if !measured.incomplete.contains(shard) {
                    let largest = space.shard_bytes.entry(*shard).or_default();
                    *largest = (*largest).max(*bytes);
                }
            }
            space.machines.insert(machine, measured);
        }
        space
    }

    /// Lets a move fit if its shard or its target has not been measured. This suits a forecast.
    pub(crate) fn optimistic(self) -> Self {
        Self { needs_measurements: false, ..self }
    }

    /// Returns the room that each machine has left once its replicas in `placement` are filled.
    pub(super) fn rooms(&self, placement: &Placement) -> BTreeMap<Endpoint, u64> {
        let measured = self.machines.iter();
        let mut rooms: BTreeMap<_, _> =
            measured.map(|(machine, space)| (machine.clone(), space.room_bytes)).collect();
        for (group, assignment) in placement.groups() {
            for machine in &assignment.replicas {
                if let Some(room) = rooms.get_mut(machine) {
                    *room = room.saturating_sub(self.missing_bytes(machine, group).unwrap_or(0));
                }
            }
        }
        rooms
    }

    /// Returns whether `machine` can take a replica of `group`, if it has `room` left.
    pub(super) fn fits(&self, machine: &Endpoint, group: Group, room: Option<u64>) -> bool {
        match (self.missing_bytes(machine, group), room) {
            (Some(0), _) => true,
            (Some(bytes), Some(room)) => bytes <= room,
            _ => !self.needs_measurements,
        }
    }

    /// Returns how much `machine` must add to have a complete replica of `group`, if that is known.
    pub(super) fn missing_bytes(&self, machine: &Endpoint, group: Group) -> Option<u64> {
        // The placement takes less than the margin that each machine keeps.
        let Group::Shard(shard) = group else { return Some(0) };
        let size = *self.shard_bytes.get(&shard)?;
        let Some(measured) = self.machines.get(machine) else { return Some(size) };
        Some(match measured.replica_bytes.get(&shard) {
            None => size,
            Some(stored) if measured.incomplete.contains(&shard) => size.saturating_sub(*stored),
            Some(_) => 0,
        })
    }

    pub(super) fn bytes_of(&self, group: Group) -> u64 {
        let Group::Shard(shard) = group else { return 0 };
        self.shard_bytes.get(&shard).copied().unwrap_or_default()
    }
}

impl std::fmt::Display for Shortfall {
    /// Prints the sizes, as in `12 MiB to place, but after the other moves a:1 has room for 3 MiB`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use jraft_core::internal::health::format_bytes;
        const MAX_MACHINES: usize = 4;

        let mut rooms: Vec<_> = self.rooms.iter().collect();
        rooms.sort_by_key(|(_, room)| std::cmp::Reverse(**room));
        write!(f, "{} to place", format_bytes(self.bytes))?;
        for (position, (machine, room)) in rooms.into_iter().take(MAX_MACHINES).enumerate() {
            let room = format_bytes(*room);
            match position {
                0 => write!(f, ", but after the other moves {machine} has room for {room}")?,
                _ => write!(f, ", {machine} for {room}")?,
            }
        }
        Ok(())
    }
}
