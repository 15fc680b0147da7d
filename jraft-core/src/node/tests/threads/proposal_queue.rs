//! Each pushed task is taken exactly once or rejected, and no caller blocks forever.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use shuttle::future::block_on;

use crate::closure::{RejectedTask, Rejection, Task};
use crate::node::batching::Batching;
use crate::node::proposal_queue::{ProposalQueue, WhenFull};
use crate::sync::tests::support::{Call, ManualClock, at_once, explore};
use crate::sync::{WorkQueue, thread};
use crate::worker::fsm::queue::FsmThread;

/// A proposal queue and a stand-in for the node's inbox.
struct Fixture {
    proposals: ProposalQueue,
    /// Signals that tasks are queued.
    inbox: WorkQueue<()>,
}

const CAPACITY: usize = 1;

#[derive(Clone, Copy)]
enum PushMode {
    Reject,
    Sleep,
    Await,
}

impl Fixture {
    fn new() -> Arc<Self> {
        let proposals = ProposalQueue::new(
            CAPACITY,
            Arc::new(FsmThread::new(1)),
            Arc::<ManualClock>::default(),
        );
        Arc::new(Self { proposals, inbox: WorkQueue::default() })
    }

    /// Returns `true` if the task was queued, and `false` if it was rejected.
    fn push(&self, number: u8, mode: PushMode) -> bool {
        let task = Task::new(vec![number]);
        let result = match mode {
            PushMode::Reject => self.proposals.push(task, &WhenFull::Reject),
            PushMode::Sleep => self.proposals.push(task, &WhenFull::Wait),
            PushMode::Await => self.push_async(task),
        };
        match result {
            Ok(true) => self.inbox.offer(()),
            Ok(false) => {}
            Err(ref rejected) => {
                let full = matches!(rejected.reason, Rejection::Busy(_));
                assert!(full != matches!(rejected.reason, Rejection::ShuttingDown(_)));
                assert!(!full || matches!(mode, PushMode::Reject), "a waiter got `Busy`");
                assert_eq!(*rejected.task.data, [number]);
            }
        }
        result.is_ok()
    }

    /// Waits for capacity as `Proposal` does.
    fn push_async(&self, task: Task) -> Result<bool, RejectedTask> {
        let (mut task, number) = (Some(task), self.proposals.new_waiter_id());
        block_on(poll_fn(|context| {
            let pushed = task.take().unwrap();
            match self.proposals.push(pushed, &WhenFull::Wake(number, context.waker())) {
                Err(rejected) if matches!(rejected.reason, Rejection::Busy(_)) => {
                    task = Some(*rejected.task);
                    Poll::Pending
                }
                result => Poll::Ready(result),
            }
        }))
    }

    /// Drains the queue as the node driver does, until it is closed.
    fn take_all(&self) -> Vec<u8> {
        let (mut taken, mut batching, clock) =
            (Vec::new(), Batching::default(), ManualClock::default());
        let mut events = Vec::new();
        loop {
            let ended = !block_on(self.inbox.take(&mut events));
            events.clear();
            batching.wait(&clock, || self.proposals.len());
            loop {
                assert!(self.proposals.len() <= CAPACITY);
                let mut tasks = Vec::new();
                self.proposals.take(&mut tasks);
                if tasks.is_empty() {
                    break;
                }
                taken.extend(tasks.iter().map(|task| task.data[0]));
            }
            if ended {
                return taken;
            }
        }
    }

    fn close(&self) {
        self.proposals.close();
        self.inbox.close();
    }
}

/// Returns a call that pushes these tasks and returns the accepted ones.
fn push(fixture: &Arc<Fixture>, numbers: [u8; 2], mode: PushMode) -> Call<Vec<u8>> {
    let fixture = Arc::clone(fixture);
    Box::new(move || numbers.into_iter().filter(|number| fixture.push(*number, mode)).collect())
}

#[test]
fn each_task_is_taken_once_or_rejected_on_close() {
    explore(1_000, || {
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
        let accepted = at_once([
            push(&fixture, [1, 2], PushMode::Reject),
            push(&fixture, [3, 4], PushMode::Sleep),
            push(&fixture, [5, 6], PushMode::Await),
            close,
        ]);
        let taken = driver.join().unwrap();
        for accepted in &accepted {
            let own: Vec<u8> = taken.iter().copied().filter(|n| accepted.contains(n)).collect();
            assert_eq!(own, *accepted, "each accepted task is taken once, in order");
        }
        assert_eq!(taken.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

#[test]
fn blocked_callers_resume_when_queue_drains() {
    explore(1_000, || {
        let fixture = Fixture::new();
        let driver = Arc::clone(&fixture);
        let driver = thread::spawn(move || driver.take_all());
        let accepted = at_once([
            push(&fixture, [1, 2], PushMode::Sleep),
            push(&fixture, [3, 4], PushMode::Sleep),
            push(&fixture, [5, 6], PushMode::Await),
        ]);
        assert!(accepted.iter().all(|accepted| accepted.len() == 2));
        fixture.close();
        assert_eq!(driver.join().unwrap().len(), 6);
    });
}

#[test]
fn blocked_callers_are_rejected_on_close() {
    explore(1_000, || {
        let fixture = Fixture::new();
        assert!(fixture.push(0, PushMode::Reject));
        let closing = Arc::clone(&fixture);
        let closing = thread::spawn(move || closing.close());
        let accepted = at_once([
            push(&fixture, [1, 2], PushMode::Sleep),
            push(&fixture, [3, 4], PushMode::Await),
        ]);
        assert!(accepted.iter().all(Vec::is_empty));
        closing.join().unwrap();
    });
}
