//! Tests that a task's completion callback (`Done`) runs exactly once, regardless of when the state
//! machine worker stops.

use std::sync::Arc;

use jraft_consensus::completion::{AcceptedTask, Done, DoneQueue};
use jraft_consensus::{Outcome, Rejection};
use jraft_spi::storage::LogEngine;
use jraft_spi::{LogId, LogIndex, RaftError, Status, Term};
use shuttle::future::block_on;
use tokio::sync::oneshot;

use crate::memory::MemoryLogEngine;
use crate::state_machine::{ApplyError, Entries, PlainHost, Position, StateMachine};
use crate::sync::tests::support::{Call, SharedCounter, explore, run_concurrently};
use crate::sync::thread;
use crate::worker::fsm::queue::{ApplyRange, FsmCommand, FsmThread};
use crate::worker::fsm::{FsmHost, FsmWorker};

struct NoopMachine;

impl StateMachine for NoopMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }
}

// `FsmHost` is the worker's interface to its node.
impl FsmHost for NoopMachine {
    fn set_applied(&self, _: LogIndex) {}

    fn is_shutting_down(&self) -> bool {
        false
    }

    fn rejection(&self, status: Status) -> Rejection {
        Rejection::Busy(status)
    }

    fn warn(&self, text: &str) {
        panic!("{text}");
    }
}

fn worker(queue: &Arc<FsmThread>) -> FsmWorker {
    let reader = MemoryLogEngine::new().open(&"g".parse().unwrap()).unwrap().reader;
    FsmWorker::new(
        PlainHost::boxed(NoopMachine),
        /* replay_until */ Position::default(),
        Arc::new(NoopMachine),
        /* inbox */ Arc::default(),
        Arc::clone(queue),
        reader,
        /* snapshots */ None,
    )
}

/// Returns an `ApplyRange` with a task but no entries. No entry completes the task, so its callback
/// runs only when the range is dropped.
fn range_without_entries(done: Done) -> ApplyRange {
    let task =
        AcceptedTask { id: LogId::new(LogIndex(1), Term(1)), done: Some(done), context: None };
    let tasks = vec![task];
    ApplyRange { from_disk: None, slices: Default::default(), upto: LogIndex::ZERO, tasks }
}

fn rejected() -> Outcome {
    Outcome::Rejected(Rejection::Busy(Status::new(RaftError::EBUSY, "busy")))
}

/// Shuts the worker down as a node does.
fn shut_down_worker(queue: &FsmThread) {
    let (sender, done) = oneshot::channel();
    queue.push(FsmCommand::Shutdown(sender));
    block_on(done).unwrap();
    queue.thread.close();
}

#[test]
fn done_runs_exactly_once_during_worker_shutdown() {
    explore(/* schedules */ 1_500, || {
        let queue = Arc::new(FsmThread::new(/* max_completions */ 1));
        let runs: [SharedCounter; 3] = Default::default();
        let done_queue = Arc::clone(&queue) as Arc<dyn DoneQueue>;
        let done = |i: usize| {
            let count = runs[i].clone();
            let mut done = Done::new(move |_| count.add(1));
            done.mark_accepted(&done_queue);
            done
        };
        let (sender, outcome) = oneshot::channel();
        let mut channel_done = Done::from_sender(sender);
        channel_done.mark_accepted(&done_queue);
        let (dropped, completed, applied) = (done(0), done(1), done(2));
        let handle = thread::spawn({
            let run = queue.thread.run(worker(&queue));
            move || block_on(run)
        });
        let call_with = |call: fn(&FsmThread, Done), done: Done| -> Call {
            let queue = Arc::clone(&queue);
            Box::new(move || call(&queue, done))
        };
        run_concurrently([
            call_with(|_, done| drop(done), dropped),
            call_with(
                |queue, done| {
                    queue.push(FsmCommand::Complete {
                        done: Some(done),
                        context: None,
                        outcome: rejected(),
                    })
                },
                completed,
            ),
            call_with(
                |queue, done| queue.push(FsmCommand::Apply(range_without_entries(done))),
                applied,
            ),
            call_with(|_, done| drop(done), channel_done),
            Box::new(move || assert!(matches!(block_on(outcome), Ok(Outcome::Unknown(_))))),
            Box::new({
                let queue = Arc::clone(&queue);
                move || shut_down_worker(&queue)
            }),
        ]);
        handle.join().unwrap();
        assert_eq!(runs.map(|count| count.get()), [1, 1, 1]);
    });
}
