//! Tests the state machine's callbacks: their arguments, rollback and failures. The scenarios
//! follow SOFAJRaft's `FSMCallerTest` and `IteratorTest`.

use jraft_consensus::LeaderChange;
use std::ops::RangeInclusive;

use jraft_consensus::admission::Input;
use jraft_consensus::completion::AcceptedTask;
use jraft_consensus::log::EntrySlice;
use jraft_spi::LogEntry;
use jraft_spi::message::EntryBatch;
use jraft_spi::storage::LogEngine;

use super::*;
use crate::memory::MemoryLogEngine;
use crate::state_machine::{ApplyError, Entries};
use crate::sync::Mutex;
use crate::worker::fsm::queue::ApplyRange;

type OnApply = fn(&mut Entries<'_>, &Calls) -> Result<(), ApplyError>;

/// An ordered list of the calls that the worker makes to the state machine and to its host node.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<String>>>);

impl Calls {
    fn push(&self, call: impl Into<String>) {
        self.0.lock().push(call.into());
    }

    /// Returns the recorded calls that start with `prefix`, with the prefix removed.
    fn with_prefix(&self, prefix: &str) -> Vec<String> {
        self.0.lock().iter().filter_map(|call| call.strip_prefix(prefix)).map(Into::into).collect()
    }
}

impl FsmHost for Calls {
    fn set_applied(&self, index: LogIndex) {
        self.push(format!("applied {index}"));
    }

    fn is_shutting_down(&self) -> bool {
        false
    }

    fn rejection(&self, status: Status) -> Rejection {
        Rejection::Busy(status)
    }

    fn warn(&self, _: &str) {}
}

/// A state machine that adds its calls to `Calls`, and delegates `on_apply` to a test's function.
struct Machine(Calls, OnApply);

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.0.push(format!("batch {}", entries.len()));
        self.1(entries, &self.0)
    }

    fn on_leader_start(&mut self, term: Term) {
        self.0.push(format!("role leader of {term}"));
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        self.0.push(format!("role not leader: {reason}"));
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        self.0
            .push(format!("role follows {} in {}: {}", change.leader, change.term, change.reason));
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.0.push(format!("role left {} in {}: {}", change.leader, change.term, change.reason));
    }

    fn on_error(&mut self, reason: &Status) {
        self.0.push(format!("error {reason}"));
    }

    fn on_shutdown(&mut self) {
        self.0.push("shutdown");
    }
}

struct Fixture {
    worker: FsmWorker,
    calls: Calls,
}

impl Fixture {
    fn new(on_apply: OnApply) -> Self {
        let calls = Calls::default();
        let reader = MemoryLogEngine::new().open(&"g".parse().unwrap()).unwrap().reader;
        let (machine, host) =
            (PlainHost::boxed(Machine(calls.clone(), on_apply)), Arc::new(calls.clone()));
        let handle = Arc::new(FsmThread::new(/* max_completions */ 1));
        let (inbox, snapshots) = (Arc::default(), None);
        Self {
            worker: FsmWorker::new(
                machine,
                /* replay_until */ Position::NONE,
                host,
                inbox,
                handle,
                reader,
                snapshots,
            ),
            calls,
        }
    }

    fn run(&mut self, command: FsmCommand) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(self.worker.execute(command));
    }

    /// Commits entries of term 1 whose payload is their index. Each has a task whose completion
    /// callback records the outcome.
    fn commit(&mut self, indexes: RangeInclusive<u64>) {
        let id = |index| LogId::new(LogIndex(index), Term(1));
        let task = |index| {
            let calls = self.calls.clone();
            let done = Done::new(move |outcome| match outcome {
                Outcome::Committed(_) => calls.push(format!("committed {index}")),
                other => calls.push(format!("failed {index} {}", other.status().error())),
            });
            AcceptedTask { id: id(index), done: Some(done), context: None }
        };
        let entry = |index: u64| LogEntry::data(id(index), index.to_string().into());
        let slices = vec![EntrySlice::new(EntryBatch::new(indexes.clone().map(entry).collect()))];
        let (upto, tasks) = (LogIndex(*indexes.end()), indexes.map(task).collect());
        self.run(FsmCommand::Apply(ApplyRange {
            from_disk: None,
            slices: slices.into(),
            upto,
            tasks,
        }));
    }

    /// Asserts that the state machine halted after entry `applied`. The test must have committed
    /// entries 1 to 10: the tasks up to `applied` must have succeeded, and the others must have
    /// failed.
    #[track_caller]
    fn assert_halted_after(&self, applied: u64) {
        assert_eq!(self.worker.applied, LogIndex(applied));
        assert_eq!(self.worker.halted.as_ref().map(|halted| halted.index.0), Some(applied + 1));
        let committed: Vec<_> = (1..=applied).map(|index| index.to_string()).collect();
        let failed: Vec<_> = (applied + 1..=10).map(|i| format!("{i} ESTATEMACHINE")).collect();
        assert_eq!(
            (self.calls.with_prefix("committed "), self.calls.with_prefix("failed ")),
            (committed, failed)
        );
    }
}

