//! The reasons for a leader change, or for a group having no leader.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

macro_rules! causes {
    ($($(#[$attribute:meta])+ $name:ident = $text:literal,)+) => {
        /// The reason why a leader stepped down, or why a group has no leader.
        ///
        /// Logs, metrics, `jraft-admin why` and `docs/tasks/leader-changes.md` all use the names
        /// returned by [`as_str`](Self::as_str). For diagnostics, the name is also sent in
        /// `TimeoutNow` requests and written to the flight recorder. It is not part of the
        /// persistent Raft state.
        #[non_exhaustive]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "String", into = "&'static str")]
        pub enum Cause { $($(#[$attribute])+ $name,)+ }

        impl Cause {
            /// All causes.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// Returns the name of the cause in `snake_case`, such as `quorum_lost`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }
        }
    };
}

causes! {
    /// The leader violated an invariant. This is a bug in this library.
    InternalError = "internal_error",
    /// The leader's storage failed.
    StorageFailed = "storage_failed",
    /// The leader's state machine failed or hung.
    StateMachineFailed = "state_machine_failed",
    /// The leader's disk is full.
    DiskFull = "disk_full",
    /// The leader's disk stalled while other members made progress or waited for it.
    DiskHung = "disk_hung",
    /// The leader's entries did not reach a quorum, or its database stalled.
    NoProgress = "no_progress",
    /// Another member was connected to more voters than the leader.
    PoorlyConnected = "poorly_connected",
    /// Another member could commit much faster than the leader.
    Slow = "slow",
    /// The leader's host was suspended.
    Suspended = "suspended",
    /// The leader's clock jumped forward.
    ClockJumped = "clock_jumped",
    /// The leader's process was paused or starved of CPU time for too long.
    Paused = "paused",
    /// A leadership transfer was requested.
    Transfer = "transfer",
    /// Leadership was transferred to a member with a higher priority.
    Priority = "priority",
    /// The leader was shut down.
    ShutDown = "shut_down",
    /// The leader was removed from the group.
    Removed = "removed",
    /// A new configuration was forced with `reset_peers`.
    ResetPeers = "reset_peers",
    /// The leader's process exited without shutting down.
    Killed = "killed",
    /// A TLS certificate was rejected, by the leader or by its peers.
    Tls = "tls",
    /// The network delivered messages in only one direction.
    AsymmetricPartition = "asymmetric_partition",
    /// The leader was partitioned from the other members.
    Partitioned = "partitioned",
    /// The leader received no responses from a quorum.
    QuorumLost = "quorum_lost",
    /// The leader observed a higher term.
    HigherTerm = "higher_term",
    /// The leader stopped responding, for an unknown reason.
    Unresponsive = "unresponsive",
    /// Two members were leader in the same term.
    TwoLeaders = "two_leaders",
    /// No leader: too few voters are reachable.
    NoQuorum = "no_quorum",
    /// No leader: a voter needed for the quorum has lost its data.
    DataLoss = "data_loss",
    /// No leader: the logs of the candidates are older than those of other voters.
    StaleLog = "stale_log",
    /// No leader: voters may have granted a lease to the previous leader, and do not vote until it
    /// expires.
    WaitingForLease = "waiting_for_lease",
    /// No leader: the votes are split between candidates.
    SplitVote = "split_vote",
    /// The cause is unknown. Names introduced by later versions also parse as this variant.
    #[default]
    Unknown = "unknown",
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Cause {
    type Err = Infallible;

    fn from_str(name: &str) -> Result<Self, Infallible> {
        let matching_cause = Self::ALL.iter().find(|cause| cause.as_str() == name);
        Ok(matching_cause.copied().unwrap_or_default())
    }
}

impl From<String> for Cause {
    fn from(name: String) -> Self {
        let Ok(cause) = name.parse();
        cause
    }
}

impl From<Cause> for &'static str {
    fn from(cause: Cause) -> Self {
        cause.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_with_unknown_as_fallback() {
        for cause in Cause::ALL {
            assert_eq!(Cause::from(cause.to_string()), *cause);
        }
        assert_eq!(Cause::from("from_a_later_version".to_owned()), Cause::Unknown);
    }
}
