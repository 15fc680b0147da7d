//! The FSM worker, which owns the state machine. Corresponds to SOFAJRaft's `FSMCallerImpl`.
//!
//! Batches of entries, leadership callbacks and task closures (the completion callbacks of
//! proposals) all run on this worker, sequentially and without holding a lock. A panic in a task
//! closure is logged.
//!
//! If applying an entry fails or panics, the state machine halts until the node restarts, and the
//! worker drops all later entries. The node keeps replicating and voting, since the quorum may need
//! it, but rejects reads and saves no snapshots. A halted leader transfers leadership. If the
//! database is corrupt or the state has diverged, the leader's snapshot ends the halt too.
//!
//! An *orphan* is a task that was still uncommitted when this node stepped down as leader. The
//! worker keeps it until later entries determine its outcome, or until it times out.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::completion::{Context, Done};
use jraft_consensus::effect::FsmNotice;
use jraft_consensus::event::Event;
use jraft_consensus::health::FsmMethod;
use jraft_consensus::health::applied_hashes::AppliedHasher;
use jraft_consensus::reason::Reason;
use jraft_consensus::{Halted, Outcome, Rejection};
use jraft_spi::env::{BoxFuture, MonoTime, ready};
use jraft_spi::storage::LogReader;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, RaftError, Status, Term, sim_point};

use super::Inbox;
use super::fsm::long_reads::LastTurn;
use super::fsm::orphans::Orphans;
use super::fsm::queue::{FsmCommand, FsmThread};
use super::fsm::waiters::Awaited;
use super::snapshot::SnapshotThread;
use super::thread::Worker;
use crate::state_machine::{ApplyError, HostedMachine, Position};
use crate::sync::atomic::Ordering;
use crate::sync::panic_text;

/// The names of the calls that capture and load a snapshot.
pub(crate) const SAVE_METHOD: &str = "on_snapshot_save";
pub(crate) const LOAD_METHOD: &str = "on_snapshot_load";

/// The node as seen by the FSM worker. All methods are called on the worker.
pub(crate) trait FsmHost: Send + Sync {
    /// Reports that all entries up to `index` are applied.
    fn set_applied(&self, index: LogIndex);
    /// Returns whether the node is shutting down. If so, committed entries that would have to be
    /// read from disk are not applied until the next start.
    fn is_shutting_down(&self) -> bool;
    /// Builds the rejection for a task that was not committed.
    fn rejection(&self, status: Status) -> Rejection;
    /// Returns whether the shutdown timeout has expired. If so, the worker stops applying entries,
    /// even in the middle of a batch.
    fn is_past_shutdown_deadline(&self) -> bool {
        false
    }
    /// Returns a future that completes after `duration`.
    fn sleep(&self, _duration: Duration) -> BoxFuture<'static, ()> {
        ready(())
    }
    /// Returns the current time.
    fn now(&self) -> MonoTime {
        MonoTime::ZERO
    }
    /// Makes the worker run its waiters at `time`.
    fn run_waiters_at(&self, _time: MonoTime) {}
    /// Logs a warning.
    fn warn(&self, text: &str);
    /// Counts a task that completed with an unknown outcome.
    fn record_unknown_outcome(&self) {}
    /// Reports the application method that the worker is about to call, or `None` after that method
    /// has returned.
    fn set_running_fsm_call(&self, _method: Option<FsmMethod>) {}
}

/// The worker that calls the state machine and completes tasks.
pub(crate) struct FsmWorker {
    pub(super) machine: Box<dyn HostedMachine>,
    /// What the database held at startup. Until the applied index reaches it, the database is ahead
    /// of the library state.
    pub(super) replay_until: Position,
    pub(super) host: Arc<dyn FsmHost>,
    /// The queue of the node's event loop, to which this worker sends events.
    pub(super) inbox: Arc<Inbox>,
    /// The handle through which other threads queue commands for this worker.
    handle: Arc<FsmThread>,
    pub(super) reader: Arc<dyn LogReader>,
    pub(super) snapshots: Option<Arc<SnapshotThread>>,
    pub(super) applied: LogIndex,
    /// The term of the last applied entry.
    pub(super) term: Term,
    /// The newest configuration among the applied entries.
    pub(super) applied_conf: ConfigurationEntry,
    /// Whether the next entries to apply have been replaced by a snapshot from the leader, which
    /// the state machine has not loaded yet.
    pub(super) log_replaced_by_snapshot: bool,
    /// Whether an import has begun, and its snapshot is not loaded yet.
    is_database_discarded: bool,
    /// The fatal error or shutdown status of the node. Once it is set, no entries are applied.
    pub(super) error: Option<Status>,
    /// Set after a failed apply. The failed entry may be partially applied.
    pub(super) halted: Option<Halted>,
    /// Whether a copy of the diverged state is kept, so that a snapshot may end the halt.
    is_replaceable: bool,
    /// The last index of the snapshot that was loaded last.
    loaded: LogIndex,
    /// Whether `on_leader_start` was called without a matching `on_leader_stop`.
    is_leader: bool,
    /// The tasks that were still uncommitted when this node stepped down as leader.
    pub(super) orphans: Orphans,
    last_long_read_turn: LastTurn,
    /// Sums the checksums of the applied entries.
    pub(super) hasher: AppliedHasher,
}

