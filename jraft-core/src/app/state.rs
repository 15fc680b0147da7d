//! The state of an `App`, shared between readers and the worker that applies commands (the FSM
//! worker).

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::{RaftError, Status};

use super::App;
use super::variant::call_name;
use crate::node::{CallName, CallTimer, Calls, CallsCell};
use crate::state_machine::{ApplyContext, GroupTime};
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::thread::{ThreadId, current};
use crate::sync::{Mutex, MutexGuard};

/// A read that takes this long is *long*.
const LONG_READ_TIME: Duration = Duration::from_millis(1);
/// The pauses between the attempts double, and add up to a few microseconds.
const LOCK_ATTEMPTS: u32 = 7;

/// A shared reference to the state.
pub(super) struct State<A>(Arc<Shared<A>>);

struct Shared<A> {
    value: Mutex<Value<A>>,
    /// The thread that has locked `value`. Used to detect reentrant calls, which would deadlock.
    holder: Mutex<Option<ThreadId>>,
    long_reads: LongReads,
    calls: CallsCell,
}

/// The names whose last read was long. Callers need them while such a read holds the state's lock.
#[derive(Default)]
struct LongReads {
    /// The program's code bounds its size.
    names: Mutex<Vec<CallName>>,
    has_names: AtomicBool,
}

impl LongReads {
    fn contains(&self, name: CallName) -> bool {
        self.has_names.load(Ordering::Relaxed) && self.names.lock().contains(&name)
    }

    /// Only the holder of the state's lock may call this.
    fn record(&self, name: CallName, duration: Duration) {
        let is_long = duration >= LONG_READ_TIME;
        if is_long != self.contains(name) {
            let mut names = self.names.lock();
            names.retain(|other| *other != name);
            names.extend(is_long.then_some(name));
            self.has_names.store(!names.is_empty(), Ordering::Relaxed);
        }
    }
}

struct Value<A> {
    app: A,
    /// Set while the application modifies the state. Stays set after a panic, when the state may be
    /// partly updated.
    is_mutating: bool,
    timer: CallTimer,
}

/// The reason why [`State::try_read`] did not run its closure.
pub(super) enum TryReadError<F> {
    /// The FSM worker or another reader holds the lock. Contains the closure, which has not run.
    Locked(F),
    /// The last read with this name was long. Contains the closure, which has not run.
    Long(F),
    /// The read must not be retried: it is reentrant and would deadlock, or `apply` has panicked.
    Rejected(Status),
}

impl<A> Clone for State<A> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<A> State<A> {
    pub(super) fn new(app: A) -> Self {
        let timer = CallTimer::default();
        let calls = timer.cell();
        let value = Mutex::new(Value { app, is_mutating: false, timer });
        let long_reads = LongReads::default();
        Self(Arc::new(Shared { value, holder: Mutex::new(None), long_reads, calls }))
    }

    /// Reports the durations of all later calls to `calls`.
    pub(super) fn report_to(&self, calls: &Arc<Calls>) {
        self.0.calls.get_or_init(|| Arc::clone(calls));
    }

    /// Locks the state. This blocks, so only the FSM worker may call it.
    pub(super) fn lock(&self) -> StateGuard<'_, A> {
        StateGuard::new(self.0.value.lock(), &self.0)
    }

    /// Runs `f` on the state if the lock is free, and the last read with this name was short. A
    /// long read would block the other tasks of its caller's thread.
    pub(super) fn try_read<T, F: FnOnce(&A) -> T>(
        &self,
        name: CallName,
        f: F,
    ) -> Result<T, TryReadError<F>> {
        if self.0.long_reads.contains(name) {
            self.check_not_reentrant().map_err(TryReadError::Rejected)?;
            return Err(TryReadError::Long(f));
        }
        let Some(mut state) = self.try_lock_briefly() else {
            self.check_not_reentrant().map_err(TryReadError::Rejected)?;
            return Err(TryReadError::Locked(f));
        };
        state.timed_read(name, f).map_err(TryReadError::Rejected)
    }

    /// Most holders release the lock much sooner than the FSM worker could run a read.
    fn try_lock_briefly(&self) -> Option<StateGuard<'_, A>> {
        for attempt in 0..LOCK_ATTEMPTS {
            if let Some(value) = self.0.value.try_lock() {
                return Some(StateGuard::new(value, &self.0));
            }
            (0..1 << attempt).for_each(|_| std::hint::spin_loop());
        }
        None
    }

    /// Fails with `EINVAL` if the calling thread holds the lock and would deadlock.
    pub(super) fn check_not_reentrant(&self) -> Result<(), Status> {
        if *self.0.holder.lock() != Some(current().id()) {
            return Ok(());
        }
        let message = "not allowed from within `apply` or a read: the call would deadlock";
        Err(Status::new(RaftError::EINVAL, message))
    }
}

