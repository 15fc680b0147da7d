//! Shuttle tests of timers that several threads start, stop and fire.

use std::sync::Arc;
use std::time::Duration;

use shuttle::future::block_on;
use tokio::sync::oneshot;

use crate::sync::tests::support::{Call, Count, ManualClock, at_once, env, explore};
use crate::sync::thread;
use crate::timer::{RepeatedTimer, Timer};

const PERIOD: Duration = Duration::from_millis(50);
/// Margin for deadlines that are rounded up to a tick.
const TICKS: Duration = Duration::from_millis(2);

/// A repeated timer that counts its calls.
struct Fixture {
    clock: Arc<ManualClock>,
    driver: Timer,
    timer: RepeatedTimer,
    calls: Count,
}

impl Fixture {
    fn new() -> Self {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let calls = Count::default();
        let count = calls.clone();
        let on_trigger = Arc::new(move || count.add(1));
        let adjust = Box::new(|period| period);
        let timer = RepeatedTimer::new("test", driver.clone(), PERIOD, adjust, on_trigger);
        Self { clock, driver, timer, calls }
    }

    fn of(&self, call: impl FnOnce(&RepeatedTimer) + Send + 'static) -> Call {
        let timer = self.timer.clone();
        Box::new(move || call(&timer))
    }

    fn pass(&self, times: u32) -> Call {
        let clock = Arc::clone(&self.clock);
        Box::new(move || (0..times).for_each(|_| clock.pass(PERIOD + TICKS)))
    }

    fn calls(&self) -> usize {
        self.calls.get()
    }

    /// Advances the clock and waits until all due jobs have run.
    fn settle(&self, time: Duration) {
        let (sender, ran) = oneshot::channel();
        let job = Box::new(move || sender.send(()).unwrap());
        self.driver.schedule(time, job).unwrap();
        self.clock.pass(time + TICKS);
        block_on(ran).unwrap();
    }
}

#[test]
fn at_most_one_callback_runs_after_stop() {
    explore(1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        let (calls, stopped) = (fixture.calls.clone(), Count::default());
        let recorded = stopped.clone();
        let stop = fixture.of(move |timer| {
            timer.stop();
            recorded.add(calls.get());
        });
        at_once([fixture.pass(2), stop]);
        fixture.settle(Duration::ZERO);
        let calls = fixture.calls();
        assert!(calls <= stopped.get() + 1);
        assert_eq!(fixture.driver.pending(), 0);
        fixture.settle(10 * PERIOD);
        assert_eq!(fixture.calls(), calls);
    });
}

#[test]
fn concurrent_restarts_leave_one_pending_firing() {
    explore(1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        at_once([
            fixture.pass(2),
            fixture.of(RepeatedTimer::restart),
            fixture.of(|timer| {
                timer.stop();
                timer.restart();
            }),
        ]);
        fixture.settle(Duration::ZERO);
        for _ in 0..2 {
            assert_eq!(fixture.driver.pending(), 1);
            let before = fixture.calls();
            fixture.settle(PERIOD + TICKS);
            assert_eq!(fixture.calls(), before + 1);
        }
    });
}

#[test]
fn a_destroyed_timer_never_fires_again() {
    explore(1_000, || {
        let fixture = Fixture::new();
        fixture.timer.restart();
        at_once([
            fixture.pass(2),
            fixture.of(RepeatedTimer::destroy),
            fixture.of(RepeatedTimer::restart),
            fixture.of(RepeatedTimer::destroy),
        ]);
        fixture.settle(PERIOD + TICKS);
        assert_eq!(fixture.driver.pending(), 0);
        let calls = fixture.calls();
        fixture.settle(10 * PERIOD);
        assert_eq!(fixture.calls(), calls);
    });
}

#[test]
fn earlier_job_wakes_the_driver() {
    explore(1_000, || {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let job = |after: Duration| -> Call {
            let (driver, clock) = (driver.clone(), Arc::clone(&clock));
            let (sender, ran) = oneshot::channel();
            Box::new(move || {
                driver.schedule(after, Box::new(move || sender.send(()).unwrap())).unwrap();
                clock.pass(after + TICKS);
                block_on(ran).unwrap();
            })
        };
        let far = driver.schedule(Duration::from_secs(3600), Box::new(|| {})).unwrap();
        at_once([job(PERIOD), job(2 * PERIOD), job(Duration::ZERO)]);
        assert!(far.cancel());
    });
}

#[test]
fn concurrent_stop_counts_pending_jobs() {
    explore(1_000, || {
        let (env, clock) = env();
        let driver = Timer::start(&env);
        let (runs, never) = (Count::default(), Count::default());
        let (accepted, ran) = (Count::default(), Count::default());
        let job = |after: Duration| -> Call {
            let (driver, clock) = (driver.clone(), Arc::clone(&clock));
            let (runs, accepted) = (runs.clone(), accepted.clone());
            Box::new(move || {
                let job = Box::new(move || runs.add(1));
                accepted.add(usize::from(driver.schedule(after, job).is_some()));
                clock.pass(after + TICKS);
            })
        };
        let stop = {
            let (driver, never) = (driver.clone(), never.clone());
            let (ran, runs) = (ran.clone(), runs.clone());
            Box::new(move || {
                never.add(driver.stop());
                ran.add(runs.get());
            })
        };
        at_once([job(PERIOD), job(Duration::ZERO), stop]);
        // A job that the driver had already dequeued may still be running.
        while runs.get() + never.get() < accepted.get() {
            thread::yield_now();
        }
        assert_eq!(runs.get() + never.get(), accepted.get());
        assert!(runs.get() <= ran.get() + 1);
    });
}
