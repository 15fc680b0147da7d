//! One read of a database, which its caller and a worker share.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::Status;

use super::{Interrupt, Session};
use crate::command::watch::ReadKind;
use crate::node::CallName;
use crate::sync::Mutex;

/// Why a read has no value.
pub(super) enum Failure {
    NotStarted(Status),
    /// The store has found that the value must not be used.
    Invalidated(Status),
    Panicked(Box<dyn Any + Send>),
}

/// Runs the application's closure, and passes its result or the failure to the caller. Returns
/// whether that is a value.
type Body<V> = Box<dyn FnOnce(Result<&Session<'_, V>, Failure>) -> bool + Send>;

/// Closures are run and dropped outside the lock.
pub(super) struct Read<V>(Mutex<Stage<V>>);

enum Stage<V> {
    Queued(Body<V>),
    Running(Interrupt),
    Ended,
}

impl<V> Read<V> {
    pub(super) fn new(
        body: impl FnOnce(Result<&Session<'_, V>, Failure>) -> bool + Send + 'static,
    ) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Stage::Queued(Box::new(body)))))
    }

    /// Runs the read, unless its caller has left. Returns whether the view may serve another.
    pub(super) fn run(&self, session: &Session<'_, V>) -> bool {
        let Session { view, source, .. } = *session;
        let interrupt = match catch_unwind(AssertUnwindSafe(|| (source.start_read)(view))) {
            Ok(interrupt) => interrupt,
            Err(panic) => {
                self.fail(Failure::Panicked(panic));
                return false;
            }
        };

        let run = || {
            let has_succeeded = self.start(interrupt).map(|body| body(Ok(session)));
            // Otherwise the caller has taken the interrupt, and may call it at any time.
            let has_interrupt = matches!(self.end(), Stage::Running(_));
            has_succeeded.is_none_or(|has_succeeded| has_succeeded && has_interrupt)
                && (source.is_reusable)(view)
        };
        // A value whose caller has left is dropped here. The panic hook has reported a panic.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or(false)
    }

    /// Passes `failure` to the caller, unless that has left.
    pub(super) fn fail(&self, failure: Failure) {
        if let Stage::Queued(body) = self.end() {
            drop(catch_unwind(AssertUnwindSafe(|| body(Err(failure)))));
        }
    }

    fn start(&self, interrupt: Interrupt) -> Option<Body<V>> {
        let mut stage = self.0.lock();
        let Stage::Queued(body) = std::mem::replace(&mut *stage, Stage::Ended) else { return None };
        *stage = Stage::Running(interrupt);
        Some(body)
    }

    fn end(&self) -> Stage<V> {
        std::mem::replace(&mut *self.0.lock(), Stage::Ended)
    }
}

/// Held by the future of a read. Dropping it drops the closure, or interrupts it if it is running.
pub(super) struct CancelOnDrop<V>(Option<Arc<Read<V>>>);

impl<V> CancelOnDrop<V> {
    pub(super) fn new(read: &Arc<Read<V>>) -> Self {
        Self(Some(Arc::clone(read)))
    }

    /// Called once the result has arrived, which may be before the worker has ended the read.
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl<V> Drop for CancelOnDrop<V> {
    fn drop(&mut self) {
        if let Some(Stage::Running(interrupt)) = self.0.as_deref().map(Read::end) {
            interrupt();
        }
    }
}

impl<V> Session<'_, V> {
    pub(super) fn run<T>(
        &self,
        kind: ReadKind,
        name: CallName,
        f: impl FnOnce(&V) -> T,
    ) -> Result<T, Failure> {
        let Self { view, source, calls } = *self;
        let run = || {
            let value =
                calls.time_concurrent_read(name, || f(view), || (source.slowest_query)(view));
            // A batch checks the view after each watch, so that a bad page fails only that one.
            match kind {
                ReadKind::WatchBatch => Ok(value),
                ReadKind::Caller => (source.end_read)(view).map(|()| value),
            }
        };
        catch_unwind(AssertUnwindSafe(run))
            .map_err(Failure::Panicked)?
            .map_err(Failure::Invalidated)
    }
}
