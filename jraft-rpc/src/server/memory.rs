//! The memory budgets of a port, and their division between its clients.
//!
//! A client may buffer more only while it holds less than is still free (the dynamic threshold of
//! Choudhury and Hahne). One client therefore gets half of a budget, two get a third each, and
//! there is room left for the next. The last message of a client may exceed its share.
//!
//! The tests `limits_memory_across_connections` and
//! `unread_responses_of_one_guest_take_half_of_the_budget` check this.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// The bytes that a set of clients may buffer together.
#[derive(Debug)]
pub(super) struct MemoryBudget {
    max_bytes: usize,
    used_bytes: AtomicUsize,
}

/// The part of a budget that one client holds.
#[derive(Debug)]
pub(super) struct MemoryShare {
    budget: Arc<MemoryBudget>,
    held_bytes: Mutex<usize>,
}

impl MemoryBudget {
    pub(super) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { max_bytes, used_bytes: AtomicUsize::new(0) })
    }
}

impl MemoryShare {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), held_bytes: Mutex::new(0) }
    }

    /// Returns whether the client may buffer another message.
    pub(super) fn has_room(&self) -> bool {
        let used_bytes = self.budget.used_bytes.load(Ordering::Relaxed);
        *self.held_bytes.lock() + used_bytes < self.budget.max_bytes
    }

    /// Records that one of the client's connections now holds `new_bytes` instead of `old_bytes`.
    pub(super) fn update(&self, old_bytes: usize, new_bytes: usize) {
        let MemoryBudget { max_bytes, used_bytes } = &*self.budget;
        // Without the cap, one very large message would leave no room for other clients.
        let capped = |bytes: usize| bytes.min(max_bytes / 2);
        let mut held_bytes = self.held_bytes.lock();
        let before = capped(*held_bytes);
        *held_bytes = *held_bytes - old_bytes + new_bytes;
        used_bytes.fetch_add(capped(*held_bytes).wrapping_sub(before), Ordering::Relaxed);
    }
}
