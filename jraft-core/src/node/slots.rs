//! Limits the concurrency of an operation, in a way that slow or stuck operations cannot block the
//! others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::Env;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::sync::Mutex;

/// The period over which the progress of an operation is measured.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The slots for one kind of operation, in total and for each peer. They are granted in FIFO order.
pub(super) struct Slots {
    total: Arc<Semaphore>,
    per_peer: usize,
    by_peer: Mutex<BTreeMap<Endpoint, Weak<Semaphore>>>,
    min_bytes_per_sec: u64,
}

/// The permission to run one operation. It is released on drop. The default value holds nothing.
#[derive(Default)]
pub(super) struct Slot {
    total: Option<OwnedSemaphorePermit>,
    peer: Option<OwnedSemaphorePermit>,
    min_bytes_per_sec: u64,
}

impl Slots {
    /// Operations that are slower than `min_bytes_per_sec` do not count against `total`.
    pub(super) fn new(total: usize, per_peer: usize, min_bytes_per_sec: u64) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total.min(Semaphore::MAX_PERMITS))),
            per_peer: per_peer.min(Semaphore::MAX_PERMITS),
            by_peer: Mutex::default(),
            min_bytes_per_sec,
        }
    }

    /// Waits for a slot. `peer` is the other end of a transfer.
    pub(super) async fn acquire(&self, peer: Option<&Endpoint>) -> Slot {
        let peer = match peer {
            Some(peer) => self.slots_of(peer).acquire_owned().await.ok(),
            None => None,
        };
        let total = Arc::clone(&self.total).acquire_owned().await.ok();
        Slot { total, peer, min_bytes_per_sec: self.min_bytes_per_sec }
    }

    fn slots_of(&self, peer: &Endpoint) -> Arc<Semaphore> {
        let mut by_peer = self.by_peer.lock();
        if let Some(slots) = by_peer.get(peer).and_then(Weak::upgrade) {
            return slots;
        }
        by_peer.retain(|_, slots| slots.strong_count() > 0);
        let slots = Arc::new(Semaphore::new(self.per_peer));
        by_peer.insert(peer.clone(), Arc::downgrade(&slots));
        slots
    }
}

impl Slot {
    /// Resolves once the slot is released, because the counter `progress` has stopped. If that
    /// grows only slowly, the operation keeps counting against the limit of its peer.
    pub(super) async fn release_when_stalled(&mut self, env: &Env, progress: impl Fn() -> u64) {
        while self.total.is_some() || self.peer.is_some() {
            let before = progress();
            env.sleep(STALL_TIMEOUT).await;
            let bytes = progress() - before;
            if bytes == 0 {
                *self = Self::default();
            } else if bytes < self.min_bytes_per_sec * STALL_TIMEOUT.as_secs() {
                self.total = None;
            }
        }
    }
}
