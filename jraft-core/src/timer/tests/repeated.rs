//! T-TIM 1 to 9: the repeated timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use jraft_spi::env::{Rng, SeededRng};

use super::support::World;
use crate::sync::Mutex;
use crate::timer::{Adjust, RepeatedTimer, Timer, random_in};

/// A repeated timer of 50 ms that counts its calls.
struct Bench {
    world: World,
    timer: RepeatedTimer,
    calls: Arc<AtomicUsize>,
}

type Hook = Box<dyn Fn(&RepeatedTimer) + Send + Sync>;

impl Bench {
    fn new() -> Self {
        Self::with(Box::new(|period| period), Box::new(|_| {}))
    }

    /// `during` is done in each call, after it was counted.
    fn during(during: impl Fn(&RepeatedTimer) + Send + Sync + 'static) -> Self {
        Self::with(Box::new(|period| period), Box::new(during))
    }

    fn with(adjust: Adjust, during: Hook) -> Self {
        let world = World::new();
        let timer = world.timer();
        Self::on(world, timer, adjust, during)
    }

    fn on(world: World, timer: Timer, adjust: Adjust, during: Hook) -> Self {
        let calls = Arc::new(AtomicUsize::new(0));
        let itself: Arc<Mutex<Option<RepeatedTimer>>> = Arc::default();
        let (count, me) = (calls.clone(), itself.clone());
        let on_trigger = move || {
            count.fetch_add(1, Ordering::SeqCst);
            let timer = me.lock().clone().expect("the timer is made before it fires");
            during(&timer);
        };
        let period = Duration::from_millis(50);
        let timer = RepeatedTimer::new("test", timer, period, adjust, Arc::new(on_trigger));
        *itself.lock() = Some(timer.clone());
        Self { world, timer, calls }
    }

    /// How often it calls within `ms` milliseconds.
    fn calls_in(&self, ms: u64) -> usize {
        let before = self.calls.load(Ordering::SeqCst);
        self.world.pass_ms(ms);
        self.calls.load(Ordering::SeqCst) - before
    }
}

#[test]
fn t_tim_1_start_trigger() {
    let bench = Bench::new();
    assert_eq!(bench.calls_in(1_000), 0, "made is not started");
    bench.timer.restart();
    assert_eq!(bench.calls_in(49), 0);
    assert_eq!(bench.calls_in(951), 20);
}

#[test]
fn t_tim_2_stop_start() {
    let bench = Bench::new();
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 20);
    bench.timer.stop();
    bench.timer.stop();
    assert_eq!(bench.calls_in(1_000), 0);
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 20);
}

#[test]
fn a_delay_that_began_before_ends_earlier() {
    let bench = Bench::new();
    bench.timer.restart_since(Duration::from_millis(30));
    assert_eq!(bench.calls_in(25), 1);
    assert_eq!(bench.calls_in(40), 0, "only the first one");
    bench.timer.restart_since(Duration::from_secs(9));
    assert_eq!(bench.calls_in(5), 1);
}

#[test]
fn t_tim_4_destroy() {
    let bench = Bench::new();
    bench.timer.restart();
    bench.timer.destroy();
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 0);
}

#[test]
fn t_tim_4_destroy_during_a_call() {
    let bench = Bench::during(|timer| {
        timer.destroy();
        timer.restart();
    });
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 1);
}

#[test]
fn t_tim_5_adjust_timeout() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let note = asked.clone();
    let adjust = move |period| {
        note.lock().push(period);
        Duration::from_millis(100)
    };
    let bench = Bench::with(Box::new(adjust), Box::new(|_| {}));
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 10);
    assert_eq!(*asked.lock(), [Duration::from_millis(50); 11], "before each round, the first too");
}

#[test]
fn t_tim_6_reset() {
    let bench = Bench::new();
    let step = |_| {
        bench.timer.restart();
        bench.calls_in(80)
    };
    assert_eq!((0..10).map(step).sum::<usize>(), 10, "each begins a whole delay");
}

