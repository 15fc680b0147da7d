//! The commands and the queue of the FSM worker, which runs the application's state machine.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_consensus::Outcome;
use jraft_consensus::admission::rounds::Round;
use jraft_consensus::completion::{AcceptedTask, Callback, Context, Done, DoneQueue};
use jraft_consensus::effect::{FsmNotice, RepairStep};
use jraft_consensus::ids::JobId;
use jraft_consensus::log::EntrySlices;
use jraft_spi::{LogIndex, Status, Term};
use tokio::sync::oneshot;

use super::waiters::Waiters;
use crate::state_machine::OpenExport;
use crate::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use crate::worker::snapshot::export::Capture;
use crate::worker::thread::{Work, WorkerThread};

/// A range of committed entries to apply.
pub(crate) struct ApplyRange {
    /// First and last index of the entries that are only on disk. They precede `slices`.
    pub(crate) from_disk: Option<(LogIndex, LogIndex)>,
    pub(crate) slices: EntrySlices,
    /// The index of the last entry to apply.
    pub(crate) upto: LogIndex,
    /// The tasks that wait for these entries, in log order.
    pub(crate) tasks: Vec<AcceptedTask>,
}

/// A command for the FSM worker.
pub(crate) enum FsmCommand {
    Apply(ApplyRange),
    /// Compute the entries for these proposals, on the leader.
    Evaluate(Round),
    /// Notify the state machine of an event, such as a change of leadership.
    Notice(FsmNotice),
    /// Report the outcome of a task that was not applied: run its callback, `done`, and then drop
    /// the `context` that the application attached to it.
    Complete {
        done: Option<Done>,
        context: Option<Context>,
        outcome: Outcome,
    },
    /// Track orphans: tasks that were still pending when this node stepped down.
    Orphans(Vec<AcceptedTask>),
    /// Complete the orphans of the given term and earlier terms with an unknown outcome. Sent when
    /// those orphans have timed out.
    AbandonOrphans(Term, Status),
    /// Run the callback of a task that was dropped.
    CompleteDroppedTask(Callback, Outcome),
    /// Run the [`Waiters`] whose index is already applied.
    RunWaiters,
    /// Free the stored replies and request IDs that exceed the group's share of memory.
    ShrinkTables,
    /// Capture the state for a snapshot.
    SaveSnapshot(JobId),
    /// Continue from the latest checkpoint or snapshot, which the database already holds.
    Resume,
    /// Capture the state for a stream, unless the applied index is lower than this one.
    Capture(LogIndex, oneshot::Sender<Result<Capture, Status>>),
    /// Replace the database with the one that this job is downloading.
    Import(JobId),
    /// Halt, because the state hash at this index differs from the group's. The text says how.
    HashDiffers(LogIndex, String),
    Repair(RepairStep),
    /// Load the snapshot that this job has installed.
    LoadSnapshot(JobId),
    /// Load the latest snapshot. If a restore has omitted its database, import this export first.
    LoadAtStartup(Option<OpenExport>),
    Shutdown(oneshot::Sender<()>),
}

impl Work for FsmCommand {
    /// Called instead of executing the command if the worker has stopped. Runs the command's
    /// completion callback, if any, on the current thread. A panic is swallowed so that the
    /// callbacks of other commands still run; the panic hook has already reported it.
    fn abandon(self) {
        let run = || match self {
            Self::Complete { done, context, outcome } => {
                // This binding drops the context after the callback has run, since the context's
                // destructor may panic.
                let _context = context;
                if let Some(done) = done {
                    done.run(outcome);
                }
            }
            Self::CompleteDroppedTask(callback, outcome) => callback.run(outcome),
            // If one of these commands contains tasks, dropping it queues their callbacks as
            // `CompleteDroppedTask` commands.
            Self::Apply(_)
            | Self::Evaluate(_)
            | Self::Orphans(_)
            | Self::AbandonOrphans(..)
            | Self::Notice(_)
            | Self::RunWaiters
            | Self::ShrinkTables
            | Self::SaveSnapshot(..)
            | Self::Resume
            | Self::Capture(..)
            | Self::Import(_)
            | Self::HashDiffers(..)
            | Self::Repair(_)
            | Self::LoadAtStartup(_)
            | Self::LoadSnapshot(_)
            | Self::Shutdown(_) => {}
        };
        drop(catch_unwind(AssertUnwindSafe(run)));
    }
}

