//! The options of the protocol and of the log (`RaftOptions`).

use super::{
    choice::ReadOnlyOption,
    table::options,
    value::{AlwaysTrue, Any, MAX, OrMinusOne},
};

options! {
    /// The options of the protocol and of the log: the `raft` part of [`NodeOptions`](super::NodeOptions).
    ///
    /// ```
    /// # let mut options = jraft_spi::NodeOptions::default();
    /// options.raft.snapshot_log_bytes = 1 << 30;          // a snapshot for each GiB of the log
    /// options.raft.max_logs_in_memory_bytes = 64 << 20;
    /// # options.validate().unwrap();
    /// ```
    pub struct RaftOptions {
        /// The part of a snapshot file that one request fetches (bytes; Java: 131072).
        max_byte_count_per_rpc: u32 = 131_072, 1..=MAX;
        /// The most entries in one AppendEntries request, of which a peer takes up to 65536 (entries; Java: 1024).
        max_entries_size: u32 = 1024, 1..=65_536;
        /// The most data in one AppendEntries request, unless its only entry is larger (bytes; Java: 524288).
        max_body_size: u32 = 524_288, 1..=MAX;
        /// The most data that is gathered for one write to the log, unless one entry is larger (bytes; Java: 262144).
        max_append_buffer_size: u32 = 262_144, 1..=MAX,
            not_yet "the log takes all that waits at once, up to 4 MiB";
        /// The random part of each election timeout, so that peers do not become candidates at the same time; it may be short, since members help one
        /// candidate after the other (milliseconds; Java: 1000).
        max_election_delay_ms: u64 = 200, 1..=MAX, because "without a random part, elections collide for ever";
        /// Stops taking entries when those in memory, not yet on disk or not yet applied, are this much; -1 is without
        /// limit (bytes; Java: -1, with which a slow disk fills the memory).
        max_logs_in_memory_bytes: i64 = 256 << 20, OrMinusOne(1..=i64::MAX);
        /// How many heartbeats a leader sends in one election timeout (heartbeats; Java: 10).
        election_heartbeat_factor: u32 = 10, 1..=MAX;
        /// The most tasks or reads that are taken from their queue at a time (tasks; Java: 32).
        apply_batch: u32 = 32, 1..=MAX, not_yet "all tasks that wait are taken at once";
        /// Syncs the log to the disk before an entry counts as stored; without it a power cut can lose what was
        /// acknowledged (Java: true).
        sync: bool = true, Any;
        /// Syncs term and vote to the disk before they count; cannot be switched off (Java: false).
        sync_meta: bool = true, AlwaysTrue,
            because "term and vote are always durable, since a node that forgets its vote may vote twice in a term";
        /// Sends further entries before the earlier ones are acknowledged (Java: true).
        replicator_pipeline: bool = true, Any;
        /// The most unanswered AppendEntries requests to one peer (requests; Java: 256).
        max_replicator_inflight_msgs: u32 = 256, 1..=MAX;
        /// The room of each queue of a node: tasks, reads and entries to apply (events; Java: 16384).
        disruptor_buffer_size: u32 = 16384, 1..=MAX;
        /// Keeps a checksum with each entry, and verifies it when the entry is read or received
        /// (Java: false, with which a damaged entry is applied).
        enable_log_entry_checksum: bool = true, Any;
        /// How the leader makes sure that it still leads before it answers a read. With `safe` it asks a majority. With `lease_based` it
        /// relies on the promise of a majority to elect no other leader for a while. All clocks must then run at nearly the same speed,
        /// see `leader_lease_time_ratio` (Java: ReadOnlySafe).
        read_only_options: ReadOnlyOption = ReadOnlyOption::Safe, Any;
        /// How far a follower may lag behind the leader's commit and still serve reads; -1 is without limit
        /// (entries; Java: -1).
        max_read_index_lag: i64 = -1, OrMinusOne(0..=MAX);
        /// A candidate whose vote timed out goes back to asking whether it could win, before it raises the term again.
        /// With false, a node whose requests arrive, but which gets no answers, deposes each new leader (Java: true).
        step_down_when_vote_timedout: bool = true, Any;
        /// The size of the files the log is cut into (bytes; ours).
        wal_segment_bytes: u64 = 64 << 20, 8192..=LARGEST_SEGMENT;
        /// Takes a snapshot when the log has grown by this much since the last one, or by the size of that one if it is larger;
        /// 0 takes them by time only (bytes; ours).
        snapshot_log_bytes: u64 = 256 << 20, 0..=i64::MAX;
        /// Saves a last snapshot before a graceful shutdown, so that the next start has less to apply (ours).
        snapshot_at_shutdown: bool = false, Any;
        /// A leader restores a voter that lost its data directory, and lets it count again when it has all entries. With false, it has to be
        /// removed and added (ours).
        readmit_after_data_loss: bool = true, Any;
        /// A leader hands over to a member of higher priority when that has caught up (ours).
        prefer_higher_priority: bool = false, Any;
        /// Fetches a snapshot with at most this many bytes in a second; 0 is without limit (bytes; ours).
        snapshot_bytes_per_sec: u64 = 0, 0..=i64::MAX;
        /// How many snapshots stay on the disk (snapshots; ours).
        max_snapshots: u32 = 1, 1..=1000;
        /// How much of the log stays behind a snapshot, for followers that are slightly behind (bytes; ours).
        log_retention_bytes: u64 = 64 << 20, 0..=i64::MAX;
        /// How long the log stays behind a snapshot at most (seconds; ours).
        log_retention_secs: u64 = 3600, 0..=MAX;
        /// How much of the log stays at most for a follower that fetches a snapshot or catches up. One that needs more is sent
        /// another snapshot (bytes; ours).
        log_retention_for_peer_bytes: u64 = 1 << 30, 0..=i64::MAX;
    }
}

/// The log keeps places in a file in four bytes.
const LARGEST_SEGMENT: i64 = 1 << 31;
