//! Which machines store which shards.
//!
//! One Raft group replicates the [`Placement`]: the machines, and the desired replicas of every
//! group, including its own. A replica moves in four steps, each of which can be repeated:
//!
//! 1. The leader of the placement group changes the desired replicas (`controller`, `planner`).
//! 2. The new machine sees the change (`directory`), and starts an empty replica (`host`).
//! 3. The leader of the group changes its members to the desired ones, and reports that the group
//!    has *settled* (`membership`).
//! 4. The old machine deletes its replica (`host`).
//!
//! Commands do not involve the placement group, so they continue while it has no quorum.

mod addresses;
mod controller;
mod directory;
mod host;
mod membership;
mod planner;
mod state;
mod survey;
#[cfg(test)]
mod tests;

pub use self::addresses::{client, join};
pub use self::directory::{Directory, PlacementClient, ask_machines};
pub use self::host::Host;
pub use self::state::{Assignment, BootstrapRequest, Change, Group, Placement};
pub use self::state::{REPLICAS, SLOTS, shard_of};
pub use self::survey::Survey;
