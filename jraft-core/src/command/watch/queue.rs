//! The watches of one member, and which of them are due for a check.
//!
//! Checks proceed in *passes*. A pass starts when the applied index has advanced, and makes all
//! watches due. The next one starts only once none is due, so no watch is starved. A watch that was
//! checked on a state older than the current pass is due at once, so it misses no change.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_consensus::Rejection;
use jraft_spi::LogIndex;
use tokio::sync::{Notify, oneshot};

use crate::rejection;
use crate::sync::Mutex;

/// The application's closure. It returns the result of the watch, or `None` to keep waiting.
type Closure<V> = Box<dyn FnMut(&V) -> Option<Box<dyn Any + Send>> + Send>;

/// What a watch waits for. A panic of the closure, or of its destructor, affects no other watch.
pub(super) struct Condition<V> {
    /// `None` only in the destructor.
    closure: Option<Closure<V>>,
    /// The last state that the closure has seen included the entry at this index.
    checked_index: LogIndex,
}

impl<V> Condition<V> {
    pub(super) fn new(
        closure: impl FnMut(&V) -> Option<Box<dyn Any + Send>> + Send + 'static,
        checked_index: LogIndex,
    ) -> Self {
        Self { closure: Some(Box::new(closure)), checked_index }
    }

    /// Runs the closure on `view`, which includes the entry at `index`. Returns `None` if the watch
    /// must keep waiting.
    pub(super) fn check(&mut self, view: &V, index: LogIndex) -> Option<Outcome> {
        debug_assert!(index >= self.checked_index, "a watch must never see an older state");
        self.checked_index = index;
        let closure = self.closure.as_mut().expect("only the destructor takes the closure");
        match catch_unwind(AssertUnwindSafe(|| closure(view))) {
            Ok(value) => value.map(Outcome::Value),
            Err(panic) => Some(Outcome::Panicked(panic)),
        }
    }
}

impl<V> Drop for Condition<V> {
    fn drop(&mut self) {
        // The panic hook has already reported a panic.
        drop(catch_unwind(AssertUnwindSafe(|| drop(self.closure.take()))));
    }
}

/// Why a watch has left the queue.
pub(super) enum Outcome {
    Value(Box<dyn Any + Send>),
    Failed(Rejection),
    Panicked(Box<dyn Any + Send>),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchId(u64);

/// The watches of one member. Conditions are run and dropped outside the lock.
pub(crate) struct Watches<V> {
    state: Mutex<State<V>>,
    became_due: Notify,
}

/// Each watch is in `callers`, and in exactly one of `due`, `running` and `checked`.
struct State<V> {
    callers: BTreeMap<WatchId, oneshot::Sender<Outcome>>,
    due: BTreeMap<WatchId, Condition<V>>,
    /// The watches that are being checked, each with the means to cancel its batch.
    running: BTreeMap<WatchId, Arc<Notify>>,
    /// The watches that have seen a state that includes `pass_index`.
    checked: BTreeMap<WatchId, Condition<V>>,
    /// The applied index at the start of the current pass.
    pass_index: LogIndex,
    last_id: WatchId,
    has_task: bool,
}

/// A watch in the queue. Dropping this value removes it, and frees its memory.
pub(super) struct QueuedWatch<'a, V> {
    watches: &'a Watches<V>,
    id: WatchId,
    outcome: oneshot::Receiver<Outcome>,
    /// Whether the caller must spawn the task that serves the queue.
    pub(super) needs_task: bool,
}

impl<V> Default for Watches<V> {
    fn default() -> Self {
        let state = State {
            callers: BTreeMap::new(),
            due: BTreeMap::new(),
            running: BTreeMap::new(),
            checked: BTreeMap::new(),
            pass_index: LogIndex::ZERO,
            last_id: WatchId::default(),
            has_task: false,
        };
        Self { state: Mutex::new(state), became_due: Notify::new() }
    }
}

