//! The state of an `App`, shared between readers and the worker that applies commands (the FSM
//! worker).

use std::sync::Arc;

use jraft_spi::{RaftError, Status};

use super::App;
use super::variant::call_name;
use crate::node::{CallName, CallTimer, Calls, CallsCell};
use crate::state_machine::{ApplyContext, GroupTime};
use crate::sync::thread::{ThreadId, current};
use crate::sync::{Mutex, MutexGuard};

/// A shared reference to the state.
pub(super) struct State<A>(Arc<Shared<A>>);

struct Shared<A> {
    value: Mutex<Value<A>>,
    /// The thread that has locked `value`. Used to detect reentrant calls, which would deadlock.
    holder: Mutex<Option<ThreadId>>,
    calls: CallsCell,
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
        Self(Arc::new(Shared { value, holder: Mutex::new(None), calls }))
    }

    /// Reports the durations of all later calls to `calls`.
    pub(super) fn report_to(&self, calls: &Arc<Calls>) {
        self.0.calls.get_or_init(|| Arc::clone(calls));
    }

    /// Locks the state. This blocks, so only the FSM worker may call it.
    pub(super) fn lock(&self) -> StateGuard<'_, A> {
        StateGuard::new(self.0.value.lock(), &self.0.holder)
    }

    /// Runs `f` on the state if the lock is free.
    pub(super) fn try_read<T, F: FnOnce(&A) -> T>(
        &self,
        name: CallName,
        f: F,
    ) -> Result<T, TryReadError<F>> {
        if let Some(value) = self.0.value.try_lock() {
            let mut state = StateGuard::new(value, &self.0.holder);
            return state.timed_read(name, f).map_err(TryReadError::Rejected);
        }
        self.check_not_reentrant().map_err(TryReadError::Rejected)?;
        Err(TryReadError::Locked(f))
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
    holder: &'a Mutex<Option<ThreadId>>,
}

impl<'a, A> StateGuard<'a, A> {
    fn new(value: MutexGuard<'a, Value<A>>, holder: &'a Mutex<Option<ThreadId>>) -> Self {
        *holder.lock() = Some(current().id());
        Self { value, holder }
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
        Ok(timer.read(name, || f(app)))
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
        *self.holder.lock() = None;
    }
}
