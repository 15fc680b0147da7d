//! Tests of leadership callbacks, halting, and the outcomes of orphans. An orphan is a task that
//! was still pending when its leader stepped down.

mod callbacks;

use jraft_consensus::completion::AcceptedTask;
use jraft_consensus::ids::JobId;
use jraft_consensus::log::EntrySlice;
use jraft_spi::message::EntryBatch;
use jraft_spi::storage::LogEngine;
use jraft_spi::{Configuration, EntryPeers, LogEntry, LogId, Term};

use super::*;
use crate::memory::MemoryLogEngine;
use crate::state_machine::{ApplyError, Entries, PlainHost, SaveSnapshot, StateMachine};
use crate::sync::Mutex;
use crate::worker::fsm::queue::ApplyRange;

/// A state machine that records its callbacks and fails on `FAILING_ENTRY`. It records an applied
/// entry only if the entry is from the same term as `FAILING_ENTRY`.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<&'static str>>>);

impl StateMachine for Recorder {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            if entry.id() == FAILING_ENTRY {
                return Err(ApplyError::new("bad command"));
            }
            if entry.id().term == FAILING_ENTRY.term {
                self.0.lock().push("entry");
            }
        }
        Ok(())
    }

    fn on_configuration_committed(&mut self, _: &Configuration, _: LogId) {
        self.0.lock().push("members");
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.0.lock().push("save");
        None
    }

    fn on_shutdown(&mut self) {
        self.0.lock().push("shutdown");
    }

    fn on_leader_start(&mut self, _: Term) {
        self.0.lock().push("start");
    }

    fn on_leader_stop(&mut self, _: &Status) {
        self.0.lock().push("stop");
    }

    fn on_error(&mut self, _: &Status) {
        self.0.lock().push("error");
    }
}

impl FsmHost for Recorder {
    fn set_applied(&self, _: LogIndex) {}

    fn is_shutting_down(&self) -> bool {
        false
    }

    fn rejection(&self, status: Status) -> Rejection {
        Rejection::Busy(status)
    }

    fn warn(&self, _: &str) {}
}

fn fsm_worker(recorder: &Recorder) -> FsmWorker {
    let reader = MemoryLogEngine::new().open(&"g".parse().unwrap()).unwrap().reader;
    FsmWorker::new(
        PlainHost::boxed(recorder.clone()),
        /* replay_until */ Position::NONE,
        Arc::new(recorder.clone()),
        /* inbox */ Arc::default(),
        Arc::new(FsmThread::new(/* max_completions */ 1)),
        reader,
        /* snapshots */ None,
    )
}

/// Passes `notices` to a new worker, and returns the state machine callbacks that it made.
fn callbacks_for(notices: &[FsmNotice]) -> Vec<&'static str> {
    let recorder = Recorder::default();
    let mut fsm_worker = fsm_worker(&recorder);
    notices.iter().for_each(|notice| fsm_worker.handle_notice(notice));
    recorder.0.lock().clone()
}

#[test]
fn leader_start_and_stop_callbacks_are_paired() {
    let start = || FsmNotice::LeaderStart(Term(1));
    let stop = || FsmNotice::LeaderStop(Reason::Shutdown);
    let error = || FsmNotice::Error(shutdown_status());
    assert_eq!(
        callbacks_for(&[start(), stop(), start(), stop()]),
        ["start", "stop", "start", "stop"]
    );
    assert_eq!(
        callbacks_for(&[stop(), start()]),
        ["start"],
        "a stop without a start must be ignored"
    );
    assert_eq!(callbacks_for(&[start(), stop(), error()]), ["start", "stop", "error"]);
    assert_eq!(
        callbacks_for(&[start(), error(), stop()]),
        ["start", "stop", "error"],
        "an error must be preceded by a stop"
    );
    assert_eq!(
        callbacks_for(&[error(), start(), stop()]),
        ["error"],
        "a start after an error must be ignored"
    );
}

/// Creates orphans at indexes 1 to 3 of term 1, runs `commands`, and returns their outcomes.
fn orphan_outcomes(commands: Vec<FsmCommand>) -> [&'static str; 3] {
    let result = Arc::new(Mutex::new(["pending"; 3]));
    let task = |index: usize| {
        let result = Arc::clone(&result);
        let done = Done::new(move |outcome| {
            result.lock()[index - 1] = match outcome {
                Outcome::Committed(_) => "committed",
                Outcome::Rejected(_) => "rejected",
                Outcome::Unknown(_) => "unknown",
            };
        });
        AcceptedTask { id: id(index as u64, 1), done: Some(done), context: None }
    };
    let mut fsm_worker = fsm_worker(&Recorder::default());
    let orphans = FsmCommand::Orphans((1..=3).map(task).collect());
    execute(&mut fsm_worker, std::iter::once(orphans).chain(commands));
    *result.lock()
}

