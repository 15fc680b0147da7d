//! The deterministic executor. It owns the simulated time, the tasks, the scheduled events and the
//! process table.
//!
//! A simulation runs on one thread at a time. The locks exist only because tasks must be `Send`,
//! and none is held while the code under test runs.

pub mod clock;
pub mod env;
pub mod panics;
pub mod scheduler;
pub mod threads;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use jraft_core::env::BoxFuture;
use parking_lot::Mutex;

use super::executor::clock::NodeClock;
use super::executor::scheduler::{Policy, ReadyTask, Scheduler};
use super::executor::threads::BlockedPoll;
use super::rng::Digest;

/// Identifies one process of a node. Each restart creates a new process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// The index of the node.
    pub node: usize,
    /// The sequence number of the process on its node, starting at 1.
    pub epoch: u64,
}

type Callback = Box<dyn FnOnce() + Send>;

struct ScheduledEvent {
    at: u64,
    sequence: u64,
    callback: Callback,
}

struct Task {
    pid: Option<ProcessId>,
    name: &'static str,
    /// `None` while the task is being polled.
    future: Option<BoxFuture<'static, ()>>,
    waker: Arc<TaskWaker>,
}

struct TaskWaker {
    task: u64,
    is_queued: AtomicBool,
    woken_tasks: Arc<Mutex<Vec<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::Relaxed) {
            self.woken_tasks.lock().push(self.task);
        }
    }
}

/// The execution state of a node.
#[derive(Clone, Debug, Default)]
struct NodeRunState {
    /// The [`ProcessId::epoch`] of the node's latest process, or 0 if the node never started.
    epoch: u64,
    is_up: bool,
    is_paused: bool,
    /// The start of the current disk stall.
    stalled_since: Option<u64>,
    /// The number of callbacks that block when they are called.
    stall_count: usize,
    /// The tasks that are blocked in a callback.
    blocked: Vec<u64>,
    /// Ready tasks that cannot run, for example because of a pause or a disk stall.
    parked: Vec<u64>,
}

#[derive(Default)]
struct Tasks {
    last_id: u64,

    by_id: BTreeMap<u64, Task>,
    ready: Vec<ReadyTask>,
}

/// Runs the tasks and events of one simulation on virtual time.
pub struct Executor {
    /// The seed of the run.
    pub seed: u64,
    now: AtomicU64,
    tasks: Mutex<Tasks>,
    woken_tasks: Arc<Mutex<Vec<u64>>>,
    events: Mutex<BinaryHeap<Reverse<ScheduledEvent>>>,
    event_count: AtomicU64,
    /// One clock per node, followed by the global clock.
    clocks: Mutex<Vec<NodeClock>>,
    states: Mutex<Vec<NodeRunState>>,
    scheduler: Mutex<Scheduler>,
    digest: Mutex<Digest>,
    polls: AtomicU64,
    violation: Mutex<Option<String>>,
    /// The polls that are blocked in a callback, by node and task.
    blocked_polls: Mutex<BTreeMap<(usize, u64), BlockedPoll>>,
    /// Installs the thread-local hooks of the simulation on the thread of a poll that may block.
    pub(crate) prepare_thread: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// The names of the tasks that call the application's callbacks on a worker thread.
const CALLBACK_TASKS: [&str; 2] = ["fsm", "snapshots"];

/// The names of the tasks that a disk stall blocks. In production, each of these tasks runs on a
/// thread that performs blocking I/O.
const DISK_TASKS: [&str; 6] = ["file", "log", "log disk", "log files", "log reader", "snapshots"];

impl NodeRunState {
    /// Returns whether the task with the given ID and name cannot run.
    fn blocks(&self, task_id: u64, name: &str) -> bool {
        self.is_paused
            || self.stalled_since.is_some() && DISK_TASKS.contains(&name)
            || self.blocked.contains(&task_id)
    }
}

/// What one step of the executor did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Polled a task of the given process. `None` means a global task, which belongs to no process.
    Polled(Option<ProcessId>),
    /// Ran a scheduled event.
    Event,
    /// Advanced the time.
    Waited,
    /// Nothing is ready or scheduled.
    Idle,
}

thread_local! {
    static RUNNING: Cell<Option<ProcessId>> = const { Cell::new(None) };
}

