//! `Cause`: why a leader leads no longer, in one word. Messages, log lines, metrics, tools and `docs/operations.md` use the same words.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

macro_rules! causes {
    ($($(#[$attribute:meta])+ $name:ident = $word:literal,)+) => {
        /// See the [module](self).
        #[non_exhaustive]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "String", into = "&'static str")]
        pub enum Cause { $($(#[$attribute])+ $name,)+ }

        impl Cause {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// The word.
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word,)+ }
            }
        }
    };
}

causes! {
    /// The leader broke an invariant: a bug in this library.
    InternalError = "broken",
    /// Its disk failed.
    StorageFailed = "storage_failed",
    /// Its state machine failed, or does not return.
    StateMachineFailed = "state_machine_failed",
    /// Its disk is full.
    DiskFull = "disk_full",
    /// Its disk finished no write, while others went on.
    DiskHung = "disk_hung",
    /// Its machine was suspended.
    Suspended = "suspended",
    /// Its clock jumped ahead.
    ClockJumped = "clock_jumped",
    /// Its process did not run for a while.
    Paused = "paused",
    /// Somebody asked it to hand over.
    Transfer = "asked",
    /// A member of higher priority took over.
    Priority = "priority",
    /// It was shut down.
    ShutDown = "shut_down",
    /// It was removed from the group.
    Removed = "removed",
    /// The members were named by hand.
    ResetPeers = "reset_peers",
    /// Its process ended without a word.
    Killed = "killed",
    /// Others refused its certificate, or it refused theirs.
    Tls = "tls",
    /// Messages went through in one direction only.
    AsymmetricPartition = "one_way",
    /// The network between it and the others was broken.
    Partitioned = "cut_off",
    /// Too few others answered.
    QuorumLost = "majority_gone",
    /// A member came with a higher term.
    HigherTerm = "higher_term",
    /// It stopped answering, and nobody knows why.
    Unresponsive = "silent",
    /// Two members led the same term.
    TwoLeaders = "two_leaders",
    /// Nobody leads: too few voters answer.
    NoQuorum = "no_majority",
    /// Nobody leads: a voter that is needed has lost its data.
    DataLoss = "lost_data",
    /// Nobody leads: those that stand for election lack entries that others have.
    StaleLog = "old_log",
    /// Nobody leads: voters wait until a lease ends that they may have granted.
    WaitingForLease = "waits_for_lease",
    /// Nobody leads: candidates take votes from each other.
    SplitVote = "split_vote",
    /// Nothing that is known explains it. Words of later versions are read as this one.
    #[default]
    Unknown = "unknown",
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Cause {
    type Err = Infallible;

    fn from_str(word: &str) -> Result<Self, Infallible> {
        let known = Self::ALL.iter().find(|cause| cause.word() == word);
        Ok(known.copied().unwrap_or_default())
    }
}

impl From<String> for Cause {
    fn from(word: String) -> Self {
        let Ok(cause) = word.parse();
        cause
    }
}

impl From<Cause> for &'static str {
    fn from(cause: Cause) -> Self {
        cause.word()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_read_as_it_is_written_and_later_ones_are_unknown() {
        for cause in Cause::ALL {
            assert_eq!(Cause::from(cause.to_string()), *cause);
        }
        assert_eq!(Cause::from("sabotaged".to_owned()), Cause::Unknown);
    }
}
