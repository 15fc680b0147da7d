//! Divides the memory and the event loop time of a port between its *guests*: the clients whose
//! certificate is valid but not a member's. Connections with the same certificate names belong to
//! one guest, so opening more of them gains nothing.
//!
//! The tests `incomplete_requests_of_one_guest_take_half_of_the_budget` and
//! `flood_of_small_requests_delays_others_by_a_bounded_number` check the division.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::memory::{MemoryBudget, MemoryShare};

/// The guests of a port.
#[derive(Debug)]
pub(super) struct Guests {
    budget: Arc<MemoryBudget>,
    by_names: Mutex<BTreeMap<Vec<String>, Weak<Guest>>>,
}

/// What the connections of one guest share.
#[derive(Debug)]
pub(super) struct Guest {
    pub(super) memory: MemoryShare,
    /// Only the connection that holds the single permit competes with other clients for a turn.
    pub(super) turn_queue: Semaphore,
}

impl Guests {
    pub(super) fn new() -> Self {
        let budget = MemoryBudget::new(GUEST_MEMORY_BYTES);
        Self { budget, by_names: Mutex::default() }
    }

    /// Returns the guest with these certificate names.
    pub(super) fn get(&self, names: &[String]) -> Arc<Guest> {
        let mut by_names = self.by_names.lock();
        if let Some(guest) = by_names.get(names).and_then(Weak::upgrade) {
            return guest;
        }
        by_names.retain(|_, guest| guest.strong_count() > 0);
        let memory = MemoryShare::new(&self.budget);
        let guest = Arc::new(Guest { memory, turn_queue: Semaphore::new(1) });
        by_names.insert(names.to_vec(), Arc::downgrade(&guest));
        guest
    }
}

/// The bytes of requests and unread responses that all guests of a port may buffer together.
pub(super) const GUEST_MEMORY_BYTES: usize = 32 << 20;
