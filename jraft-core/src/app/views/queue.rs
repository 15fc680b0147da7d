//! The reads of one database that wait for a view, and the workers that run them.
//!
//! A *worker* is a task in the pool that has one view. These rules hold:
//!
//! - **A view serves only reads that were queued before it was opened.** Each read therefore sees
//!   all that the member had applied when it began, as if it had a view of its own.
//! - **While a read waits, the next view is requested,** unless all workers are in use. The pool
//!   serves that request after the running worker, or on another thread if that is slow. A slow
//!   read therefore delays the others only by a few milliseconds.
//! - **A view is short-lived.** A database reuses space and notices corruption only between views,
//!   and commands wait for the same threads.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::{Env, MonoTime, SpawnTarget};
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::read::{Failure, Read};
use super::{Session, ViewSource};
use crate::node::{Calls, NodeImpl, STATE_MACHINE_IS_BUSY};
use crate::sync::{Mutex, MutexGuard};
use crate::worker::fsm::shutdown_status;
use crate::worker::fsm::waiters::Limit;

/// Further reads wait for room, in the futures of their callers.
const MAX_QUEUED_READS: usize = 4096;
/// After this time, a worker starts no further read.
const MAX_VIEW_TIME: Duration = Duration::from_millis(2);

pub(super) struct ReadQueue<V> {
    state: Mutex<State<V>>,
    room: Arc<Semaphore>,
    source: Arc<ViewSource<V>>,
    /// The node refers to the queue while a view is requested.
    node: Weak<NodeImpl>,
    env: Env,
    calls: Arc<Calls>,
    max_workers: usize,
    /// What the workers run, for the error of a timeout.
    holders: &'static str,
}

struct State<V> {
    reads: VecDeque<QueuedRead<V>>,
    last_number: u64,
    /// The value of `last_number` when the newest view was opened.
    last_covered_number: u64,
    is_view_requested: bool,
    workers: usize,
    /// How many of the workers wait for a thread.
    starting_workers: usize,
    has_expiry_task: bool,
}

struct QueuedRead<V> {
    number: u64,
    deadline: MonoTime,
    read: Arc<Read<V>>,
    _room: OwnedSemaphorePermit,
}