impl Worker for FsmWorker {
    type Work = FsmCommand;

    async fn execute(&mut self, command: FsmCommand) {
        match command {
            FsmCommand::Apply(range) => self.apply(range).await,
            FsmCommand::Evaluate(round) => self.evaluate(&round),
            FsmCommand::Notice(notice) => self.handle_notice(&notice),
            FsmCommand::Complete { done, context, outcome } => {
                self.run_task_closures(|worker| worker.complete(done, context, outcome));
                if self.handle.on_completion() {
                    // The backlog of task completions has dropped below its limit, so wake the
                    // event loop to take new tasks.
                    self.inbox.send(Event::Tasks);
                }
            }
            FsmCommand::CompleteDroppedTask(callback, outcome) => {
                self.run_task_closures(|worker| worker.catch_panic(|| callback.run(outcome)));
            }
            FsmCommand::Orphans(tasks) => {
                self.orphans.add(tasks);
                self.run_task_closures(Self::resolve_orphans);
            }
            FsmCommand::AbandonOrphans(max_term, reason) => {
                self.run_task_closures(|worker| {
                    worker.abandon_orphans(&reason, |id| id.term <= max_term)
                });
            }
            FsmCommand::RunWaiters => {
                self.handle.waiters.on_wakeup();
                self.resolve_orphans_and_applied_callbacks();
                self.run_long_reads();
            }
            FsmCommand::ShrinkTables => {
                self.handle.is_shrink_queued.store(false, Ordering::SeqCst);
                self.machine.shrink_tables();
            }
            FsmCommand::SaveSnapshot(job_id) => self.save_snapshot(job_id),
            FsmCommand::Capture(min_index, sender) => {
                // Sending fails if the transfer or the backup has ended.
                if !sender.is_closed() {
                    drop(sender.send(self.capture(min_index)));
                }
            }
            // Boxed, because these futures would be a part of every idle worker.
            FsmCommand::Import(job_id) => Box::pin(self.import_download(job_id)).await,
            FsmCommand::LoadAtStartup(export) => Box::pin(self.load_at_startup(export)).await,
            FsmCommand::HashDiffers(index, cause) => self.on_hash_differs(index, &cause),
            FsmCommand::Repair(repair) => self.advance_repair(repair),
            FsmCommand::Resume => self.resume(),
            FsmCommand::LoadSnapshot(job_id) => self.load_snapshot(job_id),
            FsmCommand::Shutdown(sender) => {
                self.shut_down();
                // The receiver is gone if the event loop has stopped.
                let _ = sender.send(());
            }
        }
    }

    /// Fails the node if this worker stops unexpectedly, for example on a panic in one of the
    /// application's destructors.
    fn fail(&mut self) {
        let text = "the FSM worker has stopped or failed to start";
        let error = Status::new(RaftError::ESTATEMACHINE, text);
        self.handle.waiters.close(&error);
        self.inbox.send(Event::Failed(error));
    }
}

impl FsmWorker {
    pub(crate) fn new(
        machine: Box<dyn HostedMachine>,
        replay_until: Position,
        host: Arc<dyn FsmHost>,
        inbox: Arc<Inbox>,
        handle: Arc<FsmThread>,
        reader: Arc<dyn LogReader>,
        snapshots: Option<Arc<SnapshotThread>>,
    ) -> Self {
        Self {
            machine,
            replay_until,
            host,
            inbox,
            handle,
            reader,
            snapshots,
            applied: LogIndex::ZERO,
            term: Term::ZERO,
            applied_conf: ConfigurationEntry::default(),
            log_replaced_by_snapshot: false,
            is_database_discarded: false,
            error: None,
            halted: None,
            is_replaceable: false,
            loaded: LogIndex::ZERO,
            is_leader: false,
            orphans: Orphans::default(),
            last_long_read_turn: LastTurn::default(),
            hasher: AppliedHasher::default(),
        }
    }

