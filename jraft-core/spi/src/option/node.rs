//! The top-level options of a node. Corresponds to SOFAJRaft's `NodeOptions`.

use std::time::Duration;

use super::{
    choice::{ApplyTaskMode, ReadOnlyOption},
    error::{OptionError, OptionRow, OptionWarning},
    raft::RaftOptions,
    runtime::RuntimeOptions,
    table::{Table, options},
    value::{Any, JAVA_INT_MAX, OrMinusOne},
};

// Each option is written as `name: type = default, valid values`. A `because` clause gives the
// reason for the valid range, and `parts` lists the nested sections.
options! {
    /// All options of a node, including the [`raft`](Self::raft) and [`runtime`](Self::runtime)
    /// sections.
    ///
    /// ```
    /// # use jraft_spi::NodeOptions;
    /// # fn main() -> Result<(), jraft_spi::OptionError> {
    /// let mut options = NodeOptions::default();
    /// options.set("electionTimeoutMs", "500")?;
    /// options.set_pair("raft.max_entries_size=64")?;
    /// options.rpc_default_timeout = 2000;
    /// options.validate()
    /// # }
    /// ```
    pub struct NodeOptions {
        /// How long a follower waits without contact from the leader before it campaigns. A random
        /// delay of up to `max_election_delay_ms` is added (milliseconds; SOFAJRaft: 1000).
        election_timeout_ms: u64 = DEFAULT_ELECTION_TIMEOUT_MS, 10..=JAVA_INT_MAX,
            because "heartbeats are at least 10 ms apart, so a shorter timeout would depose healthy \
             leaders";
        /// Overrides the election priority that the configuration lists for this node; -1 means no
        /// override. Nodes with higher priorities campaign first, and a node with priority 0
        /// campaigns only after a long time without a leader. The override is local: other members
        /// use the priority in the configuration, such as the 100 in `host:port::100` (SOFAJRaft:
        /// -1).
        election_priority: i32 = -1, OrMinusOne(0..=JAVA_INT_MAX);
        /// The duration of the leader lease, relative to the election timeout (percent; SOFAJRaft:
        /// 90).
        leader_lease_time_ratio: u32 = 90, 1..=100,
            because "with a lease longer than the election timeout, another leader could be elected \
             during it";
        /// Logs each step of an election at the level `info`: timers, pre-votes, ballots, and the
        /// term and vote once they are persisted. Without it, a node logs only its role changes and
        /// the votes that it grants. With it, each group that has no leader logs a few lines per
        /// election timeout (not in SOFAJRaft).
        log_elections: bool = false, Any;
        /// The interval between periodic snapshots; 0 or less disables them (seconds; SOFAJRaft:
        /// 3600).
        snapshot_interval_secs: i64 = 3600, -JAVA_INT_MAX..=JAVA_INT_MAX;
        /// The longest interval between state hash checks, in which the leader compares the states
        /// of all members; 0 disables them, and the comparison of replies. A state that changes is
        /// checked every minute, or less often if that would take over 2.5 % of a processor. A
        /// database is verified at this interval even if it is idle. Groups started with `start`
        /// are not checked, because a raw state machine may write different snapshot files for
        /// equal states (seconds; not in SOFAJRaft).
        hash_check_interval_secs: u64 = 86_400, 0..=JAVA_INT_MAX;
        /// The minimum number of entries applied between two snapshots (entries; SOFAJRaft: 0).
        snapshot_log_index_margin: u64 = 0, 0..=JAVA_INT_MAX;
        /// The maximum lag at which a new peer counts as caught up and joins the configuration
        /// (entries; SOFAJRaft: 1000).
        catchup_margin: u64 = 1000, 0..=JAVA_INT_MAX;
        /// When downloading a snapshot, skips the files that this node already has from its last
        /// snapshot or from an interrupted download. Must also be set on the leader, which then
        /// computes the SHA-256 hashes by which the files are compared (SOFAJRaft: false).
        filter_before_copy_remote: bool = false, Any;
        /// Rejects admin requests, such as membership changes and leadership transfers (SOFAJRaft:
        /// false).
        disable_cli: bool = false, Any;
        /// Rejects the queries and writes of `jraft-admin sql`, but no other admin request (not in
        /// SOFAJRaft).
        disable_sql: bool = false, Any;
        /// How backpressure works when the proposal queue is full: `non_blocking` rejects the task,
        /// and `blocking` waits for capacity. In a forwarding group, this applies to each member's
        /// pending commands, and `blocking` makes the future wait, not the thread (SOFAJRaft:
        /// NonBlocking).
        apply_task_mode: ApplyTaskMode = ApplyTaskMode::NonBlocking, Any;
        /// How long a member retries a command or a read while there is no leader, and waits for
        /// its outcome or for a busy state machine. 0 means 5 s, or more to allow for 5 election
        /// timeouts, and for 2.5 times `evaluation_timeout_ms` up to a minute (milliseconds; not in
        /// SOFAJRaft).
        request_timeout_ms: u64 = 0, 0..=JAVA_INT_MAX;
        /// How long one command of a `StoredApp` may use the database on the leader. A command that
        /// takes longer fails, and changes nothing. Other commands wait meanwhile. Migrations have
        /// no limit (milliseconds; not in SOFAJRaft).
        evaluation_timeout_ms: u64 = 2000, 1..=JAVA_INT_MAX;
        /// How long a node keeps applying accepted tasks (proposals) during shutdown. The remaining
        /// tasks get an unknown outcome, and are applied after the next start if they commit. An
        /// `App` also saves a snapshot within this time. A leader first transfers leadership, which
        /// may take up to 2 more seconds (milliseconds; not in SOFAJRaft).
        shutdown_timeout_ms: u64 = 5000, 0..=JAVA_INT_MAX;
        /// The timeout for RPCs that have no timeout option of their own (milliseconds;
        /// SOFAJRaft: 5000).
        rpc_default_timeout: u64 = 5000, 1..=JAVA_INT_MAX;
        /// How long a leader waits for the next chunk request from a follower that is downloading a
        /// snapshot. SOFAJRaft applies this timeout to the entire installation instead. If
        /// snapshots are large, increase it on members that run SOFAJRaft (milliseconds; SOFAJRaft:
        /// 300000).
        rpc_install_snapshot_timeout: u64 = 300_000, 1..=JAVA_INT_MAX;
        /// The maximum encoded size of a command or query of a remote client. Half of
        /// `max_frame_bytes` applies if that is less (bytes; not in SOFAJRaft).
        max_call_bytes: u32 = 1024 * 1024, 1024..=JAVA_INT_MAX;
        parts {
            /// Replication, log and snapshot options.
            raft: RaftOptions,
            /// The options of the runtime that the service creates if it is given none. With a
            /// shared runtime, they must be at their defaults, or equal to those of that runtime.
            runtime: RuntimeOptions,
        }
    }
}

