//! The production `Env`: tokio's clock and tasks, threads of the operating system, randomness of the process.
//!
//! Exempt from the bans of `clippy.toml`: this is what they point to.
#![allow(clippy::disallowed_methods)]

use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, Place, SeededRng, Spawner};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::service::block_on::block_on;
use crate::sync::panic_text;

/// A thread that runs one loop until it is told to stop.
pub(in crate::service) struct LoopThread {
    pub(in crate::service) env: Env,
    stop: Arc<Notify>,
}

impl LoopThread {
    pub(in crate::service) fn start(number: usize, log: &slog::Logger) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        std::thread::Builder::new()
            .name(format!("jraft-loop-{number}"))
            .spawn(move || runtime.block_on(stopped.notified()))?;
        let log = log.clone();
        let spawner = OsSpawner { handle, log: log.clone() };
        let env = Env::new(
            Arc::new(OsClock { start: uptime() }),
            Arc::new(SeededRng::new(entropy())),
            Arc::new(spawner),
            log,
        );
        Ok(Self { env, stop })
    }
}

impl Drop for LoopThread {
    /// Only a signal: a tokio runtime must not be dropped inside async code, its own thread does that.
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}

/// A thread that runs `task` to its end, and may block.
pub(in crate::service) fn start_thread(
    name: &str,
    task: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(move || block_on(task)).map(drop)
}

fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Goes on while the machine is suspended. Otherwise a leader could believe after that in a lease that has ended.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn uptime() -> Duration {
    #[cfg(not(target_vendor = "apple"))]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS this one goes on, other than on Linux. `Instant` stands still there, too.
    #[cfg(target_vendor = "apple")]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn uptime() -> Duration {
    static START: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

#[derive(Clone, Copy)]
struct OsClock {
    start: Duration,
}

impl Clock for OsClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_nanos(uptime().saturating_sub(self.start).as_nanos() as u64)
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        let clock = *self;
        // Made at the first poll, which is on a loop.
        Box::pin(async move { tokio::time::sleep(at.since(clock.now())).await })
    }

    #[cfg(any(target_os = "linux", target_os = "android"))]
    fn suspended(&self) -> Duration {
        let awake = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        uptime().saturating_sub(Duration::new(awake.tv_sec.unsigned_abs(), awake.tv_nsec as u32))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the clock")]
    fn sleep_blocking(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

struct OsSpawner {
    handle: Handle,
    log: slog::Logger,
}

impl Spawner for OsSpawner {
    fn spawn(&self, name: &'static str, place: &Place, task: BoxFuture<'static, ()>) {
        let task = log_panic(task, name, self.log.clone());
        match place {
            Place::Loop => drop(self.handle.spawn(task)),
            Place::Thread(thread_name) => {
                if let Err(error) = start_thread(thread_name, task) {
                    slog::error!(self.log, "no thread for a lane"; "lane" => thread_name, "error" => %error);
                }
            }
        }
    }
}

/// Runs `task` and logs its panic, which tokio would otherwise swallow.
async fn log_panic(task: BoxFuture<'static, ()>, name: &'static str, log: slog::Logger) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let text = panic_text(&*panic);
        slog::error!(log, "a task of the library panicked"; "task" => name, "panic" => text);
    }
}
