//! Tests of `RepeatedTimer`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use jraft_spi::env::{Rng, SeededRng};

use super::support::TestEnv;
use crate::sync::Mutex;
use crate::timer::{Adjust, RepeatedTimer, Timer, random_in};

/// A timer with a 50 ms period, and the number of calls of its callback.
struct Fixture {
    test_env: TestEnv,
    timer: RepeatedTimer,
    calls: Arc<AtomicUsize>,
}

type Hook = Box<dyn Fn(&RepeatedTimer) + Send + Sync>;

impl Fixture {
    fn new() -> Self {
        Self::with_adjust(Box::new(|period| period), Box::new(|_| {}))
    }

    /// Creates a fixture whose callback counts the call and then runs `hook`.
    fn with_hook(hook: impl Fn(&RepeatedTimer) + Send + Sync + 'static) -> Self {
        Self::with_adjust(Box::new(|period| period), Box::new(hook))
    }

    /// Creates a fixture in which `adjust` computes each delay from the timer's period.
    fn with_adjust(adjust: Adjust, hook: Hook) -> Self {
        let test_env = TestEnv::new();
        let timer = test_env.timer();
        Self::with_driver(test_env, timer, adjust, hook)
    }

    /// Creates a fixture on the given *driver*: the `Timer` on which the `RepeatedTimer` schedules
    /// its firings.
    fn with_driver(test_env: TestEnv, timer: Timer, adjust: Adjust, hook: Hook) -> Self {
        let calls = Arc::new(AtomicUsize::new(0));
        let timer_slot: Arc<Mutex<Option<RepeatedTimer>>> = Arc::default();
        let (count, hook_timer_slot) = (calls.clone(), timer_slot.clone());
        let on_trigger = move || {
            count.fetch_add(1, Ordering::SeqCst);
            let timer = hook_timer_slot
                .lock()
                .clone()
                .expect("the slot must be set before the timer starts");
            hook(&timer);
        };
        let period = Duration::from_millis(50);
        let timer = RepeatedTimer::new("test", timer, period, adjust, Arc::new(on_trigger));
        *timer_slot.lock() = Some(timer.clone());
        Self { test_env, timer, calls }
    }

    /// Advances the clock by `ms` milliseconds and returns the number of calls in that time.
    fn calls_in(&self, ms: u64) -> usize {
        let calls_before = self.calls.load(Ordering::SeqCst);
        self.test_env.advance_ms(ms);
        self.calls.load(Ordering::SeqCst) - calls_before
    }
}

// SOFAJRaft: RepeatedTimerTest.testStartTrigger
#[test]
fn fires_periodically_once_started() {
    let fixture = Fixture::new();
    assert_eq!(fixture.calls_in(1_000), 0, "a new timer must not fire");
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(49), 0);
    assert_eq!(fixture.calls_in(951), 20);
}

// SOFAJRaft: RepeatedTimerTest.testStopStart
#[test]
fn resumes_after_stop_and_restart() {
    let fixture = Fixture::new();
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 20);
    fixture.timer.stop();
    fixture.timer.stop();
    assert_eq!(fixture.calls_in(1_000), 0);
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 20);
}

#[test]
fn restart_since_shortens_first_delay() {
    let fixture = Fixture::new();
    // The argument is the time that has already elapsed, so 20 ms of the first delay remain.
    fixture.timer.restart_since(Duration::from_millis(30));
    assert_eq!(fixture.calls_in(25), 1);
    assert_eq!(fixture.calls_in(40), 0, "only the first delay must be shortened");
    fixture.timer.restart_since(Duration::from_secs(9));
    assert_eq!(fixture.calls_in(5), 1);
}

// SOFAJRaft: RepeatedTimerTest.testDestroy
#[test]
fn destroyed_timer_ignores_restart() {
    let fixture = Fixture::new();
    fixture.timer.restart();
    fixture.timer.destroy();
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 0);
}

#[test]
fn destroy_in_callback_is_final() {
    let fixture = Fixture::with_hook(|timer| {
        timer.destroy();
        timer.restart();
    });
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 1);
}