// SOFAJRaft: FSMCallerTest.testOnCommitted, IteratorImplTest.testPredicates,
// IteratorImplTest.testNext
#[test]
fn batch_visits_each_entry_once_and_advances_index() {
    let mut fixture = Fixture::new(|entries, calls| {
        for entry in entries.by_ref() {
            assert!(entry.is_local() && entry.id().term == Term(1));
            assert_eq!(entry.data(), &entry.id().index.to_string());
            calls.push(format!("entry {}", entry.id().index));
        }
        assert!(entries.next().is_none());
        Ok(())
    });
    fixture.commit(1..=10);
    fixture.commit(11..=11);
    let indexes: Vec<_> = (1..=11).map(|index| index.to_string()).collect();
    assert_eq!(fixture.calls.with_prefix("batch "), ["10", "1"]);
    assert_eq!(fixture.calls.with_prefix("applied "), ["10", "11"]);
    assert_eq!(
        (fixture.calls.with_prefix("entry "), fixture.calls.with_prefix("committed ")),
        (indexes.clone(), indexes)
    );
}

// SOFAJRaft: FSMCallerTest.testOnCommittedError
#[test]
fn missing_committed_entry_fails_node() {
    let mut fixture = Fixture::new(|_, _| Ok(()));
    fixture.worker.applied = LogIndex(10);
    let (upto, from_disk) = (LogIndex(11), Some((LogIndex(11), LogIndex(11))));
    fixture.run(FsmCommand::Apply(ApplyRange {
        from_disk,
        slices: Default::default(),
        upto,
        tasks: vec![],
    }));
    let expected = Status::new(RaftError::EIO, "Corrupted entry at index=11, not found");
    let events = fixture.worker.inbox.close_and_drain();
    assert!(matches!(&events[..], [Input::Raft(Event::Failed(status))] if *status == expected));
    assert_eq!(
        (fixture.worker.applied, fixture.calls.with_prefix("batch ")),
        (LogIndex(10), vec![])
    );
}

// SOFAJRaft: FSMCallerTest.testOnLeaderStartStop, FSMCallerTest.testOnStartStopFollowing,
// FSMCallerTest.testOnError
#[test]
fn leadership_and_error_callbacks_receive_their_arguments() {
    let mut fixture = Fixture::new(|_, _| Ok(()));
    let leader: jraft_spi::PeerId = "b:1".parse().unwrap();
    let (new_leader, leader_lost) =
        (Reason::NewLeader(leader.clone()), Reason::LeaderLost(leader.clone()));
    let error = Status::new(RaftError::EIO, "log failure");
    let expected = [
        "leader of 11".to_owned(),
        format!("not leader: {}", new_leader.status()),
        format!("follows b:1 in 12: {}", new_leader.status()),
        format!("left b:1 in 12: {}", leader_lost.status()),
    ];
    for notice in [
        FsmNotice::LeaderStart(Term(11)),
        FsmNotice::LeaderStop(new_leader.clone()),
        FsmNotice::StartFollowing { leader: leader.clone(), term: Term(12), reason: new_leader },
        FsmNotice::StopFollowing { leader, term: Term(12), reason: leader_lost },
        FsmNotice::Error(error.clone()),
    ] {
        fixture.run(FsmCommand::Notice(notice));
    }
    assert_eq!(fixture.calls.with_prefix("role "), expected);
    assert_eq!(fixture.calls.with_prefix("error "), [error.to_string()]);
}

// SOFAJRaft: FSMCallerTest.testShutdownJoin, OnApplyExceptionTest
#[test]
fn apply_panic_is_not_retried_and_allows_shutdown() {
    let mut fixture = Fixture::new(|entries, _| {
        entries.for_each(|entry| assert_ne!(entry.data(), "4", "injected panic"));
        Ok(())
    });
    fixture.commit(1..=5);
    fixture.commit(6..=10);
    fixture.assert_halted_after(3);
    assert_eq!(fixture.calls.with_prefix("batch "), ["5"]);
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    fixture.run(FsmCommand::Shutdown(sender));
    assert_eq!((receiver.try_recv(), fixture.calls.with_prefix("shutdown").len()), (Ok(()), 1));
}

// SOFAJRaft: IteratorImplTest.testSetErrorAndRollback,
// IteratorImplTest.testRunTheRestClosureWithError
#[test]
fn rollback_fails_tasks_of_rolled_back_entries() {
    let mut fixture = Fixture::new(|entries, _| {
        entries.for_each(drop);
        Err(ApplyError::new("test").roll_back(/* count */ 5))
    });
    fixture.commit(1..=10);
    fixture.assert_halted_after(5);
    let error = "the state machine has halted at entry 6: test (ESTATEMACHINE)";
    assert_eq!(fixture.calls.with_prefix("error "), [error]);
}

// SOFAJRaft: IteratorTest.testCommit
/// `Entries::commit` marks the entries visited so far as applied. It is unrelated to a Raft commit.
#[test]
fn rollback_stops_at_last_entry_marked_applied() {
    let mut fixture = Fixture::new(|entries, calls| {
        entries.take(5).for_each(drop);
        entries.commit();
        assert_eq!(calls.with_prefix("applied "), ["5"]);
        entries.for_each(drop);
        Err(ApplyError::new("test").roll_back(/* count */ 10))
    });
    fixture.commit(1..=10);
    fixture.assert_halted_after(5);
}

// SOFAJRaft: IteratorTest.testAutoCommitPerLog
#[test]
fn rollback_has_no_effect_if_each_entry_is_marked_applied() {
    let mut fixture = Fixture::new(|entries, _| {
        while entries.next().is_some() {
            entries.commit();
        }
        Err(ApplyError::new("test").roll_back(/* count */ 10))
    });
    fixture.commit(1..=10);
    fixture.assert_halted_after(10);
}
