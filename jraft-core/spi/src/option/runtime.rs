//! The options of the ports and data directories that the groups of a runtime share.

use super::{
    choice::RpcProtocol,
    error::OptionError,
    table::{Table, options},
    value::{Any, JAVA_INT_MAX, OrMinusOne},
};

options! {
    /// The options of ports and data directories, which apply to all groups of a runtime.
    ///
    /// Pass them to `RuntimeBuilder::options`. They are also the `runtime` section of
    /// [`NodeOptions`](super::NodeOptions), so that one file can hold all options.
    #[doc(alias = "RpcOptions")]
    pub struct RuntimeOptions {
        /// The protocol of all ports and clients of the runtime: `bolt` or `grpc`. The members and
        /// clients of a group must use the same (selected by the class path in Java, so not in
        /// SOFAJRaft).
        rpc_protocol: RpcProtocol = RpcProtocol::Bolt, Any;
        /// The timeout for connecting to a peer (milliseconds; SOFAJRaft: 1000).
        rpc_connect_timeout_ms: u64 = 1000, 1..=JAVA_INT_MAX;
        /// The maximum size of a request or response, sent or received. -1 means 64 MiB with bolt,
        /// and 4 MiB with gRPC, which is the default of Java's system property
        /// `jraft.grpc.max_inbound_message_size.bytes` (bytes; not in SOFAJRaft).
        max_frame_bytes: i32 = -1, OrMinusOne(1024..=JAVA_INT_MAX);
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
        /// The size of a write-ahead log segment file. An offset within it must fit in four bytes
        /// (bytes; not in SOFAJRaft).
        wal_segment_bytes: u64 = 64 * 1024 * 1024, 8192..=1 << 31;
        /// The target size of the entries of all groups in a data directory; no effect on a
        /// directory with one group. Above it, each group compacts its log to an equal share of at
        /// least 4 MiB. A group that falls far behind with that rejects entries (bytes; not in
        /// SOFAJRaft).
        log_dir_bytes: u64 = 4 * 1024 * 1024 * 1024, 1..=i64::MAX;
        /// The free space on the disk of a `StoredApp` below which its group accepts only commands
        /// that free space. -1 means a quarter of the disk, but at most 1 GiB (bytes; not in
        /// SOFAJRaft).
        min_free_disk_bytes: i64 = -1, -1..=i64::MAX;
        /// The size of the cache of a database that the `StoredApp`s of a directory share (bytes;
        /// not in SOFAJRaft).
        database_cache_bytes: u64 = 128 * 1024 * 1024, 1 << 20..=i64::MAX;
    }
}

impl RuntimeOptions {
    /// Checks the ranges of the options. Building a runtime also calls this.
    ///
    /// # Errors
    ///
    /// Returns [`OptionError::BadValue`] for the first option that is out of range.
    pub fn validate(&self) -> Result<(), OptionError> {
        self.check()
    }

    /// Returns the maximum size of a request or response in bytes: `max_frame_bytes`, or the
    /// default of `rpc_protocol` if that is -1.
    pub const fn frame_limit(&self) -> usize {
        match (self.max_frame_bytes, self.rpc_protocol) {
            (0.., _) => self.max_frame_bytes as usize,
            (_, RpcProtocol::Bolt) => 64 << 20,
            // A SOFAJRaft follower rejects a larger request, so a larger entry would block the log.
            (_, RpcProtocol::Grpc) => 4 << 20,
        }
    }
}
