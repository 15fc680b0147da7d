//! Running sums of the commands that a member applies, and of their replies.
//!
//! The sum of the *entries* is a part of the library state, so it covers the group's whole history
//! on every member, however that member got its state. It tells members that have applied different
//! entries from those that have applied the same entries differently.
//!
//! The *replies* are summed per [`Interval`], so that one difference does not hide all later ones.
//! An interval has the commands of one second of the group time, on which all members agree.

use std::collections::VecDeque;

use jraft_spi::LogIndex;
use serde::{Deserialize, Serialize};

use crate::command::envelope::Envelope;
use crate::state_machine::{GroupTime, Shapes, mix};

/// A member that lags by more intervals is compared only by the periodic check.
const MAX_INTERVALS: usize = 16;

/// Consecutive commands that a member has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interval {
    /// The first command. It is not the first of its second if the member has loaded a snapshot.
    pub(super) first: LogIndex,
    pub(super) last: LogIndex,
    /// The sum of all entries up to `last`, or 0 before the protocol version that has it.
    pub(super) entries: u64,
    /// The sum of the replies to the commands from `first` to `last`.
    pub(super) replies: u64,
}

/// What a member has recently applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Recent {
    /// The oldest is the first. The newest may still grow.
    pub(super) intervals: VecDeque<Interval>,
    /// The structs in the replies.
    pub(super) reply_shapes: Shapes,
    /// The last index of the snapshot that the member has loaded last.
    pub(super) loaded: LogIndex,
}

impl Recent {
    /// Adds an interval, or a later state of the newest one.
    fn update(&mut self, interval: Interval) {
        self.intervals.pop_back_if(|newest| newest.first == interval.first);
        if self.intervals.len() == MAX_INTERVALS {
            self.intervals.pop_front();
        }
        self.intervals.push_back(interval);
    }
}

/// Computes the sums, on the FSM worker.
#[derive(Default)]
pub(crate) struct Sums {
    pub(crate) entries: u64,
    /// The interval that the next command of `second` continues.
    current: Option<Interval>,
    second: u64,
    /// The intervals that have ended since the last call of [`Self::publish`].
    ended: Vec<Interval>,
}

impl Sums {
    /// Starts after a snapshot, whose sum of entries is `entries`.
    pub(crate) fn after_snapshot(entries: u64) -> Self {
        Self { entries, ..Self::default() }
    }

    /// Adds the entry of a command. Its time and its sender's number identify it, unlike its index
    /// and term, which an old copy of a data directory can use again.
    #[inline]
    pub(in crate::command) fn add_entry(&mut self, envelope: &Envelope) {
        let sender = envelope.forward_id.map_or(0, |id| mix(id.origin, id.number));
        self.entries = mix(mix(self.entries, envelope.time.unwrap_or_default().0), sender);
    }

    /// Adds the digest of the reply to the command at `index`, which is applied at `time`.
    #[inline]
    pub(crate) fn add_reply(&mut self, index: LogIndex, time: GroupTime, digest: u64) {
        let second = time.0 / 1000;
        if std::mem::replace(&mut self.second, second) != second {
            self.ended.extend(self.current.take());
        }
        let (first, replies) = self.current.map_or((index, 0), |open| (open.first, open.replies));
        let replies = mix(replies, digest);
        self.current = Some(Interval { first, last: index, entries: self.entries, replies });
    }

    /// Copies the intervals that have changed to `recent`.
    pub(super) fn publish(&mut self, recent: &mut Recent) {
        self.ended.drain(..).chain(self.current).for_each(|interval| recent.update(interval));
    }
}
