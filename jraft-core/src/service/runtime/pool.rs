//! The thread pool that runs the state machines and snapshot workers of an event loop's groups.
//!
//! These tasks may block, but most of them run for microseconds. The pool therefore lets one thread
//! drain the queue, and adds another only when that thread is blocked or the queue backs up. A
//! blocked state machine occupies one thread and delays the other tasks by a few milliseconds.
//!
//! General-purpose pools do not fit: they either have a fixed size, or wake a thread for each task.

#![allow(clippy::disallowed_methods, reason = "this is part of the production `Env`")]

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use async_task::Runnable;

use crate::sync::{Mutex, MutexGuard};

/// A thread counts as blocked once it has run one task for this long, and the queue as backed up
/// once a task has waited for this long. Also the interval at which the monitor checks both.
const SLOW: Duration = Duration::from_millis(2);
/// With this many busy threads, another is spawned only after a task has waited for [`LONG_WAIT`].
/// On an overloaded machine, threads that merely wait for a CPU also look blocked.
const MANY_THREADS: usize = 16;
const LONG_WAIT: Duration = Duration::from_millis(10);
/// A thread exits after this long without a task, unless it is the only idle one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Within its default limits, SQLite can overflow the 2 MiB that Rust gives a thread. In a debug
/// build, decoding the deepest state of an `App` takes 5 MiB for a type with four fields, and more
/// for larger types. Only the pages that are used take memory.
const STACK_BYTES: usize = if usize::BITS < 64 { 16 << 20 } else { 64 << 20 };

/// Prepares a thread that runs the application's code.
pub(super) fn application_thread(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES)
}

pub(super) struct Pool {
    state: Mutex<State>,
    /// The thread that repeats [`Self::dispatch`] while tasks wait behind busy threads.
    monitor: OnceLock<Thread>,
    cpus: usize,
    log: slog::Logger,
}

#[derive(Default)]
struct State {
    /// The runnable tasks, and since when they wait. A task is queued at most once.
    queue: VecDeque<(Runnable, Instant)>,
    /// For each thread that runs a task, by thread number: when it took the task.
    busy: BTreeMap<u64, Instant>,
    /// The idle threads. The last one is woken first, so that surplus threads time out.
    idle: Vec<IdleThread>,
    /// Whether a thread was woken or spawned, and has not looked at the queue yet.
    is_waking: bool,
    /// Whether [`Pool::batch`] is running.
    is_batching: bool,
    last_thread_number: u64,
    is_monitor_active: bool,
    has_spawn_failed: bool,
    is_closed: bool,
}

struct IdleThread {
    number: u64,
    thread: Thread,
}

impl State {
    /// Returns whether a task that has waited for `waited` needs another thread.
    fn needs_thread(&self, waited: Duration, now: Instant, cpus: usize) -> bool {
        let unblocked = self.busy.values().filter(|since| now - **since < SLOW).count();
        let has_idle_cpu = unblocked == 0 || (waited >= SLOW && unblocked < cpus);
        let is_cheap = !self.idle.is_empty() || self.busy.len() < MANY_THREADS;
        // A closed pool has no monitor that could add the thread later.
        self.is_closed || has_idle_cpu && (is_cheap || waited >= LONG_WAIT)
    }
}

