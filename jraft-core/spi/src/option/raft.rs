//! Replication, log and snapshot options. Corresponds to SOFAJRaft's `RaftOptions`.

use super::{
    choice::ReadOnlyOption,
    table::options,
    value::{Any, JAVA_INT_MAX, OrMinusOne},
};

options! {
    /// Replication, log and snapshot options: the `raft` section of
    /// [`NodeOptions`](super::NodeOptions).
    ///
    /// ```
    /// # let mut options = jraft_spi::NodeOptions::default();
    /// options.raft.snapshot_log_bytes = 1 << 30;          // a snapshot for each GiB of the log
    /// options.raft.max_logs_in_memory_bytes = 64 << 20;
    /// # options.validate().unwrap();
    /// ```
    pub struct RaftOptions {
        /// The maximum size of a snapshot chunk fetched by one request (bytes; SOFAJRaft: 131072).
        max_byte_count_per_rpc: u32 = 131_072, 1..=JAVA_INT_MAX;
        /// The maximum number of entries per AppendEntries request. Receivers accept up to 65536
        /// (entries; SOFAJRaft: 1024).
        max_entries_size: u32 = 1024, 1..=65_536;
        /// The maximum payload of an AppendEntries request. A larger entry is sent on its own
        /// (bytes; SOFAJRaft: 524288).
        max_body_size: u32 = 524_288, 1..=JAVA_INT_MAX;
        /// The maximum random delay added to each election timeout, to avoid split votes. A short
        /// delay is enough, because a member grants its pre-vote to only one candidate at a time,
        /// which makes split votes rare (milliseconds; SOFAJRaft: 1000).
        max_election_delay_ms: u64 = 200, 1..=JAVA_INT_MAX, because "without a random delay, split votes could repeat indefinitely";
        /// The maximum size of the entries held in memory until they are persisted and applied. At
        /// the limit, the node applies backpressure and accepts no new entries. A follower may
        /// then catch up by only this much per heartbeat interval. -1 means unlimited,
        /// which lets a slow disk exhaust memory (bytes; SOFAJRaft: -1).
        max_logs_in_memory_bytes: i64 = 256 * 1024 * 1024, OrMinusOne(1..=i64::MAX);
        /// The number of heartbeats per election timeout. An event loop with 200 groups or more
        /// sends fewer, but at least three per leader lease (SOFAJRaft: 10).
        election_heartbeat_factor: u32 = 10, 1..=JAVA_INT_MAX;
        /// Fsyncs the log before an entry counts as persisted. If disabled, a power failure can
        /// lose acknowledged entries. A `StoredApp` requires it (SOFAJRaft: true).
        sync: bool = true, Any;
        /// Pipelines replication: sends more entries before earlier ones are acknowledged
        /// (SOFAJRaft: true).
        replicator_pipeline: bool = true, Any;
        /// The maximum number of AppendEntries requests in flight to one peer (requests; SOFAJRaft:
        /// 256).
        max_replicator_inflight_msgs: u32 = 256, 1..=JAVA_INT_MAX;
        /// The capacity of each of the node's queues: proposals, reads and entries to apply. In a
        /// forwarding group, also the maximum number of commands that one member has accepted and
        /// that have no result yet (events; SOFAJRaft: 16384).
        disruptor_buffer_size: u32 = 16384, 1..=JAVA_INT_MAX;
        /// Stores a checksum with each entry, and verifies it when the entry is read or received.
        /// If disabled, corrupt entries can be applied undetected (SOFAJRaft: false).
        enable_log_entry_checksum: bool = true, Any;
        /// How the leader confirms its leadership before it serves a read. `safe` contacts a
        /// quorum. `lease_based` relies on a lease from a quorum, and requires all clocks to run at
        /// nearly the same rate; see `leader_lease_time_ratio` (SOFAJRaft: ReadOnlySafe).
        read_only_options: ReadOnlyOption = ReadOnlyOption::Safe, Any;
        /// A member rejects a read if its applied index is more than this far behind the leader's
        /// commit index; -1 means unlimited (entries; SOFAJRaft: -1).
        max_read_index_lag: i64 = -1, OrMinusOne(0..=JAVA_INT_MAX);
        /// When an election times out, the candidate becomes a follower and starts again with a
        /// pre-vote. Set this to `false` to campaign again at once. An isolated candidate then
        /// raises its term at every timeout, and deposes the leader when it returns (SOFAJRaft:
        /// true).
        #[doc(alias = "stepDownWhenVoteTimedout")]
        step_down_when_vote_timedout: bool = true, Any;
        /// Triggers a snapshot when the log has grown by this much since the last snapshot. If the
        /// last snapshot is larger than this value, the log must grow by the size of that snapshot
        /// instead; 0 disables the trigger. For a `StoredApp`, it triggers a checkpoint,
        /// and values above 32 MiB count as 32 MiB (bytes; not in SOFAJRaft).
        snapshot_log_bytes: u64 = 256 * 1024 * 1024, 0..=i64::MAX;
        /// Makes the leader transfer leadership to a higher-priority member once that member has
        /// caught up (not in SOFAJRaft).
        prefer_higher_priority: bool = false, Any;
        /// The maximum rate at which a snapshot is fetched; 0 means unlimited (bytes per second;
        /// not in SOFAJRaft).
        snapshot_bytes_per_sec: u64 = 0, 0..=i64::MAX;
        /// The amount of log to retain before the snapshot index, so that a lagging follower can
        /// catch up without a snapshot. Entries are retained for at most an hour (bytes; not in
        /// SOFAJRaft).
        log_retention_bytes: u64 = 64 * 1024 * 1024, 0..=i64::MAX;
        /// The maximum amount of log retained for a follower that is fetching a snapshot or
        /// catching up, counted from the start of the transfer. The size of the snapshot applies if
        /// it is larger. A follower that needs more receives another snapshot (bytes; not in
        /// SOFAJRaft).
        log_retention_for_peer_bytes: u64 = 1024 * 1024 * 1024, 0..=i64::MAX;
    }
}
