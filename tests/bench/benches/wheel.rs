//! Compares the timing wheel with the `hashed_wheel_timer` crate, using 10,000 timers.
//!
//! That crate, the baseline, cannot cancel timers, so it does not appear under "insert and cancel".
//! It reads the wall clock and fires timers on its own thread. To measure its firing time, all
//! timers get the same deadline, and the measurement runs from that deadline until the last
//! callback. The result includes the thread's wake-up latency, whereas the results for `Wheel`
//! contain CPU work only.
#![expect(clippy::disallowed_methods, reason = "the benchmark and its baseline measure real time")]

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use hashed_wheel_timer::{TimerTask, WheelTimer};
use jraft_core::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};
use jraft_core::timer::{Timer, Wheel};

const TIMERS: u64 = 10_000;

/// Returns election timeouts between one and two seconds. Multiplying by a prime shuffles them.
fn delays() -> impl Iterator<Item = Duration> {
    (0..TIMERS).map(|n| Duration::from_micros(1_000_000 + n * 7_919 * 100 % 1_000_000))
}

fn new_wheel() -> Wheel<u64> {
    Wheel::new(MonoTime::ZERO, Wheel::<u64>::DEFAULT_TICK, Wheel::<u64>::DEFAULT_SLOTS)
}

fn insert_and_cancel(c: &mut Criterion) {
    let mut group = c.benchmark_group("insert and cancel");
    group.throughput(Throughput::Elements(TIMERS));
    // Models a process with 10,000 groups, each of which resets its timer once.
    group.bench_function("wheel", |b| {
        let mut wheel = new_wheel();
        let mut keys: Vec<_> = delays().map(|d| wheel.insert(MonoTime::ZERO + d, 0)).collect();
        b.iter(|| {
            for (key, delay) in keys.iter_mut().zip(delays()) {
                black_box(wheel.cancel(*key));
                *key = wheel.insert(MonoTime::ZERO + delay, 1);
            }
        });
    });
    group.bench_function("timer, with its lock and a boxed job", |b| {
        let timer = Timer::start(&frozen_env());
        let schedule =
            |delay| timer.schedule(delay, Box::new(|| {})).expect("the timer is running");
        let mut timeouts: Vec<_> = delays().map(schedule).collect();
        b.iter(|| {
            for (timeout, delay) in timeouts.iter_mut().zip(delays()) {
                black_box(timeout.cancel());
                *timeout = schedule(delay);
            }
        });
    });
    group.finish();
}

fn insert(c: &mut Criterion) {
    let mut group = c.benchmark_group("insert");
    group.throughput(Throughput::Elements(TIMERS));
    group.bench_function("wheel", |b| {
        let insert = |mut wheel: Wheel<u64>| {
            delays().for_each(|delay| {
                black_box(wheel.insert(MonoTime::ZERO + delay, 0));
            });
            wheel
        };
        b.iter_batched(new_wheel, insert, BatchSize::LargeInput);
    });
    group.bench_function("hashed_wheel_timer", |b| {
        b.iter_custom(|rounds| {
            let mut elapsed = Duration::ZERO;
            for _ in 0..rounds {
                let mut timer = WheelTimer::new(1, 2_048).expect("valid tick and size");
                let fired = Arc::default();
                let start = Instant::now();
                delays().for_each(|delay| timer.new_timeout(counting_task(&fired), delay));
                elapsed += start.elapsed();
                timer.stop();
            }
            elapsed
        });
    });
    group.finish();
}

fn insert_and_fire(c: &mut Criterion) {
    let mut group = c.benchmark_group("insert and fire");
    group.throughput(Throughput::Elements(TIMERS));
    group.sample_size(10);
    group.bench_function("wheel, all in one tick", |b| {
        let mut fired = Vec::new();
        let mut wheel = new_wheel();
        let mut now = MonoTime::ZERO;
        b.iter(|| {
            let deadline = now + Duration::from_millis(100);
            (0..TIMERS).for_each(|n| {
                wheel.insert(deadline, n);
            });
            now = deadline;
            wheel.advance(now, &mut fired);
            assert_eq!(fired.len() as u64, TIMERS);
            fired.clear();
        });
    });
    group.bench_function("wheel, over a second, tick by tick", |b| {
        let mut fired = Vec::new();
        let mut wheel = new_wheel();
        let mut now = MonoTime::ZERO;
        b.iter(|| {
            delays().for_each(|delay| {
                wheel.insert(now + delay, 0);
            });
            while let Some(next) = wheel.next_deadline() {
                now = next;
                wheel.advance(now, &mut fired);
            }
            assert_eq!(fired.len() as u64, TIMERS);
            fired.clear();
        });
    });
    group.bench_function("hashed_wheel_timer, all in one tick", |b| {
        b.iter_custom(|rounds| (0..rounds).map(|_| measure_baseline_firing()).sum());
    });
    group.finish();
}

/// Inserts timers with one shared deadline into the baseline. Returns the time that the insertions
/// took or the time from the deadline to the last callback, whichever is longer.
fn measure_baseline_firing() -> Duration {
    let delay = Duration::from_millis(100);
    // In about 1% of runs, the baseline's thread misses its start signal and never fires a timer.
    // Retry in that case.
    loop {
        let mut timer = WheelTimer::new(1, 2_048).expect("valid tick and size");
        let fired = Arc::new(AtomicUsize::new(0));
        let start = Instant::now();
        (0..TIMERS).for_each(|_| timer.new_timeout(counting_task(&fired), delay));
        let insert_time = start.elapsed();
        while fired.load(Ordering::Relaxed) < TIMERS as usize && start.elapsed() < delay * 10 {
            std::thread::sleep(Duration::from_micros(20));
        }
        let elapsed = start.elapsed().saturating_sub(delay);
        timer.stop();
        if fired.load(Ordering::Relaxed) == TIMERS as usize {
            return elapsed.max(insert_time);
        }
    }
}

struct CountingTask(Arc<AtomicUsize>);

impl TimerTask for CountingTask {
    fn run(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn counting_task(fired: &Arc<AtomicUsize>) -> Box<dyn TimerTask + Send> {
    Box::new(CountingTask(fired.clone()))
}

/// Returns an environment that never polls its tasks, so the timer driver does not run.
fn frozen_env() -> Env {
    let log = slog::Logger::root(slog::Discard, slog::o!());
    Env::new(Arc::new(FrozenEnv), Arc::new(SeededRng::new(1)), Arc::new(FrozenEnv), log)
}

struct FrozenEnv;

impl Clock for FrozenEnv {
    fn now(&self) -> MonoTime {
        MonoTime::ZERO
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

impl Spawner for FrozenEnv {
    fn spawn(&self, _: &'static str, _: &SpawnTarget, _: BoxFuture<'static, ()>) {}
}

criterion_group!(benches, insert_and_cancel, insert, insert_and_fire);
criterion_main!(benches);
