//! An event loop's timer: one task that sleeps until the next deadline of a [`Wheel`].
//!
//! Corresponds to SOFAJRaft's `HashedWheelTimer` and its worker thread.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Clock, Env, MonoTime};
use jraft_spi::metrics::HistogramSnapshot;

use super::lag::{LagTracker, LateWakeup};
use super::wheel::{Key, Wheel};
use crate::sync::{Mutex, Notify, panic_text};

/// A callback that runs once on the event loop. It must not block, and should only post an event.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs after a delay: never early and, on an idle event loop, at most one tick late.
///
/// Clones refer to the same timer. It stops when the last clone is dropped.
#[derive(Clone)]
pub struct Timer {
    owner: Arc<Owner>,
}

impl Timer {
    /// Creates a timer and spawns its driver on the event loop of `env`.
    pub fn start(env: &Env) -> Self {
        let shared = Arc::new(Shared {
            clock: env.clock.clone(),
            log: env.log.clone(),
            wake: Notify::new(),
            state: Mutex::new(State {
                wheel: Wheel::new(
                    env.clock.now(),
                    Wheel::<Job>::DEFAULT_TICK,
                    Wheel::<Job>::DEFAULT_SLOTS,
                ),
                due: Vec::new(),
                sleeping_until: None,
                lag_tracker: LagTracker::new(&*env.clock),
                stopped: false,
            }),
        });
        env.spawn_on_loop("timer", drive(shared.clone()));
        Self { owner: Arc::new(Owner(shared)) }
    }

    /// Schedules `job` to run on the event loop once `delay` has elapsed.
    ///
    /// Can be called from any thread. Returns `None` if the timer was stopped.
    pub fn schedule(&self, delay: Duration, job: Job) -> Option<Timeout> {
        let shared = &self.owner.0;
        let deadline = shared.clock.now() + delay;
        let mut state = shared.state.lock();
        if state.stopped {
            return None;
        }
        let fires_at = state.wheel.fires_at(deadline);
        // Wake the driver if this job is due before the driver's wake-up time. Clearing that time
        // prevents redundant wake-ups until the driver has computed a new one.
        let is_earlier = state.sleeping_until.is_some_and(|until| fires_at < until);
        if is_earlier {
            state.sleeping_until = None;
        }
        let key = state.wheel.insert(deadline, job);
        drop(state);

        if is_earlier {
            shared.wake.notify_one();
        }
        Some(Timeout { shared: shared.clone(), key })
    }

    /// Returns the event loop lag: how late the driver woke up, for example because the loop was
    /// busy or the process was paused.
    pub fn lag(&self) -> HistogramSnapshot {
        self.owner.0.state.lock().lag_tracker.histogram()
    }

    /// Returns the most recent wake-ups that were late by at least `LAG_THRESHOLD` (see `lag.rs`).
    pub(crate) fn late_wakeups(&self) -> Vec<LateWakeup> {
        self.owner.0.state.lock().lag_tracker.late_wakeups()
    }

    /// Returns by how much the jobs of the last seconds were late on average (see `lag.rs`).
    pub(crate) fn recent_lag(&self, now: MonoTime) -> Duration {
        self.owner.0.state.lock().lag_tracker.recent_lag(now)
    }

    /// Returns the number of pending jobs.
    pub fn pending(&self) -> usize {
        self.owner.0.state.lock().pending()
    }

    /// Stops the timer, drops the pending jobs and returns their number.
    ///
    /// No job starts afterwards, with one exception: if this method is called from another thread,
    /// a job that the driver has already dequeued still runs. Unlike in SOFAJRaft, a job may stop
    /// the timer, since there is no worker thread to join.
    pub fn stop(&self) -> usize {
        self.owner.0.stop()
    }

    pub(super) fn log(&self) -> &slog::Logger {
        &self.owner.0.log
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").field("pending", &self.pending()).finish_non_exhaustive()
    }
}