impl<V> Watches<V> {
    /// Adds a watch whose condition did not hold at its first check.
    pub(super) fn insert(&self, condition: Condition<V>) -> QueuedWatch<'_, V> {
        let (caller, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        state.last_id.0 += 1;
        let id = state.last_id;
        let needs_task = !state.has_task;
        if needs_task {
            debug_assert!(state.callers.is_empty(), "a task must not leave watches behind");
            state.has_task = true;
            state.pass_index = condition.checked_index;
        }
        state.callers.insert(id, caller);
        self.enqueue(&mut state, id, condition);
        QueuedWatch { watches: self, id, outcome, needs_task }
    }

    fn enqueue(&self, state: &mut State<V>, id: WatchId, condition: Condition<V>) {
        if condition.checked_index >= state.pass_index {
            state.checked.insert(id, condition);
        } else {
            state.due.insert(id, condition);
            self.became_due.notify_one();
        }
    }

    /// Returns the index that must be applied before a watch is due, or `None` if one is due now.
    /// Starts the next pass if the current one is complete, and `applied` is newer.
    pub(super) fn awaited_index(&self, applied: LogIndex) -> Option<LogIndex> {
        let mut state = self.state.lock();
        if state.due.is_empty() && applied > state.pass_index {
            state.due = std::mem::take(&mut state.checked);
            state.pass_index = applied;
        }
        state.due.is_empty().then(|| state.pass_index.next())
    }

    /// Resolves once a watch may have become due without a new pass.
    pub(super) async fn became_due(&self) {
        self.became_due.notified().await;
    }

    /// Takes the next watch that is due, for a check on a view that includes the entry at `index`.
    /// `cancelled` is notified if the watch ends during that check.
    ///
    /// Returns `None` if that watch has already seen a later entry. A batch that has stalled can
    /// have a view that is older than the start of the watch.
    pub(super) fn start_check(
        &self,
        index: LogIndex,
        cancelled: &Arc<Notify>,
    ) -> Option<(WatchId, Condition<V>)> {
        let mut state = self.state.lock();
        let next = state.due.first_entry().filter(|next| next.get().checked_index <= index)?;
        let (id, condition) = next.remove_entry();
        state.running.insert(id, Arc::clone(cancelled));
        Some((id, condition))
    }

    /// Returns a watch to the queue after its check. Returns `false` if it has ended.
    pub(super) fn end_check(&self, id: WatchId, condition: Condition<V>) -> bool {
        let mut state = self.state.lock();
        if state.running.remove(&id).is_none() {
            drop(state);
            return false;
        }
        self.enqueue(&mut state, id, condition);
        true
    }

    /// Passes the outcome of a check to the watch's caller. Returns `false` if it has ended.
    pub(super) fn end(&self, id: WatchId, outcome: Outcome) -> bool {
        let mut state = self.state.lock();
        state.running.remove(&id);
        let caller = state.callers.remove(&id);
        drop(state);
        // If the caller leaves only now, its batch has not been cancelled.
        caller.map(|caller| drop(caller.send(outcome))).is_some()
    }

    /// Records that the task stops if there is no watch, and returns whether it must.
    pub(super) fn stop_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        state.has_task = !state.callers.is_empty();
        !state.has_task
    }

    pub(super) fn fail_all(&self, error: &Rejection) {
        self.fail_all_after(error, |_| {});
    }

    pub(super) fn stop_and_fail_all(&self, error: &Rejection) {
        self.fail_all_after(error, |state| state.has_task = false);
    }

    /// Runs `change` and removes all watches in one step, and then fails them.
    fn fail_all_after(&self, error: &Rejection, change: impl FnOnce(&mut State<V>)) {
        let mut state = self.state.lock();
        change(&mut state);
        let callers = std::mem::take(&mut state.callers);
        let running = std::mem::take(&mut state.running);
        let mut conditions = std::mem::take(&mut state.due);
        conditions.append(&mut state.checked);
        drop(state);

        running.values().for_each(|cancelled| cancelled.notify_one());
        drop(conditions);
        for caller in callers.into_values() {
            drop(caller.send(Outcome::Failed(error.clone())));
        }
    }
}

