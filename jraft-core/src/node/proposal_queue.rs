//! The bounded queue between application threads and the node driver.
//!
//! Corresponds to the Disruptor behind SOFAJRaft's `NodeImpl#apply`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use jraft_consensus::completion::{Callback, DoneQueue, ProposedTask};
use jraft_consensus::{Outcome, Rejection};
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::{RaftError, Status};

use super::limits::Charge;
use crate::rejection;
use crate::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use crate::sync::{Condvar, Mutex};
use crate::tasks::{RejectedTask, Task};

/// Tasks that the node driver has not taken yet.
pub(crate) struct ProposalQueue {
    state: Mutex<Queue>,
    /// The number of queued tasks. It can be read without locking `state`, which is contended.
    len: AtomicUsize,
    not_full: Condvar,
    next_waiter_id: AtomicU64,
    capacity: usize,
    /// Runs the completion callback of a task that is dropped before it has an outcome.
    done_queue: Arc<dyn DoneQueue>,
    clock: Arc<dyn Clock>,
}

struct Queue {
    tasks: Vec<ProposedTask>,
    /// The total size of the commands in `tasks`.
    bytes: usize,
    /// Charges `bytes` to the runtime's memory budget.
    charge: Charge,
    /// When the oldest task was queued.
    oldest_queued_at: MonoTime,
    /// Wakers of the futures that wait for capacity, by waiter ID. A future that is polled again
    /// replaces its earlier waker.
    wakers: BTreeMap<u64, Waker>,
    blocked_threads: usize,
    closed: bool,
}

impl Queue {
    fn is_full(&self, capacity: usize) -> bool {
        self.tasks.len() >= capacity || self.charge.exceeds_share()
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charge.set(bytes);
    }
}

/// The behavior of [`ProposalQueue::push`] when the queue is full.
pub(crate) enum WhenFull<'a> {
    /// Reject the task.
    Reject,
    /// Reject the task, and wake `waker` when there is capacity. `waiter_id` comes from
    /// [`ProposalQueue::new_waiter_id`].
    Wake { waiter_id: u64, waker: &'a Waker },
    /// Block the calling thread.
    Wait,
}

