//! Runs a test under many thread schedules, with an `Env` whose tasks are shuttle threads.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, SystemTime};

use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, Runner, future};

use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::sync::{Mutex, thread};

/// Environment variable that multiplies the number of schedules.
const MULTIPLIER_VAR: &str = "JRAFT_SCHEDULES";
/// The schedulers' seed, fixed for reproducibility. `SHUTTLE_RANDOM_SEED` overrides it.
const SEED: u64 = 7;
/// Bug depth of the PCT (probabilistic concurrency testing) scheduler: it looks for races that
/// depend on up to this many orderings between threads. Most races depend on two or three.
const PCT_DEPTH: usize = 3;
/// Stack size of each thread, in bytes. A node's handlers overflow shuttle's default stack.
const STACK_BYTES: usize = 1 << 18;

/// Runs `test` under `schedules` random schedules, and then under the same number of PCT schedules.
///
/// The test fails on a deadlock, or if a thread is still running after `test` returns. Event loop
/// tasks may still be running.
pub(crate) fn explore(schedules: usize, test: impl Fn() + Send + Sync + 'static) {
    let multiplier =
        std::env::vars().find(|(name, _)| name == MULTIPLIER_VAR).and_then(|(_, n)| n.parse().ok());
    let schedules = schedules * multiplier.unwrap_or(1);
    let test = Arc::new(test);
    run(RandomScheduler::new_from_seed(SEED, schedules), &test);
    run(PctScheduler::new_from_seed(SEED, PCT_DEPTH, schedules), &test);
}

fn run(scheduler: impl Scheduler + 'static, test: &Arc<impl Fn() + Send + Sync + 'static>) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    let test = Arc::clone(test);
    Runner::new(scheduler, config).run(move || test());
}

/// The body of a thread.
pub(crate) type Call<R = ()> = Box<dyn FnOnce() -> R + Send>;

/// Runs each call on its own thread and returns the results.
pub(crate) fn run_concurrently<R: Send + 'static, const N: usize>(calls: [Call<R>; N]) -> [R; N] {
    calls.map(thread::spawn).map(|thread| thread.join().unwrap())
}

/// A counter shared between threads.
#[derive(Clone, Default)]
pub(crate) struct SharedCounter(Arc<AtomicUsize>);

impl SharedCounter {
    pub(crate) fn add(&self, n: usize) {
        self.0.fetch_add(n, Ordering::SeqCst);
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

/// Returns an environment with a manual clock. Even event loop tasks run as separate threads, which
/// allows more interleavings than in production.
pub(crate) fn env() -> (Env, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let env = Env::new(clock.clone(), Arc::new(SeededRng::new(1)), Arc::new(ThreadSpawner), log);
    (env, clock)
}

/// A clock that advances only when the test calls `advance`.
#[derive(Default)]
pub(crate) struct ManualClock(Arc<Mutex<Time>>);

#[derive(Default)]
struct Time {
    now: MonoTime,
    sleepers: Vec<Waker>,
}

impl ManualClock {
    pub(crate) fn advance(&self, duration: Duration) {
        let mut time = self.0.lock();
        time.now = time.now + duration;
        let sleepers = std::mem::take(&mut time.sleepers);
        drop(time);
        sleepers.into_iter().for_each(Waker::wake);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> MonoTime {
        self.0.lock().now
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        let time = Arc::clone(&self.0);
        Box::pin(poll_fn(move |context| {
            let mut time = time.lock();
            if time.now >= deadline {
                return Poll::Ready(());
            }
            time.sleepers.push(context.waker().clone());
            Poll::Pending
        }))
    }
}

struct ThreadSpawner;

impl Spawner for ThreadSpawner {
    fn spawn(&self, _: &'static str, target: &SpawnTarget, task: BoxFuture<'static, ()>) {
        match target {
            SpawnTarget::Loop => drop(future::spawn(task)),
            SpawnTarget::Thread(_) | SpawnTarget::Pool => {
                drop(thread::spawn(|| future::block_on(task)))
            }
        }
    }
}