/// The locked state.
pub(super) struct StateGuard<'a, A> {
    value: MutexGuard<'a, Value<A>>,
    shared: &'a Shared<A>,
}

impl<'a, A> StateGuard<'a, A> {
    fn new(value: MutexGuard<'a, Value<A>>, shared: &'a Shared<A>) -> Self {
        *shared.holder.lock() = Some(current().id());
        Self { value, shared }
    }

    pub(super) fn apply(&mut self, context: &ApplyContext, cmd: A::Command) -> A::Reply
    where
        A: App,
    {
        // Pass the group's replicated time to the application before it applies the command.
        self.on_time(context);
        let name = call_name(&cmd);
        self.mutate(|app, timer| timer.command(name, || app.apply(cmd), || None))
    }

    pub(super) fn on_time(&mut self, context: &ApplyContext)
    where
        A: App,
    {
        self.mutate(|app, timer| timer.method("on_time", || app.on_time(context), || None));
    }

    /// Returns `None` if `apply` has panicked.
    pub(super) fn wake_at(&mut self) -> Option<GroupTime>
    where
        A: App,
    {
        self.check_consistent().ok()?;
        let Value { app, timer, .. } = &mut *self.value;
        timer.method("wake_at", || app.wake_at(), || None)
    }

    /// Runs application code that modifies the state. If it panics, later reads fail.
    fn mutate<T>(&mut self, call: impl FnOnce(&mut A, &mut CallTimer) -> T) -> T {
        let Value { app, is_mutating, timer } = &mut *self.value;
        *is_mutating = true;
        let result = call(app, timer);
        *is_mutating = false;
        result
    }

    /// Replaces the state and calls [`App::on_restored`].
    pub(super) fn restore(&mut self, app: A)
    where
        A: App,
    {
        let old = std::mem::replace(&mut self.value.app, app);
        self.mutate(|app, _| app.on_restored(old));
    }

    /// Runs `f` on the state. Fails with `ESTATEMACHINE` if `apply` has panicked.
    pub(super) fn read<T>(&self, f: impl FnOnce(&A) -> T) -> Result<T, Status> {
        self.check_consistent()?;
        Ok(f(&self.value.app))
    }

    /// Like [`Self::read`], for a read of the application, which the metrics show as `name`.
    pub(super) fn timed_read<T>(
        &mut self,
        name: CallName,
        f: impl FnOnce(&A) -> T,
    ) -> Result<T, Status> {
        self.check_consistent()?;
        let Value { app, timer, .. } = &mut *self.value;
        let on_measured = |duration| self.shared.long_reads.record(name, duration);
        Ok(timer.read(name, || f(app), on_measured))
    }

    fn check_consistent(&self) -> Result<(), Status> {
        if self.value.is_mutating {
            let message = "`apply` panicked: the state may contain a partly applied command";
            return Err(Status::new(RaftError::ESTATEMACHINE, message));
        }
        Ok(())
    }
}

impl<A> Drop for StateGuard<'_, A> {
    fn drop(&mut self) {
        *self.shared.holder.lock() = None;
    }
}