impl ProposalQueue {
    pub(crate) fn new(
        capacity: usize,
        charge: Charge,
        done_queue: Arc<dyn DoneQueue>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            state: Mutex::new(Queue {
                tasks: Vec::new(),
                bytes: 0,
                charge,
                oldest_queued_at: MonoTime::ZERO,
                wakers: BTreeMap::new(),
                blocked_threads: 0,
                closed: false,
            }),
            len: AtomicUsize::new(0),
            not_full: Condvar::new(),
            next_waiter_id: AtomicU64::new(0),
            capacity,
            done_queue,
            clock,
        }
    }

    /// Queues a task. Once it is queued, its callback runs exactly once, which the test
    /// `shutdown_before_start_completes_accepted_tasks` checks.
    ///
    /// Returns `true` if the queue was empty, in which case the caller must wake the node driver.
    pub(crate) fn push(&self, task: Task, when_full: &WhenFull<'_>) -> Result<bool, RejectedTask> {
        let mut queue = self.state.lock();
        while !queue.closed && queue.is_full(self.capacity) {
            match when_full {
                WhenFull::Wait => {
                    queue.blocked_threads += 1;
                    self.not_full.wait(&mut queue);
                    queue.blocked_threads -= 1;
                }
                WhenFull::Wake { waiter_id, waker } => {
                    let old_waker = queue.wakers.insert(*waiter_id, (*waker).clone());
                    drop(queue);
                    // Drop outside the lock: dropping a waker can run arbitrary code.
                    drop(old_waker);
                    return Err(queue_full_rejection(task));
                }
                WhenFull::Reject => return Err(queue_full_rejection(task)),
            }
        }
        if queue.closed {
            return Err(RejectedTask::new(task, rejection::shutting_down()));
        }

        let Task(task) = task;
        let bytes = queue.bytes + task.data.len();
        queue.set_bytes(bytes);
        queue.tasks.push(task);
        self.len.store(queue.tasks.len(), Ordering::Release);
        let is_first = queue.tasks.len() == 1;
        if is_first {
            queue.oldest_queued_at = self.clock.now();
        }
        Ok(is_first)
    }

    /// Allocates an ID for a future that waits for capacity.
    pub(crate) fn new_waiter_id(&self) -> u64 {
        self.next_waiter_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Removes the waker of a future that no longer waits.
    pub(crate) fn remove_waiter(&self, waiter_id: u64) {
        let waker = self.state.lock().wakers.remove(&waiter_id);
        drop(waker);
    }

    /// Swaps all tasks into `out`, which must be empty. Returns the time at which the oldest task
    /// was queued.
    pub(crate) fn take(&self, out: &mut Vec<ProposedTask>) -> MonoTime {
        let mut queue = self.state.lock();
        let oldest_queued_at = queue.oldest_queued_at;
        if queue.tasks.is_empty() {
            return oldest_queued_at;
        }
        assert!(out.is_empty(), "tasks that were taken must not return to the queue");
        std::mem::swap(&mut queue.tasks, out);
        queue.set_bytes(0);
        self.len.store(0, Ordering::Release);
        let wakers = self.notify_waiters(&mut queue);
        drop(queue);
        wake_all(wakers);

        // Each task holds a reference to the `DoneQueue`, on which its callback will run. Wrap the
        // `DoneQueue` in a new `Arc` for each batch: if all tasks shared one reference count, the
        // proposing threads, the event loop and the FSM worker would contend for it, at the cost of
        // a cache miss per task.
        let done_queue: Arc<dyn DoneQueue> = Arc::new(BatchDoneQueue(Arc::clone(&self.done_queue)));
        // Once a task is marked as accepted, its callback runs even if the task is dropped.
        for task in out {
            if let Some(done) = &mut task.done {
                done.mark_accepted(&done_queue);
            }
        }
        oldest_queued_at
    }

    /// Rejects further tasks and wakes all waiters.
    pub(crate) fn close(&self) {
        let mut queue = self.state.lock();
        queue.closed = true;
        let wakers = self.notify_waiters(&mut queue);
        drop(queue);
        wake_all(wakers);
    }

    pub(crate) fn shrink_to_fit(&self) {
        self.state.lock().tasks.shrink_to_fit();
    }

    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Unblocks waiting threads and returns the wakers of waiting futures. The caller must release
    /// the lock before it wakes them, because a waker can run arbitrary code.
    #[must_use]
    fn notify_waiters(&self, queue: &mut Queue) -> BTreeMap<u64, Waker> {
        if queue.blocked_threads > 0 {
            self.not_full.notify_all();
        }
        std::mem::take(&mut queue.wakers)
    }
}

impl Drop for ProposalQueue {
    /// Marks the remaining tasks as accepted and drops them. Dropping an accepted task runs its
    /// callback.
    fn drop(&mut self) {
        self.take(&mut Vec::new());
    }
}

/// A wrapper that gives one batch of tasks its own reference count. See [`ProposalQueue::take`].
struct BatchDoneQueue(Arc<dyn DoneQueue>);

impl DoneQueue for BatchDoneQueue {
    fn enqueue(&self, callback: Callback, outcome: Outcome) {
        self.0.enqueue(callback, outcome);
    }
}

fn wake_all(wakers: BTreeMap<u64, Waker>) {
    for waker in wakers.into_values() {
        waker.wake();
    }
}

fn queue_full_rejection(task: Task) -> RejectedTask {
    let status = Status::new(
        RaftError::EBUSY,
        "Node is busy, has too many tasks (option `disruptor_buffer_size`, or its share of the \
         runtime's `log_memory_bytes`).",
    );
    RejectedTask::new(task, Rejection::Busy(status))
}
