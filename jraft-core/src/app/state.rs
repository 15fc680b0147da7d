//! `State`: the value of an `App`, which its lane changes and callers read.

use std::sync::Arc;

use jraft_spi::{RaftError, Status};

use super::App;
use crate::fsm::ApplyContext;
use crate::sync::thread::{ThreadId, current};
use crate::sync::{Mutex, MutexGuard};

/// Clones are the same value.
pub(super) struct State<A>(Arc<Shared<A>>);

struct Shared<A> {
    value: Mutex<Value<A>>,
    /// Who has the lock of `value`: that thread must never wait for it.
    holder: Mutex<Option<ThreadId>>,
}

struct Value<A> {
    app: A,
    /// A command is being applied. If this stays, `apply` has panicked, and the value may be half changed.
    in_apply: bool,
}

/// Why a closure was not run.
pub(super) enum TryReadError<F> {
    /// The lane or another reader has the value. The closure comes back.
    Locked(F),
    Rejected(Status),
}

impl<A> Clone for State<A> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<A: App> State<A> {
    pub(super) fn new(app: A) -> Self {
        let value = Mutex::new(Value { app, in_apply: false });
        Self(Arc::new(Shared { value, holder: Mutex::new(None) }))
    }

    /// Waits for the value: for the lane only.
    pub(super) fn lock(&self) -> StateGuard<'_, A> {
        StateGuard::new(self.0.value.lock(), &self.0.holder)
    }

    /// Reads the value if that needs no waiting.
    pub(super) fn try_read<T, F: FnOnce(&A) -> T>(&self, f: F) -> Result<T, TryReadError<F>> {
        if let Some(value) = self.0.value.try_lock() {
            return StateGuard::new(value, &self.0.holder).read(f).map_err(TryReadError::Rejected);
        }
        self.check_caller().map_err(TryReadError::Rejected)?;
        Err(TryReadError::Locked(f))
    }

    /// # Errors
    /// The caller has the value itself, and would wait for ever.
    pub(super) fn check_caller(&self) -> Result<(), Status> {
        if *self.0.holder.lock() != Some(current().id()) {
            return Ok(());
        }
        let text =
            "not possible from within `apply`, nor from within a read: it would wait for itself";
        Err(Status::new(RaftError::EINVAL, text))
    }
}

/// The value, locked.
pub(super) struct StateGuard<'a, A> {
    value: MutexGuard<'a, Value<A>>,
    holder: &'a Mutex<Option<ThreadId>>,
}

impl<'a, A: App> StateGuard<'a, A> {
    fn new(value: MutexGuard<'a, Value<A>>, holder: &'a Mutex<Option<ThreadId>>) -> Self {
        *holder.lock() = Some(current().id());
        Self { value, holder }
    }

    pub(super) fn apply(&mut self, now: &ApplyContext, cmd: A::Cmd) -> A::Out {
        self.mutate(|app| {
            app.on_time(now);
            app.apply(cmd)
        })
    }

    /// Calls the application, which may panic.
    pub(super) fn mutate<T>(&mut self, call: impl FnOnce(&mut A) -> T) -> T {
        self.value.in_apply = true;
        let result = call(&mut self.value.app);
        self.value.in_apply = false;
        result
    }

    /// Puts another value in its place.
    pub(super) fn restore(&mut self, app: A) {
        let old = std::mem::replace(&mut self.value.app, app);
        self.mutate(|app| app.on_restored(old));
    }

    /// # Errors
    /// `apply` has panicked.
    pub(super) fn read<T>(&self, f: impl FnOnce(&A) -> T) -> Result<T, Status> {
        if self.value.in_apply {
            let text = "`apply` has panicked: the state may hold a part of a command";
            return Err(Status::new(RaftError::ESTATEMACHINE, text));
        }
        Ok(f(&self.value.app))
    }
}

impl<A> Drop for StateGuard<'_, A> {
    fn drop(&mut self) {
        *self.holder.lock() = None;
    }
}
