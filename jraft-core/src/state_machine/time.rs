//! Group time: a deterministic clock that is replicated through the log.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime};

use jraft_consensus::health::report::in_millis;
use jraft_spi::LogId;
use serde::{Deserialize, Serialize};

/// A timestamp that all members of a group agree on, in milliseconds since the Unix epoch.
///
/// The leader writes the group time into every command. It advances at the rate of real time,
/// whatever the wall clocks show, and never decreases. `docs/develop/time.md` describes
/// its relation to the wall clocks.
///
/// Only groups whose members forward proposals to the leader, such as those that run an
/// [`App`](crate::App), maintain a group time. In a group started with
/// [`RaftGroupBuilder::start`](crate::RaftGroupBuilder::start), it is always zero.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct GroupTime(pub u64);

impl GroupTime {
    /// Returns the milliseconds since the Unix epoch as a signed number, which is what SQL stores.
    /// Saturates at `i64::MAX`.
    ///
    /// ```
    /// # use jraft_core::GroupTime;
    /// let time = GroupTime(1_893_456_000_000);
    /// assert_eq!(GroupTime::from_millis(time.as_millis()), time);
    /// assert_eq!(GroupTime(u64::MAX).as_millis(), i64::MAX);
    /// assert_eq!(GroupTime::from_millis(-1), GroupTime(0));
    /// ```
    pub fn as_millis(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }

    /// Returns the time that [`as_millis`](Self::as_millis) has converted. A negative number means
    /// the Unix epoch.
    pub fn from_millis(millis: i64) -> Self {
        Self(u64::try_from(millis).unwrap_or(0))
    }
}

impl Add<Duration> for GroupTime {
    type Output = Self;

    /// Adds `duration`, rounded up to whole milliseconds. Saturates on overflow.
    fn add(self, duration: Duration) -> Self {
        let ms = duration.as_nanos().div_ceil(1_000_000);
        Self(self.0.saturating_add(u64::try_from(ms).unwrap_or(u64::MAX)))
    }
}

impl Sub for GroupTime {
    type Output = Duration;

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl From<SystemTime> for GroupTime {
    fn from(time: SystemTime) -> Self {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(in_millis(since_epoch))
    }
}

impl fmt::Display for GroupTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms since 1970", self.0)
    }
}

/// The log position, time and application version at which a command is applied.
///
/// All fields are the same on every member.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyContext {
    /// The ID of the log entry. [`LogId::fencing_token`] derives a fencing token from it.
    pub id: LogId,
    /// The group time at this entry.
    pub time: GroupTime,
    /// The [`App::VERSION`](crate::App::VERSION) that all members support at this point in the log.
    ///
    /// After an upgrade, the new binary replays commands that the old binary first applied.
    /// Wherever the two behave differently, the new one must check this version to choose its
    /// behaviour.
    pub version: u32,
}

impl ApplyContext {
    /// Creates a context, for testing an application without a group.
    pub const fn new(id: LogId, time: GroupTime, version: u32) -> Self {
        Self { id, time, version }
    }
}