impl<V: Send + 'static> ReadQueue<V> {
    pub(super) fn new(
        node: &Arc<NodeImpl>,
        source: &Arc<ViewSource<V>>,
        max_workers: usize,
        holders: &'static str,
    ) -> Arc<Self> {
        let state = State {
            reads: VecDeque::new(),
            last_number: 0,
            last_covered_number: 0,
            is_view_requested: false,
            workers: 0,
            starting_workers: 0,
            has_expiry_task: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            room: Arc::new(Semaphore::new(MAX_QUEUED_READS)),
            source: Arc::clone(source),
            node: Arc::downgrade(node),
            env: node.env.clone(),
            calls: Arc::clone(node.calls()),
            max_workers,
            holders,
        })
    }

    /// Queues `read`. Fails if the queue has no room for `request_timeout_ms`.
    pub(super) async fn push(
        self: &Arc<Self>,
        read: Arc<Read<V>>,
        node: &NodeImpl,
    ) -> Result<(), Status> {
        let timeout = node.request_timeout();
        let room = tokio::select! {
            biased;
            Ok(room) = Arc::clone(&self.room).acquire_owned() => room,
            () = async { self.env.sleep(timeout).await } => return Err(self.timeout_error()),
        };
        let deadline = self.env.clock.now() + timeout;

        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.reads.push_back(QueuedRead { number, deadline, read, _room: room });
        let needs_expiry_task = !std::mem::replace(&mut state.has_expiry_task, true);
        self.request_view_if_needed(state);
        if needs_expiry_task {
            self.spawn_expiry_task(deadline);
        }
        Ok(())
    }

    fn request_view_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, State<V>>) {
        if state.reads.is_empty() || state.is_view_requested || state.workers == self.max_workers {
            return;
        }
        state.is_view_requested = true;
        drop(state);

        let queue = Arc::clone(self);
        let on_fsm_worker = move |result: Result<(), Status>| match result {
            Ok(()) => queue.start_workers(),
            Err(status) => queue.fail_all(&status),
        };
        match self.node.upgrade() {
            Some(node) => {
                _ = node.when_applied(LogIndex::ZERO, Limit::None, Box::new(on_fsm_worker))
            }
            None => on_fsm_worker(Err(shutdown_status())),
        }
    }

    /// Opens the requested views. Only the FSM worker may call this.
    fn start_workers(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let count = state.workers_to_add().min(self.max_workers - state.workers);
        state.workers += count;
        state.starting_workers += count;
        state.is_view_requested = false;
        state.last_covered_number = state.last_number;
        let last_number = state.last_number;
        drop(state);

        for _ in 0..count {
            let view = catch_unwind(AssertUnwindSafe(&self.source.open)).map_err(Failure::Panicked);
            let view = view.and_then(|view| view.map_err(Failure::NotStarted));
            let queue = Arc::clone(self);
            let worker = async move { queue.run_worker(view, last_number) };
            self.env.spawn.spawn("read", &SpawnTarget::Pool, Box::pin(worker));
        }
    }

    /// Runs reads up to `last_number`. A view that could not be opened fails only one of them.
    fn run_worker(self: &Arc<Self>, view: Result<V, Failure>, last_number: u64) {
        self.state.lock().starting_workers -= 1;
        match view {
            Ok(view) => {
                self.serve(&view, last_number);
                // A task of the pool must not panic.
                drop(catch_unwind(AssertUnwindSafe(|| drop(view))));
            }
            Err(failure) => {
                if let Some(read) = self.pop_up_to(last_number) {
                    read.fail(failure);
                }
            }
        }

        let mut state = self.state.lock();
        state.workers -= 1;
        self.request_view_if_needed(state);
    }

    fn serve(self: &Arc<Self>, view: &V, last_number: u64) {
        let session = Session { view, source: &self.source, calls: &self.calls };
        let clock = &self.env.clock;
        let end = clock.now() + MAX_VIEW_TIME;
        while let Some(read) = self.pop_up_to(last_number) {
            if !read.run(&session) || clock.now() >= end {
                return;
            }
        }
    }

    fn pop_up_to(self: &Arc<Self>, last_number: u64) -> Option<Arc<Read<V>>> {
        let mut state = self.state.lock();
        let queued = state.reads.pop_front_if(|queued| queued.number <= last_number)?;
        self.request_view_if_needed(state);
        Some(queued.read)
    }

    /// Fails the queued reads, because the FSM worker cannot open a view.
    fn fail_all(&self, status: &Status) {
        let mut state = self.state.lock();
        state.is_view_requested = false;
        let reads = std::mem::take(&mut state.reads);
        drop(state);
        for queued in reads {
            queued.read.fail(Failure::NotStarted(status.clone()));
        }
    }

    /// Spawns the task that fails each read at its deadline, until it finds the queue empty.
    fn spawn_expiry_task(self: &Arc<Self>, first_deadline: MonoTime) {
        let queue = Arc::downgrade(self);
        let clock = Arc::clone(&self.env.clock);
        self.env.spawn_on_loop("read timeouts", async move {
            let mut next_deadline = Some(first_deadline);
            while let Some(deadline) = next_deadline {
                clock.sleep_until(deadline).await;
                next_deadline = queue.upgrade().and_then(|queue| queue.fail_expired());
            }
        });
    }

    /// Returns the next deadline. Without one, the expiry task must end.
    fn fail_expired(&self) -> Option<MonoTime> {
        let now = self.env.clock.now();
        let mut state = self.state.lock();
        let count = state.reads.iter().take_while(|queued| queued.deadline <= now).count();
        let expired: Vec<_> = state.reads.drain(..count).collect();
        let next_deadline = state.reads.front().map(|queued| queued.deadline);
        state.has_expiry_task = next_deadline.is_some();
        // An idle group must not keep the memory of its largest burst.
        state.reads.shrink_to_fit();
        drop(state);

        for queued in expired {
            queued.read.fail(Failure::NotStarted(self.timeout_error()));
        }
        next_deadline
    }

    fn timeout_error(&self) -> Status {
        let message = if self.state.lock().workers == self.max_workers {
            format!("{} {} are still running", self.max_workers, self.holders)
        } else {
            STATE_MACHINE_IS_BUSY.to_owned()
        };
        Status::new(RaftError::ETIMEDOUT, message)
    }
}

impl<V> State<V> {
    /// Returns how many views the queued reads need now.
    ///
    /// One is enough, unless the workers have left reads that they could have served. As many
    /// workers then wait for a thread as are running, which makes the pool use its idle CPUs.
    fn workers_to_add(&self) -> usize {
        let Some(oldest) = self.reads.front() else { return 0 };
        if oldest.number > self.last_covered_number {
            return 1;
        }
        let running = self.workers - self.starting_workers;
        running.saturating_sub(self.starting_workers).clamp(1, self.reads.len())
    }
}
