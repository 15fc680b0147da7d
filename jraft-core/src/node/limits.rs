//! The limits that apply to all nodes of a runtime together.

use std::sync::Arc;

use jraft_spi::sim::threshold;

use super::slots::Slots;
use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::worker::snapshot::throttle::RateLimit;

/// Memory is charged in multiples of this size, so that small changes touch no shared counter.
const CHARGE_UNIT: usize = 16 << 10;
/// A slower save or download does not count against the runtime's limit.
const MIN_SAVE_BYTES_PER_SEC: u64 = 256 << 10;
const MIN_FETCH_BYTES_PER_SEC: u64 = 2 << 20;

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
    /// The number of running nodes.
    pub(super) nodes: Arc<AtomicUsize>,
    /// The memory for log entries and pending commands.
    pub(crate) memory: Arc<MemoryBudget>,
    /// The memory for the replies that forwarding groups store for retries.
    pub(crate) replies: Arc<MemoryBudget>,
    /// The memory for the request IDs and sessions of forwarding groups, without their replies.
    pub(crate) request_keys: Arc<MemoryBudget>,
    /// How often a group has found `replies` exhausted. After each increase, all groups evict the
    /// replies that exceed their share.
    pub(crate) reply_shortages: AtomicUsize,
    /// The slots for saving, sending and fetching snapshots. See `node::snapshot::slots`.
    pub(super) saves: Slots,
    pub(super) checkpoints: Slots,
    pub(super) sends: Slots,
    pub(super) fetches: Slots,
    pub(super) fetch_rate: Arc<RateLimit>,
}

impl ProcessLimits {
    pub(crate) fn node_count(&self) -> usize {
        self.nodes.load(Ordering::Relaxed)
    }

    pub(crate) fn new(settings: LimitSettings) -> Arc<Self> {
        let count = settings.snapshot_transfers.max(1);
        let min_fetch_rate = match settings.snapshot_bytes_per_sec {
            0 => MIN_FETCH_BYTES_PER_SEC,
            // Downloads that share the runtime's limit are not slow because of their peers.
            limit => MIN_FETCH_BYTES_PER_SEC.min(limit / 2 / count as u64),
        };
        let nodes = Arc::new(AtomicUsize::new(0));
        Arc::new(Self {
            memory: MemoryBudget::new(settings.log_memory_bytes, &nodes),
            replies: MemoryBudget::new(settings.log_memory_bytes / 4, &nodes),
            request_keys: MemoryBudget::new(settings.log_memory_bytes / 4, &nodes),
            reply_shortages: AtomicUsize::new(0),
            nodes,
            saves: Slots::new(count, /* per_peer */ 0, MIN_SAVE_BYTES_PER_SEC),
            checkpoints: Slots::new(count, /* per_peer */ 0, MIN_SAVE_BYTES_PER_SEC),
            sends: Slots::new(usize::MAX, count.div_ceil(2), /* min_bytes_per_sec */ 0),
            fetches: Slots::new(count, count.div_ceil(2), min_fetch_rate),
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
    nodes: Arc<AtomicUsize>,
}

impl MemoryBudget {
    fn new(limit: usize, nodes: &Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0), nodes: Arc::clone(nodes) })
    }

    /// Returns the charge for a new, empty buffer.
    pub(crate) fn charge(self: &Arc<Self>) -> Charge {
        Charge { budget: Arc::clone(self), bytes: 0 }
    }

    /// Returns the share of each node, whether or not the budget is exhausted.
    pub(crate) fn equal_share(&self) -> usize {
        self.limit / self.nodes.load(Ordering::Relaxed).max(1)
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
        let is_exhausted = nodes > 1 && self.used.load(Ordering::Relaxed) > limit;
        if is_exhausted { Some(limit / nodes) } else { None }
    }
}

/// The part of a [`MemoryBudget`] that one buffer uses. It is released on drop.
pub(crate) struct Charge {
    budget: Arc<MemoryBudget>,
    /// A multiple of [`CHARGE_UNIT`].
    bytes: usize,
}

impl Charge {
    /// Returns whether the budget is exhausted, and this buffer must not grow.
    pub(crate) fn exceeds_share(&self) -> bool {
        self.bytes > 0 && self.budget.share().is_some_and(|share| self.bytes > share)
    }

    /// Records the current size of the buffer.
    pub(crate) fn set(&mut self, bytes: usize) {
        let new = bytes - bytes % threshold("memory_charge_bytes", CHARGE_UNIT);
        let old = std::mem::replace(&mut self.bytes, new);
        if new > old {
            self.budget.used.fetch_add(new - old, Ordering::Relaxed);
        } else if new < old {
            self.budget.used.fetch_sub(old - new, Ordering::Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
