//! Sends operations to their shards, in batches.
//!
//! Each shard has one worker for writes, one for reads and one for scripts. A worker has one batch
//! in flight, and the operations that arrive meanwhile form the next. So the operations of a
//! connection take effect in order, and all connections share a log entry or a read barrier.

mod senders;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use jraft_cluster::placement::Placement;
use jraft_cluster::{Cluster, ClusterClient};

use self::senders::{Programs, Reads, Writes};
use self::worker::Queue;
pub(crate) use self::worker::{Response, not_executed, reply};
use crate::api::{Program, Read, ShardApi, Slots, Write};

/// The workers of all shards.
pub struct Router {
    pub(crate) cluster: ClusterClient<ShardApi>,
    /// Maps slots to shards, which never changes.
    first_placement: Arc<Placement>,
    pub(crate) shards: Vec<Queues>,
}

/// The queues of one shard. They are not ordered with each other.
pub(crate) struct Queues {
    pub(crate) writes: Queue<Write>,
    pub(crate) reads: Queue<Read>,
    pub(crate) programs: Queue<Program>,
}

impl Router {
    /// Spawns the workers. A batch fails if its shard does not respond within `timeout`.
    pub fn start(cluster: &Cluster<ShardApi>, timeout: Duration) -> Self {
        let runtime = cluster.runtime();
        let client = cluster.with_timeout(timeout);
        let first_placement = client.topology().placement;
        let mut shards = Vec::new();
        for number in 0..first_placement.shards.len() {
            shards.push(Queues {
                writes: Queue::start(Writes::new(client.shard(number)), timeout, runtime),
                reads: Queue::start(Reads(client.shard(number)), timeout, runtime),
                programs: Queue::start(Programs::new(client.shard(number)), timeout, runtime),
            });
        }
        Self { cluster: client, first_placement, shards }
    }

    /// Returns the number of the shard that stores a hash slot.
    pub(crate) fn shard_of(&self, slot: u16) -> usize {
        self.first_placement.shard_of(slot.into())
    }

    /// Returns the shard for a command. Several slots have one only if there is no other, because
    /// a client cannot know which slots share a shard.
    pub(crate) fn route(&self, slots: Slots) -> Option<&Queues> {
        match slots {
            Slots::One(slot) => Some(&self.shards[self.shard_of(slot)]),
            Slots::Several if self.shards.len() > 1 => None,
            Slots::Several | Slots::None => self.shards.first(),
        }
    }
}
