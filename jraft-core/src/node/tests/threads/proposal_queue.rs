//! Checks that each task pushed to the proposal queue is either taken exactly once or rejected, and
//! that no caller blocks forever.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use jraft_consensus::Rejection;
use shuttle::future::block_on;

use crate::node::proposal_queue::{ProposalQueue, WhenFull};
use crate::sync::tests::support::{Call, ManualClock, explore, run_concurrently};
use crate::sync::{WorkQueue, thread};
use crate::tasks::{RejectedTask, Task};
use crate::worker::fsm::queue::FsmThread;

/// A proposal queue and a stand-in for the node's inbox.
struct Fixture {
    proposals: ProposalQueue,
    /// Wakes the driver (the node's event loop, which takes the tasks) when tasks are queued.
    inbox: WorkQueue<()>,
}

/// The capacity of the proposal queue, in tasks.
const CAPACITY: usize = 1;
/// The number of task completions that may wait for the FSM worker before it applies backpressure.
const MAX_COMPLETIONS: usize = 1;
/// The number of thread interleavings that each test explores.
const SCHEDULES: usize = 1_000;

/// What a caller does when the queue is full.
#[derive(Clone, Copy)]
enum PushMode {
    Reject,
    Block,
    Await,
}

impl Fixture {
    fn new() -> Arc<Self> {
        let proposals = ProposalQueue::new(
            CAPACITY,
            crate::node::ProcessLimits::new(Default::default()).memory.charge(),
            Arc::new(FsmThread::new(MAX_COMPLETIONS)),
            Arc::<ManualClock>::default(),
        );
        Arc::new(Self { proposals, inbox: WorkQueue::default() })
    }

    /// Returns `true` if the task was queued, and `false` if it was rejected.
    fn push(&self, number: u8, mode: PushMode) -> bool {
        let task = Task::new(vec![number]);
        let result = match mode {
            PushMode::Reject => self.proposals.push(task, &WhenFull::Reject),
            PushMode::Block => self.proposals.push(task, &WhenFull::Wait),
            PushMode::Await => self.push_async(task),
        };
        match result {
            // `Ok(true)` means that the queue was empty, so the driver must be woken.
            Ok(true) => self.inbox.send(()),
            Ok(false) => {}
            Err(rejected) => {
                let is_full = matches!(rejected.reason, Rejection::Busy(_));
                assert!(is_full != matches!(rejected.reason, Rejection::ShuttingDown(_)));
                assert!(
                    !is_full || matches!(mode, PushMode::Reject),
                    "a waiting caller must not get `Busy`"
                );
                assert_eq!(*rejected.into_task().0.data, [number]);
                return false;
            }
        }
        true
    }

    /// Pushes `task`, waiting asynchronously for capacity as the `Proposal` future does. Returns
    /// whether the queue was empty.
    fn push_async(&self, task: Task) -> Result<bool, RejectedTask> {
        let (mut task, waiter_id) = (Some(task), self.proposals.new_waiter_id());
        block_on(poll_fn(|context| {
            let next_task = task.take().unwrap();
            let when_full = WhenFull::Wake { waiter_id, waker: context.waker() };
            match self.proposals.push(next_task, &when_full) {
                Err(rejected) if matches!(rejected.reason, Rejection::Busy(_)) => {
                    task = Some(rejected.into_task());
                    Poll::Pending
                }
                result => Poll::Ready(result),
            }
        }))
    }

    /// Drains the queue as the node driver does, until the queue is closed. Returns the tasks'
    /// numbers.
    fn take_all(&self) -> Vec<u8> {
        let mut taken_tasks = Vec::new();
        let mut events = Vec::new();
        loop {
            // `take` waits for a wakeup, and returns `false` once the inbox is closed and empty.
            let is_closed = !block_on(self.inbox.take(&mut events));
            events.clear();
            loop {
                assert!(self.proposals.len() <= CAPACITY);
                let mut tasks = Vec::new();
                self.proposals.take(&mut tasks);
                if tasks.is_empty() {
                    break;
                }
                taken_tasks.extend(tasks.iter().map(|task| task.data[0]));
            }
            if is_closed {
                return taken_tasks;
            }
        }
    }

    fn close(&self) {
        self.proposals.close();
        self.inbox.close();
    }
}

/// Returns a thread body. The body pushes one task for each of `numbers`, and returns the numbers
/// of the accepted tasks.
fn push_thread(fixture: &Arc<Fixture>, numbers: [u8; 2], mode: PushMode) -> Call<Vec<u8>> {
    let fixture = Arc::clone(fixture);
    Box::new(move || numbers.into_iter().filter(|number| fixture.push(*number, mode)).collect())
}

#[test]
fn each_task_is_taken_once_or_rejected_on_close() {
    explore(SCHEDULES, || {
        let fixture = Fixture::new();
        let driver = Arc::clone(&fixture);
        let driver = thread::spawn(move || driver.take_all());
        let close = {
            let fixture = Arc::clone(&fixture);
            Box::new(move || {
                fixture.close();
                Vec::new()
            })
        };
        let accepted = run_concurrently([
            push_thread(&fixture, [1, 2], PushMode::Reject),
            push_thread(&fixture, [3, 4], PushMode::Block),
            push_thread(&fixture, [5, 6], PushMode::Await),
            close,
        ]);
        let taken_tasks = driver.join().unwrap();
        for accepted in &accepted {
            let taken_from_caller: Vec<u8> =
                taken_tasks.iter().copied().filter(|n| accepted.contains(n)).collect();
            assert_eq!(
                taken_from_caller, *accepted,
                "each accepted task must be taken once, in order"
            );
        }
        assert_eq!(taken_tasks.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

#[test]
fn blocked_callers_resume_when_queue_drains() {
    explore(SCHEDULES, || {
        let fixture = Fixture::new();
        let driver = Arc::clone(&fixture);
        let driver = thread::spawn(move || driver.take_all());
        let accepted = run_concurrently([
            push_thread(&fixture, [1, 2], PushMode::Block),
            push_thread(&fixture, [3, 4], PushMode::Block),
            push_thread(&fixture, [5, 6], PushMode::Await),
        ]);
        assert!(accepted.iter().all(|accepted| accepted.len() == 2));
        fixture.close();
        assert_eq!(driver.join().unwrap().len(), 6);
    });
}

#[test]
fn blocked_callers_are_rejected_on_close() {
    explore(SCHEDULES, || {
        let fixture = Fixture::new();
        assert!(fixture.push(0, PushMode::Reject));
        let closer = Arc::clone(&fixture);
        let closer = thread::spawn(move || closer.close());
        let accepted = run_concurrently([
            push_thread(&fixture, [1, 2], PushMode::Block),
            push_thread(&fixture, [3, 4], PushMode::Await),
        ]);
        assert!(accepted.iter().all(Vec::is_empty));
        closer.join().unwrap();
    });
}
