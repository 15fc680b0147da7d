//! Which machines store which shards.
//!
//! One Raft group replicates the [`Placement`]: the machines, and the desired replicas of every
//! group, including its own. Each machine persists a copy, and fetches newer ones from the others.
//! A replica moves in four steps, each of which can be repeated:
//!
//! 1. The leader of the placement group changes the desired replicas.
//! 2. The new machine sees the change, and starts an empty replica.
//! 3. The leader of the group changes its members to the desired ones, and reports that the group
//!    has *settled*.
//! 4. The old machine asks that leader to confirm its removal, and deletes its replica.
//!
//! A move starts only if its target has room for the shard above its reserve (`space`).
//!
//! Only the creation of a cluster, its recovery and a change of its addresses bypass the placement
//! group. Each starts a *generation*, with a new placement group. Its placement supersedes the
//! earlier ones, unless they prove that it was based on outdated machines.
//!
//! Creation, restore and recovery are one mechanism. The placement gives a group an *origin*: the
//! one data directory that bootstraps it, or the surviving copies that force a configuration. From
//! there it grows like any group that has too few replicas. A recovery may start from an outdated
//! placement, so that alone never justifies a deletion: a machine runs each replica that it stores
//! until the group's own leader confirms its removal.
//!
//! A restore can multiply the number of shards. Slots are contiguous ranges, so each new shard has
//! one parent in the backup. It starts as a single copy of that parent, and is *pruned* before it
//! serves or grows.

// The tests of `jraft-sim` check these rules: `member_keeps_replica_while_its_move_is_blocked` the
// steps of a move, and `lost_machines_that_have_quorum_stop_when_partition_heals` the generations.
// This module asserts nothing about a placement, because one comes from a peer or a disk, and
// because a panic in `PlacementApp::apply` would halt the group on all its members.

mod addresses;
mod change;
mod planner;
mod recoveries;
mod space;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use self::addresses::{AddressMapping, check_machine_address};
pub(crate) use self::change::{Change, PlacementApp};
pub(crate) use self::planner::{Availability, Planner};
pub(crate) use self::recoveries::Relation;
pub(crate) use self::space::{MachineSpace, Space};
pub(crate) use self::state::{Ancestor, DrainedMachine, MAX_MACHINES, MAX_SHARDS, Origin, Source};
pub use self::state::{
    AppVersions, Assignment, Group, Machine, Placement, SLOTS, Settings, Version, slot_of,
};
