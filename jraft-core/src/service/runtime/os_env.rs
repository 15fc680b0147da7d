//! The production `Env`: the system clock, tokio tasks, OS threads and secure random numbers.

#![allow(clippy::disallowed_methods, reason = "`Env` is the wrapper for these banned calls")]

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use chacha20::ChaCha20Rng;
use chacha20::rand_core::{Rng as _, SeedableRng as _};
use futures_util::FutureExt;
use jraft_spi::env::{Boot, BoxFuture, Clock, Env, MonoTime, Rng, SeededRng, SpawnTarget, Spawner};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use super::pool::{Pool, application_thread};
use crate::platform::{self, uptime};
use crate::service::block_on::block_on;
use crate::sync::{Mutex, panic_text};

/// A thread that runs one event loop, and the loop's worker pool. Both stop when this is dropped.
pub(in crate::service) struct LoopThread {
    pub(in crate::service) env: Env,
    stop: Arc<Notify>,
    pool: Arc<Pool>,
}

impl LoopThread {
    pub(in crate::service) fn start(number: usize, log: &slog::Logger) -> std::io::Result<Self> {
        let rng = SecureRng::new()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        // An event loop decodes commands and queries.
        let builder = application_thread(&format!("jraft-loop-{number}"));
        builder.spawn(move || runtime.block_on(stopped.notified()))?;
        let pool = match Pool::start(log) {
            Ok(pool) => pool,
            Err(error) => {
                stop.notify_one();
                return Err(error);
            }
        };

        let log = log.clone();
        let event_loop = handle.clone();
        let spawner = OsSpawner { handle, pool: Arc::clone(&pool), log: log.clone() };
        let env = Env::new(
            Arc::new(OsClock { start: uptime(), boot_id: boot_id(), event_loop }),
            Arc::new(rng),
            Arc::new(spawner),
            log,
        );
        Ok(Self { env, stop, pool })
    }
}

impl Drop for LoopThread {
    /// Signals the thread to stop. The thread drops the tokio runtime itself, because a runtime
    /// must not be dropped in async code.
    fn drop(&mut self) {
        self.stop.notify_one();
        self.pool.close();
    }
}

/// Spawns a thread that runs `task` to completion. The task may block.
pub(in crate::service) fn start_thread(
    name: &str,
    task: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    application_thread(name).spawn(move || block_on(task)).map(drop)
}

/// ChaCha20 with a key from the operating system. All streams draw from one generator, which would
/// be too large to keep for each timer of each group.
struct SecureRng(Arc<Mutex<ChaCha20Rng>>);

impl SecureRng {
    fn new() -> std::io::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| {
            std::io::Error::other(format!("cannot get random numbers from the system: {error}"))
        })?;
        Ok(Self(Arc::new(Mutex::new(ChaCha20Rng::from_seed(key)))))
    }
}

impl Rng for SecureRng {
    fn stream(&self, _purpose: &str) -> Box<dyn FnMut() -> u64 + Send> {
        let generator = Arc::clone(&self.0);
        Box::new(move || generator.lock().next_u64())
    }
}

/// Hashes the identity of the boot. The hash is persisted, so it must not depend on the build.
fn boot_id() -> Option<u64> {
    Some(SeededRng::new(0).stream(&platform::boot_identity()?)())
}

fn time_since(start: Duration) -> MonoTime {
    MonoTime::from_nanos(uptime().saturating_sub(start).as_nanos() as u64)
}

struct OsClock {
    start: Duration,
    boot_id: Option<u64>,
    /// The runtime that drives the timers.
    event_loop: Handle,
}

/// Waits on the timer of `event_loop`, whichever executor polls this future. Completes early if the
/// event loop stops.
async fn sleep_on(event_loop: Handle, duration: Duration) {
    if Handle::try_current().is_ok_and(|current| current.id() == event_loop.id()) {
        tokio::time::sleep(duration).await;
        return;
    }
    // Wait in a task, because polling a timer would panic once its runtime has shut down.
    let (mut sender, elapsed) = oneshot::channel::<()>();
    event_loop.spawn(async move { drop(tokio::time::timeout(duration, sender.closed()).await) });
    drop(elapsed.await);
}

impl Clock for OsClock {
    fn now(&self) -> MonoTime {
        time_since(self.start)
    }

    fn coarse_now(&self) -> MonoTime {
        MonoTime::from_nanos(platform::coarse_time().as_nanos() as u64)
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        let start = self.start;
        let event_loop = self.event_loop.clone();
        Box::pin(async move { sleep_on(event_loop, deadline.since(time_since(start))).await })
    }

    fn suspended(&self) -> Duration {
        platform::suspended_time()
    }

    fn boot(&self) -> Option<Boot> {
        self.boot_id.map(|id| Boot { id, uptime_at_origin: self.start })
    }

    fn sleep_blocking(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

struct OsSpawner {
    handle: Handle,
    pool: Arc<Pool>,
    log: slog::Logger,
}

impl Spawner for OsSpawner {
    fn spawn(&self, name: &'static str, target: &SpawnTarget, task: BoxFuture<'static, ()>) {
        let task = log_panic(task, name, self.log.clone());
        match target {
            SpawnTarget::Loop => drop(self.handle.spawn(task)),
            SpawnTarget::Pool => self.pool.spawn(task),
            SpawnTarget::Thread(thread_name) => {
                if let Err(error) = start_thread(thread_name, task) {
                    slog::error!(self.log, "cannot spawn a worker thread";
                        "thread" => thread_name, "error" => %error);
                }
            }
        }
    }

    fn batch(&self, run: &mut dyn FnMut()) {
        self.pool.batch(run);
    }

    fn has_worker_threads(&self) -> bool {
        true
    }
}

/// Runs `task`. If it panics, logs the panic, which tokio would otherwise swallow.
async fn log_panic(task: impl Future<Output = ()>, name: &'static str, log: slog::Logger) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let text = panic_text(&*panic);
        slog::error!(log, "internal task panicked"; "task" => name, "panic" => text);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_stream_repeats_another() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let mut values = BTreeSet::new();
        for number in 0..2 {
            let thread = LoopThread::start(number, &log).unwrap();
            for purpose in ["origin", "origin", "seeds"] {
                let mut stream = thread.env.rng.stream(purpose);
                values.extend([stream(), stream()]);
            }
        }
        assert_eq!(values.len(), 12);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn clocks_with_different_origins_agree_on_boot_and_uptime() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let first = LoopThread::start(0, &log).unwrap();
        let second = LoopThread::start(1, &log).unwrap();
        let boot = |thread: &LoopThread| thread.env.clock.boot().unwrap();
        assert_eq!(boot(&first).id, boot(&second).id);
        for thread in [&first, &second] {
            let before = uptime();
            let since_origin = thread.env.clock.now().since(MonoTime::ZERO);
            assert!((before..=uptime()).contains(&(boot(thread).uptime_at_origin + since_origin)));
        }
    }
}
