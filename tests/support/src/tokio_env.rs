//! An `Env` on the current tokio runtime.
//!
//! If the runtime is paused, the clock is virtual: it jumps to the next timer whenever no task can
//! run.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The first reading of the monotonic clock. It is nonzero, like that of a real clock.
const ORIGIN: MonoTime = MonoTime::from_nanos(1_000_000_000);

struct TokioClock {
    runtime: Handle,
    start: Instant,
    wall_at_start: SystemTime,
}

impl TokioClock {
    fn elapsed(&self) -> Duration {
        // Enter the runtime, because tokio otherwise reads the real clock even if time is paused.
        let _context = self.runtime.enter();
        self.start.elapsed()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> MonoTime {
        ORIGIN + self.elapsed()
    }

    fn wall(&self) -> SystemTime {
        self.wall_at_start + self.elapsed()
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        let _context = self.runtime.enter();
        Box::pin(tokio::time::sleep_until(self.start + deadline.since(ORIGIN)))
    }
}

struct TokioSpawner(Handle);

impl Spawner for TokioSpawner {
    fn spawn(&self, _name: &'static str, _target: &SpawnTarget, task: BoxFuture<'static, ()>) {
        drop(self.0.spawn(task));
    }
}

/// Creates an environment that runs all tasks, including workers, on the current tokio runtime.
///
/// Its wall clock starts at `wall`, and its random numbers derive from `seed`.
pub fn tokio_env(seed: u64, wall: SystemTime, log: slog::Logger) -> Env {
    let runtime = Handle::current();
    let clock = TokioClock { runtime: runtime.clone(), start: Instant::now(), wall_at_start: wall };
    Env::new(Arc::new(clock), Arc::new(SeededRng::new(seed)), Arc::new(TokioSpawner(runtime)), log)
}
