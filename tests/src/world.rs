//! The clock and the network that the nodes of one test share.
#![allow(clippy::disallowed_methods, reason = "this is the clock of the tests")]

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use jraft_core::env::{BoxFuture, Clock, Env, MonoTime, SeededRng};
use jraft_core::{Runtime, RuntimeBuilder};
use jraft_example::real_time;
use jraft_rpc::internal::PipeNet;
use jraft_rpc::{Net, TcpNet};
use jraft_test_support::{pace_clock, tokio_env};
use tokio::sync::oneshot;

use crate::env_setting;
use crate::programs::free_addresses;

/// The timeout of every wait, measured on the world's clock.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often [`World::until`] checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The virtual wall clock at the start of a test (2026-01-01), as time since the Unix epoch.
const WALL_AT_START: Duration = Duration::from_secs(1_767_225_600);

/// A clock, a network and one thread for all nodes of a test. Clones share them.
///
/// A world uses either virtual time and in-memory pipes, or real time and TCP. In both cases its
/// clock stops while the nodes wait for the CPU or the disk, so machine load causes neither
/// timeouts nor elections.
#[derive(Clone)]
pub struct World(Arc<Inner>);

struct Inner {
    env: Env,
    net: Arc<dyn Net>,
    /// Generates a random seed for each simulated process.
    seeds: Mutex<Box<dyn FnMut() -> u64 + Send>>,
    executor: Executor,
}

enum Executor {
    /// Runs only inside [`World::block_on`].
    Virtual { runtime: tokio::runtime::Runtime, next_port: AtomicU16 },
    /// Runs on a background thread, with a clock that follows real time. Dropping the
    /// `oneshot::Sender` stops the thread.
    Paced(Option<(oneshot::Sender<()>, JoinHandle<()>)>),
}

impl World {
    /// Creates a world with virtual time, in which nodes are connected by in-memory pipes.
    ///
    /// The nodes run only while the test waits in a method of this world, and the clock jumps to
    /// the next timer whenever no task can run. `JRAFT_TEST_SEED` sets the random seed.
    pub fn with_virtual_time() -> Self {
        let seed = env_setting("JRAFT_TEST_SEED")
            .map_or(1, |seed| seed.parse().expect("JRAFT_TEST_SEED must be an unsigned integer"));
        let runtime = paused_runtime();
        let env = {
            let _context = runtime.enter();
            new_env(seed, SystemTime::UNIX_EPOCH + WALL_AT_START)
        };
        let executor = Executor::Virtual { runtime, next_port: AtomicU16::new(8081) };
        Self::new(env, Arc::new(PipeNet::new()), executor)
    }

    /// Creates a world whose nodes use TCP, for tests with other processes or blocking sockets.
    ///
    /// The nodes run on a background thread. Their clock follows real time, except that it stops
    /// while that thread is descheduled or blocked.
    pub fn with_tcp() -> Self {
        let (env_sender, env_receiver) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            paused_runtime().block_on(async {
                pace_clock();
                env_sender.send(new_env(real_time::random(), SystemTime::now())).unwrap();
                let _ = stopped.await;
            });
        });
        let mut env = env_receiver.recv().unwrap();
        env.clock = Arc::new(RealWallClock(env.clock));
        Self::new(env, Arc::new(TcpNet), Executor::Paced(Some((stop, thread))))
    }

    fn new(env: Env, net: Arc<dyn Net>, executor: Executor) -> Self {
        let seeds = Mutex::new(env.rng.stream("runtimes"));
        Self(Arc::new(Inner { env, net, seeds, executor }))
    }

    /// Returns whether this world was created by [`Self::with_virtual_time`].
    pub fn has_virtual_time(&self) -> bool {
        matches!(self.0.executor, Executor::Virtual { .. })
    }

    /// Returns the clock and the spawner for the test's own tasks.
    pub fn env(&self) -> &Env {
        &self.0.env
    }

    /// Returns the network, without TLS.
    pub fn net(&self) -> Arc<dyn Net> {
        Arc::clone(&self.0.net)
    }

    /// Returns a runtime builder for one simulated process, with its own random seed.
    pub fn runtime(&self) -> RuntimeBuilder {
        let mut env = self.0.env.clone();
        env.rng = Arc::new(SeededRng::new(self.0.seeds.lock().unwrap()()));
        Runtime::builder().env(env).transport(self.net()).options(crate::cluster::runtime_options())
    }

    /// Returns loopback addresses that nothing else in this world uses.
    pub fn addresses<const N: usize>(&self) -> [String; N] {
        match &self.0.executor {
            Executor::Virtual { next_port, .. } => {
                [(); N].map(|()| format!("127.0.0.1:{}", next_port.fetch_add(1, Ordering::Relaxed)))
            }
            Executor::Paced(_) => free_addresses(),
        }
    }

    /// Returns the current time on the nodes' clock.
    pub fn now(&self) -> MonoTime {
        self.0.env.clock.now()
    }

    /// Waits for `future`, or returns `None` after `limit`.
    pub fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let limited = async {
            tokio::select! {
                biased;
                output = future => Some(output),
                () = self.0.env.sleep(limit) => None,
            }
        };
        match &self.0.executor {
            Executor::Virtual { runtime, .. } => runtime.block_on(limited),
            Executor::Paced(_) => jraft_core::block_on(limited),
        }
    }

    /// Waits for `future`. Panics after a minute.
    #[track_caller]
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.timeout(WAIT_TIMEOUT, future).expect("the future must complete within a minute")
    }

    /// Waits for `time` on the nodes' clock.
    pub fn wait(&self, time: Duration) {
        self.timeout(time, std::future::pending::<()>());
    }

    /// Waits until `condition` returns true. Panics with `description` after a minute.
    #[track_caller]
    pub fn until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        self.until_some(description, || condition().then_some(()));
    }

    /// Waits until `find` returns a value. Panics with `description` after a minute.
    #[track_caller]
    pub fn until_some<T>(&self, description: &str, mut find: impl FnMut() -> Option<T>) -> T {
        let deadline = self.now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = find() {
                return found;
            }
            assert!(
                self.now() < deadline,
                "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
            );
            self.wait(POLL_INTERVAL);
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Self::Paced(running) = self
            && let Some((stop, thread)) = running.take()
        {
            drop(stop);
            // If the thread panicked, the panic has already been printed.
            drop(thread.join());
        }
    }
}

fn paused_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

fn new_env(seed: u64, wall: SystemTime) -> Env {
    tokio_env(seed, wall, slog::Logger::root(slog::Discard, slog::o!()))
}

/// A clock whose wall time is the system's, because other processes compare that time with their
/// own. Monotonic time comes from the wrapped clock.
struct RealWallClock(Arc<dyn Clock>);

impl Clock for RealWallClock {
    fn now(&self) -> MonoTime {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(deadline)
    }
}