/// Returns the process whose task this thread is polling.
pub fn current_process() -> Option<ProcessId> {
    RUNNING.get()
}

/// The simulated duration of one poll.
const POLL_NANOS: u64 = 1_000;
/// The time that every clock shows at the start of a run.
const INITIAL_CLOCK_NANOS: u64 = 1_000_000_000;

impl Executor {
    /// Creates an executor for `nodes` nodes, all down.
    pub fn new(seed: u64, nodes: usize, policy: Policy) -> Arc<Self> {
        let clocks =
            (0..=nodes).map(|_| NodeClock::new(INITIAL_CLOCK_NANOS, /* drift */ 0)).collect();
        Arc::new(Self {
            seed,
            now: AtomicU64::new(0),
            tasks: Mutex::default(),
            woken_tasks: Arc::default(),
            events: Mutex::default(),
            event_count: AtomicU64::new(0),
            clocks: Mutex::new(clocks),
            states: Mutex::new(vec![NodeRunState::default(); nodes]),
            scheduler: Mutex::new(Scheduler::new(policy, seed)),
            digest: Mutex::default(),
            polls: AtomicU64::new(0),
            violation: Mutex::new(None),
            blocked_polls: Mutex::default(),
            prepare_thread: OnceLock::new(),
        })
    }

    /// Returns the simulated time in nanoseconds since the start of the run.
    pub fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// Calls `access` with the clock of `node` (the global clock for `None`) and the simulated
    /// time.
    pub fn with_clock<R>(
        &self,
        node: Option<usize>,
        access: impl FnOnce(&mut NodeClock, u64) -> R,
    ) -> R {
        let mut clocks = self.clocks.lock();
        let index = node.unwrap_or(clocks.len() - 1);
        access(&mut clocks[index], self.now())
    }

    /// Returns the highest wall-clock time of the nodes, in nanoseconds since the Unix epoch.
    pub fn max_wall_time(&self) -> Option<u64> {
        let clocks = self.clocks.lock();
        let now = self.now();
        let nodes = &clocks[..clocks.len() - 1];
        nodes.iter().map(|clock| clock.wall_time(now)).max()
    }

    /// Schedules `callback` to run after `nanos` nanoseconds of simulated time.
    pub fn schedule_after(&self, nanos: u64, callback: impl FnOnce() + Send + 'static) {
        let sequence = self.event_count.fetch_add(1, Ordering::Relaxed);
        let event =
            ScheduledEvent { at: self.now() + nanos, sequence, callback: Box::new(callback) };
        self.events.lock().push(Reverse(event));
    }

    /// Sleeps for `duration` on the clock of `node`, or on the global clock for `None`.
    pub fn sleep(self: &Arc<Self>, node: Option<usize>, duration: Duration) -> env::Sleep {
        let until =
            self.with_clock(node, |clock, now| clock.local_time(now)) + duration.as_nanos() as u64;
        env::Sleep::new(self, node, until)
    }

    /// Spawns a task of process `pid`, or a global task for `None`. Does nothing if the process is
    /// dead.
    pub fn spawn(
        self: &Arc<Self>,
        pid: Option<ProcessId>,
        name: &'static str,
        future: BoxFuture<'static, ()>,
    ) {
        if pid.is_some_and(|pid| !self.is_alive(pid)) {
            return;
        }
        let mut tasks = self.tasks.lock();
        tasks.last_id += 1;
        let task = tasks.last_id;
        let waker = TaskWaker {
            task,
            is_queued: AtomicBool::new(false),
            woken_tasks: Arc::clone(&self.woken_tasks),
        };
        let waker = Arc::new(waker);
        waker.wake_by_ref();
        tasks.by_id.insert(task, Task { pid, name, future: Some(future), waker });
    }