/// A handle to the FSM worker.
pub(crate) struct FsmThread {
    pub(crate) thread: WorkerThread<FsmCommand>,
    pub(crate) waiters: Waiters,
    /// Number of `Complete` commands that are queued or running.
    pending_completions: AtomicUsize,
    /// Number of pending `Complete` commands at which backpressure applies.
    max_completions: usize,
    /// Whether a `ShrinkTables` command is queued.
    pub(super) is_shrink_queued: AtomicBool,
}

impl FsmThread {
    /// Creates a handle that applies backpressure once `max_completions` `Complete` commands are
    /// pending.
    pub(crate) fn new(max_completions: usize) -> Self {
        Self {
            thread: WorkerThread::default(),
            waiters: Waiters::default(),
            pending_completions: AtomicUsize::new(0),
            max_completions,
            is_shrink_queued: AtomicBool::new(false),
        }
    }

    /// Queues `ShrinkTables`, unless it is already queued.
    pub(crate) fn request_table_shrink(&self) {
        if !self.is_shrink_queued.swap(true, Ordering::SeqCst) {
            self.push(FsmCommand::ShrinkTables);
        }
    }

    /// Queues `RunWaiters`, unless it is already queued.
    pub(crate) fn request_waiters(&self) {
        if self.waiters.request_wakeup() {
            self.push(FsmCommand::RunWaiters);
        }
    }

    pub(crate) fn push(&self, command: FsmCommand) {
        if matches!(command, FsmCommand::Complete { .. }) {
            self.pending_completions.fetch_add(1, Ordering::SeqCst);
        }
        self.thread.push(command);
    }

    /// Returns whether the node's event loop should stop taking tasks until the worker has run some
    /// `Complete` commands.
    ///
    /// The size limit of the in-memory log bounds the number of accepted tasks. Rejected tasks
    /// never enter the log, so they need this separate limit. A closed queue is never saturated,
    /// because it runs callbacks immediately.
    pub(crate) fn is_saturated(&self) -> bool {
        self.pending_completions.load(Ordering::SeqCst) >= self.max_completions
            && !self.thread.queue.is_closed()
    }

    /// Records that a `Complete` command has finished. Returns `true` if that ends the saturation.
    pub(crate) fn on_completion(&self) -> bool {
        self.pending_completions.fetch_sub(1, Ordering::SeqCst) == self.max_completions
    }
}

impl DoneQueue for FsmThread {
    fn enqueue(&self, callback: Callback, outcome: Outcome) {
        self.push(FsmCommand::CompleteDroppedTask(callback, outcome));
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use jraft_spi::RaftError;

    use super::*;
    use crate::worker::thread::Worker;
    use jraft_consensus::Rejection;

    /// A worker that is never polled.
    struct NoopWorker;

    impl Worker for NoopWorker {
        type Work = FsmCommand;

        async fn execute(&mut self, _: FsmCommand) {}

        fn fail(&mut self) {}
    }

    fn complete_command(callback: impl FnOnce(Outcome) + Send + 'static) -> FsmCommand {
        let done = Done::new(callback);
        let outcome = Outcome::Rejected(Rejection::Busy(Status::new(RaftError::EBUSY, "busy")));
        FsmCommand::Complete { done: Some(done), context: None, outcome }
    }

    #[test]
    fn callbacks_run_after_worker_stops_despite_panics() {
        let queue = FsmThread::new(8);
        let calls = std::sync::Arc::new(AtomicUsize::new(0));
        let panicking_command = || {
            let calls = std::sync::Arc::clone(&calls);
            complete_command(move |_| {
                calls.fetch_add(1, Ordering::SeqCst);
                panic!("injected panic");
            })
        };
        (0..3).for_each(|_| queue.push(panicking_command()));
        drop(queue.thread.run(NoopWorker)); // Dropping the worker's future stops the worker.
        (0..2).for_each(|_| queue.push(panicking_command()));
        assert_eq!(calls.load(Ordering::SeqCst), 5);
    }

    #[test]
    fn saturated_until_completions_drop_below_limit() {
        let queue = FsmThread::new(2);
        queue.push(complete_command(drop));
        assert!(!queue.is_saturated());
        queue.push(complete_command(drop));
        queue.push(complete_command(drop));
        assert!(queue.is_saturated() && !queue.on_completion());
        assert!(
            queue.is_saturated() && queue.on_completion(),
            "only the completion that ends the saturation must return true"
        );
        assert!(!queue.is_saturated() && !queue.on_completion());
    }

    #[test]
    fn closed_queue_is_never_saturated() {
        let queue = FsmThread::new(2);
        (0..3).for_each(|_| queue.push(complete_command(drop)));
        assert!(queue.is_saturated());
        queue.thread.close();
        assert!(!queue.is_saturated(), "a closed queue must not apply backpressure");
    }
}
