//! The environment of an event loop: clock, random numbers, task spawning and logging.
//!
//! Each event loop has one [`Env`], which is passed to its components; there is no global state.
//! Production uses tokio and the operating system. The simulator substitutes deterministic
//! implementations.

use std::fmt;
use std::future::Future;
use std::ops::{Add, Sub};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A boxed `Send` future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Returns a boxed future that is immediately ready with `value`.
pub fn ready<T: Send + 'static>(value: T) -> BoxFuture<'static, T> {
    Box::pin(std::future::ready(value))
}

/// A monotonic clock reading, in nanoseconds from an arbitrary origin. Arithmetic saturates.
///
/// It replaces [`std::time::Instant`], which a simulator cannot construct.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoTime(u64);

impl MonoTime {
    /// The origin of the clock.
    pub const ZERO: Self = Self(0);

    /// Creates a reading `nanos` nanoseconds after the origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for MonoTime {
    type Output = Self;

    fn add(self, rhs: Duration) -> Self {
        let nanos = u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }
}

impl Sub<Duration> for MonoTime {
    type Output = Self;

    fn sub(self, rhs: Duration) -> Self {
        let nanos = u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(nanos))
    }
}

/// Relates a [`Clock`] to the uptime of its machine, which continues when a process restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Boot {
    /// Identifies the boot. Two processes have the same ID only if their uptimes are comparable.
    pub id: u64,
    /// The uptime at [`MonoTime::ZERO`].
    pub uptime_at_origin: Duration,
}

/// A source of monotonic time, wall-clock time and timers.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current monotonic time.
    fn now(&self) -> MonoTime;
    /// Returns a monotonic time that is cheaper to read than [`now`](Self::now), but may advance
    /// only every 10 ms. It has its own origin. The default implementation calls `now`.
    fn coarse_now(&self) -> MonoTime {
        self.now()
    }
    /// Returns the current wall-clock time.
    ///
    /// It is used for logging, for message timestamps, and to initialize and slowly correct the
    /// *group time*, the clock that the members of a group share.
    fn wall(&self) -> SystemTime;
    /// Returns a future that completes at or shortly after `deadline`. It completes earlier only if
    /// the event loop has stopped.
    ///
    /// The future must work on any executor, because callers of the public API poll it too.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must cancel the timer and have no other effect.
    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()>;
    /// Returns the total time, since an arbitrary origin, for which the machine has been suspended
    /// (in system sleep). [`now`](Self::now) keeps advancing during a suspension. The default
    /// implementation returns zero.
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns the current boot of the machine, with which a single voter continues the group time
    /// after a restart. With the default, `None`, it takes that time from the wall clock.
    fn boot(&self) -> Option<Boot> {
        None
    }
    /// Blocks the calling worker thread, to throttle background disk I/O. Never called on the event
    /// loop. The default implementation, which suits simulated clocks, does nothing.
    fn sleep_blocking(&self, _duration: Duration) {}
}

/// A source of independent random number streams.
///
/// Each purpose has its own stream, so adding a consumer does not change the values that other
/// consumers receive.
///
/// The values become request IDs and the seeds of SQL's `random()`. Outside of tests, they must
/// therefore be cryptographically secure: no value may reveal another, in any stream.
pub trait Rng: Send + Sync + 'static {
    /// Returns an infinite stream of uniformly distributed values.
    ///
    /// Callers include the node ID in `purpose`, so that nodes on one event loop get different
    /// values.
    fn stream(&self, purpose: &str) -> Box<dyn FnMut() -> u64 + Send>;
}

/// Where a task runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpawnTarget {
    /// On the environment's event loop. The task must not block.
    Loop,
    /// On a dedicated worker thread with this name. The task may block.
    Thread(String),
    /// On a pool of worker threads. The task may block, and occupies no thread while it awaits.
    Pool,
}

