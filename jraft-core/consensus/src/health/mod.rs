//! Failure detection and health reporting.
//!
//! Raft assumes that a node either works or has crashed. A real node can also keep running while
//! its disk is full or stalled, or while its state machine cannot apply an entry. This module
//! detects those conditions, so that such a node is reported as unhealthy, and
//! [hands over](crate::handover) if it is the leader.
//!
//! | file | topic |
//! | --- | --- |
//! | `readiness.rs`, `progress.rs` | when a member counts as healthy, and how far it may lag |
//! | `disk_watchdog.rs`, `stalled_leader.rs` | a slow or stalled disk, and a leader that has one |
//! | `full_disk.rs`, `low_space.rs` | a disk that is full, or almost full |
//! | `fsm_watchdog.rs` | a state machine that has halted, or is stuck in a call |
//! | `applied_hashes.rs`, `log_hash_check.rs` | members that have applied different entries |
//! | `report.rs` | the node's report and metrics |
//!
//! # Peers
//!
//! A follower considers its leader alive when a request arrives. A leader considers a follower
//! alive when a response of the current term arrives, however long ago the request was sent,
//! because on a slow link even a healthy peer responds seconds late. An RPC error does not prove
//! that a peer is down. Heartbeats use their own connection, so they never queue behind entries.
//! `election/early.rs` detects a leader process that has exited, and `election/step_down.rs`
//! detects quorum loss.
//!
//! # Disks
//!
//! A stalled disk on the leader triggers no election: heartbeats need no disk, and a quorum of
//! followers is enough to commit an entry. A leader therefore monitors its own disk. If no write
//! completes for an election timeout, and for twice as long as a follower's write takes, while the
//! quorum makes progress, the leader steps down and sends TimeoutNow to the most up-to-date
//! follower. If all disks stall, nothing commits and the leader does not step down, unless a
//! lagging voter has waited for its disk for several timeouts.
//! A node keeps running when its disk is full, and rejects new entries until there is space.
//!
//! # State machines
//!
//! A state machine that panics or fails on an entry halts at that entry until the node is
//! restarted. The node still stores entries, stores the leader's snapshots without loading them,
//! and votes, because the quorum may depend on this node. It rejects reads, saves no snapshots of
//! its own, and campaigns only after 10 election timeouts without a leader. A leader whose state
//! machine has halted transfers its leadership (tests in `tests/halted.rs`). If its database is
//! corrupt or its state has diverged, a repair (`recovery/repair.rs`) ends the halt too.
//!
//! # Log hash check
//!
//! Stale copies of data directories, bad memory or bugs can make members apply different entries.
//! Each member therefore sums the checksums of the entries that it applies. It records the sum at
//! every 4,096th entry, and reports it in its heartbeat responses. Members start summing at
//! different indexes, so their sums differ, but the difference between a member's sum and the
//! leader's must stay constant. The leader logs an error if the difference changes. The cost is one
//! addition per entry.

pub mod applied_hashes;
mod blocker;
pub(crate) mod disk_watchdog;
mod fsm_watchdog;
pub(crate) mod full_disk;
pub(crate) mod log_hash_check;
mod low_space;
pub(crate) mod progress;
pub(crate) mod readiness;
pub mod report;
mod stalled_leader;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, PeerId, Term};

use self::applied_hashes::AppliedHashes;
pub use self::blocker::Blocker;
use self::disk_watchdog::DiskWatchdog;
use self::fsm_watchdog::FsmWatchdog;
pub use self::fsm_watchdog::{FsmMethod, LONG_CALL_THRESHOLD, SLOW_CALL_THRESHOLD, SlowCall};
use self::progress::{Progress, Target};
use super::log::LogShare;
use crate::node_status::Halted;

/// The health of the local disk and state machine.
#[derive(Debug, Default)]
pub(super) struct HealthState {
    pub(super) disk: DiskWatchdog,
    pub(super) fsm: FsmWatchdog,
    pub(super) shares: Shares,
    /// Set when the state machine has halted.
    pub(super) halt: Option<Halted>,
    pub(super) applied_hashes: AppliedHashes,
    /// How far this node has persisted and applied the leader's log.
    pub(super) progress: Progress,
    /// The applied index at the end of the last step.
    pub(super) applied: LogIndex,
    /// The commit index in the last heartbeat from a leader.
    pub(super) leader_commit: Option<Target>,
    /// The leader's estimate of the time in which an entry is committed and persisted here.
    pub(super) commit_latency_ms: u32,
    /// The leader's view of this node.
    pub(super) reported: ReportedHealth,
}

impl HealthState {
    pub(super) fn new(halt: Option<Halted>) -> Self {
        Self { halt, ..Self::default() }
    }

    /// Records that the state machine runs again, on a snapshot that has replaced its own.
    pub(super) fn clear_halt(&mut self) {
        self.halt = None;
    }

    /// Records the estimate that this node has made as the leader.
    pub(super) const fn record_commit_latency(&mut self, latency_ms: u32) {
        self.commit_latency_ms = latency_ms;
    }

    pub(super) const fn on_log_share(&mut self, share: Option<LogShare>) {
        self.shares.log = share;
    }
}

/// The limits that apply to this node while the groups of its process compete for a resource. Each
/// is `None` while there is enough of that resource.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// The bytes of entries in memory.
    pub(super) memory: Option<usize>,
    /// The bytes of entries in memory that only a lagging peer needs.
    pub(super) retention: Option<usize>,
    /// The space in the log that this group shares with others.
    pub(super) log: Option<LogShare>,
}

/// What a leader last reported about this node in a heartbeat. A leader counts itself as healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReportedHealth {
    /// No leader has reported anything since this node started.
    #[default]
    Unknown,
    Healthy {
        term: Term,
        at: MonoTime,
    },
    Unhealthy,
}

/// What a leader knew about its peers when it stepped down, for the flight recorder.
#[derive(Debug)]
pub struct PeerHealthSummary {
    /// A peer is unresponsive after this long without a response.
    pub timeout: Duration,
    /// One item for each peer to which the leader replicated, including learners.
    pub peers: Vec<PeerHealth>,
}

/// The health of one peer.
#[derive(Debug)]
pub struct PeerHealth {
    /// The member that this item describes.
    pub peer: PeerId,
    /// The time since the peer's last response.
    pub since_contact: Duration,
    /// How many of the leader's entries the peer lacked, or `None` if the leader did not know.
    pub lag: Option<u64>,
    /// The error of the last request, unless a response has arrived since.
    pub error: Option<RpcError>,
}

impl PeerHealthSummary {
    /// Returns the unresponsive peers.
    pub fn unresponsive(&self) -> impl Iterator<Item = &PeerHealth> {
        self.peers.iter().filter(|peer| peer.since_contact > self.timeout)
    }
}
