//! The task that drives all groups of an event loop.
//!
//! Waking another thread or writing to a socket costs as much as several steps of a node, so it is
//! done once for all groups. Each *iteration* therefore has three parts:
//!
//! 1. Poll the futures that are ready. They turn calls into events for the nodes.
//! 2. Step each node that has events. Its requests and responses are queued on their connections.
//! 3. Hand all writes to the log worker, and wake the state machine pool. The connections run next,
//!    and each sends its queue in one write.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use jraft_consensus::admission::output::Output;
use jraft_consensus::effect::Effect;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::sim::threshold;

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{WorkQueue, panic_text};
use crate::worker::log::LogWrites;

/// The number of polls and steps after which an iteration ends, so that sockets and timers run.
const MAX_STEPS: usize = 256;
/// How often an iteration takes the jobs that have become ready. A remote command needs three
/// rounds: for its request, for its group's sender, and for its node.
const ROUNDS: usize = 3;
/// An iteration in which this many steps write to a log makes the loop crowded. One node cannot.
const CROWDED_STEPS: usize = 8;

/// A node, as the scheduler sees it.
pub(super) trait Driver: Send {
    /// Handles the queued events, and registers `waker` for the next ones. Returns `false` once no
    /// more can arrive.
    fn step(&mut self, waker: &Waker, buffers: &mut Buffers) -> bool;