/// Spawns tasks.
pub trait Spawner: Send + Sync + 'static {
    /// Runs `task` to completion on `target`. `name` identifies the task in traces.
    fn spawn(&self, name: &'static str, target: &SpawnTarget, task: BoxFuture<'static, ()>);

    /// Calls `run`, which does not block and may wake many tasks of [`SpawnTarget::Pool`]. The
    /// spawner may delay those tasks until `run` returns, to wake a thread only once.
    fn batch(&self, run: &mut dyn FnMut()) {
        run();
    }

    /// Returns whether the event loop keeps running while a task of [`SpawnTarget::Pool`] blocks.
    ///
    /// The default is `false`, which suits an executor with one thread. A streamed snapshot is then
    /// buffered whole, because its export and its import cannot wait for the network.
    fn has_worker_threads(&self) -> bool {
        false
    }
}

/// The clock, random numbers, spawner and logger of one event loop. Cheap to clone.
#[non_exhaustive]
#[derive(Clone)]
pub struct Env {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random numbers.
    pub rng: Arc<dyn Rng>,
    /// The task spawner.
    pub spawn: Arc<dyn Spawner>,
    /// The logger.
    pub log: slog::Logger,
}

impl Env {
    /// Creates an environment from its parts.
    pub fn new(
        clock: Arc<dyn Clock>,
        rng: Arc<dyn Rng>,
        spawn: Arc<dyn Spawner>,
        log: slog::Logger,
    ) -> Self {
        Self { clock, rng, spawn, log }
    }

    /// Spawns `task` on the event loop. The task must not block.
    pub fn spawn_on_loop(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn.spawn(name, &SpawnTarget::Loop, Box::pin(task));
    }

    /// Spawns `task` on a dedicated worker thread called `thread_name`. The task may block.
    pub fn spawn_on_thread(
        &self,
        name: &'static str,
        thread_name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn.spawn(name, &SpawnTarget::Thread(thread_name.into()), Box::pin(task));
    }

    /// Returns the wall-clock time in milliseconds since the Unix epoch, or 0 if the clock is set
    /// before the epoch.
    pub fn wall_ms(&self) -> u64 {
        let since_epoch =
            self.clock.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns a future that completes once `duration` has elapsed from this call.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the timer.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(self.clock.now() + duration)
    }

    /// Awaits `future` for at most `duration` from the first poll. Returns `None` on a timeout.
    /// A future that is ready takes precedence over an expired timer.
    #[doc(hidden)]
    pub async fn timeout<F: Future>(&self, duration: Duration, future: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.sleep(duration) => None,
        }
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").finish_non_exhaustive()
    }
}

/// A deterministic [`Rng`]: each stream depends only on the seed and its purpose.
///
/// It uses xoshiro256++, whose output is stable across versions, unlike that of `rand`'s `StdRng`.
/// That output is predictable, so use it only in tests.
#[derive(Clone, Copy, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator whose streams derive from `seed`.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }
}

impl Rng for SeededRng {
    fn stream(&self, purpose: &str) -> Box<dyn FnMut() -> u64 + Send> {
        use rand_xoshiro::Xoshiro256PlusPlus;
        use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
        let mut generator =
            Xoshiro256PlusPlus::seed_from_u64(self.0 ^ crate::entity::crc64(purpose.as_bytes()));
        Box::new(move || generator.next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_repeat_by_seed_and_differ_by_purpose() {
        let first_values = |seed, purpose| {
            let mut stream = SeededRng::new(seed).stream(purpose);
            [stream(), stream(), stream()]
        };
        assert_eq!(first_values(7, "election"), first_values(7, "election"));
        assert_ne!(first_values(7, "election"), first_values(7, "vote"));
        assert_ne!(first_values(7, "election"), first_values(8, "election"));
    }

    #[test]
    fn time_never_overflows() {
        let end = MonoTime::from_nanos(u64::MAX);
        assert_eq!(end + Duration::from_secs(1), end);
        assert_eq!(MonoTime::ZERO - Duration::from_secs(1), MonoTime::ZERO);
        assert_eq!(MonoTime::ZERO.since(end), Duration::ZERO);
    }
}
