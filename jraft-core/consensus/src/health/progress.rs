//! Measures how far a member is behind the leader, in time rather than in entries.
//!
//! The number of missing entries is a poor measure: a healthy member of a busy group is always
//! thousands of entries behind, while a member of an idle group that lacks one entry may be unable
//! to store any.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

/// A member is caught up if it has the entries that the leader had this many election timeouts ago.
const MAX_LAG_ELECTION_TIMEOUTS: u32 = 3;

/// An index that a member must reach.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) index: LogIndex,
    /// When the leader was at this index.
    pub(crate) at: MonoTime,
}

/// Tracks the progress of one member. Remembers one target at a time, so the measured lag can be up
/// to twice the real one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The time of the last target that the member has reached.
    caught_up_at: Option<MonoTime>,
    pending: Option<Target>,
}

impl Progress {
    /// Records that the member is at `position`, while the leader's latest index is `latest`.
    pub(crate) fn update(&mut self, position: LogIndex, latest: Target) {
        if position >= latest.index {
            // Until its first heartbeat, a former leader has a target from before its leadership.
            *self = Self { caught_up_at: self.caught_up_at.max(Some(latest.at)), pending: None };
            return;
        }
        if let Some(reached) = self.pending.take_if(|target| position >= target.index) {
            self.caught_up_at = self.caught_up_at.max(Some(reached.at));
        }
        let pending = self.pending.get_or_insert(latest);
        // The target may be an uncommitted entry that has since been truncated.
        pending.index = pending.index.min(latest.index);
    }

    /// Returns `false` until the member has reached its first target.
    pub(crate) fn is_caught_up(&self, election_timeout: Duration, now: MonoTime) -> bool {
        let max_lag = election_timeout * MAX_LAG_ELECTION_TIMEOUTS;
        self.caught_up_at.is_some_and(|at| now.since(at) <= max_lag)
    }
}
