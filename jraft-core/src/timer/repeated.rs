//! A periodic timer. Corresponds to SOFAJRaft's `RepeatedTimer`.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::driver::{Timeout, Timer, catch_callback_panic};
use crate::sync::Mutex;

/// Computes each delay of a [`RepeatedTimer`] from its period, like SOFAJRaft's `adjustTimeout`.
///
/// The function runs under the timer's lock, so it must not call that timer's methods.
pub type Adjust = Box<dyn FnMut(Duration) -> Duration + Send>;

/// A timer that calls `on_trigger` periodically while it is running.
///
/// Clones refer to the same timer and can be used from any thread, including from `on_trigger`.
/// Dropping the last clone stops the timer. Each delay starts when the previous call returns.
///
/// Every stop or restart begins a new *generation*. A timeout that was scheduled in an older
/// generation neither calls `on_trigger` nor schedules another timeout. A restart during
/// `on_trigger` therefore leaves exactly one timeout pending. In SOFAJRaft it leaves two, which
/// doubles the rate. The test `restart_in_callback_keeps_rate` checks this.
#[derive(Clone)]
#[must_use = "a timer without a handle never fires"]
pub struct RepeatedTimer {
    inner: Arc<Inner>,
}

impl RepeatedTimer {
    /// Creates a stopped timer. `name` identifies it in log messages.
    pub fn new(
        name: impl Into<String>,
        timer: Timer,
        period: Duration,
        adjust: Adjust,
        on_trigger: Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        let state = State { period, adjust, generation: 0, destroyed: false, pending: None };
        let inner = Inner { name: name.into(), timer, on_trigger, state: Mutex::new(state) };
        Self { inner: Arc::new(inner) }
    }

    /// Stops the timer. Does not wait for a call in progress.
    pub fn stop(&self) {
        self.inner.state.lock().disarm();
    }

    /// Starts the timer, or resets its delay if it is running. Does nothing after `destroy`.
    pub fn restart(&self) {
        self.restart_since(Duration::ZERO);
    }

    /// Restarts the timer as if it had been restarted `elapsed` ago: its first delay is shortened
    /// by that much.
    pub fn restart_since(&self, elapsed: Duration) {
        let mut state = self.inner.state.lock();
        if !state.destroyed {
            self.inner.arm(&mut state, elapsed);
        }
    }

    /// Replaces the period and the function that adjusts it. A running timer restarts, and a
    /// stopped one remains stopped. Corresponds to SOFAJRaft's `reset`.
    pub fn reset(&self, period: Duration, adjust: Adjust) {
        let mut state = self.inner.state.lock();
        state.period = period;
        state.adjust = adjust;
        if state.pending.is_some() {
            self.inner.arm(&mut state, Duration::ZERO);
        }
    }

    /// Returns whether a call of `on_trigger` is scheduled. During a call, none is.
    pub fn is_scheduled(&self) -> bool {
        self.inner.state.lock().pending.is_some()
    }

    /// Stops the timer permanently. The shared [`Timer`] keeps running.
    pub fn destroy(&self) {
        let mut state = self.inner.state.lock();
        state.destroyed = true;
        state.disarm();
    }
}

impl fmt::Debug for RepeatedTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.inner.state.lock();
        f.debug_struct("RepeatedTimer")
            .field("name", &self.inner.name)
            .field("period", &state.period)
            .field("destroyed", &state.destroyed)
            .finish_non_exhaustive()
    }
}

/// Returns a uniformly distributed delay in `[base, base + extra)`, or `base` if `extra` is zero.
///
/// `stream` supplies random numbers. Used in an [`Adjust`] to randomize election timeouts.
pub fn random_in(base: Duration, extra: Duration, mut stream: impl FnMut() -> u64) -> Duration {
    let extra = u64::try_from(extra.as_nanos()).unwrap_or(u64::MAX);
    // Scale `extra` by a random fraction of 2^64. The error is below one nanosecond.
    let jitter = (u128::from(stream()) * u128::from(extra)) >> u64::BITS;
    base.saturating_add(Duration::from_nanos(jitter as u64))
}

struct Inner {
    name: String,
    timer: Timer,
    on_trigger: Arc<dyn Fn() + Send + Sync>,
    /// Never held during `on_trigger`. Lock order: before the [`Timer`]'s lock.
    state: Mutex<State>,
}

struct State {
    period: Duration,
    adjust: Adjust,
    generation: u64,
    destroyed: bool,
    pending: Option<Timeout>,
}

impl State {
    fn disarm(&mut self) {
        self.generation += 1;
        if let Some(pending) = self.pending.take() {
            pending.cancel();
        }
    }
}

impl Inner {
    /// Begins a new generation and schedules its first timeout.
    fn arm(self: &Arc<Self>, state: &mut State, elapsed: Duration) {
        state.disarm();
        self.schedule(state, elapsed);
    }

    fn schedule(self: &Arc<Self>, state: &mut State, elapsed: Duration) {
        let State { period, adjust, generation, .. } = state;
        let period = *period;
        let generation = *generation;
        // Fall back to the period if `adjust` panics. Otherwise the timer would stop, and a node
        // whose election timer has stopped never campaigns again.
        let delay =
            catch_callback_panic(self.timer.log(), &self.name, || adjust(period)).unwrap_or(period);
        let timer: Weak<Self> = Arc::downgrade(self);
        let fire = move || {
            if let Some(timer) = timer.upgrade() {
                timer.fire(generation);
            }
        };
        state.pending = self.timer.schedule(delay.saturating_sub(elapsed), Box::new(fire));
    }

    fn fire(self: &Arc<Self>, generation: u64) {
        {
            let mut state = self.state.lock();
            if state.generation != generation {
                return;
            }
            state.pending = None;
        }
        catch_callback_panic(self.timer.log(), &self.name, || (self.on_trigger)());
        let mut state = self.state.lock();
        if state.generation == generation {
            self.schedule(&mut state, Duration::ZERO);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.state.get_mut().disarm();
    }
}
