//! What the lane of a state machine is told, in order.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_spi::{LogIndex, Status, Term};
use tokio::sync::oneshot;

use crate::closure::{AcceptedTask, Callback, Context, Done, DoneQueue, Outcome};
use crate::raft::state::effect::FsmNotice;
use crate::raft::state::ids::JobId;
use crate::raft::state::log::EntrySlice;
use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::worker::thread::{Work, WorkerThread};

/// Entries that are committed.
pub(crate) struct ApplyRange {
    /// The part that is only on the disk, first.
    pub(crate) from_disk: Option<(LogIndex, LogIndex)>,
    pub(crate) slices: Vec<EntrySlice>,
    pub(crate) upto: LogIndex,
    /// Whom to tell, in the order of the entries.
    pub(crate) tasks: Vec<AcceptedTask>,
}

/// Runs when an index is applied, or when that will never happen.
pub(crate) type WhenApplied = Box<dyn FnOnce(Result<(), Status>) + Send>;

/// One thing to do.
pub(crate) enum FsmCommand {
    Apply(ApplyRange),
    Notice(FsmNotice),
    /// A task has ended otherwise than by being applied.
    End {
        done: Option<Done>,
        context: Option<Context>,
        outcome: Outcome,
    },
    /// Tasks in the log of this node, which leads no longer.
    Orphans(Vec<AcceptedTask>),
    /// Those up to this term have waited long enough.
    GiveUp(Term, Status),
    /// A task was dropped somewhere.
    Dropped(Callback, Outcome),
    /// Run `call` once everything up to the index is applied.
    WhenApplied(LogIndex, WhenApplied),
    /// Capture the state for a snapshot.
    SaveSnapshot(JobId),
    /// Load the newest snapshot.
    LoadSnapshot(JobId),
    Shutdown(oneshot::Sender<()>),
}

impl Work for FsmCommand {
    /// Closures run here then. If one panics, the others must still run; the panic hook has reported it.
    fn give_up(self) {
        let tell = || match self {
            Self::End { done, context, outcome } => {
                // Dropped last, since it may panic.
                let _context = context;
                if let Some(done) = done {
                    done.run(outcome);
                }
            }
            Self::Dropped(callback, outcome) => callback.run(outcome),
            // Their closures come back as `Dropped`.
            Self::Apply(_)
            | Self::Orphans(_)
            | Self::GiveUp(..)
            | Self::Notice(_)
            | Self::WhenApplied(..)
            | Self::SaveSnapshot(_)
            | Self::LoadSnapshot(_)
            | Self::Shutdown(_) => {}
        };
        drop(catch_unwind(AssertUnwindSafe(tell)));
    }
}

/// The lane, and what it counts.
pub(crate) struct FsmThread {
    pub(crate) lane: WorkerThread<FsmCommand>,
    /// How many endings are queued or under way.
    endings: AtomicUsize,
    /// So many are enough.
    enough: usize,
}

impl FsmThread {
    /// One that has enough with so many endings.
    pub(crate) fn new(enough: usize) -> Self {
        Self { lane: WorkerThread::default(), endings: AtomicUsize::new(0), enough }
    }

    pub(crate) fn push(&self, command: FsmCommand) {
        let callback = usize::from(matches!(command, FsmCommand::End { .. }));
        self.endings.fetch_add(callback, Ordering::SeqCst);
        self.lane.push(command);
    }

    /// Whether so many endings wait for a busy state machine that no tasks should be taken that might only be refused: what
    /// is committed is bounded by the log in memory, but refusals are not. Without a lane they are told at once.
    pub(crate) fn has_enough(&self) -> bool {
        self.endings.load(Ordering::SeqCst) >= self.enough && !self.lane.queue.is_closed()
    }

    /// The lane has run the closure of a refused task. True if the queue was at its limit until then.
    pub(crate) fn one_ended(&self) -> bool {
        self.endings.fetch_sub(1, Ordering::SeqCst) == self.enough
    }
}

impl DoneQueue for FsmThread {
    fn enqueue(&self, callback: Callback, outcome: Outcome) {
        self.push(FsmCommand::Dropped(callback, outcome));
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use jraft_spi::RaftError;

    use super::*;
    use crate::closure::{Rejection, Task};
    use crate::worker::thread::Worker;

    /// Its thread never begins.
    struct Nobody;

    impl Worker for Nobody {
        type Work = FsmCommand;

        async fn carry_out(&mut self, _: FsmCommand) {}

        fn fail(&mut self) {}
    }

    fn end(call: impl FnOnce(Outcome) + Send + 'static) -> FsmCommand {
        let done = Task::new(Vec::new()).done(call).done.expect("it was given");
        let outcome = Outcome::Rejected(Rejection::Busy(Status::new(RaftError::EBUSY, "no")));
        FsmCommand::End { done: Some(done), context: None, outcome }
    }

    #[test]
    fn closures_that_panic_without_a_lane_hurt_nobody() {
        let queue = FsmThread::new(8);
        let told = std::sync::Arc::new(AtomicUsize::new(0));
        let tell = || {
            let told = std::sync::Arc::clone(&told);
            end(move |_| {
                told.fetch_add(1, Ordering::SeqCst);
                panic!("of the user");
            })
        };
        (0..3).for_each(|_| queue.push(tell()));
        drop(queue.lane.run(Nobody));
        (0..2).for_each(|_| queue.push(tell()));
        assert_eq!(told.load(Ordering::SeqCst), 5);
    }

    #[test]
    fn a_queue_with_enough_endings_says_so_until_one_is_told() {
        let queue = FsmThread::new(2);
        queue.push(end(drop));
        assert!(!queue.has_enough());
        queue.push(end(drop));
        queue.push(end(drop));
        assert!(queue.has_enough() && !queue.one_ended());
        assert!(queue.has_enough() && queue.one_ended(), "the loop is told once, at the limit");
        assert!(!queue.has_enough() && !queue.one_ended());
    }

    #[test]
    fn a_queue_without_a_lane_never_has_enough() {
        let queue = FsmThread::new(2);
        (0..3).for_each(|_| queue.push(end(drop)));
        assert!(queue.has_enough());
        queue.lane.close();
        assert!(!queue.has_enough(), "or tasks would wait for ever to be refused");
    }
}
