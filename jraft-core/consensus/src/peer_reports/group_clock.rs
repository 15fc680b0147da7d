//! A member's estimate of the group time. `group_time.rs` describes the protocol.
//!
//! All times and offsets are in microseconds. A clock is stored as its *offset* from the local
//! monotonic clock, so it advances without being updated.

use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use jraft_spi::message::TimeEstimate;
use jraft_spi::storage::TimeAtBoot;

/// The rate at which the leader corrects the group time, in parts per thousand.
const SLEW_RATE: i64 = 5;
/// The rate at which a member's estimate can get ahead of the leader's clock, in parts per
/// thousand: [`SLEW_RATE`], plus a drift of 0.1% for each of the two monotonic clocks.
const MAX_DIVERGENCE_RATE: i64 = SLEW_RATE + 2;
/// The longest interval that one correction covers. It limits a correction to 5 ms, even after the
/// leader was paused.
const MAX_SLEW_INTERVAL: Duration = Duration::from_secs(1);
/// The leader does not correct smaller differences, which may be measurement errors.
const SLEW_THRESHOLD: i64 = 100_000;
/// If the time in a request is more than this far behind the follower's estimate, the request was
/// probably delayed in transit.
const MAX_JITTER: i64 = 50_000;
/// If the leader's times stay behind a follower's estimate for this long, the estimate is wrong.
const MAX_DISAGREEMENT: Duration = Duration::from_secs(2);
/// The start of the year 10000. Larger inputs are clamped, so that the arithmetic cannot overflow.
const MAX_TIME: u64 = 253_402_300_800_000_000;

/// The part of a node's state that tracks the group time.
#[derive(Debug, Default)]
pub(crate) struct GroupTimeState {
    /// `None` until this process has received the group time or, as leader, initialized it.
    pub(crate) clock: Option<GroupClock>,
    /// The offset of the local wall clock.
    pub(crate) wall_offset: i64,
    /// When this node last became leader.
    pub(crate) elected_at: MonoTime,
    /// On a leader, the highest time in the entries of earlier terms. `None` until the state
    /// machine has applied them.
    pub(crate) log_time: Option<u64>,
    /// What a single voter has persisted. See `group_boot.rs`.
    pub(crate) at_boot: Option<TimeAtBoot>,
}

/// The group time, as one member tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupClock {
    /// The term of the leader from which the time originates. That leader may be this node.
    term: Term,
    offset: i64,
    /// When the clock was last set or corrected.
    synced_at: MonoTime,
    /// Since when the times from the leader have been ignored as delayed.
    disagrees_since: Option<MonoTime>,
}

impl GroupClock {
    /// Creates a clock that shows `time` at `now`.
    pub(crate) fn new(term: Term, time: u64, now: MonoTime) -> Self {
        Self { term, offset: offset_of(time, now), synced_at: now, disagrees_since: None }
    }

    /// Returns the offset from the local monotonic clock, in microseconds. With [`time_at`],
    /// another thread can compute the group time from it without taking the node lock.
    pub const fn offset(&self) -> i64 {
        self.offset
    }

    pub(super) const fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn time(&self, now: MonoTime) -> u64 {
        time_at(self.offset, now)
    }

    /// Returns a time that the leader's clock has certainly reached, even if the leader has slowed
    /// its clock since this one was set.
    pub(crate) fn lower_bound(&self, now: MonoTime) -> TimeEstimate {
        let error = per_thousand(now.since(self.synced_at), MAX_DIVERGENCE_RATE);
        TimeEstimate { term: self.term, micros: time_at(self.offset - error, now) }
    }

    /// Sets the clock to `time`, which the leader of `term` sent, unless the message was delayed.
    ///
    /// A paused process reads old heartbeats when it resumes. Its own estimate is then better.
    pub(crate) fn follow(&mut self, term: Term, time: u64, now: MonoTime) {
        let is_delayed = term == self.term
            && time.saturating_add_signed(MAX_JITTER) < self.lower_bound(now).micros;
        if is_delayed {
            let disagrees_since = *self.disagrees_since.get_or_insert(now);
            if now.since(disagrees_since) < MAX_DISAGREEMENT {
                return;
            }
        }
        *self = Self::new(term, time, now);
    }

    /// Moves the clock forward to `time`. Does nothing if it is past that time.
    pub(crate) fn raise_to(&mut self, time: u64, now: MonoTime) {
        if time > self.time(now) {
            *self = Self::new(self.term, time, now);
        }
    }

    /// Moves the leader's clock by a small step if a quorum of wall clocks is ahead, or behind.
    pub(crate) fn slew(&mut self, wall_clocks: &WallClocks, now: MonoTime) {
        let step = per_thousand(now.since(self.synced_at).min(MAX_SLEW_INTERVAL), SLEW_RATE);
        let offset = self.offset;
        if wall_clocks.has_quorum(|wall| wall > offset + SLEW_THRESHOLD) {
            self.offset += step;
        } else if wall_clocks.has_quorum(|wall| wall < offset - SLEW_THRESHOLD) {
            self.offset -= step;
        }
        self.synced_at = now;
    }
}

/// The voters' wall clocks, as far as the leader knows them.
pub(crate) struct WallClocks {
    /// The known offsets, highest first.
    offsets: Vec<i64>,
    voter_count: usize,
}

impl WallClocks {
    /// `offsets` has one item per voter, which is `None` if that voter has not reported its clock.
    pub(crate) fn new(offsets: impl ExactSizeIterator<Item = Option<i64>>) -> Self {
        let voter_count = offsets.len();
        let mut offsets: Vec<i64> = offsets.flatten().collect();
        offsets.sort_unstable();
        offsets.reverse();
        Self { offsets, voter_count }
    }

    pub(crate) const fn is_complete(&self) -> bool {
        self.offsets.len() == self.voter_count
    }

    /// Returns the highest offset that a quorum has reached. If fewer clocks than a quorum are
    /// known, returns the lowest of them.
    pub(crate) fn reached_by_quorum(&self) -> Option<i64> {
        self.offsets.get(self.voter_count / 2).or_else(|| self.offsets.last()).copied()
    }

    fn has_quorum(&self, predicate: impl Fn(i64) -> bool) -> bool {
        self.offsets.iter().filter(|offset| predicate(**offset)).count() > self.voter_count / 2
    }
}

/// Returns the offset of a clock that shows `time` at `now`.
fn offset_of(time: u64, now: MonoTime) -> i64 {
    time.min(MAX_TIME).cast_signed() - (now.as_nanos() / 1000).cast_signed()
}

/// Returns the offset of a wall clock that shows `wall_ms` milliseconds at `now`.
pub(crate) fn wall_clock_offset(wall_ms: u64, now: MonoTime) -> i64 {
    offset_of(wall_ms.saturating_mul(1000), now)
}

/// Returns the time that a clock with `offset` shows at `now`. It is at least 1 ms, because the log
/// and the wire use 0 for an unknown time.
#[inline]
pub fn time_at(offset: i64, now: MonoTime) -> u64 {
    (now.as_nanos() / 1000).saturating_add_signed(offset).max(1000)
}

fn per_thousand(duration: Duration, parts: i64) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX).saturating_mul(parts) / 1000
}