impl NodeOptions {
    /// Checks that a node can run with these options. Starting a node also calls this.
    ///
    /// # Errors
    ///
    /// Returns [`OptionError::BadValue`] for the first option that is out of range, or if
    /// `max_frame_bytes` is too small for a full request.
    pub fn validate(&self) -> Result<(), OptionError> {
        self.check()?;
        self.raft.check()?;
        self.runtime.check()?;
        for (name, bytes) in [
            ("max_body_size", self.raft.max_body_size),
            ("max_byte_count_per_rpc", self.raft.max_byte_count_per_rpc),
        ] {
            if self.runtime.frame_limit() <= bytes as usize {
                return Err(OptionError::BadValue {
                    name: "max_frame_bytes".to_owned(),
                    value: self.runtime.frame_limit().to_string(),
                    expected: format!(
                        "more than `{name}` ({bytes}), so that a full request fits in a frame"
                    ),
                });
            }
        }
        Ok(())
    }

    /// Returns the timeout that [`request_timeout_ms`](Self::request_timeout_ms) stands for, on a
    /// node whose election timeout is currently `election_timeout`.
    pub fn request_timeout(&self, election_timeout: Duration) -> Duration {
        if self.request_timeout_ms > 0 {
            return Duration::from_millis(self.request_timeout_ms);
        }
        let evaluation_timeout = Duration::from_millis(self.evaluation_timeout_ms);
        let for_evaluation = (evaluation_timeout * 5 / 2).min(MAX_WAIT_FOR_EVALUATION);
        MIN_DEFAULT_REQUEST_TIMEOUT.max(election_timeout * 5).max(for_evaluation)
    }

