//! The time of a group: what its log says, not what a clock says.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime};

use jraft_spi::LogId;
use serde::{Deserialize, Serialize};

use crate::report::in_millis;

/// A time that all members of a group agree on, in milliseconds since 1970.
///
/// The leader writes it into the log, at most every 100 ms. It is the median of the voters' clocks, so one wrong clock does not move it, and it
/// never goes back. While nobody leads, it stands still.
///
/// Groups that were started with [`start`](crate::RaftGroupBuilder::start) have no time: it is zero.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct GroupTime(pub u64);

impl Add<Duration> for GroupTime {
    type Output = Self;

    /// Later by so much, and by less than a millisecond more if `by` has a fraction of one. Never beyond the last time.
    fn add(self, duration: Duration) -> Self {
        let ms = duration.as_nanos().div_ceil(1_000_000);
        Self(self.0.saturating_add(u64::try_from(ms).unwrap_or(u64::MAX)))
    }
}

impl Sub for GroupTime {
    type Output = Duration;

    /// How much later this one is; nothing if it is earlier.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl From<SystemTime> for GroupTime {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(in_millis(since))
    }
}

impl fmt::Display for GroupTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms since 1970", self.0)
    }
}

/// When a command is applied: the same on every member.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyContext {
    /// The entry of the command. Its index grows with each command, so it can be a fencing token.
    pub id: LogId,
    /// The time of the group.
    pub time: GroupTime,
    /// The version of the program that all members run ([`App::VERSION`](crate::App::VERSION)), as the log says. A new program applies the commands
    /// before this point again after a restart, so where it does something else than the old one, it has to ask for this number.
    pub version: u32,
}

impl ApplyContext {
    /// For tests of an application.
    pub const fn new(id: LogId, time: GroupTime, version: u32) -> Self {
        Self { id, time, version }
    }
}
