//! Runs whole-node tests, on virtual time by default. The unit tests include this file, too.
//!
//! See "Whole-node tests" in `tests/README.md`.
#![allow(dead_code, reason = "not every test binary uses every helper")]
#![allow(clippy::disallowed_methods, reason = "this is the clock of the tests")]

#[path = "lockstep.rs"]
mod lockstep;
#[path = "../../spi/tests/support/tokio_env.rs"]
mod tokio_env;

use std::cell::RefCell;
use std::future::Future;
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use jraft_spi::env::{Env, SeededRng};
use tokio::sync::oneshot;

use super::Runtime;
#[allow(unused_imports, reason = "not every test binary uses every helper")]
pub(crate) use lockstep::block;

/// The time after which a test fails.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// The virtual wall clock at the start of a test (2026-01-01), as time since the Unix epoch.
const WALL_AT_START: Duration = Duration::from_secs(1_767_225_600);

/// The clock of the test that runs on this thread.
enum Time {
    /// With the seeds of the runtimes that the test creates.
    Virtual(Env, Box<dyn FnMut() -> u64 + Send>),
    Real,
}

thread_local! {
    static TIME: RefCell<Option<Time>> = const { RefCell::new(None) };
}

/// Runs a test on virtual time, which advances only when no task can run.
///
/// The test and all nodes on a [`runtime`] share the calling thread, so nothing may block it or
/// wait for another thread or a socket. `JRAFT_TEST_SEED` sets the random seed.
pub(crate) fn within<T>(test: impl Future<Output = T>) -> T {
    let seed = std::env::var("JRAFT_TEST_SEED")
        .map_or(1, |seed| seed.parse().expect("JRAFT_TEST_SEED is an unsigned integer"));
    run(true, async {
        let env = tokio_env::tokio_env(seed, SystemTime::UNIX_EPOCH + WALL_AT_START, discard());
        let seeds = env.rng.stream("runtimes");
        TIME.set(Some(Time::Virtual(env, seeds)));
        test.await
    })
}

/// Runs a test that needs real threads or sockets. [`runtime`] then starts production threads.
pub(crate) fn in_real_time<T>(test: impl Future<Output = T>) -> T {
    TIME.set(Some(Time::Real));
    run(false, test)
}

fn run<T>(paused: bool, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let executor = builder.enable_time().start_paused(paused).build().unwrap();
    let (_running, ended) = mpsc::channel::<()>();
    let (alarm, is_stuck) = oneshot::channel();
    // Virtual time never reaches the limit while a task spins.
    std::thread::spawn(move || alarm.send(ended.recv_timeout(LIMIT * 2)));
    let outcome = executor.block_on(async {
        tokio::select! {
            biased;
            outcome = tokio::time::timeout(LIMIT, test) => outcome,
            _ = is_stuck => panic!("virtual time does not advance: some task is always runnable"),
        }
    });
    TIME.set(None);
    outcome.expect("the test ends in time")
}

/// Creates a runtime on the clock of the current test. Log lines are discarded.
pub(crate) fn runtime() -> Runtime {
    runtime_with_log(discard())
}

/// Creates a runtime on the clock of the current test that logs to `log`.
pub(crate) fn runtime_with_log(log: slog::Logger) -> Runtime {
    let builder = TIME.with_borrow_mut(|time| {
        match time.as_mut().expect("called inside `within` or `in_real_time`") {
            Time::Virtual(env, seeds) => {
                // Like separate processes, two runtimes draw different random numbers.
                let rng = Arc::new(SeededRng::new(seeds()));
                Runtime::builder().env(Env::new(env.clock.clone(), rng, env.spawn.clone(), log))
            }
            Time::Real => Runtime::builder().logger(log),
        }
    });
    builder.build().unwrap()
}

/// Creates a runtime on virtual time whose state machines and disks may call [`block`].
pub(crate) fn blocking_runtime() -> Runtime {
    blocking_runtime_with_log(discard())
}

/// Creates a [`blocking_runtime`] that logs to `log`.
pub(crate) fn blocking_runtime_with_log(log: slog::Logger) -> Runtime {
    assert!(TIME.with_borrow(|time| matches!(time, Some(Time::Virtual(..)))), "needs `within`");
    let mut env = runtime_with_log(log).env();
    env.spawn = Arc::new(lockstep::Lockstep(env.spawn));
    Runtime::builder().env(env).build().unwrap()
}

fn discard() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// Sleeps for `millis` milliseconds on the clock of the test.
pub(crate) async fn tick(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Checks `holds` every 10 ms until it is true.
pub(crate) async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        tick(10).await;
    }
}
