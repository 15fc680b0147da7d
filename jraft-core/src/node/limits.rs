//! The limits that apply to all nodes of a runtime together.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::worker::snapshot::throttle::RateLimit;

/// Memory is charged in multiples of this size, so that small changes touch no shared counter.
const CHARGE_UNIT: usize = 16 << 10;

/// The configured values. See the methods of `RuntimeBuilder`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitSettings {
    pub(crate) log_memory_bytes: usize,
    pub(crate) snapshot_transfers: usize,
    pub(crate) snapshot_bytes_per_sec: u64,
}

impl Default for LimitSettings {
    fn default() -> Self {
        Self { log_memory_bytes: 512 << 20, snapshot_transfers: 2, snapshot_bytes_per_sec: 0 }
    }
}

/// The limits of a runtime, and their current usage.
pub(crate) struct ProcessLimits {
    /// The memory for log entries and pending commands.
    pub(crate) memory: MemoryBudget,
    /// The memory for the replies that forwarding groups store for retries.
    pub(crate) replies: MemoryBudget,
    /// The slots for saving, sending and fetching snapshots. See `node::snapshot_slots`.
    pub(super) saves: Semaphore,
    pub(super) sends: Semaphore,
    pub(super) fetches: Semaphore,
    pub(super) fetch_rate: Arc<RateLimit>,
}

impl ProcessLimits {
    pub(crate) fn new(settings: LimitSettings) -> Arc<Self> {
        let slots = || Semaphore::new(settings.snapshot_transfers.clamp(1, Semaphore::MAX_PERMITS));
        Arc::new(Self {
            memory: MemoryBudget::new(settings.log_memory_bytes),
            replies: MemoryBudget::new(settings.log_memory_bytes / 4),
            saves: slots(),
            sends: slots(),
            fetches: slots(),
            fetch_rate: Arc::new(RateLimit::new(settings.snapshot_bytes_per_sec)),
        })
    }
}

/// An amount of memory that the nodes share.
///
/// While the budget lasts, any node may use it. Once it is exhausted, backpressure applies only to
/// the nodes that use more than an equal share, so a stuck group cannot stop the others.
pub(crate) struct MemoryBudget {
    limit: usize,
    used: AtomicUsize,
    pub(super) nodes: AtomicUsize,
}

impl MemoryBudget {
    fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0), nodes: AtomicUsize::new(0) }
    }

    /// Records that a buffer has changed its size from `old` to `new` bytes.
    pub(crate) fn resize(&self, old: usize, new: usize) {
        let (old, new) = (old - old % CHARGE_UNIT, new - new % CHARGE_UNIT);
        if new > old {
            self.used.fetch_add(new - old, Ordering::Relaxed);
        } else if new < old {
            self.used.fetch_sub(old - new, Ordering::Relaxed);
        }
    }

    /// Returns the size above which a buffer must not grow, or `None` while the budget lasts.
    pub(crate) fn share(&self) -> Option<usize> {
        self.share_of(self.limit)
    }

    /// Returns the size above which a log must not keep entries only for a lagging peer. This limit
    /// is lower, so that a member that is down causes no backpressure.
    pub(super) fn retention_share(&self) -> Option<usize> {
        self.share_of(self.limit / 4)
    }

    fn share_of(&self, limit: usize) -> Option<usize> {
        let nodes = self.nodes.load(Ordering::Relaxed);
        // A single node is limited only by its own options.
        (nodes > 1 && self.used.load(Ordering::Relaxed) > limit).then(|| limit / nodes)
    }
}
