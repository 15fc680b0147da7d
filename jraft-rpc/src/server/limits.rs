//! What all connections of a port have in common: their places and their memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::RpcOptions;

use crate::io::PendingConnections;

/// Limits, and how much of them is used.
#[derive(Debug)]
pub(crate) struct PortLimits {
    /// How many connections there may be besides those of members.
    pub(super) max_clients: usize,
    /// Maximum number of admitted connections, including those of members.
    pub(super) max_admitted: usize,
    /// Maximum number of connections that are not admitted yet.
    pub(super) pending: usize,
    /// How many of them may wait for the application at a time. The others soon rest and can be closed, so that a new
    /// connection, perhaps that of a member, finds a place.
    max_busy: usize,
    busy: AtomicUsize,
    max_held: usize,
    held: AtomicUsize,
}

impl PortLimits {
    /// The limits of a port, on a system that allows so many connections.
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

    /// One more connection waits for the application, if it may.
    pub(super) fn try_begin_busy(&self) -> bool {
        let more = |busy| (busy < self.max_busy).then_some(busy + 1);
        self.busy.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// A connection waits for nothing any more.
    pub(super) fn end_busy(&self) {
        self.busy.fetch_sub(1, Ordering::Relaxed);
    }

    /// A connection holds `after` bytes instead of `before`.
    pub(super) fn update_held(&self, before: usize, after: usize) {
        if after >= before {
            self.held.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.held.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    /// Whether a connection that holds so much must not read more. Each may have its share, whatever the others do.
    pub(super) fn is_over_budget(&self, held: usize) -> bool {
        let share = self.max_held / (self.max_clients + self.pending);
        held > share && self.held.load(Ordering::Relaxed) > self.max_held
    }
}

/// So many of the largest frames may be held by all connections together.
const MAX_HELD_FRAMES: usize = 8;
