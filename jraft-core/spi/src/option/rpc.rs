//! Transport options. Corresponds to SOFAJRaft's `RpcOptions`, the superclass of its `NodeOptions`.
//!
//! Each option is declared as `name: type = default, valid values`. Bolt is SOFAJRaft's RPC
//! protocol.

use super::{table::options, value::JAVA_INT_MAX};

options! {
    /// Transport options: the `rpc` section of [`NodeOptions`](super::NodeOptions).
    pub struct RpcOptions {
        /// The timeout for connecting to a peer (milliseconds; SOFAJRaft: 1000).
        rpc_connect_timeout_ms: u64 = 1000, 1..=JAVA_INT_MAX;
        /// The timeout for RPCs that have no timeout option of their own (milliseconds;
        /// SOFAJRaft: 5000).
        rpc_default_timeout: u64 = 5000, 1..=JAVA_INT_MAX;
        /// How long a leader waits for the next chunk request from a follower that is downloading a
        /// snapshot. SOFAJRaft applies this timeout to the entire installation instead. If
        /// snapshots are large, increase it on members that run SOFAJRaft (milliseconds; SOFAJRaft:
        /// 300000).
        rpc_install_snapshot_timeout: u64 = 300_000, 1..=JAVA_INT_MAX;
        /// The maximum size of a frame, sent or received. Receiving a larger one closes the
        /// connection (bytes; not in SOFAJRaft).
        max_frame_bytes: u32 = 64 * 1024 * 1024, 1024..=JAVA_INT_MAX;
        /// The maximum encoded size of a command or query of a remote client. Half of
        /// `max_frame_bytes` applies if that is less (bytes; not in SOFAJRaft).
        max_call_bytes: u32 = 1024 * 1024, 1024..=JAVA_INT_MAX;
        /// The maximum number of client connections. At the limit, a new connection replaces the
        /// one that has been idle longest, or else one of the certificate with the most
        /// connections. Connections from members and unauthenticated connections do not count (not
        /// in SOFAJRaft).
        max_connections: u32 = 1024, 1..=JAVA_INT_MAX;
        /// The maximum number of requests in flight on one connection. At the limit, the server
        /// stops reading from it until a response is sent. Above three quarters of this limit, or
        /// of `max_frame_bytes` in flight, it rejects application requests with `EBUSY` if their
        /// name holds more than an equal share of the rest (not in SOFAJRaft).
        max_open_requests_per_connection: u32 = 4096, 1..=JAVA_INT_MAX;
    }
}