fn execute(fsm_worker: &mut FsmWorker, commands: impl IntoIterator<Item = FsmCommand>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        for command in commands {
            fsm_worker.execute(command).await;
        }
    });
}

/// The entry that the state machine fails to apply.
const FAILING_ENTRY: LogId = LogId::new(LogIndex(3), Term(7));

#[test]
fn halted_state_machine_only_receives_shutdown() {
    let recorder = Recorder::default();
    let mut fsm_worker = fsm_worker(&recorder);
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    let reads = Arc::new(Mutex::new(Vec::new()));
    let handle = Arc::clone(&fsm_worker.handle);
    let read = |index| {
        let reads = Arc::clone(&reads);
        let callback = move |result: Result<(), Status>| reads.lock().push((index, result));
        handle.waiters.insert(LogIndex(index), waiters::Limit::None, Box::new(callback));
        FsmCommand::RunWaiters
    };
    let conf_entry = LogEntry::configuration(id(5, 7), EntryPeers::default());
    let slices = [EntrySlice::new(EntryBatch::new(vec![conf_entry]))].into();
    let range = ApplyRange { from_disk: None, slices, upto: LogIndex(5), tasks: Vec::new() };
    let leader_start = |term| FsmCommand::Notice(FsmNotice::LeaderStart(Term(term)));
    // Entry 3 of term 7 is `FAILING_ENTRY`, so the first `apply` halts the state machine.
    execute(&mut fsm_worker, [leader_start(7), read(3), apply(1, &[7, 7, 7, 7])]);
    let commands = [
        read(1),
        FsmCommand::Apply(range),
        apply(6, &[7; 3]),
        leader_start(8),
        FsmCommand::SaveSnapshot(JobId(1)),
        FsmCommand::Notice(FsmNotice::Error(shutdown_status())),
        FsmCommand::Shutdown(sender),
    ];
    execute(&mut fsm_worker, commands);
    receiver.try_recv().unwrap();
    let calls = recorder.0.lock().clone();
    assert_eq!(calls, ["start", "entry", "entry", "stop", "error", "shutdown"]);
    assert_eq!(fsm_worker.applied, LogIndex(2));
    let text = "the state machine has halted at entry 3: bad command";
    let reason = Status::new(RaftError::ESTATEMACHINE, text);
    assert_eq!(*reads.lock(), [(3, Err(reason.clone())), (1, Err(reason))]);
}

#[test]
fn task_at_halting_entry_has_unknown_outcome() {
    let results = orphan_outcomes(vec![apply(1, &[1, 1]), apply(3, &[FAILING_ENTRY.term.0])]);
    assert_eq!(results, ["committed", "committed", "unknown"]);
}

fn id(index: u64, term: u64) -> LogId {
    LogId::new(LogIndex(index), Term(term))
}

/// Returns a command that applies entries with these terms, starting at index `first`.
fn apply(first: u64, terms: &[u64]) -> FsmCommand {
    let entry = |(index, term): (u64, &u64)| LogEntry::data(id(index, *term), Vec::new().into());
    let entries: Vec<LogEntry> = (first..).zip(terms).map(entry).collect();
    let upto = LogIndex(first + terms.len() as u64 - 1);
    let slices = [EntrySlice::new(EntryBatch::new(entries))].into();
    FsmCommand::Apply(ApplyRange { from_disk: None, slices, upto, tasks: Vec::new() })
}

#[test]
fn applied_entries_resolve_orphans() {
    assert_eq!(orphan_outcomes(vec![apply(1, &[1])]), ["committed", "pending", "pending"]);
    assert_eq!(orphan_outcomes(vec![apply(1, &[1, 2])]), ["committed", "rejected", "rejected"]);
    assert_eq!(orphan_outcomes(vec![apply(1, &[1, 1]), apply(3, &[1])]), ["committed"; 3]);
    assert_eq!(
        orphan_outcomes(vec![apply(1, &[0])]),
        ["pending"; 3],
        "an entry of an older term must not resolve orphans"
    );
}

#[test]
fn orphans_become_unknown_on_timeout_or_error() {
    let timeout_status = || Status::new(RaftError::ETIMEDOUT, "late");
    let abandon_orphans = |term| FsmCommand::AbandonOrphans(Term(term), timeout_status());
    assert_eq!(
        orphan_outcomes(vec![apply(1, &[1]), abandon_orphans(1)]),
        ["committed", "unknown", "unknown"]
    );
    assert_eq!(
        orphan_outcomes(vec![abandon_orphans(0)]),
        ["pending"; 3],
        "orphans of a later term must stay pending"
    );
    let error_notice = FsmCommand::Notice(FsmNotice::Error(timeout_status()));
    assert_eq!(
        orphan_outcomes(vec![apply(1, &[1]), error_notice]),
        ["committed", "unknown", "unknown"]
    );
}
