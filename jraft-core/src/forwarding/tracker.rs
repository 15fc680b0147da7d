//! `ForwardTracker`: what became of the commands that this member has sent to a leader.
//!
//! A member applies the whole log. So it finds its command there, or something that says that the command never will be there. Then it may be
//! sent again. No leader is needed for that, so a leader may die with the command, or stay silent.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use super::command_result::CommandResult;
use super::envelope::ForwardId;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// A member sends no fence sooner after the last one.
pub(super) const FENCE_INTERVAL: Duration = Duration::from_millis(20);

/// What became of a command.
pub(super) enum Resolution {
    Applied(CommandResult),
    /// Nobody will ever apply it.
    Dropped,
    /// A snapshot took the place of entries that this member has not seen. Only the leader knows.
    Unknown,
}

/// A command under way, as it is sent.
pub(super) struct InFlight {
    pub(super) forward_id: ForwardId,
    /// The leader takes none of this epoch after a fence of a later one.
    pub(super) epoch: u64,
    pub(super) resolution: oneshot::Receiver<Resolution>,
}

/// See the [module](self).
pub(super) struct ForwardTracker {
    /// The random number of this life of the member; 0 before it begins. Entries name it.
    origin: AtomicU64,
    /// The highest term of an applied entry. It is in the book, too: most entries need no lock.
    term: AtomicU64,
    state: Mutex<TrackerState>,
}

struct TrackerState {
    /// The highest term of an applied entry.
    applied_term: Term,
    last_number: u64,
    epoch: u64,
    last_fence_at: Option<MonoTime>,
    /// The last fence, and the term of the leader that it was sent to; nothing if that has not taken it.
    fence: Option<(Term, ForwardId)>,
    open: BTreeMap<u64, Waiter>,
}

struct Waiter {
    /// It enters the log in this term, or never.
    term: Term,
    epoch: u64,
    sender: oneshot::Sender<Resolution>,
}

impl ForwardTracker {
    pub(super) fn new() -> Self {
        let applied_term = Term::ZERO;
        let open = BTreeMap::new();
        let state = TrackerState { applied_term, last_number: 0, epoch: 0, last_fence_at: None, fence: None, open };
        Self { origin: AtomicU64::new(0), term: AtomicU64::new(0), state: Mutex::new(state) }
    }

    /// The member begins a life under this random number. Entries of an earlier one must not be taken for its own.
    pub(super) fn begin(&self, origin: u64) {
        self.origin.store(origin | 1, Ordering::Relaxed);
    }

    pub(super) fn origin(&self) -> u64 {
        self.origin.load(Ordering::Relaxed)
    }

    /// A command is about to be sent to the leader of this term.
    pub(super) fn open(&self, term: Term) -> InFlight {
        let (sender, resolution) = oneshot::channel();
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        let epoch = state.epoch;
        if state.applied_term > term {
            drop(sender.send(Resolution::Dropped));
        } else {
            state.open.insert(number, Waiter { term, epoch, sender });
        }
        InFlight { forward_id: ForwardId { origin: self.origin(), number }, epoch, resolution }
    }

    /// Nobody waits for this command any more.
    pub(super) fn close(&self, forward_id: ForwardId) {
        let closed = self.state.lock().open.remove(&forward_id.number);
        drop(closed);
    }

    /// Begins a new epoch, and returns the fence before it, for the leader of this term. Nothing if the last one is too young, or is behind all
    /// commands of `epoch` already: one settles them all. On a slow line more of them would hold up the commands.
    pub(super) fn next_fence(&self, term: Term, epoch: u64, now: MonoTime) -> Option<ForwardId> {
        let mut state = self.state.lock();
        let covers_epoch = |(to, fence): (Term, ForwardId)| to == term && fence.number > epoch;
        let is_too_soon = |last| now.since(last) < FENCE_INTERVAL;
        if state.fence.is_some_and(covers_epoch) || state.last_fence_at.is_some_and(is_too_soon) {
            return None;
        }
        state.epoch += 1;
        let fence = ForwardId { origin: self.origin(), number: state.epoch };
        (state.last_fence_at, state.fence) = (Some(now), Some((term, fence)));
        Some(fence)
    }

    /// The leader has not taken this fence, or nobody knows whether it has.
    pub(super) fn forget_fence(&self, lost: ForwardId) {
        let mut state = self.state.lock();
        state.fence = state.fence.filter(|(_, fence)| *fence != lost);
    }

    /// An entry of this term is applied. The terms of committed entries never fall, so no command of an older one can follow.
    pub(super) fn observe_term(&self, term: Term) {
        if self.term.load(Ordering::Relaxed) == term.0 {
            return;
        }
        self.term.store(term.0, Ordering::Relaxed);
        self.resolve_matching(|state| state.applied_term = term, |open| open.term < term, || Resolution::Dropped);
    }

    /// A fence is applied. The leader has taken no older command after it.
    pub(super) fn fence_applied(&self, fence: ForwardId) {
        if fence.origin == self.origin() {
            self.resolve_matching(|_| (), |open| open.epoch < fence.number, || Resolution::Dropped);
        }
    }

    /// A snapshot has taken the place of entries.
    pub(super) fn mark_all_unknown(&self) {
        self.resolve_matching(|_| (), |_| true, || Resolution::Unknown);
    }

    /// A command is applied.
    pub(super) fn applied(&self, forward_id: ForwardId, outcome: CommandResult) {
        if forward_id.origin != self.origin() {
            return;
        }
        let open = self.state.lock().open.remove(&forward_id.number);
        if let Some(open) = open {
            // The caller may have given up.
            drop(open.sender.send(Resolution::Applied(outcome)));
        }
    }

    fn resolve_matching(
        &self,
        change: impl FnOnce(&mut TrackerState),
        matches: impl Fn(&Waiter) -> bool,
        resolution: impl Fn() -> Resolution,
    ) {
        let mut state = self.state.lock();
        change(&mut state);
        let ended: Vec<_> = state.open.extract_if(.., |_, open| matches(open)).collect();
        drop(state);
        ended.into_iter().for_each(|(_, open)| drop(open.sender.send(resolution())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fence_covers_all_earlier_commands() {
        const TERM: Term = Term(3);
        let tracker = ForwardTracker::new();
        let at = |millis: u64| MonoTime::from_nanos(1_000_000 * millis);
        let (first, second) = (tracker.open(TERM), tracker.open(TERM));
        let fence = tracker.next_fence(TERM, first.epoch, at(1)).unwrap();
        assert_eq!(tracker.next_fence(TERM, second.epoch, at(500)), None, "it is behind both");
        assert!(tracker.next_fence(Term(4), second.epoch, at(500)).is_some(), "another leader");
        let third = tracker.open(TERM);
        let last = tracker.next_fence(TERM, third.epoch, at(600)).unwrap();
        tracker.forget_fence(fence);
        assert_eq!(tracker.next_fence(TERM, second.epoch, at(700)), None, "a later one is as good");
        tracker.forget_fence(last);
        assert_eq!(tracker.next_fence(TERM, second.epoch, at(610)), None, "too soon");
        assert!(tracker.next_fence(TERM, second.epoch, at(620)).is_some(), "it may be lost");
    }
}