impl Pool {
    /// Starts the monitor and the first thread.
    pub(super) fn start(log: &slog::Logger) -> io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            state: Mutex::new(State { is_waking: true, ..State::default() }),
            monitor: OnceLock::new(),
            cpus: thread::available_parallelism().map_or(1, NonZero::get),
            log: log.clone(),
        });
        let monitored = Arc::clone(&pool);
        let builder = thread::Builder::new().name("jraft-pool".to_owned());
        let monitor = builder.spawn(move || monitored.run_monitor())?;
        pool.monitor.get_or_init(|| monitor.thread().clone());
        if let Err(error) = pool.spawn_thread(0) {
            pool.close();
            return Err(error);
        }
        Ok(pool)
    }

    /// Runs `task` to completion. It must not panic.
    pub(super) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let pool = Arc::clone(self);
        let schedule = move |runnable| {
            let mut state = pool.state.lock();
            state.queue.push_back((runnable, Instant::now()));
            if state.queue.len() == 1 && !state.is_batching {
                pool.dispatch(state);
            }
        };
        let (runnable, task) = async_task::spawn(task, schedule);
        task.detach();
        runnable.schedule();
    }

    /// Calls `run`, and only then wakes a thread for the tasks that became runnable meanwhile. A
    /// thread that was woken for the first one could finish it and sleep again before the next.
    pub(super) fn batch(self: &Arc<Self>, run: &mut dyn FnMut()) {
        self.state.lock().is_batching = true;
        let result = catch_unwind(AssertUnwindSafe(run));
        let mut state = self.state.lock();
        state.is_batching = false;
        self.dispatch(state);
        if let Err(panic) = result {
            resume_unwind(panic);
        }
    }

    /// Makes idle threads exit. The remaining tasks still run to completion.
    pub(super) fn close(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_closed = true;
        for idle in &state.idle {
            idle.thread.unpark();
        }
        if let Some(monitor) = self.monitor.get() {
            monitor.unpark();
        }
        self.dispatch(state);
    }

    /// Ensures that the first queued task will run: adds a thread now, or activates the monitor.
    fn dispatch(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.is_waking {
            return;
        }
        let Some((_, queued_at)) = state.queue.front() else { return };
        let now = Instant::now();
        if !state.needs_thread(now - *queued_at, now, self.cpus) {
            self.activate_monitor(state);
            return;
        }

        state.is_waking = true;
        if let Some(idle) = state.idle.pop() {
            drop(state);
            idle.thread.unpark();
            return;
        }

        state.last_thread_number += 1;
        let number = state.last_thread_number;
        drop(state);
        if let Err(error) = self.spawn_thread(number) {
            let mut state = self.state.lock();
            state.is_waking = false;
            let is_first_failure = !std::mem::replace(&mut state.has_spawn_failed, true);
            self.activate_monitor(state);
            if is_first_failure {
                slog::error!(self.log, "cannot spawn a worker thread, so a blocked state machine \
                    delays the other groups"; "error" => %error);
            }
        }
    }

    fn activate_monitor(&self, mut state: MutexGuard<'_, State>) {
        let was_active = std::mem::replace(&mut state.is_monitor_active, true);
        drop(state);
        if !was_active && let Some(monitor) = self.monitor.get() {
            monitor.unpark();
        }
    }

    fn run_monitor(self: &Arc<Self>) {
        loop {
            let mut state = self.state.lock();
            if state.is_closed {
                return;
            }
            state.is_monitor_active = !state.queue.is_empty();
            let is_active = state.is_monitor_active;
            self.dispatch(state);
            if !is_active {
                thread::park();
            }
            thread::sleep(SLOW);
        }
    }

    fn spawn_thread(self: &Arc<Self>, number: u64) -> io::Result<()> {
        let pool = Arc::clone(self);
        let run = move || {
            pool.drain_queue(number);
            while pool.wait_until_woken(number) {
                pool.drain_queue(number);
            }
        };
        application_thread("jraft-worker").spawn(run).map(drop)
    }

    /// Runs tasks until the queue is empty, and then registers the thread as idle.
    fn drain_queue(self: &Arc<Self>, number: u64) {
        let mut state = self.state.lock();
        state.is_waking = false;
        while let Some((task, _)) = state.queue.pop_front() {
            state.busy.insert(number, Instant::now());
            // The task may block, so the rest of the queue must not depend on this thread.
            self.dispatch(state);
            task.run();
            state = self.state.lock();
        }
        state.busy.remove(&number);
        state.idle.push(IdleThread { number, thread: thread::current() });
    }

    /// Returns `false` if the thread should exit instead.
    fn wait_until_woken(&self, number: u64) -> bool {
        let idle_since = Instant::now();
        loop {
            let mut state = self.state.lock();
            let position = state.idle.iter().rposition(|idle| idle.number == number);
            let Some(position) = position else { return true };
            if state.is_closed || (state.idle.len() > 1 && idle_since.elapsed() >= IDLE_TIMEOUT) {
                state.idle.remove(position);
                return false;
            }
            drop(state);
            thread::park_timeout(IDLE_TIMEOUT);
        }
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use std::sync::Barrier;
    use std::sync::mpsc::channel;

    use super::*;

    fn start() -> Arc<Pool> {
        Pool::start(&slog::Logger::root(slog::Discard, slog::o!())).unwrap()
    }

    /// Returns once `count` tasks are running at the same time.
    fn block_tasks(pool: &Arc<Pool>, count: usize) {
        let barrier = Arc::new(Barrier::new(count + 1));
        for _ in 0..count {
            let barrier = Arc::clone(&barrier);
            pool.spawn(async move { _ = barrier.wait() });
        }
        barrier.wait();
    }

    #[test]
    fn blocked_tasks_do_not_block_others() {
        let pool = start();
        block_tasks(&pool, 2 * MANY_THREADS);
        pool.close();
        block_tasks(&pool, 3);
    }

    #[test]
    fn batch_defers_dispatch_until_its_end() {
        let pool = start();
        while pool.state.lock().idle.is_empty() {
            thread::yield_now();
        }
        let (sender, finished) = channel();
        pool.batch(&mut || {
            let sender = sender.clone();
            pool.spawn(async move { sender.send(()).unwrap() });
            let state = pool.state.lock();
            assert_eq!((state.queue.len(), state.is_waking), (1, false));
        });
        finished.recv().unwrap();
    }

    #[test]
    fn closed_pool_releases_its_threads() {
        let pool = start();
        let (sender, finished) = channel();
        pool.spawn(async move { sender.send(()).unwrap() });
        finished.recv().unwrap();
        pool.close();
        // Each thread holds a reference.
        while Arc::strong_count(&pool) > 1 {
            thread::yield_now();
        }
    }

    #[test]
    fn adds_thread_only_if_threads_are_blocked_or_queue_backs_up() {
        let start = Instant::now();
        let now = start + SLOW;
        let needs_thread = |unblocked: usize, blocked: usize, waited| {
            let starts = [vec![now; unblocked], vec![start; blocked]].concat();
            let state = State { busy: (0..).zip(starts).collect(), ..State::default() };
            state.needs_thread(waited, now, /* cpus */ 2)
        };
        assert!(needs_thread(0, 0, Duration::ZERO) && needs_thread(0, 1, Duration::ZERO));
        assert!(!needs_thread(1, 0, Duration::ZERO) && needs_thread(1, 0, SLOW));
        assert!(!needs_thread(2, 0, LONG_WAIT), "all CPUs are in use");
        assert!(!needs_thread(0, MANY_THREADS, SLOW) && needs_thread(0, MANY_THREADS, LONG_WAIT));
        let busy = (0..MANY_THREADS as u64).map(|number| (number, start)).collect();
        let idle = vec![IdleThread { number: 99, thread: thread::current() }];
        let state = State { busy, idle, ..State::default() };
        assert!(state.needs_thread(Duration::ZERO, now, 2), "an idle thread is used at once");
    }
}
