//! Concurrency tests, run with the `shuttle` scheduler, of timers that several threads start, stop
//! and fire.

use std::sync::Arc;
use std::time::Duration;

use shuttle::future::block_on;
use tokio::sync::oneshot;

use crate::sync::tests::support::{
    Call, ManualClock, SharedCounter, env, explore, run_concurrently,
};
use crate::sync::thread;
use crate::timer::{RepeatedTimer, Timer};

const PERIOD: Duration = Duration::from_millis(50);
/// Margin for deadlines that are rounded up to a tick.
const TICK_MARGIN: Duration = Duration::from_millis(2);

/// A repeated timer, and a count of the calls to its callback.
struct Fixture {
    clock: Arc<ManualClock>,
    /// The scheduler that runs jobs when they are due, including those of `timer`.
    driver: Timer,
    timer: RepeatedTimer,
    calls: SharedCounter,
}

impl Fixture {
    fn new() -> Self {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let calls = SharedCounter::default();
        let count = calls.clone();
        let on_trigger = Arc::new(move || count.add(1));
        let adjust_period = Box::new(|period| period);
        let timer = RepeatedTimer::new("test", driver.clone(), PERIOD, adjust_period, on_trigger);
        Self { clock, driver, timer, calls }
    }

    /// Returns a thread body, for `run_concurrently`, that runs `call` on the repeated timer.
    fn timer_call(&self, call: impl FnOnce(&RepeatedTimer) + Send + 'static) -> Call {
        let timer = self.timer.clone();
        Box::new(move || call(&timer))
    }

    /// Returns a thread body that advances the clock by `times` periods, one period at a time.
    fn advance_clock_call(&self, times: u32) -> Call {
        let clock = Arc::clone(&self.clock);
        Box::new(move || (0..times).for_each(|_| clock.advance(PERIOD + TICK_MARGIN)))
    }

    fn calls(&self) -> usize {
        self.calls.get()
    }

    /// Advances the clock and waits until all due jobs have run.
    fn advance_and_wait(&self, time: Duration) {
        let (sender, receiver) = oneshot::channel();
        let job = Box::new(move || sender.send(()).unwrap());
        self.driver.schedule(time, job).unwrap();
        self.clock.advance(time + TICK_MARGIN);
        block_on(receiver).unwrap();
    }
}

#[test]
fn at_most_one_callback_runs_after_stop() {
    explore(/* schedules */ 1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        let (calls, calls_at_stop) = (fixture.calls.clone(), SharedCounter::default());
        let recorded = calls_at_stop.clone();
        let stop = fixture.timer_call(move |timer| {
            timer.stop();
            recorded.add(calls.get());
        });
        run_concurrently([fixture.advance_clock_call(2), stop]);
        fixture.advance_and_wait(Duration::ZERO);
        let calls = fixture.calls();
        assert!(calls <= calls_at_stop.get() + 1);
        assert_eq!(fixture.driver.pending(), 0);
        fixture.advance_and_wait(10 * PERIOD);
        assert_eq!(fixture.calls(), calls);
    });
}

#[test]
fn concurrent_restarts_leave_one_pending_firing() {
    explore(1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        run_concurrently([
            fixture.advance_clock_call(2),
            fixture.timer_call(RepeatedTimer::restart),
            fixture.timer_call(|timer| {
                timer.stop();
                timer.restart();
            }),
        ]);
        fixture.advance_and_wait(Duration::ZERO);
        for _ in 0..2 {
            assert_eq!(fixture.driver.pending(), 1);
            let calls_before = fixture.calls();
            fixture.advance_and_wait(PERIOD + TICK_MARGIN);
            assert_eq!(fixture.calls(), calls_before + 1);
        }
    });
}

#[test]
fn destroyed_timer_never_fires_again() {
    explore(1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        run_concurrently([
            fixture.advance_clock_call(2),
            fixture.timer_call(RepeatedTimer::destroy),
            fixture.timer_call(RepeatedTimer::restart),
            fixture.timer_call(RepeatedTimer::destroy),
        ]);
        fixture.advance_and_wait(PERIOD + TICK_MARGIN);
        assert_eq!(fixture.driver.pending(), 0);
        let calls = fixture.calls();
        fixture.advance_and_wait(10 * PERIOD);
        assert_eq!(fixture.calls(), calls);
    });
}

#[test]
fn earlier_job_wakes_driver() {
    explore(1_000, || {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let job = |delay: Duration| -> Call {
            let (driver, clock) = (driver.clone(), Arc::clone(&clock));
            let (sender, receiver) = oneshot::channel();
            Box::new(move || {
                driver.schedule(delay, Box::new(move || sender.send(()).unwrap())).unwrap();
                clock.advance(delay + TICK_MARGIN);
                block_on(receiver).unwrap();
            })
        };
        let distant_job = driver.schedule(Duration::from_secs(3600), Box::new(|| {})).unwrap();
        run_concurrently([job(PERIOD), job(2 * PERIOD), job(Duration::ZERO)]);
        assert!(distant_job.cancel());
    });
}

#[test]
fn concurrent_stop_counts_pending_jobs() {
    explore(1_000, || {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let (runs, dropped_jobs) = (SharedCounter::default(), SharedCounter::default());
        let (accepted, runs_at_stop) = (SharedCounter::default(), SharedCounter::default());
        let job = |delay: Duration| -> Call {
            let (driver, clock) = (driver.clone(), Arc::clone(&clock));
            let (runs, accepted) = (runs.clone(), accepted.clone());
            Box::new(move || {
                let job = Box::new(move || runs.add(1));
                accepted.add(usize::from(driver.schedule(delay, job).is_some()));
                clock.advance(delay + TICK_MARGIN);
            })
        };
        let stop = {
            let (driver, dropped_jobs) = (driver.clone(), dropped_jobs.clone());
            let (runs_at_stop, runs) = (runs_at_stop.clone(), runs.clone());
            Box::new(move || {
                // `stop` returns the number of pending jobs that it discarded.
                dropped_jobs.add(driver.stop());
                runs_at_stop.add(runs.get());
            })
        };
        run_concurrently([job(PERIOD), job(Duration::ZERO), stop]);
        // A job that the driver had already dequeued may still be running.
        while runs.get() + dropped_jobs.get() < accepted.get() {
            thread::yield_now();
        }
        assert_eq!(runs.get() + dropped_jobs.get(), accepted.get());
        assert!(runs.get() <= runs_at_stop.get() + 1);
    });
}
