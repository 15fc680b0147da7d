//! The state that the nodes on one event loop share, so that an idle node costs no wake-ups of its
//! own.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Env, Rng, SeededRng};
use jraft_spi::sim::threshold;

use super::limits::ProcessLimits;
use crate::raft::effect::Effect;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::timer::Timer;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Above this many nodes, a loop trades the latency of a single group for the efficiency of all.
const MANY_NODES: usize = 16;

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
    /// An empty buffer, which the driver that is running borrows. Sharing it keeps it in the CPU
    /// cache.
    pub(super) effects: Mutex<Vec<Effect>>,
    /// The number of running nodes.
    nodes: AtomicUsize,
    /// The address of the node that last took proposals from one of its queues.
    last_proposer: AtomicUsize,
    /// The checks that the checking task has not taken yet. `None` if that task is not running.
    new_checks: Arc<Mutex<Option<Vec<Check>>>>,
}

impl EventLoop {
    pub(crate) fn new(env: Env, limits: Arc<ProcessLimits>) -> Arc<Self> {
        Arc::new(Self {
            timer: Timer::start(&env),
            env,
            limits,
            effects: Mutex::default(),
            nodes: AtomicUsize::new(0),
            last_proposer: AtomicUsize::new(0),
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

    pub(super) fn has_many_nodes(&self) -> bool {
        self.node_count() > threshold("many_nodes", MANY_NODES)
    }

    /// Records that `node` takes proposals. Returns whether no other node on this loop has done so
    /// since the last time that `node` did.
    pub(super) fn record_proposer<T>(&self, node: &T) -> bool {
        let address = std::ptr::from_ref(node).addr();
        self.last_proposer.swap(address, Ordering::Relaxed) == address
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
        if checks.is_empty() && new_checks.lock().take_if(|new| new.is_empty()).is_some() {
            return;
        }
    }
}
