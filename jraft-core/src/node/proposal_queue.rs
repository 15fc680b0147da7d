//! `ProposalQueue`: the bounded queue of tasks that threads of the application push into.
//!
//! The reference's apply queue (a Disruptor).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::{RaftError, Status};

use crate::closure::{Callback, DoneQueue, Outcome, RejectedTask, Rejection, Task};
use crate::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use crate::sync::{Condvar, Mutex};

/// Tasks on their way to the node.
pub(crate) struct ProposalQueue {
    state: Mutex<Queue>,
    /// How many tasks wait, to be asked without the lock: it is wanted by all who propose.
    len: AtomicUsize,
    room: Condvar,
    /// Numbers the futures that wait.
    futures: AtomicU64,
    capacity: usize,
    home: Arc<dyn DoneQueue>,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct Queue {
    tasks: Vec<Task>,
    /// When the first of them came.
    since: MonoTime,
    /// The futures that wait for room, by number: each has one waker, however often it is polled.
    waiting: BTreeMap<u64, Waker>,
    sleepers: usize,
    closed: bool,
}

/// What a full queue means to the caller.
pub(crate) enum WhenFull<'a> {
    /// The task comes back.
    GiveBack,
    /// The task comes back, and the waker of this future ([`ProposalQueue::number_future`]) is told when there is room.
    Wake(u64, &'a Waker),
    /// The caller's thread waits.
    Wait,
}

impl ProposalQueue {
    pub(crate) fn new(capacity: usize, home: Arc<dyn DoneQueue>, clock: Arc<dyn Clock>) -> Self {
        Self {
            state: Mutex::default(),
            len: AtomicUsize::new(0),
            room: Condvar::new(),
            futures: AtomicU64::new(0),
            capacity,
            home,
            clock,
        }
    }

    /// Takes a task in. From here on its closure runs, exactly once. True if it is the first one that waits: then the turn must hear of it.
    pub(crate) fn push(&self, task: Task, when_full: &WhenFull<'_>) -> Result<bool, RejectedTask> {
        let mut queue = self.state.lock();
        while !queue.closed && queue.tasks.len() >= self.capacity {
            match when_full {
                WhenFull::Wait => {
                    queue.sleepers += 1;
                    self.room.wait(&mut queue);
                    queue.sleepers -= 1;
                }
                WhenFull::Wake(number, waker) => {
                    let before = queue.waiting.insert(*number, (*waker).clone());
                    drop(queue);
                    // Without the lock: dropping a waker may run any code.
                    drop(before);
                    return Err(full(task));
                }
                WhenFull::GiveBack => return Err(full(task)),
            }
        }
        if queue.closed {
            return Err(RejectedTask { task: Box::new(task), reason: Rejection::shutting_down() });
        }
        queue.tasks.push(task);
        self.len.store(queue.tasks.len(), Ordering::Release);
        let is_first = queue.tasks.len() == 1;
        if is_first {
            queue.since = self.clock.now();
        }
        Ok(is_first)
    }

    /// The number of a future that will wait for room.
    pub(crate) fn number_future(&self) -> u64 {
        self.futures.fetch_add(1, Ordering::Relaxed)
    }

    /// A future waits no longer.
    pub(crate) fn forget_future(&self, number: u64) {
        let waker = self.state.lock().waiting.remove(&number);
        drop(waker);
    }

    /// Swaps all tasks into `out`, which must be empty. When the first of them came.
    pub(crate) fn take(&self, out: &mut Vec<Task>) -> MonoTime {
        let mut queue = self.state.lock();
        let since = queue.since;
        if queue.tasks.is_empty() {
            return since;
        }
        std::mem::swap(&mut queue.tasks, out);
        self.len.store(0, Ordering::Release);
        let waiting = self.call(&mut queue);
        drop(queue);
        waiting.into_values().for_each(Waker::wake);
        // A reference counter for each batch. With one for all, every task would cost the threads that propose, decide and apply a
        // cache miss each.
        let home: Arc<dyn DoneQueue> = Arc::new(BatchHome(Arc::clone(&self.home)));
        out.iter_mut()
            .filter_map(|task| task.done.as_mut())
            .for_each(|done| done.mark_accepted(&home));
        since
    }

    /// Takes nothing more in; what waits is told so.
    pub(crate) fn close(&self) {
        let mut queue = self.state.lock();
        queue.closed = true;
        let waiting = self.call(&mut queue);
        drop(queue);
        waiting.into_values().for_each(Waker::wake);
    }

    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// There is room, or the queue is closed. Returns the wakers, which must be woken without the lock: they may run any code.
    #[must_use]
    fn call(&self, queue: &mut Queue) -> BTreeMap<u64, Waker> {
        if queue.sleepers > 0 {
            self.room.notify_all();
        }
        std::mem::take(&mut queue.waiting)
    }
}

impl Drop for ProposalQueue {
    /// The closures of tasks that no turn has taken must run, too: they do when the tasks are dropped.
    fn drop(&mut self) {
        self.take(&mut Vec::new());
    }
}

struct BatchHome(Arc<dyn DoneQueue>);

impl DoneQueue for BatchHome {
    fn enqueue(&self, callback: Callback, outcome: Outcome) {
        self.0.enqueue(callback, outcome);
    }
}

fn full(task: Task) -> RejectedTask {
    let status = Status::new(
        RaftError::EBUSY,
        "Node is busy, has too many tasks (option `disruptor_buffer_size`).",
    );
    RejectedTask { task: Box::new(task), reason: Rejection::Busy(status) }
}
