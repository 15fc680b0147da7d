//! Health state: watchdogs for the disk and the state machine, and the checks that all members have
//! applied the same entries.
//!
//! Failure detection is described in `raft::handler::health`.

pub(crate) mod applied_hashes;
pub(crate) mod disk_watchdog;
pub(crate) mod fsm_watchdog;
pub(crate) mod halt;
pub(crate) mod log_hash_check;
pub(crate) mod peer_health;
pub(crate) mod progress;

use jraft_spi::LogIndex;

use applied_hashes::AppliedHashes;
use disk_watchdog::DiskWatchdog;
use fsm_watchdog::FsmWatchdog;
use halt::Halt;
use progress::{Progress, Target};

/// The health of the local disk and state machine.
#[derive(Debug, Default)]
pub(in crate::raft) struct HealthState {
    pub(in crate::raft) disk: DiskWatchdog,
    pub(in crate::raft) fsm: FsmWatchdog,
    /// This node's share of the memory for log entries, while the process has exhausted it.
    pub(in crate::raft) memory_share: Option<usize>,
    /// Its share of the memory for entries that only a lagging peer needs, likewise.
    pub(in crate::raft) retention_share: Option<usize>,
    /// Set when the state machine has halted.
    pub(in crate::raft) halt: Option<Halt>,
    pub(in crate::raft) applied_hashes: AppliedHashes,
    /// The index at which the members' state machines were found to have different hashes, or zero.
    pub(in crate::raft) state_diverged_at: LogIndex,
    /// How far this node has persisted and applied the leader's log.
    pub(in crate::raft) progress: Progress,
    /// The applied index at the end of the last event loop iteration.
    pub(in crate::raft) applied: LogIndex,
    /// The commit index in the last heartbeat from a leader.
    pub(in crate::raft) leader_commit: Option<Target>,
    /// Whether that heartbeat reported this node as unhealthy.
    pub(in crate::raft) leader_reports_unhealthy: bool,
    /// The term and time at which this node last was the leader, or was reported as healthy by one.
    /// `None` if a leader has reported it as unhealthy since.
    pub(in crate::raft) last_healthy: Option<(jraft_spi::Term, jraft_spi::env::MonoTime)>,
}