impl<V> QueuedWatch<'_, V> {
    pub(super) async fn outcome(mut self) -> Outcome {
        let outcome = (&mut self.outcome).await;
        outcome.unwrap_or_else(|_| Outcome::Failed(rejection::shutting_down()))
    }
}

impl<V> Drop for QueuedWatch<'_, V> {
    fn drop(&mut self) {
        let mut state = self.watches.state.lock();
        state.callers.remove(&self.id);
        let condition = state.due.remove(&self.id).or_else(|| state.checked.remove(&self.id));
        let cancelled = state.running.remove(&self.id);
        drop(state);
        drop(condition);
        if let Some(cancelled) = cancelled {
            cancelled.notify_one();
        }
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn insert(watches: &Watches<()>, index: u64) -> QueuedWatch<'_, ()> {
        watches.insert(Condition::new(|()| None, LogIndex(index)))
    }

    /// Checks the next watch that is due on the state at `index`, and returns its ID.
    fn check_next(watches: &Watches<()>, index: u64) -> Option<u64> {
        let (id, mut condition) = watches.start_check(LogIndex(index), &Arc::default())?;
        assert!(condition.check(&(), LogIndex(index)).is_none());
        assert!(watches.end_check(id, condition));
        Some(id.0)
    }

    #[test]
    fn next_pass_waits_until_every_watch_was_checked() {
        let watches = Watches::default();
        let _queued = [insert(&watches, 5), insert(&watches, 5)];
        assert_eq!(watches.awaited_index(LogIndex(5)), Some(LogIndex(6)));
        for (applied, expected_id) in [(6, 1), (7, 2), (8, 1), (8, 2)] {
            assert_eq!(watches.awaited_index(LogIndex(applied)), None);
            assert_eq!(check_next(&watches, applied), Some(expected_id));
        }
        assert_eq!(watches.awaited_index(LogIndex(8)), Some(LogIndex(9)));
    }

    #[test]
    fn watch_that_saw_a_state_before_the_pass_is_due_without_another_write() {
        let watches = Watches::default();
        let _first = insert(&watches, 5);
        assert_eq!(watches.awaited_index(LogIndex(6)), None);
        let (id, condition) = watches.start_check(LogIndex(6), &Arc::default()).unwrap();
        assert_eq!(watches.awaited_index(LogIndex(7)), Some(LogIndex(8)));

        // Both a check that outlasts a pass and a new watch can be behind.
        assert!(watches.end_check(id, condition));
        let _second = insert(&watches, 6);
        assert!(watches.became_due().now_or_never().is_some());
        let checked_ids = [(); 3].map(|()| check_next(&watches, 7));
        assert_eq!(checked_ids, [Some(1), Some(2), None]);
    }

    #[test]
    fn stalled_batch_does_not_check_a_watch_that_is_newer_than_its_view() {
        let watches = Watches::default();
        let _queued = insert(&watches, 11);
        assert_eq!(watches.awaited_index(LogIndex(12)), None);
        assert_eq!(check_next(&watches, 10), None);
        assert_eq!(check_next(&watches, 12), Some(1));
    }

    #[test]
    fn caller_that_leaves_during_a_check_cancels_its_batch() {
        let watches = Watches::default();
        let queued = insert(&watches, 5);
        assert_eq!(watches.awaited_index(LogIndex(6)), None);
        let cancelled = Arc::default();
        let (id, condition) = watches.start_check(LogIndex(6), &cancelled).unwrap();
        assert!(!watches.stop_if_idle());

        drop(queued);
        assert!(cancelled.notified().now_or_never().is_some());
        assert!(!watches.end_check(id, condition));
        assert!(watches.stop_if_idle());
    }
}
