//! Accounts for the memory that clients occupy: requests, queued commands and unsent replies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::sync::Notify;

/// The memory for all clients of a process.
pub(crate) struct Budget {
    pub(crate) limit: usize,
    used: AtomicUsize,
    /// Notified when a charge grows beyond the limit.
    pub(crate) exceeded: Notify,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0), exceeded: Notify::new() })
    }

    /// Returns the number of bytes in use, including the queued commands of closed connections.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns whether half of the budget is used. Pipelines are then kept short, which leaves the
    /// other half for the commands that have started.
    pub(crate) fn is_scarce(&self) -> bool {
        self.used() > self.limit / 2
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() > self.limit
    }
}

/// The part of a [`Budget`] that one connection uses.
pub(crate) struct Account {
    /// The ID of the connection.
    pub(crate) id: i64,
    pub(crate) is_authenticated: AtomicBool,
    /// Once set, the queued commands of the connection are dropped.
    pub(crate) is_closed: AtomicBool,
    budget: Arc<Budget>,
    used: AtomicUsize,
}

impl Account {
    pub(crate) fn new(budget: &Arc<Budget>, id: i64) -> Arc<Self> {
        let budget = Arc::clone(budget);
        Arc::new(Self {
            id,
            is_authenticated: false.into(),
            is_closed: false.into(),
            budget,
            used: 0.into(),
        })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Records `bytes` as used until the result is dropped.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), bytes: 0 };
        charge.set(bytes);
        charge
    }
}

/// A part of an [`Account`].
pub(crate) struct Charge {
    pub(crate) account: Arc<Account>,
    bytes: usize,
}

impl Charge {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        let old = std::mem::replace(&mut self.bytes, bytes);
        let budget = &self.account.budget;
        if bytes != old {
            // The additions wrap around if the charge shrinks.
            self.account.used.fetch_add(bytes.wrapping_sub(old), Relaxed);
            budget.used.fetch_add(bytes.wrapping_sub(old), Relaxed);
        }
        if bytes > old && budget.is_exhausted() {
            budget.exceeded.notify_one();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
