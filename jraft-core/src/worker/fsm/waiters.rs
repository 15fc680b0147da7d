//! The callbacks that wait for an index to be applied, such as reads.
//!
//! The FSM worker runs them, but does not own them. A waiter can therefore be removed or failed
//! while the worker is blocked in the state machine.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, Status};

use crate::sync::Mutex;

/// A callback that runs when an index is applied, or with an error if the wait has failed.
pub(crate) type WhenApplied = Box<dyn FnOnce(Result<(), Status>) + Send>;

/// Builds the error of a wait that has timed out, from the awaited index and the applied index.
pub(crate) type TimeoutError = fn(LogIndex, LogIndex) -> Status;

/// How long a waiter may wait.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    /// Until the worker stops applying entries.
    None,
    /// Until this time.
    Deadline(MonoTime, TimeoutError),
}

impl Limit {
    const fn has_deadline(self) -> bool {
        matches!(self, Self::Deadline(..))
    }
}

/// What a waiter waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Index(LogIndex),
    /// The next turn of the [long reads](super::long_reads).
    LongReadTurn,
}

impl From<LogIndex> for Awaited {
    fn from(index: LogIndex) -> Self {
        Self::Index(index)
    }
}

/// Identifies a waiter. Ordered by what it waits for, and then by the time of insertion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaiterId {
    awaited: Awaited,
    number: u64,
}

const FIRST_LONG_READ: WaiterId = WaiterId { awaited: Awaited::LongReadTurn, number: 0 };

/// The result of [`Waiters::insert`].
pub(crate) struct Inserted {
    pub(crate) id: WaiterId,
    /// Whether the caller must wake the FSM worker.
    pub(crate) needs_wakeup: bool,
    /// Whether the caller must spawn the task that enforces the deadlines.
    pub(crate) needs_monitor: bool,
}

/// The waiters of one node. Callbacks are run and dropped outside the lock.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<State>);

struct Waiter {
    limit: Limit,
    callback: WhenApplied,
}

#[derive(Default)]
struct State {
    waiters: BTreeMap<WaiterId, Waiter>,
    last_number: u64,
    /// Whether the worker's queue holds a command to run the waiters. There is at most one, so the
    /// queue of a blocked worker does not grow.
    is_wakeup_queued: bool,
    /// Whether the task that enforces the deadlines is running.
    has_monitor: bool,
    /// Set once the worker has stopped.
    closed: Option<Status>,
}

impl Waiters {
    /// Adds a waiter. If the worker has stopped, fails the waiter immediately instead.
    pub(crate) fn insert(
        &self,
        awaited: impl Into<Awaited>,
        limit: Limit,
        callback: WhenApplied,
    ) -> Inserted {
        let mut state = self.0.lock();
        state.last_number += 1;
        let id = WaiterId { awaited: awaited.into(), number: state.last_number };
        if let Some(error) = state.closed.clone() {
            drop(state);
            fail(callback, error);
            return Inserted { id, needs_wakeup: false, needs_monitor: false };
        }

        state.waiters.insert(id, Waiter { limit, callback });
        let needs_wakeup = !state.is_wakeup_queued;
        state.is_wakeup_queued = true;
        let needs_monitor = limit.has_deadline() && !state.has_monitor;
        state.has_monitor |= needs_monitor;
        Inserted { id, needs_wakeup, needs_monitor }
    }

    /// Drops a waiter without running its callback.
    pub(crate) fn remove(&self, id: WaiterId) {
        let waiter = self.0.lock().waiters.remove(&id);
        drop(waiter);
    }

    /// Records that the worker has taken the command to run the waiters from its queue.
    pub(super) fn on_wakeup(&self) {
        self.0.lock().is_wakeup_queued = false;
    }

    /// Records that a command to run the waiters is needed. Returns whether the caller must queue
    /// one.
    pub(super) fn request_wakeup(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().is_wakeup_queued, true)
    }

    /// Removes and returns the callbacks that wait for `awaited`, or for something before it.
    pub(super) fn take_up_to(&self, awaited: Awaited) -> Vec<WhenApplied> {
        let mut state = self.0.lock();
        let last = WaiterId { awaited, number: u64::MAX };
        let reached = state.waiters.extract_if(..=last, |_, _| true);
        reached.map(|(_, waiter)| waiter.callback).collect()
    }

    pub(super) fn has_long_reads(&self) -> bool {
        self.0.lock().waiters.range(FIRST_LONG_READ..).next().is_some()
    }

    /// Removes and returns the oldest long read.
    pub(super) fn take_long_read(&self) -> Option<WhenApplied> {
        let mut state = self.0.lock();
        let oldest = state.waiters.extract_if(FIRST_LONG_READ.., |_, _| true).next();
        oldest.map(|(_, waiter)| waiter.callback)
    }

    /// Marks the task that enforces the deadlines as stopped if no waiter has one. Returns `true`
    /// in that case, and the task must then exit.
    pub(crate) fn stop_monitor_if_idle(&self) -> bool {
        let mut state = self.0.lock();
        state.has_monitor = state.waiters.values().any(|waiter| waiter.limit.has_deadline());
        !state.has_monitor
    }

    /// Fails the waiters whose deadline has passed.
    pub(crate) fn expire(&self, now: MonoTime, applied: LogIndex) {
        let is_due = |limit| matches!(limit, Limit::Deadline(deadline, _) if deadline <= now);
        for (WaiterId { awaited, .. }, Waiter { limit, callback }) in self.take_if(is_due) {
            let index = if let Awaited::Index(index) = awaited { index } else { applied };
            if let Limit::Deadline(_, timeout_error) = limit {
                fail(callback, timeout_error(index, applied));
            }
        }
    }

    /// Fails all current and future waiters.
    pub(crate) fn close(&self, error: &Status) {
        self.0.lock().closed.get_or_insert_with(|| error.clone());
        for (_, waiter) in self.take_if(|_| true) {
            fail(waiter.callback, error.clone());
        }
    }

    fn take_if(&self, predicate: impl Fn(Limit) -> bool) -> Vec<(WaiterId, Waiter)> {
        self.0.lock().waiters.extract_if(.., |_, waiter| predicate(waiter.limit)).collect()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.lock().waiters.len()
    }
}

/// Runs a callback with an error. The callback drops a closure of the application, whose destructor
/// may panic. The panic hook has already reported such a panic.
fn fail(callback: WhenApplied, error: Status) {
    drop(catch_unwind(AssertUnwindSafe(|| callback(Err(error)))));
}
