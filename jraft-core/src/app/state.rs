//! The state of an `App`, shared between readers and the worker that applies commands (the FSM
//! worker).

use std::sync::Arc;

use jraft_spi::{RaftError, Status};

use super::App;
use crate::state_machine::ApplyContext;
use crate::sync::thread::{ThreadId, current};
use crate::sync::{Mutex, MutexGuard};

/// A shared reference to the state.
pub(super) struct State<A>(Arc<Shared<A>>);

struct Shared<A> {
    value: Mutex<Value<A>>,
    /// The thread that has locked `value`. Used to detect reentrant calls, which would deadlock.
    holder: Mutex<Option<ThreadId>>,
}

struct Value<A> {
    app: A,
    /// Set while the application modifies the state. Stays set after a panic, when the state may be
    /// partly updated.
    is_mutating: bool,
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
        let value = Mutex::new(Value { app, is_mutating: false });
        Self(Arc::new(Shared { value, holder: Mutex::new(None) }))
    }

    /// Locks the state. This blocks, so only the FSM worker may call it.
    pub(super) fn lock(&self) -> StateGuard<'_, A> {
        StateGuard::new(self.0.value.lock(), &self.0.holder)
    }

    /// Runs `f` on the state if the lock is free.
    pub(super) fn try_read<T, F: FnOnce(&A) -> T>(&self, f: F) -> Result<T, TryReadError<F>> {
        if let Some(value) = self.0.value.try_lock() {
            return StateGuard::new(value, &self.0.holder).read(f).map_err(TryReadError::Rejected);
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
        self.mutate(|app| {
            // Pass the group's replicated time to the application before it applies the command.
            app.on_time(context);
            app.apply(cmd)
        })
    }

    /// Runs application code that modifies the state. If it panics, later reads fail.
    pub(super) fn mutate<T>(&mut self, call: impl FnOnce(&mut A) -> T) -> T {
        self.value.is_mutating = true;
        let result = call(&mut self.value.app);
        self.value.is_mutating = false;
        result
    }

    /// Replaces the state and calls [`App::on_restored`].
    pub(super) fn restore(&mut self, app: A)
    where
        A: App,
    {
        let old = std::mem::replace(&mut self.value.app, app);
        self.mutate(|app| app.on_restored(old));
    }

    /// Runs `f` on the state. Fails with `ESTATEMACHINE` if `apply` has panicked.
    pub(super) fn read<T>(&self, f: impl FnOnce(&A) -> T) -> Result<T, Status> {
        if self.value.is_mutating {
            let message = "`apply` panicked: the state may contain a partly applied command";
            return Err(Status::new(RaftError::ESTATEMACHINE, message));
        }
        Ok(f(&self.value.app))
    }
}

impl<A> Drop for StateGuard<'_, A> {
    fn drop(&mut self) {
        *self.holder.lock() = None;
    }
}