// SOFAJRaft: RepeatedTimerTest.testAdjustTimeout
#[test]
fn adjust_callback_determines_each_delay() {
    let periods = Arc::new(Mutex::new(Vec::new()));
    let recorded = periods.clone();
    let adjust = move |period| {
        recorded.lock().push(period);
        Duration::from_millis(100)
    };
    let fixture = Fixture::with_adjust(Box::new(adjust), Box::new(|_| {}));
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 10);
    assert_eq!(
        *periods.lock(),
        [Duration::from_millis(50); 11],
        "`adjust` must run before every delay"
    );
}

// SOFAJRaft: RepeatedTimerTest.testReset
#[test]
fn restart_resets_delay() {
    let fixture = Fixture::new();
    let step = |_| {
        fixture.timer.restart();
        fixture.calls_in(80)
    };
    assert_eq!((0..10).map(step).sum::<usize>(), 10, "each restart must begin a full delay");
}

/// Ways to restart a timer. If one of them runs during the callback, SOFAJRaft's timer schedules
/// its next firing twice.
const RESTART_SEQUENCES: [fn(&RepeatedTimer); 3] = [
    |timer| timer.restart(),
    |timer| {
        timer.stop();
        timer.restart();
    },
    |timer| {
        timer.restart();
        timer.stop();
        timer.restart();
    },
];

/// Calls `check(restart_sequence, interval)` for each restart sequence, with the intervals 1 and 7.
/// `check` must run the sequence in every `interval`-th callback. The longer interval is needed
/// because a restart in every callback would cancel a duplicate firing before the test could see
/// it.
fn check_restart_sequences(check: impl Fn(fn(&RepeatedTimer), usize)) {
    for restart_sequence in RESTART_SEQUENCES {
        check(restart_sequence, 1);
        check(restart_sequence, 7);
    }
}

#[test]
fn restart_in_callback_keeps_rate() {
    check_restart_sequences(|restart_sequence, interval| {
        let calls = AtomicUsize::new(0);
        let fixture = Fixture::with_hook(move |timer| {
            if (calls.fetch_add(1, Ordering::SeqCst) + 1).is_multiple_of(interval) {
                restart_sequence(timer);
            }
        });
        fixture.timer.restart();
        assert_eq!(fixture.calls_in(1_000), 20);
    });
}

#[test]
fn concurrent_restart_during_callback_keeps_rate() {
    check_restart_sequences(|restart_sequence, interval| {
        // The callback sends `true` to the spawned thread, and blocks until that thread releases
        // it. At the end, the test sends `false` to stop the thread.
        let (call_sender, call_receiver) = mpsc::channel();
        let (release_sender, release_receiver) = mpsc::channel();
        let (end_sender, release_receiver) = (call_sender.clone(), Mutex::new(release_receiver));
        let fixture = Fixture::with_hook(move |_| {
            call_sender.send(true).unwrap();
            release_receiver.lock().recv().unwrap();
        });
        fixture.timer.restart();
        let timer = fixture.timer.clone();
        let calls = std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut calls = 0_usize;
                while call_receiver.recv().unwrap() {
                    calls += 1;
                    if calls.is_multiple_of(interval) {
                        restart_sequence(&timer);
                    }
                    release_sender.send(()).unwrap();
                }
            });
            let calls = fixture.calls_in(1_000);
            end_sender.send(false).unwrap();
            calls
        });
        assert_eq!(calls, 20);
    });
}

#[test]
fn callback_panic_does_not_stop_timer() {
    let fixture = Fixture::with_hook(|_| panic!("injected panic"));
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(500), 10);
    assert_eq!(fixture.test_env.log_line_count(), 10, "each panic must be logged");
}

#[test]
fn adjust_panic_falls_back_to_period() {
    let fixture = Fixture::with_adjust(Box::new(|_| panic!("injected panic")), Box::new(|_| {}));
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(500), 10);
}

