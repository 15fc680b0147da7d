//! The connection and memory limits of a port.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::{RpcProtocol, RuntimeOptions};

use super::guests::{GUEST_MEMORY_BYTES, Guests};
use super::memory::MemoryBudget;
use super::turns::Turns;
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
    /// can be evicted to admit a new one, which may come from a group member. Guests do not count,
    /// because they exist only if members are recognized by their certificates.
    max_busy_connections: usize,
    busy_connections: AtomicUsize,
    pub(super) guests: Guests,
    /// The memory budget of the connections that have a member's access, because of their
    /// certificate or because they do not use TLS, until they are known to be a member's.
    pub(super) trusted_memory: Arc<MemoryBudget>,
    /// The memory budget for the HTTP/2 streams of those connections.
    #[cfg(feature = "grpc")]
    pub(super) stream_memory: Arc<MemoryBudget>,
    pub(super) turns: Turns,
}

impl PortLimits {
    /// Derives the limits from the options and from `connection_limit`, the total number of
    /// connections that the operating system allows.
    pub(crate) fn new(options: &RuntimeOptions, connection_limit: usize) -> Self {
        let max_pending = PendingConnections::capacity_for(connection_limit);
        let max_admitted = connection_limit.saturating_sub(max_pending);
        let max_clients = max_admitted.min(options.max_connections as usize).max(1);
        let total_bytes = (MEMORY_BUDGET_FRAMES * options.frame_limit()).max(GUEST_MEMORY_BYTES);
        let trusted_bytes = match options.rpc_protocol {
            RpcProtocol::Bolt => total_bytes,
            // With the default options, `stream_memory` is the other quarter.
            RpcProtocol::Grpc => total_bytes / 4 * 3,
        };
        Self {
            max_clients,
            max_admitted: max_admitted.max(1),
            max_pending,
            max_busy_connections: (max_clients - max_clients.div_ceil(8)).max(1),
            busy_connections: AtomicUsize::new(0),
            guests: Guests::new(),
            trusted_memory: MemoryBudget::new(trusted_bytes),
            #[cfg(feature = "grpc")]
            stream_memory: MemoryBudget::new(STREAM_MEMORY_BYTES),
            turns: Turns::new(),
        }
    }

    /// Counts one more connection with application requests in flight. Returns `false` at the
    /// limit.
    pub(super) fn try_add_busy_connection(&self) -> bool {
        let increment = |busy_connections| {
            (busy_connections < self.max_busy_connections).then_some(busy_connections + 1)
        };
        self.busy_connections.try_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }

    /// Reverts [`Self::try_add_busy_connection`].
    pub(super) fn remove_busy_connection(&self) {
        self.busy_connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The size of `trusted_memory`, in multiples of `max_frame_bytes`.
const MEMORY_BUDGET_FRAMES: usize = 8;
/// The size of `stream_memory`. One client gets half of it, which is 2,048 streams.
#[cfg(feature = "grpc")]
const STREAM_MEMORY_BYTES: usize = 8 << 20;