    /// Lengthens `wait`, which outlasts an election with the default options, in proportion to a
    /// longer `election_timeout_ms`.
    #[doc(hidden)]
    pub fn scale_wait(wait: Duration, election_timeout_ms: u64) -> Duration {
        // The value comes from another process, and a deadline must not overflow.
        let timeout_ms =
            election_timeout_ms.clamp(DEFAULT_ELECTION_TIMEOUT_MS, JAVA_INT_MAX as u64);
        wait * timeout_ms as u32 / DEFAULT_ELECTION_TIMEOUT_MS as u32
    }

    /// Lists all options in a stable order: top-level, then Raft, then runtime.
    pub fn rows(&self) -> Vec<OptionRow> {
        let mut rows = Vec::new();
        self.list(&mut rows);
        self.raft.list(&mut rows);
        self.runtime.list(&mut rows);
        rows
    }

    /// Returns a warning for each valid option that weakens a guarantee or conflicts with another.
    pub fn warnings(&self) -> Vec<OptionWarning> {
        let mut warnings = Vec::new();
        let mut warn = |name, is_risky: bool, reason: &str| {
            if is_risky {
                warnings.push(OptionWarning::new(name, reason));
            }
        };
        let raft = &self.raft;
        let memory_limit = raft.max_logs_in_memory_bytes;
        warn(
            "election_heartbeat_factor",
            self.heartbeat_ms().saturating_mul(3) > self.election_timeout_ms,
            "fewer than three heartbeats per election timeout: one late heartbeat can cause \
             an election",
        );
        warn("sync", !raft.sync, "a power failure can lose acknowledged entries");
        warn(
            "enable_log_entry_checksum",
            !raft.enable_log_entry_checksum,
            "entries corrupted on disk or in transit are applied undetected",
        );
        warn(
            "max_logs_in_memory_bytes",
            memory_limit == -1,
            "a slow disk or state machine can exhaust memory",
        );
        warn(
            "max_logs_in_memory_bytes",
            (0..i64::from(raft.max_body_size)).contains(&memory_limit),
            "less than `max_body_size`: a single request can exceed this limit",
        );
        warn(
            "leader_lease_time_ratio",
            raft.read_only_options == ReadOnlyOption::LeaseBased
                && self.leader_lease_time_ratio == 100,
            "lease-based reads have no margin for clock drift and can be stale",
        );
        warnings
    }

    /// Returns the heartbeat interval, which has the same lower bound as in SOFAJRaft.
    fn heartbeat_ms(&self) -> u64 {
        let heartbeats = u64::from(self.raft.election_heartbeat_factor.max(1));
        (self.election_timeout_ms / heartbeats).max(MIN_HEARTBEAT_MS)
    }
}

const DEFAULT_ELECTION_TIMEOUT_MS: u64 = 1000;
const MIN_HEARTBEAT_MS: u64 = 10;
const MIN_DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A huge `evaluation_timeout_ms` means that commands have no limit. Calls must still fail soon
/// without a quorum.
const MAX_WAIT_FOR_EVALUATION: Duration = Duration::from_secs(60);