#[test]
fn stopped_timer_does_not_fire_late() {
    // Both timers expire in the same tick, and the first one's callback stops the second.
    let test_env = TestEnv::new();
    let driver = test_env.timer();
    let second_slot: Arc<Mutex<Option<RepeatedTimer>>> = Arc::default();
    let stop = second_slot.clone();
    let stop = move |_: &RepeatedTimer| stop.lock().as_ref().unwrap().stop();
    let first =
        Fixture::with_driver(test_env, driver.clone(), Box::new(|period| period), Box::new(stop));
    let second =
        Fixture::with_driver(TestEnv::new(), driver, Box::new(|period| period), Box::new(|_| {}));
    *second_slot.lock() = Some(second.timer.clone());
    first.timer.restart();
    second.timer.restart();
    assert_eq!(first.calls_in(1_000), 20);
    assert_eq!(second.calls.load(Ordering::SeqCst), 0);
}

#[test]
fn stop_in_callback_prevents_next_firing() {
    let fixture = Fixture::with_hook(RepeatedTimer::stop);
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 1);
    fixture.timer.restart();
    assert_eq!(fixture.calls_in(1_000), 1);
}

#[test]
fn dropping_last_handle_cancels_firing() {
    let test_env = TestEnv::new();
    let driver = test_env.timer();
    let calls = Arc::new(AtomicUsize::new(0));
    let count = calls.clone();
    let on_trigger = move || {
        count.fetch_add(1, Ordering::SeqCst);
    };
    let period = Duration::from_millis(50);
    let timer =
        RepeatedTimer::new("t", driver.clone(), period, Box::new(|p| p), Arc::new(on_trigger));
    timer.restart();
    assert_eq!(driver.pending(), 1);
    drop(timer);
    assert_eq!(driver.pending(), 0);
    test_env.advance_ms(1_000);
    assert_eq!(calls.load(Ordering::SeqCst), 0);
}

#[test]
fn random_delays_are_uniform() {
    // The delays use the default election timeout settings: one second, plus a random extra of up
    // to one second.
    const ROUNDS: usize = 10_000;
    let test_env = TestEnv::new();
    let (timer, clock) = (test_env.timer(), test_env.env.clock.clone());
    let mut stream = SeededRng::new(20).stream("election");
    let rounds = Arc::new(Mutex::new(Vec::new()));
    let recorded = rounds.clone();
    let second = Duration::from_secs(1);
    let adjust = move |_| {
        let delay = random_in(second, second, &mut stream);
        recorded.lock().push((clock.now(), delay));
        delay
    };
    let fixture = Fixture::with_driver(test_env, timer, Box::new(adjust), Box::new(|_| {}));
    fixture.timer.restart();
    while fixture.calls_in(1_000_000) > 0 && fixture.calls.load(Ordering::SeqCst) < ROUNDS {}
    let rounds = rounds.lock();
    for round in rounds.windows(2) {
        let (delay, elapsed) = (round[0].1, round[1].0.since(round[0].0));
        assert!(
            elapsed >= delay && elapsed <= delay + Duration::from_millis(1),
            "{delay:?}: {elapsed:?}"
        );
    }
    let delays: Vec<Duration> = rounds[..ROUNDS].iter().map(|round| round.1).collect();
    let mut buckets = [0_u32; 20];
    for delay in &delays {
        assert!((1_000..2_000).contains(&delay.as_millis()), "{delay:?}");
        buckets[(delay.as_millis() - 1_000) as usize / 50] += 1;
    }
    // A chi-square test with 19 degrees of freedom, whose critical value for p = 0.001 is 43.8. The
    // seed is fixed, so the test cannot fail at random.
    let expected = (ROUNDS / buckets.len()) as f64;
    let chi: f64 = buckets.iter().map(|&n| (f64::from(n) - expected).powi(2) / expected).sum();
    assert!(chi < 43.8, "{chi}: {buckets:?}");
}

#[test]
fn random_in_stays_in_its_bounds() {
    let (base, extra) = (Duration::from_millis(1_000), Duration::from_millis(1_000));
    assert_eq!(random_in(base, extra, || 0), base);
    assert_eq!(random_in(base, extra, || u64::MAX), base + extra - Duration::from_nanos(1));
    assert_eq!(random_in(base, extra, || 1 << 63), base + extra / 2);
    assert_eq!(random_in(base, Duration::ZERO, || u64::MAX), base);
    assert_eq!(random_in(Duration::MAX, Duration::MAX, || u64::MAX), Duration::MAX);
}
