//! The simulated [`Env`] of one process: its clock, random number generator and spawner.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use jraft_core::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};

use super::clock::SleepHandle;
use super::{Executor, ProcessId};
use crate::rng::KeyedRng;

/// Creates the environment of process `pid`.
pub fn process_env(executor: &Arc<Executor>, pid: ProcessId, log: slog::Logger) -> Env {
    // Each process gets its own seed: `pid.epoch` counts the starts of its node. The constant is
    // arbitrary; it separates this seed from other values that are derived from the run's seed.
    let seed = KeyedRng::new(executor.seed, 0xe_17).with(pid.node as u64).with(pid.epoch).number();
    let process = ProcessEnv { executor: Arc::clone(executor), pid };
    Env::new(Arc::new(process.clone()), Arc::new(SeededRng::new(seed)), Arc::new(process), log)
}

#[derive(Clone)]
struct ProcessEnv {
    executor: Arc<Executor>,
    pid: ProcessId,
}

impl ProcessEnv {
    fn local_nanos(&self) -> u64 {
        self.executor.with_clock(Some(self.pid.node), |clock, now| clock.local_time(now))
    }
}

impl Clock for ProcessEnv {
    fn now(&self) -> MonoTime {
        MonoTime::from_nanos(self.local_nanos())
    }

    fn wall(&self) -> SystemTime {
        let wall_time =
            self.executor.with_clock(Some(self.pid.node), |clock, now| clock.wall_time(now));
        SystemTime::UNIX_EPOCH + Duration::from_nanos(wall_time)
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        Box::pin(Sleep::new(&self.executor, Some(self.pid.node), at.as_nanos()))
    }
}

impl Spawner for ProcessEnv {
    /// Runs worker threads as ordinary tasks, since nothing blocks in a simulation.
    fn spawn(&self, name: &'static str, _: &SpawnTarget, task: BoxFuture<'static, ()>) {
        self.executor.spawn(Some(self.pid), name, task);
    }
}

/// Creates the environment of a client outside the group. Its clocks run at `rate_percent` of the
/// simulated time, and its wall clock starts about `wall_start` after the Unix epoch.
pub fn client_env(
    executor: &Arc<Executor>,
    seed: u64,
    rate_percent: u64,
    wall_start: Duration,
) -> Env {
    let client = Arc::new(ClientEnv { executor: Arc::clone(executor), rate_percent, wall_start });
    let log = slog::Logger::root(slog::Discard, slog::o!());
    Env::new(Arc::clone(&client) as _, Arc::new(SeededRng::new(seed)), client, log)
}

struct ClientEnv {
    executor: Arc<Executor>,
    rate_percent: u64,
    wall_start: Duration,
}

impl Clock for ClientEnv {
    fn now(&self) -> MonoTime {
        let global =
            self.executor.with_clock(/* node */ None, |clock, now| clock.local_time(now));
        MonoTime::from_nanos(global * self.rate_percent / 100)
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.wall_start + Duration::from_nanos(self.now().as_nanos())
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        let global = at.as_nanos().saturating_mul(100).div_ceil(self.rate_percent);
        Box::pin(Sleep::new(&self.executor, /* node */ None, global))
    }
}

impl Spawner for ClientEnv {
    fn spawn(&self, name: &'static str, _: &SpawnTarget, task: BoxFuture<'static, ()>) {
        self.executor.spawn(/* pid */ None, name, task);
    }
}

/// A future that completes when a simulated clock reaches `deadline`, in nanoseconds.
pub struct Sleep {
    executor: Arc<Executor>,
    node: Option<usize>,
    deadline: u64,
    handle: Option<Arc<SleepHandle>>,
}

impl Sleep {
    /// Creates a sleep on the clock of `node`, or on the global clock for `None`.
    pub fn new(executor: &Arc<Executor>, node: Option<usize>, deadline: u64) -> Self {
        Self { executor: Arc::clone(executor), node, deadline, handle: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let executor = Arc::clone(&self.executor);
        executor.with_clock(self.node, |clock, now| {
            let deadline = self.deadline;
            if clock.local_time(now) >= deadline {
                return Poll::Ready(());
            }
            match &self.handle {
                Some(handle) => handle.set_waker(context.waker()),
                None => self.handle = Some(clock.sleep(deadline, context.waker())),
            }
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(handle) = &self.handle {
            handle.cancel();
        }
    }
}
