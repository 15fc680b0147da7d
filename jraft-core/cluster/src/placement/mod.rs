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
//! Only the creation and the recovery of a cluster bypass the placement group. Each starts a
//! *generation*, with a new placement group, and its placement supersedes all earlier ones.

mod change;
mod planner;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use self::change::{Change, PlacementApp};
pub(crate) use self::planner::{Availability, Planner};
pub use self::state::{Assignment, Group, Machine, Placement, SLOTS, Settings, Version};
pub(crate) use self::state::{MAX_MACHINES, MAX_SHARDS, Origin, Source};
