//! The state that the nodes on one event loop share, so that an idle node costs no wake-ups of its
//! own.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Env, Rng, SeededRng};

use super::limits::ProcessLimits;
use super::pings::Pings;
use super::scheduler::{Job, Scheduler};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::timer::Timer;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a hash of `text` that is the same in every process.
pub(super) fn stable_hash(text: &str) -> u64 {
    SeededRng::new(0).stream(text)()
}

/// A periodic check of one node. Returns `false` to unregister itself.
type Check = Box<dyn FnMut() -> bool + Send>;

/// An event loop, as its nodes see it.
pub(crate) struct EventLoop {
    pub(crate) env: Env,
    pub(crate) timer: Timer,
    pub(crate) limits: Arc<ProcessLimits>,
    pub(super) scheduler: Scheduler,
    pub(super) pings: Arc<Pings>,
    /// The number of running nodes.
    nodes: AtomicUsize,
    /// The checks that the checking task has not taken yet. `None` if that task is not running.
    new_checks: Arc<Mutex<Option<Vec<Check>>>>,
}

impl EventLoop {
    pub(crate) fn new(env: Env, limits: Arc<ProcessLimits>) -> Arc<Self> {
        Arc::new(Self {
            timer: Timer::start(&env),
            scheduler: Scheduler::start(&env),
            pings: Arc::default(),
            env,
            limits,
            nodes: AtomicUsize::new(0),
            new_checks: Arc::default(),
        })
    }

    pub(super) fn add_node(&self) {
        for count in self.node_counts() {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn remove_node(&self) {
        for count in self.node_counts() {
            count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn node_counts(&self) -> [&AtomicUsize; 2] {
        [&self.nodes, &self.limits.nodes]
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.load(Ordering::Relaxed)
    }

    /// Returns whether more than one node runs on this loop.
    pub(crate) fn is_shared(&self) -> bool {
        self.node_count() > 1
    }

    /// Runs `task` in the iterations of the loop's nodes. Unlike with `Env::spawn_on_loop`, the
    /// wake-ups of many such tasks from other threads share one system call.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.scheduler.add(Job::Future(Box::pin(task)));
    }

    /// Runs `check` once a second, in one task with the checks of the other nodes.
    pub(super) fn check_every_second(&self, check: Check) {
        let mut new_checks = self.new_checks.lock();
        let is_task_running = new_checks.is_some();
        new_checks.get_or_insert_default().push(check);
        drop(new_checks);
        if !is_task_running {
            let task = run_checks(self.env.clone(), Arc::clone(&self.new_checks));
            self.env.spawn_on_loop("periodic checks", task);
        }
    }
}

/// Runs the checks until none is left.
async fn run_checks(env: Env, new_checks: Arc<Mutex<Option<Vec<Check>>>>) {
    let mut checks = Vec::new();
    loop {
        env.sleep(CHECK_INTERVAL).await;
        checks.append(new_checks.lock().get_or_insert_default());
        checks.retain_mut(|check| check());
        // Taking the empty list makes the next `check_every_second` spawn a new task.
        if checks.is_empty() && new_checks.lock().take_if(|new| new.is_empty()).is_some() {
            return;
        }
    }
}
