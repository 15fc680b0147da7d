//! Accounts for the memory that clients occupy: requests, queued commands and unsent replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory for all clients of a process.
pub struct Budget {
    limit: usize,
    used: AtomicUsize,
}

impl Budget {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0) })
    }

    /// Returns the number of bytes in use. It can exceed the limit by a little for each connection.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns whether half of the budget is used. Connections then stop pipelining, which leaves
    /// the other half for the commands that have started.
    pub fn is_scarce(&self) -> bool {
        self.used() > self.limit / 2
    }

    /// Returns whether the budget is used up.
    pub fn is_exhausted(&self) -> bool {
        self.used() > self.limit
    }

    /// Records `bytes` as used until the result is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: Arc::clone(self), bytes }
    }
}

/// A part of a [`Budget`] that is in use.
pub struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    /// Returns the size in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the budget that this is a part of.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Changes the size.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The addition wraps around if the charge shrinks.
            self.budget.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
