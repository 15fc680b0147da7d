//! `NodeReport`: all that a node knows of how it is, as plain data. The metrics, the status page and `jraft-admin top` show parts of it.
//!
//! Counters begin at 0 with the node. Times end in their unit: `_ms`, `_us`.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::metrics::HistogramSnapshot;
use serde::{Deserialize, Serialize};

/// Whole milliseconds of a time, as reports hold them.
pub fn in_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// How a node is.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The version of this library.
    pub version: String,
    /// Which commands of the application it knows: `App::VERSION`.
    pub app_version: u32,
    /// The group.
    pub group: String,
    /// This node: its peer id.
    pub node: String,
    /// Milliseconds since 1970 by its clock.
    pub wall_ms: u64,
    /// Since the node was opened.
    pub uptime_ms: u64,
    /// What it is: the words of [`Role`](crate::status::Role).
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The leader that it knows.
    pub leader: Option<String>,
    /// For so long it has known this leader, or none.
    pub leader_age_ms: u64,
    /// Followers: for so long the leader has said nothing.
    pub leader_last_contact_ms: Option<u64>,
    /// How often it has learnt of another leader than the last one.
    pub leader_changes: u64,
    /// The voters.
    pub voters: Vec<String>,
    /// The learners.
    pub learners: Vec<String>,
    /// Leaders: so many voters may fail before the group stops.
    pub spare_voters: Option<u64>,
    /// What a person should know, in words.
    pub troubles: Vec<String>,
    /// Leaders: which member has applied other entries, or had another state when the members were compared last.
    pub states_differ: Option<String>,
    /// Whether it has failed, and needs a restart.
    pub failed: bool,
    /// Whether clients and rolling restarts can count on it: what each check found.
    pub checks: Vec<Check>,
    /// Its log and its disk.
    pub log: LogReport,
    /// Commands of the application.
    pub proposals: ProposalReport,
    /// Linearizable reads.
    pub reads: ReadReport,
    /// Elections in which it stood.
    pub elections: ElectionReport,
    /// Leaders: what they know of the other members.
    pub peers: Vec<PeerReport>,
    /// Options that differ from their default.
    pub options: BTreeMap<String, String>,
}

/// One thing that must hold of a node before it is ready.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// What was looked at, in a word.
    pub name: String,
    /// What is wrong; nothing if it holds.
    pub problem: Option<String>,
}

impl Check {
    /// A check that found this.
    pub fn new(name: &str, problem: Option<String>) -> Self {
        Self { name: name.to_owned(), problem }
    }
}

/// The log of a node, and the disk that it is on.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReport {
    /// The first entry that is still there.
    pub first: u64,
    /// The last entry, durable or not.
    pub last: u64,
    /// The last entry that is known to be committed.
    pub committed: u64,
    /// The last entry that the state machine has applied.
    pub applied: u64,
    /// The last entry of the newest snapshot.
    pub snapshot: u64,
    /// Snapshots that were saved, or fetched from a leader.
    pub snapshots: u64,
    /// Snapshots that failed.
    pub snapshots_failed: u64,
    /// How long it took to save the last snapshot.
    pub snapshot_save_ms: Option<u64>,
    /// How long it took to fetch and load the last snapshot of a leader.
    pub snapshot_install_ms: Option<u64>,
    /// Estimated bytes of entries in memory.
    pub memory_bytes: u64,
    /// About how many bytes of entries are on the disk.
    pub disk_bytes: u64,
    /// Since the oldest entry was written; a recovered log is as old as its node.
    pub oldest_entry_age_ms: u64,
    /// Entries that were written since the start. Groups that share a log engine share this number, and those below.
    pub written_entries: u64,
    /// Their payloads.
    pub written_bytes: u64,
    /// How long syncs took.
    pub sync: HistogramSnapshot,
    /// How long it took to save term and vote.
    pub vote_save: HistogramSnapshot,
    /// The age of the oldest write that has not ended: a disk that hangs ends none.
    pub disk_stall_ms: u64,
    /// Whether there is no room on the disk.
    pub disk_full: bool,
}

/// What became of commands, and how long each stage took.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProposalReport {
    /// Commands that this node proposed and applied.
    pub committed: u64,
    /// Commands that it refused, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Commands of which it could not tell what became of them.
    pub unknown: u64,
    /// Commands that wait to be taken in.
    pub waiting: u64,
    /// From the call until a decision took the command in.
    pub queue: HistogramSnapshot,
    /// From there until it was committed.
    pub commit: HistogramSnapshot,
    /// From the commit until the state machine got the batch.
    pub apply_wait: HistogramSnapshot,
    /// One call of `on_apply`, which gets a batch.
    pub apply: HistogramSnapshot,
    /// All of it.
    pub total: HistogramSnapshot,
}

/// Reads that went through this node.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadReport {
    /// Those that learnt their index from a majority, or from the leader.
    pub by_index: u64,
    /// Those that the lease of this leader allowed at once.
    pub by_lease: u64,
    /// Those that failed.
    pub failed: u64,
}

/// How elections ended in which a node stood.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ElectionReport {
    /// It became leader.
    pub won: u64,
    /// It did not.
    pub lost: u64,
    /// How often it has led no longer, by reason.
    pub ended: BTreeMap<String, u64>,
}

/// What a leader knows of another member.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    /// Its peer id.
    pub peer: String,
    /// `probe`, `replicate`, `needs_snapshot` or `installs`.
    pub state: String,
    /// Entries that it lacks.
    pub lag: u64,
    /// Since its last answer.
    pub last_contact_ms: u64,
    /// Whether it has answered within an election timeout.
    pub answers: bool,
    /// The shortest recent round trip of a heartbeat.
    pub round_trip_us: Option<u64>,
    /// Bytes of entries on their way.
    pub inflight_bytes: u64,
    /// How many may be on their way.
    pub window_bytes: u64,
    /// Failures since it last took entries.
    pub errors: u64,
    /// What its last call failed with.
    pub error: Option<String>,
}