    /// Removes the tasks of dead processes, and returns them for the caller to drop.
    pub fn take_tasks_of_dead_processes(&self) -> Vec<BoxFuture<'static, ()>> {
        let states = self.states.lock();
        let is_dead = |task: &Task| {
            task.pid.is_some_and(|pid| {
                let state = &states[pid.node];
                !state.is_up || state.epoch != pid.epoch
            })
        };
        let mut tasks = self.tasks.lock();
        let dead_tasks: Vec<u64> = tasks
            .by_id
            .iter()
            .filter(|(_, task)| is_dead(task))
            .map(|(&task_id, _)| task_id)
            .collect();
        dead_tasks.into_iter().filter_map(|task_id| tasks.by_id.remove(&task_id)?.future).collect()
    }

    /// Drops all tasks and events, to break their reference cycles with the executor.
    pub fn clear(&self) {
        // Dropping a task may create new tasks and events, so repeat until there are none.
        loop {
            let tasks = std::mem::take(&mut self.tasks.lock().by_id);
            let events = std::mem::take(&mut *self.events.lock());
            let mut clocks = self.clocks.lock();
            for clock in clocks.iter_mut() {
                clock.clear();
            }
            drop(clocks);
            if tasks.is_empty() && events.is_empty() {
                return;
            }
        }
    }

    // Processes.

    /// Starts a new process of `node`.
    ///
    /// # Panics
    /// Panics if the node is already up.
    pub fn start(&self, node: usize) -> ProcessId {
        let mut states = self.states.lock();
        let state = &mut states[node];
        assert!(!state.is_up, "node {node} is already up");
        state.epoch += 1;
        state.is_up = true;
        ProcessId { node, epoch: state.epoch }
    }

    /// Terminates the process of `node`. Returns `false` if there is none.
    pub fn stop(&self, node: usize) -> bool {
        let mut states = self.states.lock();
        let state = &mut states[node];
        state.parked.clear();
        state.is_paused = false;
        self.clocks.lock()[node].clear();
        std::mem::replace(&mut state.is_up, false)
    }

    /// Returns whether process `pid` is alive. A later process of the same node does not count.
    pub fn is_alive(&self, pid: ProcessId) -> bool {
        let states = self.states.lock();
        let state = &states[pid.node];
        state.is_up && state.epoch == pid.epoch
    }

    /// Returns the running process of `node`.
    pub fn pid(&self, node: usize) -> Option<ProcessId> {
        let states = self.states.lock();
        let state = &states[node];
        state.is_up.then_some(ProcessId { node, epoch: state.epoch })
    }

    /// Returns the most recent process of `node`, dead or alive.
    pub fn last_pid(&self, node: usize) -> Option<ProcessId> {
        let epoch = self.states.lock()[node].epoch;
        (epoch > 0).then_some(ProcessId { node, epoch })
    }

    /// Returns whether `node` is paused.
    pub fn is_paused(&self, node: usize) -> bool {
        self.states.lock()[node].is_paused
    }

    /// Suspends all tasks of `node`.
    pub fn pause(&self, node: usize) {
        self.states.lock()[node].is_paused = true;
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: usize) {
        self.update_state(node, |state| state.is_paused = false);
    }

    /// Stalls the disk of `node` until [`Self::resume_disk`] is called, even if the node restarts.
    /// Returns the current time.
    pub fn stall_disk(&self, node: usize) -> u64 {
        let since = self.now();
        self.states.lock()[node].stalled_since = Some(since);
        since
    }

    /// Returns the start of the current disk stall.
    pub fn stalled_since(&self, node: usize) -> Option<u64> {
        self.states.lock()[node].stalled_since
    }

    /// Ends a disk stall.
    pub fn resume_disk(&self, node: usize) {
        self.update_state(node, |state| state.stalled_since = None);
    }

    /// Sets how many callbacks of `node` are stalled, and resumes its blocked polls. Those whose
    /// callback is still stalled block again. Must not be called during a poll.
    pub fn set_stall_count(&self, node: usize, stall_count: usize) {
        let blocked = std::mem::take(&mut self.states.lock()[node].blocked);
        for task_id in blocked {
            let poll = self.blocked_polls.lock().remove(&(node, task_id));
            self.keep_blocked(node, task_id, poll.and_then(BlockedPoll::resume));
        }
        self.update_state(node, |state| state.stall_count = stall_count);
    }

    /// Resumes the blocked polls of `node`, as [`Self::set_stall_count`] does.
    pub fn resume_blocked(&self, node: usize) {
        let stall_count = self.states.lock()[node].stall_count;
        self.set_stall_count(node, stall_count);
    }

    /// Returns whether a task of `node` is blocked in a callback.
    pub fn has_blocked_task(&self, node: usize) -> bool {
        !self.states.lock()[node].blocked.is_empty()
    }

    fn keep_blocked(&self, node: usize, task_id: u64, poll: Option<BlockedPoll>) {
        if let Some(poll) = poll {
            self.blocked_polls.lock().insert((node, task_id), poll);
            self.states.lock()[node].blocked.push(task_id);
        }
    }

    /// Changes the state of a node, and reschedules its blocked tasks.
    fn update_state(&self, node: usize, change: impl FnOnce(&mut NodeRunState)) {
        let mut states = self.states.lock();
        change(&mut states[node]);
        let parked = std::mem::take(&mut states[node].parked);
        self.tasks.lock().ready.extend(parked.into_iter().map(|task| ReadyTask { task }));
    }

    // Scheduling and results.

    /// Changes the scheduling policy.
    pub fn set_policy(&self, policy: Policy) {
        self.scheduler.lock().set_policy(policy);
    }

    /// Delays each poll of the tasks named `name` on `node` by `micros` microseconds.
    pub fn slow_down(&self, node: usize, name: &str, micros: u64) {
        self.scheduler.lock().slow_down(node, name, micros);
    }

    /// Reports an invariant violation, which ends the run. Only the first is kept.
    pub fn fail(&self, message: impl Into<String>) {
        self.violation.lock().get_or_insert_with(|| message.into());
    }

    /// Reports a panic that the code under test has caught on this thread as a violation.
    pub fn report_panic(&self) {
        if let Some(panic) = panics::take() {
            self.fail(format!("panic: {panic}"));
        }
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    /// Adds `part` to the digest, a hash of everything that happens in the run. If two runs of the
    /// same plan have different digests, the simulation is not deterministic.
    pub fn add_to_digest(&self, part: u64) {
        self.digest.lock().add(part);
    }

    /// Returns the digest of the run so far.
    pub fn digest(&self) -> u64 {
        self.digest.lock().0
    }

    /// Returns the number of polls so far.
    pub fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Runs one event, polls one task, or advances the time. When nothing is ready, the time
    /// advances at most to `limit`, in nanoseconds since the start of the run.
    pub fn step(self: &Arc<Self>, limit: u64) -> StepOutcome {
        if let Some(callback) = self.take_due_event() {
            callback();
            return StepOutcome::Event;
        }
        self.wake_sleepers();
        self.schedule_woken();
        if let Some(task) = self.choose_task() {
            return StepOutcome::Polled(self.poll(task));
        }
        self.advance_time(limit)
    }

    fn take_due_event(&self) -> Option<Callback> {
        let mut events = self.events.lock();
        let is_due = events.peek().is_some_and(|Reverse(first)| first.at <= self.now());
        if !is_due {
            return None;
        }
        events.pop().map(|Reverse(event)| event.callback)
    }

    /// Marks woken tasks as ready. If the scheduler delays a task, the task becomes ready after
    /// that delay.
    fn schedule_woken(self: &Arc<Self>) {
        loop {
            let woken_tasks = std::mem::take(&mut *self.woken_tasks.lock());
            if woken_tasks.is_empty() {
                return;
            }
            let mut tasks = self.tasks.lock();
            for task_id in woken_tasks {
                let Some(task) = tasks.by_id.get(&task_id) else { continue };
                let node = task.pid.map(|pid| pid.node);
                let delay_micros = self.scheduler.lock().delay(node, task.name);
                if delay_micros > 0 {
                    let executor = Arc::clone(self);
                    self.schedule_after(delay_micros * 1000, move || executor.make_ready(task_id));
                } else {
                    tasks.ready.push(ReadyTask { task: task_id });
                }
            }
        }
    }

    fn make_ready(&self, task_id: u64) {
        self.tasks.lock().ready.push(ReadyTask { task: task_id });
    }

    /// Removes the next task to poll from the ready list, and returns it. If the scheduler picks a
    /// task that a pause or a disk stall blocks, parks that task and picks again.
    fn choose_task(&self) -> Option<u64> {
        let mut states = self.states.lock();
        let mut tasks = self.tasks.lock();
        while !tasks.ready.is_empty() {
            let index = self.scheduler.lock().choose(&tasks.ready);
            let ready_task = tasks.ready.remove(index);
            let Some(task) = tasks.by_id.get(&ready_task.task) else { continue };
            let state = task.pid.map(|pid| &mut states[pid.node]);
            match state.filter(|state| state.blocks(ready_task.task, task.name)) {
                Some(state) => state.parked.push(ready_task.task),
                None => return Some(ready_task.task),
            }
        }
        None
    }

    fn poll(self: &Arc<Self>, task_id: u64) -> Option<ProcessId> {
        let (pid, name) =
            self.tasks.lock().by_id.get(&task_id).map(|task| (task.pid, task.name))?;
        let Some(ProcessId { node, .. }) = pid.filter(|pid| self.may_block(pid.node, name)) else {
            return self.poll_on_this_thread(task_id);
        };

        let executor = Arc::clone(self);
        let poll = BlockedPoll::start(move || {
            jraft_tripwire::seed_hash_maps(executor.seed);
            if let Some(prepare) = executor.prepare_thread.get() {
                prepare();
            }
            executor.poll_on_this_thread(task_id);
            executor.report_panic();
        });
        self.keep_blocked(node, task_id, poll);
        pid
    }

    /// Returns whether the task `name` may call a stalled callback, and so needs its own thread.
    fn may_block(&self, node: usize, name: &'static str) -> bool {
        let states = self.states.lock();
        let state = &states[node];
        state.stall_count > state.blocked.len() && CALLBACK_TASKS.contains(&name)
    }

    fn poll_on_this_thread(&self, task_id: u64) -> Option<ProcessId> {
        let (mut future, pid, name, waker) = {
            let mut tasks = self.tasks.lock();
            let task = tasks.by_id.get_mut(&task_id)?;
            let future = task.future.take()?;
            (future, task.pid, task.name, Arc::clone(&task.waker))
        };
        waker.is_queued.store(false, Ordering::Relaxed);
        self.add_to_digest(task_id ^ (self.now() << 8));
        self.polls.fetch_add(1, Ordering::Relaxed);

        let waker = Waker::from(waker);
        let outer_pid = RUNNING.replace(pid);
        // While armed, the tripwire detects nondeterministic calls, such as reading the real clock.
        jraft_tripwire::arm(true);
        let result = catch_unwind(AssertUnwindSafe(|| {
            future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
        }));
        jraft_tripwire::arm(false);
        RUNNING.set(outer_pid);

        if let Some(call) = jraft_tripwire::take_nondeterministic_access() {
            // Invariant `determinism`: a seed always produces the same run.
            self.fail(format!("determinism: task {name:?} of {pid:?} accessed {call}"));
        }
        let is_finished = result.unwrap_or_else(|_| {
            let message = panics::take().map(|message| format!(": {message}")).unwrap_or_default();
            self.fail(format!("task {name:?} of {pid:?} panicked{message}"));
            true
        });
        self.now.fetch_add(POLL_NANOS, Ordering::Relaxed);
        self.finish_poll(task_id, future, is_finished);
        pid
    }

    fn finish_poll(&self, task_id: u64, future: BoxFuture<'static, ()>, is_finished: bool) {
        let mut tasks = self.tasks.lock();
        let mut future_to_drop = Some(future);
        if is_finished {
            tasks.by_id.remove(&task_id);
        } else if let Some(task) = tasks.by_id.get_mut(&task_id) {
            // The lookup fails if the task was removed during the poll because its process ended.
            // The future is then dropped below, after the lock is released.
            task.future = future_to_drop.take();
        }
        drop(tasks);
        drop(future_to_drop);
    }

    /// Advances the time to the next event or wakeup.
    fn advance_time(&self, limit: u64) -> StepOutcome {
        let event = self.events.lock().peek().map(|Reverse(first)| first.at);
        let mut clocks = self.clocks.lock();
        let wakeup = clocks.iter_mut().filter_map(NodeClock::next_wakeup).min();
        let Some(next) = event.into_iter().chain(wakeup).min() else {
            self.now.fetch_max(limit, Ordering::Relaxed);
            return StepOutcome::Idle;
        };
        self.now.fetch_max(next.min(limit), Ordering::Relaxed);
        StepOutcome::Waited
    }

    fn wake_sleepers(&self) {
        let now = self.now();
        let mut wakers = Vec::new();
        let mut clocks = self.clocks.lock();
        for clock in clocks.iter_mut() {
            clock.take_expired(now, &mut wakers);
        }
        drop(clocks);

        for waker in wakers {
            waker.wake();
        }
    }
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

#[cfg(test)]
mod tests;
