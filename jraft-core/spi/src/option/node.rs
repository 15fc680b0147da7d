//! The options of a node (`NodeOptions`), which hold those of its parts.

use super::{
    choice::{ApplyMode, ApplyTaskMode, ReadOnlyOption},
    error::{OptionError, OptionRow, OptionWarning},
    raft::RaftOptions,
    rpc::RpcOptions,
    table::{Table, options},
    value::{Any, MAX, OrMinusOne},
};

options! {
    /// All options of a node, as pure data.
    ///
    /// ```
    /// # use jraft_spi::NodeOptions;
    /// # fn main() -> Result<(), jraft_spi::OptionError> {
    /// let mut options = NodeOptions::default();
    /// options.set("electionTimeoutMs", "500")?;
    /// options.set_pair("raft.max_entries_size=64")?;
    /// options.rpc.rpc_default_timeout = 2000;
    /// options.validate()
    /// # }
    /// ```
    pub struct NodeOptions {
        /// The fixed part of each election timeout, and how long a follower waits for a silent leader
        /// (milliseconds; Java: 1000).
        election_timeout_ms: u64 = 1000, 10..=MAX,
            because "heartbeats are at least 10 milliseconds apart, and a shorter timeout deposes healthy leaders";
        /// The priority of this node, instead of the one in the configuration; -1 is none. Members of higher priority stand for
        /// election first, and one of 0 only if no other member leads for long. The others must find it in the configuration:
        /// `host:port::100` (Java: -1).
        election_priority: i32 = -1, OrMinusOne(0..=MAX);
        /// By how much, at least, the target priority decreases after an election without a winner (Java: 10).
        decay_priority_gap: u32 = 10, 0..=MAX, not_yet "the target falls to the next priority that a member has";
        /// How much of the election timeout the lease of a leader lasts (percent; Java: 90).
        leader_lease_time_ratio: u32 = 90, 1..=100,
            because "beyond the election timeout, others may elect a leader while the lease still holds";
        /// The time between snapshots; 0 or less takes none by itself (seconds; Java: 3600).
        snapshot_interval_secs: i64 = 3600, -MAX..=MAX;
        /// How often the leader compares the states of all members, if commands wait less than 200 ms for that; 0 is never. The first time is an hour
        /// after its election, or earlier if this is less. Only groups that were started with `start_app`: files of other state machines may differ
        /// though they hold the same (seconds; ours).
        hash_check_interval_secs: u64 = 86_400, 0..=MAX;
        /// Takes no snapshot before this many entries were applied since the last one (entries; Java: 0).
        snapshot_log_index_margin: u64 = 0, 0..=MAX;
        /// A new peer counts as caught up, and joins, when it lacks at most this many entries (entries; Java: 1000).
        catchup_margin: u64 = 1000, 0..=MAX;
        /// Fetches no file of a snapshot that it has already, in its own last one or from a fetch that was interrupted. The leader needs this
        /// option, too, since it has to compute a SHA-256 of each file (Java: false).
        filter_before_copy_remote: bool = false, Any;
        /// Refuses requests that administer the group, such as a transfer of its leadership (Java: false).
        disable_cli: bool = false, Any;
        /// Measures what the node does (Java: false).
        enable_metrics: bool = false, Any, not_yet "it waits for metrics";
        /// What happens to a task when the queue is full: `non_blocking` or `blocking` (Java: NonBlocking).
        apply_task_mode: ApplyTaskMode = ApplyTaskMode::NonBlocking, Any;
        /// Where the state machine runs: `lane`, a thread of its own, or `inline`, on the loop of the node (ours).
        apply_mode: ApplyMode = ApplyMode::Thread, Any;
        /// For so long a node that shuts down applies what it has accepted. The rest gets an unknown outcome, and is applied at the next
        /// start. Handing leadership over may take 2 seconds more (milliseconds; ours).
        shutdown_timeout_ms: u64 = 5000, 0..=MAX;
        parts {
            /// The options of the protocol and of the log.
            raft: RaftOptions,
            /// The options of the transport.
            rpc: RpcOptions,
        }
    }
}

impl NodeOptions {
    /// Whether a node can run with these options. The start of a node asks this too.
    pub fn validate(&self) -> Result<(), OptionError> {
        self.check()?;
        self.raft.check()?;
        self.rpc.check()?;
        for (name, bytes) in [
            ("max_body_size", self.raft.max_body_size),
            ("max_byte_count_per_rpc", self.raft.max_byte_count_per_rpc),
        ] {
            if self.rpc.max_frame_bytes <= bytes {
                return Err(OptionError::BadValue {
                    name: "max_frame_bytes".to_owned(),
                    value: self.rpc.max_frame_bytes.to_string(),
                    expected: format!(
                        "more than `{name}`, {bytes}: a full request must fit into a frame"
                    ),
                });
            }
        }
        Ok(())
    }

    /// Warnings about options that a node can run with: they weaken a promise, do not go together, or were changed and
    /// have no effect yet.
    pub fn warnings(&self) -> Vec<OptionWarning> {
        let mut warnings = Vec::new();
        self.list_risks(&mut warnings);
        self.list_without_effect(&mut warnings);
        self.raft.list_without_effect(&mut warnings);
        self.rpc.list_without_effect(&mut warnings);
        warnings
    }

    /// All options, those of the parts after the others, always in the same order.
    pub fn rows(&self) -> Vec<OptionRow> {
        let mut rows = Vec::new();
        self.list(&mut rows);
        self.raft.list(&mut rows);
        self.rpc.list(&mut rows);
        rows
    }

    fn list_risks(&self, warnings: &mut Vec<OptionWarning>) {
        let mut warn = |name, risky: bool, reason: &str| {
            if risky {
                warnings.push(OptionWarning::new(name, reason));
            }
        };
        let raft = &self.raft;
        let memory = raft.max_logs_in_memory_bytes;
        warn(
            "election_heartbeat_factor",
            self.heartbeat_ms().saturating_mul(3) > self.election_timeout_ms,
            "fewer than three heartbeats in an election timeout: one that is late can cost the leadership",
        );
        warn("sync", !raft.sync, "a power cut can lose entries that were acknowledged");
        warn(
            "enable_log_entry_checksum",
            !raft.enable_log_entry_checksum,
            "an entry damaged on the disk or on the network is applied as it is",
        );
        warn(
            "max_logs_in_memory_bytes",
            memory == -1,
            "a slow disk or state machine can fill the memory",
        );
        warn(
            "max_logs_in_memory_bytes",
            (0..i64::from(raft.max_body_size)).contains(&memory),
            "less than `max_body_size`: a single request can exceed this limit",
        );
        warn(
            "leader_lease_time_ratio",
            raft.read_only_options == ReadOnlyOption::LeaseBased
                && self.leader_lease_time_ratio == 100,
            "lease-based reads without any room for clocks of different speed can be stale",
        );
        warn(
            "apply_mode",
            self.apply_mode == ApplyMode::Inline && self.apply_task_mode == ApplyTaskMode::Blocking,
            "on the loop, a state machine that waits for room in the queue blocks the node for ever",
        );
    }

    /// The time between heartbeats; the reference has the same floor.
    fn heartbeat_ms(&self) -> u64 {
        let heartbeats = u64::from(self.raft.election_heartbeat_factor.max(1));
        (self.election_timeout_ms / heartbeats).max(SHORTEST_HEARTBEAT_MS)
    }
}

const SHORTEST_HEARTBEAT_MS: u64 = 10;
