//! The connection and memory limits of a port.

use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::RpcOptions;

use crate::io::PendingConnections;

/// The limits of a port, and their current usage.
#[derive(Debug)]
pub(crate) struct PortLimits {
    /// Maximum number of admitted connections, excluding those of group members. A connection is
    /// admitted once it has authenticated or, without TLS, has sent a complete frame.
    pub(super) max_clients: usize,
    /// Maximum number of admitted connections, including those of members.
    pub(super) max_admitted: usize,
    /// Maximum number of connections that are not admitted yet.
    pub(super) max_pending: usize,
    /// Maximum number of connections with an application request in flight. It is lower than
    /// `max_clients`, so that some connections soon become idle even under load. An idle connection
    /// can be evicted to admit a new one, which may come from a group member.
    max_busy_connections: usize,
    busy_connections: AtomicUsize,
    /// The memory budget of the port, for all connections together.
    max_held_bytes: usize,
    held_bytes: AtomicUsize,
}

impl PortLimits {
    /// Derives the limits from the options and from `connection_limit`, the total number of
    /// connections that the operating system allows.
    pub(crate) fn new(options: &RpcOptions, connection_limit: usize) -> Self {
        let max_pending = PendingConnections::capacity_for(connection_limit);
        let max_admitted = connection_limit.saturating_sub(max_pending);
        let max_clients = max_admitted.min(options.max_connections as usize).max(1);
        Self {
            max_clients,
            max_admitted: max_admitted.max(1),
            max_pending,
            max_busy_connections: (max_clients - max_clients.div_ceil(8)).max(1),
            busy_connections: AtomicUsize::new(0),
            max_held_bytes: MEMORY_BUDGET_FRAMES * options.max_frame_bytes as usize,
            held_bytes: AtomicUsize::new(0),
        }
    }

    /// Counts one more connection with application requests in flight. Returns `false` at the
    /// limit.
    pub(super) fn try_add_busy_connection(&self) -> bool {
        let increment = |busy_connections| {
            (busy_connections < self.max_busy_connections).then_some(busy_connections + 1)
        };
        self.busy_connections.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }

    /// Reverts [`Self::try_add_busy_connection`].
    pub(super) fn remove_busy_connection(&self) {
        self.busy_connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Records that a connection's memory usage changed from `old_bytes` to `new_bytes`.
    pub(super) fn update_held_bytes(&self, old_bytes: usize, new_bytes: usize) {
        if new_bytes >= old_bytes {
            self.held_bytes.fetch_add(new_bytes - old_bytes, Ordering::Relaxed);
        } else {
            self.held_bytes.fetch_sub(old_bytes - new_bytes, Ordering::Relaxed);
        }
    }

    /// Returns whether a connection that holds `held_bytes` of memory must pause reading. This is
    /// the case if the port exceeds its memory budget and the connection holds more than an equal
    /// share of that budget.
    pub(super) fn must_pause_reading(&self, held_bytes: usize) -> bool {
        let share = self.max_held_bytes / (self.max_clients + self.max_pending);
        held_bytes > share && self.held_bytes.load(Ordering::Relaxed) > self.max_held_bytes
    }
}

/// The memory budget of a port, in multiples of `max_frame_bytes`.
const MEMORY_BUDGET_FRAMES: usize = 8;
