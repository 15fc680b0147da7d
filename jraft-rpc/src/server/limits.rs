//! The connection and memory limits of a port.

use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::RpcOptions;

use crate::io::PendingConnections;

/// The limits of a port, and their current usage.
#[derive(Debug)]
pub(crate) struct PortLimits {
    /// Maximum number of admitted connections, excluding those of members.
    pub(super) max_clients: usize,
    /// Maximum number of admitted connections, including those of members.
    pub(super) max_admitted: usize,
    /// Maximum number of connections that are not admitted yet.
    pub(super) pending: usize,
    /// Maximum number of connections with an application request in flight. The others soon become
    /// idle and evictable, so a new connection, which may be a member's, can get a slot.
    max_busy: usize,
    busy: AtomicUsize,
    max_held: usize,
    held: AtomicUsize,
}

impl PortLimits {
    /// Derives the limits from the options and from the system's limit on connections.
    pub(crate) fn new(options: &RpcOptions, max_admitted: usize) -> Self {
        let pending = PendingConnections::capacity_for(max_admitted);
        let max_admitted = max_admitted.saturating_sub(pending);
        let max_clients = max_admitted.min(options.max_connections as usize).max(1);
        Self {
            max_clients,
            max_admitted: max_admitted.max(1),
            pending,
            max_busy: (max_clients - max_clients.div_ceil(8)).max(1),
            busy: AtomicUsize::new(0),
            max_held: MAX_HELD_FRAMES * options.max_frame_bytes as usize,
            held: AtomicUsize::new(0),
        }
    }

    /// Counts one more connection with application requests in flight. Returns `false` at the
    /// limit.
    pub(super) fn try_begin_busy(&self) -> bool {
        let more = |busy| (busy < self.max_busy).then_some(busy + 1);
        self.busy.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// Reverts [`Self::try_begin_busy`].
    pub(super) fn end_busy(&self) {
        self.busy.fetch_sub(1, Ordering::Relaxed);
    }

    /// Records that a connection's memory usage changed from `before` to `after` bytes.
    pub(super) fn update_held(&self, before: usize, after: usize) {
        if after >= before {
            self.held.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.held.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    /// Returns whether a connection that holds `held` bytes must pause reading. Each connection may
    /// always use its equal share of the budget.
    pub(super) fn is_over_budget(&self, held: usize) -> bool {
        let share = self.max_held / (self.max_clients + self.pending);
        held > share && self.held.load(Ordering::Relaxed) > self.max_held
    }
}

/// The memory budget of a port, in multiples of `max_frame_bytes`.
const MAX_HELD_FRAMES: usize = 8;
