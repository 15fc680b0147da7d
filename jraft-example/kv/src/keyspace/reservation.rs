//! Reserves a shard for a sender whose script has conflicted, so that its next attempt succeeds.
//!
//! Senders get the reservation in the order in which they had to wait. That order includes the
//! senders of plain writes, so scripts starve neither each other nor those. The test
//! `senders_reserve_the_shard_in_the_order_in_which_they_waited` checks this.

use serde::{Deserialize, Serialize};

use crate::api::SenderId;

/// How long the first sender may take to send its next batch. After that, it counts as failed.
pub(super) const TIMEOUT_MS: u64 = 2000;
/// Further senders are queued when they retry.
const MAX_QUEUE_LEN: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reservation {
    /// The senders that have a batch to retry. Only the first can reserve the shard.
    queue: Vec<SenderId>,
    /// Whether it has done so.
    is_held: bool,
    /// The group time at which it is removed.
    deadline: u64,
}

impl Reservation {
    /// Returns whether `sender` may execute a batch, and queues it otherwise.
    pub(super) fn admit(&mut self, sender: SenderId, now: u64) -> bool {
        if self.deadline <= now
            && let Some(&first) = self.queue.first()
        {
            self.release(first, now);
        }
        let is_admitted = !self.is_held || self.is_first(sender);
        if !is_admitted {
            self.enqueue(sender);
        }
        is_admitted
    }

    /// Queues an admitted sender after a conflict. Returns whether it has reserved the shard.
    pub(super) fn acquire(&mut self, sender: SenderId, now: u64) -> bool {
        // A reservation is for one attempt.
        if self.is_held {
            self.release(sender, now);
        }
        self.enqueue(sender);
        if self.is_first(sender) {
            self.is_held = true;
            self.deadline = now + TIMEOUT_MS;
        }
        self.is_held
    }

    /// Removes `sender` from the queue, and ends its reservation if it has one.
    pub(super) fn release(&mut self, sender: SenderId, now: u64) {
        if self.is_first(sender) {
            self.is_held = false;
            self.deadline = now + TIMEOUT_MS;
        }
        self.queue.retain(|queued| *queued != sender);
    }

    fn is_first(&self, sender: SenderId) -> bool {
        self.queue.first() == Some(&sender)
    }

    fn enqueue(&mut self, sender: SenderId) {
        if self.queue.len() < MAX_QUEUE_LEN && !self.queue.contains(&sender) {
            self.queue.push(sender);
        }
    }
}
