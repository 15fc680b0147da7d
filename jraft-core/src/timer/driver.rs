//! The timer of a loop: one task that sleeps until the next deadline of a [`Wheel`] (`HashedWheelTimer` and its worker).

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Clock, Env, MonoTime};
use jraft_spi::metrics::HistogramSnapshot;

use super::late::{LateRun, LateRuns};
use super::wheel::{Key, Wheel};
use crate::sync::{Mutex, Notify, panic_text};

/// What a timer runs once, on its loop. It must only post an event: the loop waits for it.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs after a delay, never early and at most one tick late on an idle loop.
///
/// A handle; clones mean the same timer. When the last one is gone the timer stops.
#[derive(Clone)]
pub struct Timer {
    owner: Arc<Owner>,
}

impl Timer {
    /// Starts the driver on the loop of `env`.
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
                asleep: None,
                late: LateRuns::new(&*env.clock),
                stopped: false,
            }),
        });
        env.spawn_on_loop("timer", drive(shared.clone()));
        Self { owner: Arc::new(Owner(shared)) }
    }

    /// Runs `job` on the loop once `after` has passed. From any thread. `None` if the timer was stopped.
    pub fn schedule(&self, after: Duration, job: Job) -> Option<Timeout> {
        let shared = &self.owner.0;
        let deadline = shared.clock.now() + after;
        let (key, earlier) = {
            let mut state = shared.state.lock();
            if state.stopped {
                return None;
            }
            let fires_at = state.wheel.fires_at(deadline);
            // One wake-up is enough, until the driver has planned its sleep anew.
            let earlier = state.asleep.take_if(|until| fires_at < *until).is_some();
            (state.wheel.insert(deadline, job), earlier)
        };
        if earlier {
            shared.wake.notify_one();
        }
        Some(Timeout { shared: shared.clone(), key })
    }

    /// How late the loop was when it should have woken: busy, without CPU, or stopped.
    pub fn late(&self) -> HistogramSnapshot {
        self.owner.0.state.lock().late.all()
    }

    /// When jobs ran much too late; the last ones.
    pub(crate) fn late_runs(&self) -> Vec<LateRun> {
        self.owner.0.state.lock().late.runs()
    }

    /// How many jobs wait.
    pub fn pending(&self) -> usize {
        self.owner.0.state.lock().pending()
    }

    /// Ends the timer and drops what still waits. Returns how many jobs never ran; none starts after this, but one that the
    /// loop has in hand already when another thread calls.
    ///
    /// Unlike Java's it may be called by a job, since no thread has to be waited for.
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

/// A scheduled job. Dropping this lets the job go on.
#[derive(Clone)]
pub struct Timeout {
    shared: Arc<Shared>,
    key: Key,
}

impl Timeout {
    /// Takes the job back: true if it will therefore never run, false if it has expired or was taken back before.
    pub fn cancel(&self) -> bool {
        // The lock is gone when the job is dropped, with whatever that drops.
        let job = self.shared.state.lock().wheel.cancel(self.key);
        job.is_some()
    }
}

impl fmt::Debug for Timeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Timeout").field(&self.key).finish()
    }
}

/// Runs code of others: a panic is logged, and goes no further.
pub(super) fn guarded<R>(log: &slog::Logger, what: &str, code: impl FnOnce() -> R) -> Option<R> {
    catch_unwind(AssertUnwindSafe(code))
        .inspect_err(|panic| {
            slog::error!(log, "panic in a timer"; "what" => what, "panic" => panic_text(&**panic));
        })
        .ok()
}

/// What all handles of a timer share, and its driver does not.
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
    /// Never held while a job runs or is dropped.
    state: Mutex<State>,
}

struct State {
    wheel: Wheel<Job>,
    /// Expired, but not yet run; the next one is the last.
    due: Vec<Job>,
    /// Until when the driver sleeps, unless somebody has woken it.
    asleep: Option<MonoTime>,
    late: LateRuns,
    stopped: bool,
}

impl State {
    fn pending(&self) -> usize {
        self.wheel.len() + self.due.len()
    }
}

impl Shared {
    fn stop(&self) -> usize {
        let (waiting, due) = {
            let mut state = self.state.lock();
            state.stopped = true;
            (state.wheel.drain(), std::mem::take(&mut state.due))
        };
        self.wake.notify_one();
        waiting.len() + due.len()
    }

    fn next(&self) -> Step {
        let mut state = self.state.lock();
        let state = &mut *state;
        if state.stopped {
            return Step::End;
        }
        if state.due.is_empty() {
            let now = self.clock.now();
            state.late.look(now, &*self.clock);
            state.wheel.advance(now, &mut state.due);
            state.due.reverse();
        }
        if let Some(job) = state.due.pop() {
            return Step::Run(job);
        }
        let until = state.wheel.next_deadline();
        state.late.expect(until);
        state.asleep = Some(until.unwrap_or(MonoTime::from_nanos(u64::MAX)));
        Step::Sleep(until)
    }
}

enum Step {
    Run(Job),
    Sleep(Option<MonoTime>),
    End,
}

async fn drive(shared: Arc<Shared>) {
    let mut in_a_row = 0;
    loop {
        match shared.next() {
            Step::End => return,
            Step::Run(job) => {
                guarded(&shared.log, "job", job);
                in_a_row += 1;
                if in_a_row == JOBS_PER_TURN {
                    in_a_row = 0;
                    tokio::task::yield_now().await;
                }
            }
            Step::Sleep(until) => {
                in_a_row = 0;
                sleep(&shared, until).await;
            }
        }
    }
}

async fn sleep(shared: &Shared, until: Option<MonoTime>) {
    let Some(until) = until else { return shared.wake.notified().await };
    tokio::select! {
        biased;
        () = shared.wake.notified() => {}
        () = shared.clock.sleep_until(until) => {}
    }
}

/// How many jobs run before the other tasks of the loop get their turn.
const JOBS_PER_TURN: usize = 1024;
