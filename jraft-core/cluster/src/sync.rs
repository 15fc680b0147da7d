//! Waiting, in a way that the simulator controls.
//!
//! The test `cluster::tests::seed_determines_run` of `jraft-sim` checks that runs are repeatable.

use std::time::Duration;

use jraft_core::env::Env;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// A value for whose changes tasks can wait. Tokio's `watch` wakes them in a random order.
#[derive(Default)]
pub(crate) struct Watch<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T: Clone> Watch<T> {
    pub(crate) fn get(&self) -> T {
        self.value.lock().clone()
    }

    pub(crate) fn set(&self, value: T) {
        self.set_if(value, |_| true);
    }

    /// Replaces the value if `should_replace` accepts the current one.
    pub(crate) fn set_if(&self, value: T, should_replace: impl FnOnce(&T) -> bool) {
        let mut current = self.value.lock();
        if should_replace(&current) {
            *current = value;
            drop(current);
            self.changed.notify_waiters();
        }
    }

    pub(crate) async fn wait_for<R>(&self, check: impl Fn(T) -> Option<R>) -> R {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(self.get()) {
                return result;
            }
            changed.await;
        }
    }
}

/// Runs `task` until `cancel` resolves. Returns `None` in that case.
pub(crate) async fn until<T>(cancel: impl Future, task: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        _ = cancel => None,
        result = task => Some(result),
    }
}

pub(crate) async fn timeout<T>(
    env: &Env,
    limit: Duration,
    task: impl Future<Output = T>,
) -> Option<T> {
    until(env.sleep(limit), task).await
}

/// Ends a spawned task when it is dropped.
pub(crate) type TaskGuard = oneshot::Sender<()>;

/// Returns a guard, and a future that runs `task` for as long as the guard exists.
pub(crate) fn guarded(task: impl Future) -> (TaskGuard, impl Future<Output = ()>) {
    let (guard, dropped) = oneshot::channel();
    (guard, async { drop(until(dropped, task).await) })
}

/// Returns a random number that JSON can represent exactly.
pub(crate) fn random_id(env: &Env, purpose: &str) -> u64 {
    let mut next_random = env.rng.stream(&format!("{purpose} at {}", env.clock.now().as_nanos()));
    next_random() >> (u64::BITS - f64::MANTISSA_DIGITS)
}
