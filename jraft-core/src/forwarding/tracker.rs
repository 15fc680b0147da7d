//! Tracks each command that this member has forwarded, until the command's result is known.
//!
//! Every member applies the whole log, so it eventually sees either the command that it forwarded
//! or proof that the command will never commit. After such proof, a retry is safe. The tracker
//! needs no response from the leader, so it works even if the leader crashes.
//!
//! The proof is either an entry of a later term or a *fence*: an entry after which the leader
//! rejects all commands that this member sent earlier. Each fence starts a new *epoch*, and each
//! command carries the epoch in which it was sent.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use super::command_result::CommandResult;
use super::envelope::ForwardId;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The minimum interval between two fences from the same member.
pub(super) const FENCE_INTERVAL: Duration = Duration::from_millis(20);

/// What the local log shows about a forwarded command.
pub(super) enum Resolution {
    Applied(CommandResult),
    /// The command will never be applied.
    Dropped,
    /// The log cannot show the result, because this member installed a snapshot instead of applying
    /// some entries, or because its state machine failed. Only the leader's response can give the
    /// result.
    Unknown,
}

/// The handle through which the forwarding task waits for the resolution of a command.
pub(super) struct InFlight {
    pub(super) forward_id: ForwardId,
    /// The leader rejects the command once it has accepted a fence with a later epoch.
    pub(super) epoch: u64,
    pub(super) resolution: oneshot::Receiver<Resolution>,
}

/// This member's unresolved forwarded commands.
pub(super) struct ForwardTracker {
    /// The random ID that this member generated at startup. It is written to each entry that the
    /// member forwards, so that the member can recognize its own entries. 0 until the node starts.
    origin: AtomicU64,
    /// A copy of `TrackerState::applied_term`, so that `on_term_applied` locks `state` only when
    /// the term changes.
    cached_applied_term: AtomicU64,
    state: Mutex<TrackerState>,
}

struct TrackerState {
    /// The highest term of an applied entry.
    applied_term: Term,
    last_command_number: u64,
    epoch: u64,
    last_fence_at: Option<MonoTime>,
    /// The latest fence and the term in which it was sent. `None` if no fence was sent, or if
    /// `forget_fence` discarded it.
    fence: Option<(Term, ForwardId)>,
    /// The unresolved commands, by command number.
    waiters: BTreeMap<u64, Waiter>,
}

struct Waiter {
    /// The command enters the log in this term or not at all.
    term: Term,
    epoch: u64,
    sender: oneshot::Sender<Resolution>,
}