    /// Returns the future that stops the node after its last step.
    fn close(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// The buffers that the nodes of an iteration use in turn, which keeps them in the CPU cache.
#[derive(Default)]
pub(super) struct Buffers {
    /// Empty between steps, even after a panic. The test
    /// `group_does_not_execute_effects_of_group_that_panicked` checks this.
    pub(super) step: StepBuffers,
    pub(super) writes: LogWrites,
    /// The number of steps in this iteration that have added to `writes`.
    pub(super) writing_steps: usize,
}

/// The lists that one step of a node fills.
#[derive(Default)]
pub(super) struct StepBuffers {
    /// Receives the effects of the Raft state, which move to `outputs` before the step ends.
    pub(super) effects: Vec<Effect>,
    pub(super) outputs: Vec<Output>,
}

pub(super) enum Job {
    Node(Box<dyn Driver>),
    Future(BoxFuture<'static, ()>),
}

enum Ready {
    New(Job),
    /// The job in this slot was woken.
    Woken(usize),
}

/// A handle to the task. Dropping it stops the task and its jobs.
pub(super) struct Scheduler {
    /// Holds each job at most once.
    queue: Arc<WorkQueue<Ready>>,
    is_crowded: Arc<AtomicBool>,
}

impl Scheduler {
    pub(super) fn start(env: &Env) -> Self {
        let task = Task::new(env);
        let queue = Arc::clone(&task.queue);
        let is_crowded = Arc::clone(&task.is_crowded);
        // The futures would share tokio's budget for one task. `MAX_STEPS` replaces it.
        env.spawn_on_loop("groups", tokio::task::unconstrained(task.run()));
        Self { queue, is_crowded }
    }

    /// Returns whether many groups have written at once in the last iterations.
    pub(super) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// Runs `job` until it ends, or drops it if the event loop has stopped.
    pub(super) fn add(&self, job: Job) {
        self.queue.send(Ready::New(job));
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The place of one job. A later job reuses it, and may get a spurious wake-up from the earlier.
struct Slot {
    job: Option<Job>,
    wakeup: Arc<Wakeup>,
    /// Calls `wakeup`.
    waker: Waker,
}

struct Wakeup {
    slot: usize,
    is_queued: AtomicBool,
    queue: Arc<WorkQueue<Ready>>,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.queue.send(Ready::Woken(self.slot));
        }
    }
}

struct Task {
    env: Env,
    queue: Arc<WorkQueue<Ready>>,
    /// Empty between rounds, and kept only to reuse the allocation.
    taken: Vec<Ready>,
    slots: Vec<Slot>,
    free_slots: Vec<usize>,
    ready_futures: VecDeque<usize>,
    ready_nodes: VecDeque<usize>,
    buffers: Buffers,
    /// The highest `writing_steps` of the last iterations. It decays by an eighth in each.
    recent_writing_steps: usize,
    is_crowded: Arc<AtomicBool>,
}

impl Task {
    fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            queue: Arc::default(),
            taken: Vec::new(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            ready_futures: VecDeque::new(),
            ready_nodes: VecDeque::new(),
            buffers: Buffers::default(),
            recent_writing_steps: 0,
            is_crowded: Arc::default(),
        }
    }

    async fn run(mut self) {
        let spawner = Arc::clone(&self.env.spawn);
        loop {
            if self.has_ready_jobs() || !self.queue.is_empty() {
                // Under sustained load there is always work.
                tokio::task::yield_now().await;
            } else if !self.queue.take(&mut self.taken).await {
                return;
            }
            spawner.batch(&mut || self.iterate());
        }
    }

    fn has_ready_jobs(&self) -> bool {
        !self.ready_futures.is_empty() || !self.ready_nodes.is_empty()
    }

    fn iterate(&mut self) {
        let mut steps = threshold("steps_per_iteration", MAX_STEPS);
        for _ in 0..ROUNDS {
            self.take_ready_jobs();
            // Futures may use only half of the steps, so that many calls cannot starve the nodes.
            let polls = self.ready_futures.len().min(steps.div_ceil(2));
            for _ in 0..polls {
                if let Some(slot) = self.ready_futures.pop_front() {
                    self.run_job(slot);
                }
            }

            self.take_ready_jobs();
            let node_steps = self.ready_nodes.len().min(steps - polls);
            for _ in 0..node_steps {
                if let Some(slot) = self.ready_nodes.pop_front() {
                    self.run_job(slot);
                }
            }
            steps -= polls + node_steps;
        }
        self.buffers.writes.submit();
        self.update_crowding();
    }

    fn update_crowding(&mut self) {
        let writing_steps = std::mem::take(&mut self.buffers.writing_steps);
        self.recent_writing_steps = writing_steps.max(self.recent_writing_steps * 7 / 8);
        let is_crowded = self.recent_writing_steps >= threshold("crowded_steps", CROWDED_STEPS);
        self.is_crowded.store(is_crowded, Ordering::Relaxed);
    }

    fn take_ready_jobs(&mut self) {
        let mut taken = std::mem::take(&mut self.taken);
        if taken.is_empty() {
            self.queue.try_take(&mut taken);
        }
        for ready in taken.drain(..) {
            let slot = match ready {
                Ready::New(job) => self.insert(job),
                Ready::Woken(slot) => slot,
            };
            match self.slots[slot].job {
                Some(Job::Node(_)) => self.ready_nodes.push_back(slot),
                Some(Job::Future(_)) | None => self.ready_futures.push_back(slot),
            }
        }
        self.taken = taken;
    }

    fn insert(&mut self, job: Job) -> usize {
        let slot = match self.free_slots.pop() {
            Some(slot) => slot,
            None => self.add_slot(),
        };
        assert!(self.slots[slot].job.is_none(), "a free slot must not hold a job");
        self.slots[slot].job = Some(job);
        slot
    }

    /// Adds an empty slot, and returns its number.
    fn add_slot(&mut self) -> usize {
        let slot = self.slots.len();
        let queue = Arc::clone(&self.queue);
        let wakeup = Arc::new(Wakeup { slot, is_queued: AtomicBool::new(false), queue });
        self.slots.push(Slot { job: None, waker: Arc::clone(&wakeup).into(), wakeup });
        slot
    }

    /// Polls a future or steps a node. A panic ends only that job.
    fn run_job(&mut self, number: usize) {
        let Slot { job: slot, wakeup, waker } = &mut self.slots[number];
        wakeup.is_queued.swap(false, Ordering::AcqRel);
        let Some(job) = slot.take() else { return };
        let buffers = &mut self.buffers;
        match catch_unwind(AssertUnwindSafe(|| advance(job, waker, buffers))) {
            Ok(job) => *slot = job,
            Err(panic) => {
                slog::error!(self.env.log, "internal task panicked";
                    "panic" => panic_text(&*panic));
            }
        }
        if slot.is_none() {
            self.free_slots.push(number);
        }
    }
}

/// Runs `job` until it has to wait. Returns what remains of it.
fn advance(job: Job, waker: &Waker, buffers: &mut Buffers) -> Option<Job> {
    let mut future = match job {
        Job::Future(future) => future,
        Job::Node(mut driver) => {
            if driver.step(waker, buffers) {
                return Some(Job::Node(driver));
            }
            // The last writes must reach the log worker before the command that closes the log.
            buffers.writes.submit();
            driver.close()
        }
    };
    let poll = future.as_mut().poll(&mut Context::from_waker(waker));
    if poll.is_pending() { Some(Job::Future(future)) } else { None }
}

impl Drop for Task {
    /// Drops the jobs that have not started. Their nodes own the queue, so they would leak.
    fn drop(&mut self) {
        drop(self.queue.close_and_drain());
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::future::{pending, poll_fn};
    use std::task::Poll;

    use jraft_spi::metrics::Counter;

    use super::*;
    use crate::timer::tests::support::TestEnv;

    /// A node that always has another event.
    struct BusyNode(Arc<Counter>);

    impl Driver for BusyNode {
        fn step(&mut self, waker: &Waker, buffers: &mut Buffers) -> bool {
            self.0.add(1);
            buffers.writing_steps += 1;
            waker.wake_by_ref();
            true
        }

        fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
            unreachable!("the node never stops")
        }
    }

    fn busy_future(polls: Arc<Counter>) -> Job {
        Job::Future(Box::pin(poll_fn(move |context| {
            polls.add(1);
            context.waker().wake_by_ref();
            Poll::Pending
        })))
    }

    #[test]
    fn many_busy_futures_neither_starve_nodes_nor_prolong_iteration() {
        let mut task = Task::new(&TestEnv::new().env);
        let (polls, steps) = <(Arc<Counter>, Arc<Counter>)>::default();
        for _ in 0..4 * MAX_STEPS {
            task.queue.send(Ready::New(busy_future(Arc::clone(&polls))));
        }
        task.queue.send(Ready::New(Job::Node(Box::new(BusyNode(Arc::clone(&steps))))));
        task.iterate();
        assert_eq!(steps.get(), ROUNDS as u64);
        assert!((1..MAX_STEPS as u64).contains(&polls.get()), "{polls:?}");
    }

    #[test]
    fn loop_is_crowded_only_while_several_nodes_write() {
        let mut task = Task::new(&TestEnv::new().env);
        let mut is_crowded_with = |new_nodes| {
            for _ in 0..new_nodes {
                task.queue.send(Ready::New(Job::Node(Box::new(BusyNode(Arc::default())))));
            }
            (0..10).for_each(|_| task.iterate());
            task.is_crowded.load(Ordering::Relaxed)
        };
        assert_eq!([1, 9].map(&mut is_crowded_with), [false, true]);

        task.slots.iter_mut().for_each(|slot| slot.job = None);
        (0..20).for_each(|_| task.iterate());
        assert!(!task.is_crowded.load(Ordering::Relaxed));
    }

    #[test]
    fn panic_ends_only_its_job() {
        let mut task = Task::new(&TestEnv::new().env);
        let polls = Arc::<Counter>::default();
        task.queue.send(Ready::New(Job::Future(Box::pin(async { panic!("expected") }))));
        task.queue.send(Ready::New(busy_future(Arc::clone(&polls))));
        task.iterate();
        assert_eq!((polls.get(), &task.free_slots[..]), (ROUNDS as u64, &[0][..]));
    }

    #[test]
    fn stopped_task_drops_jobs_that_have_not_started() {
        let task = Task::new(&TestEnv::new().env);
        let (queue, owned) = (Arc::clone(&task.queue), Arc::new(()));
        let in_job = Arc::clone(&owned);
        queue.send(Ready::New(Job::Future(Box::pin(async move {
            pending::<()>().await;
            drop(in_job);
        }))));
        drop(task);
        assert_eq!(Arc::strong_count(&owned), 1);
    }
}