    /// Completes a task: runs its closure `done`, and drops the application's `context` for it.
    pub(super) fn complete(&self, done: Option<Done>, context: Option<Context>, outcome: Outcome) {
        // `sim_point!` marks a place at which the simulator can crash the node.
        sim_point!("before closure");
        if matches!(outcome, Outcome::Unknown(_)) {
            self.host.record_unknown_outcome();
        }
        if let Some(done) = done {
            self.catch_panic(|| done.run(outcome));
        }
        self.catch_panic(|| drop(context));
    }

    /// Calls the state machine and catches panics. Reports the call to the watchdog that detects
    /// slow callbacks.
    pub(super) fn call<R>(
        &mut self,
        method: &'static str,
        call: impl FnOnce(&mut dyn HostedMachine) -> R,
    ) -> std::thread::Result<R> {
        watched_call(&*self.host, FsmMethod::Other(method), || call(&mut *self.machine))
    }

    /// Like [`Self::call`], but turns a panic into an error.
    pub(super) fn try_call<R>(
        &mut self,
        method: &'static str,
        call: impl FnOnce(&mut dyn HostedMachine) -> Result<R, ApplyError>,
    ) -> Result<R, ApplyError> {
        self.call(method, call).unwrap_or_else(|panic| Err(ApplyError::from_panic(method, &*panic)))
    }

    /// Calls `run`, which invokes task closures. The whole of `run` is reported to the watchdog as
    /// a single call, because task closures are numerous and short.
    pub(super) fn run_task_closures(&mut self, run: impl FnOnce(&mut Self)) {
        self.host.set_running_fsm_call(Some(FsmMethod::Other("task closures")));
        run(self);
        self.host.set_running_fsm_call(None);
    }

    /// Runs application code and logs a panic instead of propagating it.
    fn catch_panic(&self, callback: impl FnOnce()) {
        let result = catch_unwind(AssertUnwindSafe(callback));
        self.log_if_panicked(result, "a task closure");
    }

    pub(super) fn log_if_panicked(&self, result: std::thread::Result<()>, name: &str) {
        if let Err(panic) = result {
            self.host.warn(&format!("{name} panicked: {}", panic_text(&*panic)));
        }
    }

    fn handle_notice(&mut self, notice: &FsmNotice) {
        if let FsmNotice::Error(status) = notice {
            self.error.get_or_insert_with(|| status.clone());
            self.resolve_orphans_and_applied_callbacks();
        }
        if self.halted.is_none() {
            self.deliver_notice(notice);
        }
    }

    fn deliver_notice(&mut self, notice: &FsmNotice) {
        if let FsmNotice::Error(status) = notice {
            // Call `on_leader_stop` first, because no leadership callback may follow `on_error`.
            self.deliver_notice(&FsmNotice::LeaderStop(Reason::Failed(status.clone())));
        }
        match notice {
            // Skip `on_leader_start` after an error: the callback promises that all earlier entries
            // are applied, but the error may have prevented that.
            FsmNotice::LeaderStart(_) if self.error.is_some() => return,
            FsmNotice::LeaderStart(_) => self.is_leader = true,
            // Skip `on_leader_stop` if `on_leader_start` was not called, for example because the
            // leader stepped down before its first commit.
            FsmNotice::LeaderStop(_) if !self.is_leader => return,
            FsmNotice::LeaderStop(_) => self.is_leader = false,
            _ => {}
        }

        let result = self.call(notice.method(), |machine| machine.notify(notice));
        self.log_if_panicked(result, notice.method());
    }

    /// Stops applying entries, and reports a fatal error to the node.
    pub(super) fn fail(&mut self, status: Status) {
        self.inbox.send(Event::Failed(status.clone()));
        self.error = Some(status);
    }

    /// Describes a halt at `index`. Callers receive this text, so it has no advice for operators.
    pub(super) fn halted_at_entry(index: LogIndex, cause: &str) -> Halted {
        let text = format!("the state machine has halted at entry {index}: {cause}");
        Halted::new(index, Status::new(RaftError::ESTATEMACHINE, text))
    }