impl ForwardTracker {
    pub(super) fn new() -> Self {
        let applied_term = Term::ZERO;
        let waiters = BTreeMap::new();
        let state = TrackerState {
            applied_term,
            last_command_number: 0,
            epoch: 0,
            last_fence_at: None,
            fence: None,
            waiters,
        };
        Self {
            origin: AtomicU64::new(0),
            cached_applied_term: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// Sets the origin, with its lowest bit set so that it is never 0. The caller picks a new
    /// origin after each restart, so entries from before the restart are not mistaken for pending
    /// commands.
    pub(super) fn set_origin(&self, origin: u64) {
        self.origin.store(origin | 1, Ordering::Relaxed);
    }

    pub(super) fn origin(&self) -> u64 {
        self.origin.load(Ordering::Relaxed)
    }

    /// Registers a command that is about to be sent to the leader of `term`.
    pub(super) fn register(&self, term: Term) -> InFlight {
        let (sender, resolution) = oneshot::channel();
        let mut state = self.state.lock();
        state.last_command_number += 1;
        let number = state.last_command_number;
        let epoch = state.epoch;
        if state.applied_term > term {
            drop(sender.send(Resolution::Dropped));
        } else {
            state.waiters.insert(number, Waiter { term, epoch, sender });
        }
        InFlight { forward_id: ForwardId { origin: self.origin(), number }, epoch, resolution }
    }

    /// Stops tracking a command.
    pub(super) fn unregister(&self, forward_id: ForwardId) {
        let waiter = self.state.lock().waiters.remove(&forward_id.number);
        drop(waiter);
    }

    /// Starts a new epoch and returns the ID of its fence, to be sent to the leader of `term`. The
    /// `number` of that ID is the new epoch.
    ///
    /// `command_epoch` is the epoch of the command to resolve. Returns `None` if the previous fence
    /// already covers that command, or was sent too recently. Fences are rate limited because one
    /// is enough to resolve all earlier commands, and on a slow link, further fences would delay
    /// new commands.
    pub(super) fn next_fence(
        &self,
        term: Term,
        command_epoch: u64,
        now: MonoTime,
    ) -> Option<ForwardId> {
        let mut state = self.state.lock();
        let covers_epoch = |(fence_term, fence): (Term, ForwardId)| {
            fence_term == term && fence.number > command_epoch
        };
        let is_too_soon = |last| now.since(last) < FENCE_INTERVAL;
        if state.fence.is_some_and(covers_epoch) || state.last_fence_at.is_some_and(is_too_soon) {
            return None;
        }
        state.epoch += 1;
        let fence = ForwardId { origin: self.origin(), number: state.epoch };
        (state.last_fence_at, state.fence) = (Some(now), Some((term, fence)));
        Some(fence)
    }

    /// Forgets a fence that was rejected or whose outcome is unknown, so that another can be sent.
    pub(super) fn forget_fence(&self, lost_fence: ForwardId) {
        let mut state = self.state.lock();
        state.fence = state.fence.filter(|(_, fence)| *fence != lost_fence);
    }

    /// Records that an entry of `term` was applied. Terms in the log never decrease, so pending
    /// commands of earlier terms can no longer commit, and resolve as `Dropped`.
    pub(super) fn on_term_applied(&self, term: Term) {
        if self.cached_applied_term.load(Ordering::Relaxed) == term.0 {
            return;
        }
        self.cached_applied_term.store(term.0, Ordering::Relaxed);
        self.resolve_matching(
            |state| state.applied_term = term,
            |waiter| waiter.term < term,
            || Resolution::Dropped,
        );
    }

    /// Handles an applied fence, whose `number` is the epoch that it starts. If this member sent
    /// the fence, the commands of earlier epochs resolve as `Dropped`.
    pub(super) fn on_fence_applied(&self, fence: ForwardId) {
        if fence.origin == self.origin() {
            self.resolve_matching(
                |_| (),
                |waiter| waiter.epoch < fence.number,
                || Resolution::Dropped,
            );
        }
    }

    /// Resolves all pending commands as unknown.
    pub(super) fn resolve_all_as_unknown(&self) {
        self.resolve_matching(|_| (), |_| true, || Resolution::Unknown);
    }

    /// Resolves an applied command if this member forwarded it.
    pub(super) fn on_command_applied(&self, forward_id: ForwardId, result: CommandResult) {
        if forward_id.origin != self.origin() {
            return;
        }
        let waiter = self.state.lock().waiters.remove(&forward_id.number);
        if let Some(waiter) = waiter {
            // The send fails if the caller has timed out.
            drop(waiter.sender.send(Resolution::Applied(result)));
        }
    }

    /// Calls `update_state` and removes the waiters that satisfy `matches`, both under one lock.
    /// Then sends `resolution()` to each removed waiter.
    fn resolve_matching(
        &self,
        update_state: impl FnOnce(&mut TrackerState),
        matches: impl Fn(&Waiter) -> bool,
        resolution: impl Fn() -> Resolution,
    ) {
        let mut state = self.state.lock();
        update_state(&mut state);
        let resolved: Vec<_> = state.waiters.extract_if(.., |_, waiter| matches(waiter)).collect();
        drop(state);
        resolved.into_iter().for_each(|(_, waiter)| drop(waiter.sender.send(resolution())));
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
        let (first, second) = (tracker.register(TERM), tracker.register(TERM));
        let fence = tracker.next_fence(TERM, first.epoch, at(1)).unwrap();
        assert_eq!(
            tracker.next_fence(TERM, second.epoch, at(500)),
            None,
            "one fence must cover both commands"
        );
        assert!(
            tracker.next_fence(Term(4), second.epoch, at(500)).is_some(),
            "a new leader must get a new fence"
        );
        let third = tracker.register(TERM);
        let last = tracker.next_fence(TERM, third.epoch, at(600)).unwrap();
        tracker.forget_fence(fence);
        assert_eq!(
            tracker.next_fence(TERM, second.epoch, at(700)),
            None,
            "the later fence must cover the command"
        );
        tracker.forget_fence(last);
        assert_eq!(
            tracker.next_fence(TERM, second.epoch, at(610)),
            None,
            "fences must be rate limited"
        );
        assert!(
            tracker.next_fence(TERM, second.epoch, at(620)).is_some(),
            "a lost fence must be replaced"
        );
    }
}
