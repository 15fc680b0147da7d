//! A manual clock, a single-threaded executor and a logger that counts lines.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, SystemTime};

use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};

use crate::sync::Mutex;
use crate::timer::Timer;

/// An event loop on virtual time.
pub(crate) struct TestEnv {
    pub(crate) env: Env,
    clock: Arc<VirtualClock>,
    tasks: Arc<Tasks>,
    log_line_count: Arc<AtomicUsize>,
}

impl TestEnv {
    pub(crate) fn new() -> Self {
        // Start at a non-zero time, to detect code that computes deadlines from zero instead of
        // from the current time.
        let time = Time { now: MonoTime::from_nanos(12_345_678), ..Time::default() };
        let clock = Arc::new(VirtualClock { time: Arc::new(Mutex::new(time)) });
        let tasks = Arc::new(Tasks::default());
        let log_line_count = Arc::new(AtomicUsize::new(0));
        let log = slog::Logger::root(LineCounter(log_line_count.clone()), slog::o!());
        let env = Env::new(clock.clone(), Arc::new(SeededRng::new(1)), tasks.clone(), log);
        Self { env, clock, tasks, log_line_count }
    }

    pub(super) fn timer(&self) -> Timer {
        Timer::start(&self.env)
    }

    pub(super) fn now(&self) -> MonoTime {
        self.clock.now()
    }

    /// Advances the clock by `duration`, running all tasks that become ready.
    pub(super) fn advance(&self, duration: Duration) {
        let end = self.now() + duration;
        self.tasks.run();
        while self.clock.step(end) {
            self.tasks.run();
        }
    }

    pub(super) fn advance_ms(&self, ms: u64) {
        self.advance(Duration::from_millis(ms));
    }

    /// Returns the number of sleeps started so far.
    pub(super) fn sleep_count(&self) -> u64 {
        self.clock.time.lock().sleep_count
    }

    pub(super) fn live_task_count(&self) -> usize {
        self.tasks.run();
        self.tasks.0.lock().len()
    }

    pub(super) fn log_line_count(&self) -> usize {
        self.log_line_count.load(Ordering::Relaxed)
    }
}

/// A clock whose state is shared with its `Sleep` futures.
struct VirtualClock {
    time: Arc<Mutex<Time>>,
}

#[derive(Default)]
struct Time {
    now: MonoTime,
    sleep_count: u64,
    /// The wakers of pending sleeps, keyed by deadline and by the sleep's sequence number.
    sleepers: BTreeMap<(MonoTime, u64), Waker>,
}

impl VirtualClock {
    /// Advances to the next deadline and wakes its sleepers. If there is none up to `end`, advances
    /// to `end` and returns `false`.
    fn step(&self, end: MonoTime) -> bool {
        let mut time = self.time.lock();
        let next = time.sleepers.keys().next().map(|key| key.0).filter(|deadline| *deadline <= end);
        let Some(deadline) = next else {
            time.now = end;
            return false;
        };
        time.now = time.now.max(deadline);
        let later_sleepers = time.sleepers.split_off(&(deadline, u64::MAX));
        let due_sleepers = std::mem::replace(&mut time.sleepers, later_sleepers);
        drop(time);
        due_sleepers.into_values().for_each(Waker::wake);
        true
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> MonoTime {
        self.time.lock().now
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        let mut time = self.time.lock();
        time.sleep_count += 1;
        Box::pin(Sleep { time: self.time.clone(), key: (deadline, time.sleep_count) })
    }
}

struct Sleep {
    time: Arc<Mutex<Time>>,
    key: (MonoTime, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut time = self.time.lock();
        if time.now >= self.key.0 {
            return Poll::Ready(());
        }
        time.sleepers.insert(self.key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.time.lock().sleepers.remove(&self.key);
    }
}

#[derive(Default)]
struct Tasks(Mutex<Vec<Task>>);

struct Task {
    future: BoxFuture<'static, ()>,
    ready: Arc<Ready>,
}

struct Ready(AtomicBool);

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Spawner for Tasks {
    fn spawn(&self, _: &'static str, _: &SpawnTarget, future: BoxFuture<'static, ()>) {
        self.0.lock().push(Task { future, ready: Arc::new(Ready(AtomicBool::new(true))) });
    }
}

impl Tasks {
    /// Polls tasks until none is ready.
    fn run(&self) {
        loop {
            let ready = |task: &mut Task| task.ready.0.swap(false, Ordering::SeqCst);
            let round: Vec<Task> = self.0.lock().extract_if(.., ready).collect();
            if round.is_empty() {
                return;
            }
            for mut task in round {
                let waker = Waker::from(task.ready.clone());
                if task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                    self.0.lock().push(task);
                }
            }
        }
    }
}

struct LineCounter(Arc<AtomicUsize>);

impl slog::Drain for LineCounter {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, _: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
