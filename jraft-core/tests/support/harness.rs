//! Runs tests that use whole nodes, on virtual time by default.
//!
//! See "Whole-node tests" in `tests/README.md`.
#![allow(dead_code, reason = "not every test binary uses every helper")]
#![allow(clippy::disallowed_methods, reason = "the harness provides the clock of the tests")]

use std::cell::RefCell;
use std::future::Future;
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use jraft_core::internal::RuntimeBuilderExt;
use jraft_spi::RuntimeOptions;
use jraft_spi::env::{Env, SeededRng};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_test_support::tokio_env;
use tokio::sync::oneshot;

use super::lockstep::Lockstep;
use super::{Network, Runtime, RuntimeBuilder};

/// The time after which a test fails.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The virtual wall clock at the start of a test (2026-01-01), as time since the Unix epoch.
const WALL_AT_START: Duration = Duration::from_secs(1_767_225_600);

/// The clock of the test that runs on this thread.
enum TestClock {
    /// Virtual time, with a generator of seeds for the runtimes that the test creates.
    Virtual(Env, Box<dyn FnMut() -> u64 + Send>),
    Real,
}

thread_local! {
    static CLOCK: RefCell<Option<TestClock>> = const { RefCell::new(None) };
    static NETWORK: RefCell<Network> = RefCell::default();
}

/// Runs a test on virtual time, which advances only when no task can run.
///
/// The test and all nodes on a [`runtime`] share the calling thread, so nothing may block it or
/// wait for another thread or a socket. `JRAFT_TEST_SEED` sets the random seed.
pub(crate) fn in_virtual_time<T>(test: impl Future<Output = T>) -> T {
    let seed = std::env::var("JRAFT_TEST_SEED")
        .map_or(1, |seed| seed.parse().expect("JRAFT_TEST_SEED must be an unsigned integer"));
    run(/* is_virtual_time */ true, async {
        let env = tokio_env(seed, SystemTime::UNIX_EPOCH + WALL_AT_START, discard_logger());
        let seeds = env.rng.stream("runtimes");
        CLOCK.set(Some(TestClock::Virtual(env, seeds)));
        test.await
    })
}

/// Runs a test that needs real threads or sockets. [`runtime`] then starts production threads.
pub(crate) fn in_real_time<T>(test: impl Future<Output = T>) -> T {
    CLOCK.set(Some(TestClock::Real));
    run(/* is_virtual_time */ false, test)
}

fn run<T>(is_virtual_time: bool, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let executor = builder.enable_time().start_paused(is_virtual_time).build().unwrap();
    let (_dropped_at_test_end, test_end) = mpsc::channel::<()>();
    let (watchdog_tx, watchdog_rx) = oneshot::channel();
    // This watchdog uses real time. If a task is always runnable, virtual time never advances, so
    // the timeout below would never expire.
    std::thread::spawn(move || watchdog_tx.send(test_end.recv_timeout(TEST_TIMEOUT * 2)));
    let result = executor.block_on(async {
        tokio::select! {
            biased;
            result = tokio::time::timeout(TEST_TIMEOUT, test) => result,
            _ = watchdog_rx => panic!("virtual time does not advance: some task is always runnable"),
        }
    });
    CLOCK.set(None);
    NETWORK.take();
    result.expect("the test must finish before the timeout")
}

/// Returns the in-memory network of the current test.
pub(crate) fn network() -> Network {
    NETWORK.with_borrow(Network::clone)
}

/// Creates a runtime on the clock of the current test, which uses [`network`] on virtual time, and
/// otherwise TCP. Log lines are discarded.
pub(crate) fn runtime() -> Runtime {
    runtime_with_log(discard_logger())
}

/// Creates a [`runtime`] that uses [`network`] also on real time.
pub(crate) fn in_memory_runtime() -> Runtime {
    runtime_builder().in_memory(&network()).build().unwrap()
}

/// Creates a [`runtime`] that logs to `log`.
pub(crate) fn runtime_with_log(log: slog::Logger) -> Runtime {
    runtime_builder_with_log(log).build().unwrap()
}

/// Creates a [`runtime`] whose messages go through `factory`.
pub(crate) fn runtime_with_rpc(factory: impl RaftRpcFactory) -> Runtime {
    with_rpc(runtime_builder(), factory).build().unwrap()
}

pub(super) fn with_rpc(builder: RuntimeBuilder, factory: impl RaftRpcFactory) -> RuntimeBuilder {
    // The unit tests would otherwise call the crate's private method, and not use the import.
    RuntimeBuilderExt::rpc_factory(builder, Arc::new(factory))
}

/// Returns the options of a [`runtime`]. Small segments speed up the start, because a node
/// preallocates its first segment.
pub(crate) fn runtime_options() -> RuntimeOptions {
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = 1 << 20;
    options
}

/// Returns the builder of a [`runtime`].
pub(crate) fn runtime_builder() -> RuntimeBuilder {
    runtime_builder_with_log(discard_logger())
}

fn runtime_builder_with_log(log: slog::Logger) -> RuntimeBuilder {
    let builder = CLOCK.with_borrow_mut(|clock| {
        match clock.as_mut().expect("must be called inside `in_virtual_time` or `in_real_time`") {
            TestClock::Virtual(env, seeds) => {
                // Give each runtime its own seed. Runtimes then generate different random numbers,
                // as separate processes would.
                let rng = Arc::new(SeededRng::new(seeds()));
                let env = Env::new(env.clock.clone(), rng, env.spawn.clone(), log);
                Runtime::builder().env(env).in_memory(&network())
            }
            TestClock::Real => Runtime::builder().logger(log),
        }
    });
    builder.options(runtime_options())
}

/// Creates a runtime on virtual time whose state machines and disks may simulate a blocking call
/// with [`block`].
pub(crate) fn blocking_runtime() -> Runtime {
    blocking_runtime_with_log(discard_logger())
}

/// Creates a [`blocking_runtime`] that logs to `log`.
pub(crate) fn blocking_runtime_with_log(log: slog::Logger) -> Runtime {
    assert!(
        CLOCK.with_borrow(|clock| matches!(clock, Some(TestClock::Virtual(..)))),
        "must be called inside `in_virtual_time`"
    );
    let mut env = runtime_with_log(log).env();
    env.spawn = Arc::new(Lockstep(env.spawn));
    Runtime::builder().env(env).in_memory(&network()).options(runtime_options()).build().unwrap()
}

fn discard_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// Sleeps for `millis` milliseconds on the clock of the test.
pub(crate) async fn sleep_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Checks `condition` every 10 ms until it is true.
pub(crate) async fn wait_until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep_ms(10).await;
    }
}