/// A handle to a scheduled job. Dropping it does not cancel the job.
#[derive(Clone)]
pub struct Timeout {
    shared: Arc<Shared>,
    key: Key,
}

impl Timeout {
    /// Cancels the job. Returns `false` if it has already expired or been cancelled.
    pub fn cancel(&self) -> bool {
        // Release the lock before dropping the job, whose destructor can run arbitrary code.
        let job = self.shared.state.lock().wheel.cancel(self.key);
        job.is_some()
    }
}

impl fmt::Debug for Timeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Timeout").field(&self.key).finish()
    }
}

/// Runs a callback. If it panics, logs the panic and returns `None`.
pub(super) fn catch_callback_panic<R>(
    log: &slog::Logger,
    name: &str,
    callback: impl FnOnce() -> R,
) -> Option<R> {
    match catch_unwind(AssertUnwindSafe(callback)) {
        Ok(result) => Some(result),
        Err(panic) => {
            let text = panic_text(&*panic);
            slog::error!(log, "timer callback panicked"; "name" => name, "panic" => text);
            None
        }
    }
}

/// Stops the timer when dropped. Only the `Timer` clones hold a reference to it, not the driver
/// task. Dropping the last clone therefore stops the timer.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Shared {
    clock: Arc<dyn Clock>,
    log: slog::Logger,
    wake: Notify,
    /// This lock is never held while a job runs or is dropped.
    state: Mutex<State>,
}

struct State {
    wheel: Wheel<Job>,
    /// Expired jobs that have not run yet, in reverse order.
    due: Vec<Job>,
    /// The time at which the driver will wake up. `None` once a new job has woken the driver early.
    sleeping_until: Option<MonoTime>,
    lag_tracker: LagTracker,
    stopped: bool,
}

impl State {
    fn pending(&self) -> usize {
        self.wheel.len() + self.due.len()
    }
}

impl Shared {
    fn stop(&self) -> usize {
        let mut state = self.state.lock();
        state.stopped = true;
        let scheduled_jobs = state.wheel.drain();
        let due = std::mem::take(&mut state.due);
        drop(state);

        self.wake.notify_one();
        scheduled_jobs.len() + due.len()
    }

    fn next_step(&self) -> Step {
        let mut state = self.state.lock();
        let state = &mut *state;
        if state.stopped {
            return Step::Stop;
        }
        if state.due.is_empty() {
            let now = self.clock.now();
            state.lag_tracker.record_wakeup(now, &*self.clock);
            state.wheel.advance(now, &mut state.due);
            state.due.reverse();
        }
        if let Some(job) = state.due.pop() {
            return Step::Run(job);
        }
        let deadline = state.wheel.next_deadline();
        state.lag_tracker.set_deadline(deadline);
        state.sleeping_until = Some(deadline.unwrap_or(MonoTime::from_nanos(u64::MAX)));
        Step::Sleep(deadline)
    }
}

enum Step {
    Run(Job),
    Sleep(Option<MonoTime>),
    Stop,
}

async fn drive(shared: Arc<Shared>) {
    let mut consecutive_jobs = 0;
    loop {
        match shared.next_step() {
            Step::Stop => return,
            Step::Run(job) => {
                catch_callback_panic(&shared.log, "job", job);
                consecutive_jobs += 1;
                if consecutive_jobs == JOBS_PER_YIELD {
                    consecutive_jobs = 0;
                    tokio::task::yield_now().await;
                }
            }
            Step::Sleep(deadline) => {
                consecutive_jobs = 0;
                sleep(&shared, deadline).await;
            }
        }
    }
}

async fn sleep(shared: &Shared, deadline: Option<MonoTime>) {
    let Some(deadline) = deadline else {
        shared.wake.notified().await;
        return;
    };
    tokio::select! {
        biased;
        () = shared.wake.notified() => {}
        () = shared.clock.sleep_until(deadline) => {}
    }
}

/// Number of consecutive jobs after which the driver yields to other tasks.
const JOBS_PER_YIELD: usize = 1024;
