//! The durations of an application's commands and reads.

use std::collections::BTreeMap;

use jraft_spi::metrics::HistogramSnapshot;
use serde::{Deserialize, Serialize};

/// How long the commands and reads of an `App` or a `StoredApp` have run on one node.
///
/// The durations exclude all waiting before a call starts. Each map has up to 32 names, and counts
/// the calls of all further names under `other`. A count can lag by up to 31 calls.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallMetrics {
    /// The durations of `apply`, by the command's enum variant, or else by its type. Only the
    /// leader runs the commands of a `StoredApp`.
    pub commands: BTreeMap<String, HistogramSnapshot>,
    /// The durations of reads. A remote query is named like a command, and a closure after the
    /// function that contains it.
    pub reads: BTreeMap<String, HistogramSnapshot>,
    /// The 10 slowest calls that took at least 100 ms and ended within the last 10 minutes, slowest
    /// first.
    pub slowest: Vec<SlowCall>,
}

/// A command or a read that took at least 100 ms, whether or not it succeeded.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowCall {
    /// Whether the call was a command or a read.
    pub kind: CallKind,
    /// The name as in [`CallMetrics`], or `on_time`, `wake_at` or `migrate`.
    pub name: String,
    /// How long the call ran, in microseconds.
    pub duration_us: u64,
    /// The time since the call ended, in milliseconds.
    pub age_ms: u64,
    /// The SQL statement that took the most time, with `?` in place of each value, and cut off at
    /// 200 characters. `None` if no statement took 10 ms.
    pub statement: Option<String>,
}

/// The kind of a [`SlowCall`].
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// A command, or another method of the application that runs between commands.
    Command,
    /// The closure of a read, a remote query, or a query of `jraft-admin sql`.
    Read,
    /// A kind that a newer release has reported.
    #[default]
    #[serde(other)]
    Unknown,
}

impl CallKind {
    /// Returns the name in lower case, such as `command`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Read => "read",
            Self::Unknown => "unknown",
        }
    }
}