    /// Halts the state machine until the node restarts. It receives `on_error` now, and then no
    /// callback other than `on_shutdown`, as the test `halted_state_machine_only_receives_shutdown`
    /// checks. The node keeps replicating and voting.
    pub(super) fn halt(&mut self, halted: Halted) {
        self.halt_and_report(halted, Event::Halted);
    }

    fn halt_and_report(&mut self, halted: Halted, event: impl FnOnce(Halted) -> Event) {
        self.halted = Some(halted.clone());
        self.deliver_notice(&FsmNotice::Error(halted.reason.clone()));
        self.inbox.send(event(halted));
        // A database may have failed because of an fsync. Only a restart repairs that, and a halted
        // node saves no checkpoint that would notice it.
        if let Err(error) = self.sync_now()
            && !error.is_corruption()
        {
            self.fail(database::sync_failure(&error));
        }
    }

    /// Returns the reason why the worker no longer applies entries (an error or a halt), if any.
    pub(super) fn stop_reason(&self) -> Option<Status> {
        self.error.clone().or_else(|| self.halted.as_ref().map(|halted| halted.reason.clone()))
    }

    /// Completes the orphaned tasks whose outcome is now decided. Then runs each callback that
    /// waits for an index, if that index has been applied or never will be.
    pub(super) fn resolve_orphans_and_applied_callbacks(&mut self) {
        self.resolve_orphans();
        let result = match self.stop_reason() {
            Some(error) => Err(error),
            // A read would see an incomplete database. It waits for the load, or times out.
            None if self.is_database_discarded => return,
            None => Ok(()),
        };
        let awaited = if result.is_ok() { self.applied.into() } else { Awaited::LongReadTurn };
        let callbacks = self.handle.waiters.take_up_to(awaited);
        if callbacks.is_empty() {
            return;
        }
        // The read of an `App` may run here, and blocks all commands meanwhile.
        self.host.set_running_fsm_call(Some(FsmMethod::Other("reads")));
        for callback in callbacks {
            sim_point!("before apply waiter");
            let result = result.clone();
            self.catch_panic(|| callback(result));
        }
        self.host.set_running_fsm_call(None);
    }

    /// Rejects the orphans that can no longer commit. If the worker has stopped applying entries,
    /// completes all orphans with an unknown outcome.
    fn resolve_orphans(&mut self) {
        if let Some(error) = self.stop_reason() {
            self.abandon_orphans(&error, |_| true);
            return;
        }
        let term = self.term;
        for task in self.orphans.take_if(|id| id.term < term) {
            let text = "this node lost leadership before the command was committed, and the next \
             leader discarded it";
            let reason = self.host.rejection(Status::new(RaftError::EPERM, text));
            self.complete(task.done, task.context, Outcome::Rejected(reason));
        }
    }

    /// Completes the selected orphans with an unknown outcome.
    pub(super) fn abandon_orphans(&mut self, reason: &Status, predicate: impl Fn(LogId) -> bool) {
        for task in self.orphans.take_if(predicate) {
            self.complete(task.done, task.context, Outcome::Unknown(reason.clone()));
        }
    }

    fn shut_down(&mut self) {
        self.error.get_or_insert_with(shutdown_status);
        self.resolve_orphans_and_applied_callbacks();
        let result = self.call("on_shutdown", |machine| machine.shut_down());
        self.log_if_panicked(result, "on_shutdown");
    }
}

/// Runs `call`, which calls `method` of the state machine. See [`FsmWorker::call`].
fn watched_call<R>(
    host: &dyn FsmHost,
    method: FsmMethod,
    call: impl FnOnce() -> R,
) -> std::thread::Result<R> {
    host.set_running_fsm_call(Some(method));
    let result = catch_unwind(AssertUnwindSafe(call));
    host.set_running_fsm_call(None);
    result
}

pub(crate) fn shutdown_status() -> Status {
    Status::new(RaftError::ESHUTDOWN, "the node has shut down")
}

pub(crate) fn replaced_by_snapshot_status() -> Status {
    let text = "the entry was replaced by an installed snapshot, so its reply is unavailable";
    // Not `ESTALE`, which means that the request ID is too old and that a retry cannot succeed.
    Status::new(RaftError::ECANCELED, text)
}

pub(crate) mod apply;
mod database;
mod evaluate;
mod long_reads;
pub(crate) mod orphans;
pub(crate) mod queue;
mod repair;
mod restore;
pub(crate) mod snapshot;
mod stream;
#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests;
pub(crate) mod waiters;