/// What makes a second chain of firings in Java (L-01).
const RENEWALS: [fn(&RepeatedTimer); 3] = [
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

/// Every way to renew, in every call or in every seventh: a second chain that appears is ended by the next renewal, and
/// shows only if there is none.
fn check_renewals(check: impl Fn(fn(&RepeatedTimer), usize)) {
    for renew in RENEWALS {
        check(renew, 1);
        check(renew, 7);
    }
}

#[test]
fn t_tim_7_renewed_in_its_own_call() {
    check_renewals(|renew, every| {
        let calls = AtomicUsize::new(0);
        let bench = Bench::during(move |timer| {
            if (calls.fetch_add(1, Ordering::SeqCst) + 1).is_multiple_of(every) {
                renew(timer);
            }
        });
        bench.timer.restart();
        assert_eq!(bench.calls_in(1_000), 20);
    });
}

#[test]
fn t_tim_8_renewed_by_another_thread_during_a_call() {
    check_renewals(|renew, every| {
        let (called, call) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let (end, released) = (called.clone(), Mutex::new(released));
        let bench = Bench::during(move |_| {
            called.send(true).unwrap();
            released.lock().recv().unwrap();
        });
        bench.timer.restart();
        let timer = bench.timer.clone();
        let calls = std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut calls = 0_usize;
                while call.recv().unwrap() {
                    calls += 1;
                    if calls.is_multiple_of(every) {
                        renew(&timer);
                    }
                    release.send(()).unwrap();
                }
            });
            let calls = bench.calls_in(1_000);
            end.send(false).unwrap();
            calls
        });
        assert_eq!(calls, 20);
    });
}

#[test]
fn t_tim_9_a_panic_keeps_the_timer_alive() {
    let bench = Bench::during(|_| panic!("in a call"));
    bench.timer.restart();
    assert_eq!((bench.calls_in(500), bench.world.log_lines()), (10, 10));
}

#[test]
fn t_tim_9_a_panic_in_adjust_means_the_period() {
    let bench = Bench::with(Box::new(|_| panic!("in adjust")), Box::new(|_| {}));
    bench.timer.restart();
    assert_eq!(bench.calls_in(500), 10);
}

#[test]
fn a_stopped_timer_does_not_fire_late() {
    // Both expire in the same tick, and the call of the first stops the second.
    let world = World::new();
    let below = world.timer();
    let later: Arc<Mutex<Option<RepeatedTimer>>> = Arc::default();
    let stop = later.clone();
    let stop = move |_: &RepeatedTimer| stop.lock().as_ref().unwrap().stop();
    let first = Bench::on(world, below.clone(), Box::new(|period| period), Box::new(stop));
    let second = Bench::on(World::new(), below, Box::new(|period| period), Box::new(|_| {}));
    *later.lock() = Some(second.timer.clone());
    first.timer.restart();
    second.timer.restart();
    assert_eq!(first.calls_in(1_000), 20);
    assert_eq!(second.calls.load(Ordering::SeqCst), 0);
}

#[test]
fn a_stop_in_the_call_is_the_end() {
    let bench = Bench::during(RepeatedTimer::stop);
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 1);
    bench.timer.restart();
    assert_eq!(bench.calls_in(1_000), 1);
}

#[test]
fn without_a_handle_it_is_stopped() {
    let world = World::new();
    let below = world.timer();
    let trigger = Arc::new(AtomicUsize::new(0));
    let count = trigger.clone();
    let on_trigger = move || {
        count.fetch_add(1, Ordering::SeqCst);
    };
    let period = Duration::from_millis(50);
    let timer =
        RepeatedTimer::new("t", below.clone(), period, Box::new(|p| p), Arc::new(on_trigger));
    timer.restart();
    assert_eq!(below.pending(), 1);
    drop(timer);
    assert_eq!(below.pending(), 0);
    world.pass_ms(1_000);
    assert_eq!(trigger.load(Ordering::SeqCst), 0);
}

#[test]
fn s0_20_random_delays_are_uniform() {
    // S0-20, through the whole timer: ten thousand rounds of the election timer's defaults.
    const ROUNDS: usize = 10_000;
    let world = World::new();
    let (timer, clock) = (world.timer(), world.env.clock.clone());
    let mut stream = SeededRng::new(20).stream("election");
    let rounds = Arc::new(Mutex::new(Vec::new()));
    let note = rounds.clone();
    let second = Duration::from_secs(1);
    let adjust = move |_| {
        let delay = random_in(second, second, &mut stream);
        note.lock().push((clock.now(), delay));
        delay
    };
    let bench = Bench::on(world, timer, Box::new(adjust), Box::new(|_| {}));
    bench.timer.restart();
    while bench.calls_in(1_000_000) > 0 && bench.calls.load(Ordering::SeqCst) < ROUNDS {}
    let rounds = rounds.lock();
    for round in rounds.windows(2) {
        let (delay, took) = (round[0].1, round[1].0.since(round[0].0));
        assert!(took >= delay && took <= delay + Duration::from_millis(1), "{delay:?}: {took:?}");
    }
    let delays: Vec<Duration> = rounds[..ROUNDS].iter().map(|round| round.1).collect();
    let mut buckets = [0_u32; 20];
    for delay in &delays {
        assert!((1_000..2_000).contains(&delay.as_millis()), "{delay:?}");
        buckets[(delay.as_millis() - 1_000) as usize / 50] += 1;
    }
    // Chi-square with 19 degrees of freedom: above 43.8 once in a thousand seeds, and this seed is fixed.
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
