//! The queue of proposals: what is pushed is taken once or comes back, and nobody waits for ever.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use shuttle::future::block_on;

use crate::closure::{RejectedTask, Rejection, Task};
use crate::node::batching::Batching;
use crate::node::proposal_queue::{ProposalQueue, WhenFull};
use crate::sync::tests::support::{Call, HandClock, at_once, explore};
use crate::sync::{WorkQueue, thread};
use crate::worker::fsm::queue::FsmThread;

/// A queue of proposals with the part of a node that empties it.
struct Door {
    proposals: ProposalQueue,
    /// Says that tasks wait.
    inbox: WorkQueue<()>,
}

/// So that many wait.
const CAPACITY: usize = 1;

#[derive(Clone, Copy)]
enum How {
    GiveBack,
    Sleep,
    Await,
}

impl Door {
    fn new() -> Arc<Self> {
        let proposals =
            ProposalQueue::new(CAPACITY, Arc::new(FsmThread::new(1)), Arc::<HandClock>::default());
        Arc::new(Self { proposals, inbox: WorkQueue::default() })
    }

    /// Whether the task was taken in. If not, it has come back.
    fn push(&self, number: u8, how: How) -> bool {
        let task = Task::new(vec![number]);
        let result = match how {
            How::GiveBack => self.proposals.push(task, &WhenFull::GiveBack),
            How::Sleep => self.proposals.push(task, &WhenFull::Wait),
            How::Await => self.push_when_there_is_room(task),
        };
        match result {
            Ok(true) => self.inbox.offer(()),
            Ok(false) => {}
            Err(ref rejected) => {
                let full = matches!(rejected.reason, Rejection::Busy(_));
                assert!(full != matches!(rejected.reason, Rejection::ShuttingDown(_)));
                assert!(!full || matches!(how, How::GiveBack), "it does not wait");
                assert_eq!(*rejected.task.data, [number]);
            }
        }
        result.is_ok()
    }

    /// As a proposal does.
    fn push_when_there_is_room(&self, task: Task) -> Result<bool, RejectedTask> {
        let (mut task, number) = (Some(task), self.proposals.number_future());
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

    /// Takes tasks as a turn does, to the last.
    fn take_all(&self) -> Vec<u8> {
        let (mut taken, mut batching, clock) =
            (Vec::new(), Batching::default(), HandClock::default());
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

/// Pushes tasks with these numbers, and says which were taken in.
fn push(door: &Arc<Door>, numbers: [u8; 2], how: How) -> Call<Vec<u8>> {
    let door = Arc::clone(door);
    Box::new(move || numbers.into_iter().filter(|number| door.push(*number, how)).collect())
}

#[test]
fn every_task_is_taken_once_or_comes_back_when_the_node_ends() {
    explore(1_000, || {
        let door = Door::new();
        let turn = Arc::clone(&door);
        let turn = thread::spawn(move || turn.take_all());
        let close = {
            let door = Arc::clone(&door);
            Box::new(move || {
                door.close();
                Vec::new()
            })
        };
        let accepted = at_once([
            push(&door, [1, 2], How::GiveBack),
            push(&door, [3, 4], How::Sleep),
            push(&door, [5, 6], How::Await),
            close,
        ]);
        let taken = turn.join().unwrap();
        for accepted in &accepted {
            let mine: Vec<u8> = taken.iter().copied().filter(|n| accepted.contains(n)).collect();
            assert_eq!(mine, *accepted, "all, once and in order");
        }
        assert_eq!(taken.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

#[test]
fn a_caller_that_waits_for_room_gets_it() {
    explore(1_000, || {
        let door = Door::new();
        let turn = Arc::clone(&door);
        let turn = thread::spawn(move || turn.take_all());
        let accepted = at_once([
            push(&door, [1, 2], How::Sleep),
            push(&door, [3, 4], How::Sleep),
            push(&door, [5, 6], How::Await),
        ]);
        assert!(accepted.iter().all(|accepted| accepted.len() == 2));
        door.close();
        assert_eq!(turn.join().unwrap().len(), 6);
    });
}

#[test]
fn a_caller_that_waits_for_room_is_told_that_there_will_be_none() {
    explore(1_000, || {
        let door = Door::new();
        assert!(door.push(0, How::GiveBack));
        let closing = Arc::clone(&door);
        let closing = thread::spawn(move || closing.close());
        let accepted = at_once([push(&door, [1, 2], How::Sleep), push(&door, [3, 4], How::Await)]);
        assert!(accepted.iter().all(Vec::is_empty));
        closing.join().unwrap();
    });
}
