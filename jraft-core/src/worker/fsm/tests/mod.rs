//! What a state machine hears of its leadership, and what becomes of tasks when that ends.

mod callbacks;

use jraft_spi::message::EntryBatch;
use jraft_spi::storage::LogEngine;
use jraft_spi::{Configuration, EntryPeers, LogEntry, LogId, Term};

use super::*;
use crate::closure::AcceptedTask;
use crate::fsm::{ApplyError, Entries, SaveSnapshot};
use crate::memory::MemoryLogEngine;
use crate::raft::state::ids::JobId;
use crate::raft::state::log::EntrySlice;
use crate::sync::Mutex;
use crate::worker::fsm::queue::ApplyRange;

/// Writes down what it hears of its leadership. It cannot apply the entry 3.
#[derive(Clone, Default)]
struct Ear(Arc<Mutex<Vec<&'static str>>>);

impl StateMachine for Ear {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            if entry.id() == BAD {
                return Err(ApplyError::new("too new"));
            }
            if entry.id().term == BAD.term {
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

impl FsmHost for Ear {
    fn applied(&self, _: LogIndex) {}

    fn ends(&self) -> bool {
        false
    }

    fn refusal(&self, status: Status) -> Rejection {
        Rejection::Busy(status)
    }

    fn warn(&self, _: &str) {}
}

fn lane(ear: &Ear) -> FsmWorker {
    let reader = MemoryLogEngine::new().open(&"g".parse().unwrap()).unwrap().reader;
    let (machine, host) = (Box::new(ear.clone()), Arc::new(ear.clone()));
    FsmWorker::new(machine, host, Arc::default(), Arc::new(FsmThread::new(1)), reader, None)
}

fn hears(notices: &[FsmNotice]) -> Vec<&'static str> {
    let ear = Ear::default();
    let mut lane = lane(&ear);
    notices.iter().for_each(|notice| lane.notice(notice));
    ear.0.lock().clone()
}

#[test]
fn a_leadership_starts_and_stops_in_pairs() {
    let start = || FsmNotice::LeaderStart(Term(1));
    let stop = || FsmNotice::LeaderStop(Reason::Shutdown);
    let error = || FsmNotice::Error(shut_down());
    assert_eq!(hears(&[start(), stop(), start(), stop()]), ["start", "stop", "start", "stop"]);
    assert_eq!(hears(&[stop(), start()]), ["start"], "the first one fell before it had begun");
    assert_eq!(hears(&[start(), stop(), error()]), ["start", "stop", "error"]);
    assert_eq!(hears(&[start(), error(), stop()]), ["start", "stop", "error"], "it broke down");
    assert_eq!(hears(&[error(), start(), stop()]), ["error"], "it never leads again");
}

/// A node that led in term 1 has tasks at 1, 2 and 3. How they end after some commands, by their indexes.
fn endings(commands: Vec<FsmCommand>) -> [&'static str; 3] {
    let told = Arc::new(Mutex::new(["open"; 3]));
    let task = |index: usize| {
        let told = Arc::clone(&told);
        let done = Done::new(move |outcome| {
            told.lock()[index - 1] = match outcome {
                Outcome::Committed(_) => "committed",
                Outcome::Rejected(_) => "refused",
                Outcome::Unknown(_) => "unknown",
            };
        });
        AcceptedTask { id: id(index as u64, 1), done: Some(done), context: None }
    };
    let mut lane = lane(&Ear::default());
    let orphans = FsmCommand::Orphans((1..=3).map(task).collect());
    carry_out(&mut lane, std::iter::once(orphans).chain(commands));
    *told.lock()
}

fn carry_out(lane: &mut FsmWorker, commands: impl IntoIterator<Item = FsmCommand>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        for command in commands {
            lane.carry_out(command).await;
        }
    });
}

/// What the state machine cannot apply.
const BAD: LogId = LogId::new(LogIndex(3), Term(7));

#[test]
fn a_halted_state_machine_hears_nothing_but_the_end() {
    let ear = Ear::default();
    let mut lane = lane(&ear);
    let (sender, mut down) = tokio::sync::oneshot::channel();
    let reads = Arc::new(Mutex::new(Vec::new()));
    let read = |index| {
        let reads = Arc::clone(&reads);
        let told = move |result: Result<(), Status>| reads.lock().push((index, result));
        FsmCommand::WhenApplied(LogIndex(index), Box::new(told))
    };
    let members = LogEntry::configuration(id(5, 7), EntryPeers::default());
    let slices = vec![EntrySlice::new(EntryBatch::new(vec![members]))];
    let range = ApplyRange { from_disk: None, slices, upto: LogIndex(5), tasks: Vec::new() };
    let notice = |term| FsmCommand::Notice(FsmNotice::LeaderStart(Term(term)));
    let commands = [
        notice(7),
        read(3),
        apply(1, &[7, 7, 7, 7]),
        read(1),
        FsmCommand::Apply(range),
        apply(6, &[7; 3]),
        notice(8),
        FsmCommand::SaveSnapshot(JobId(1)),
        FsmCommand::Notice(FsmNotice::Error(shut_down())),
        FsmCommand::Shutdown(sender),
    ];
    carry_out(&mut lane, commands);
    down.try_recv().unwrap();
    let heard = ear.0.lock().clone();
    assert_eq!(heard, ["start", "entry", "entry", "stop", "error", "shutdown"]);
    assert_eq!(lane.applied, LogIndex(2));
    let text = "the state machine has halted at entry 3: too new. Restart this member with a fixed \
                binary or, if the leader runs the same binary, has applied the entry and has not \
                halted, with an empty data directory";
    let why = Status::new(RaftError::ESTATEMACHINE, text);
    assert_eq!(*reads.lock(), [(3, Err(why.clone())), (1, Err(why))]);
}

#[test]
fn tasks_behind_an_entry_that_cannot_be_applied_are_unknown() {
    let ends = endings(vec![apply(1, &[1, 1]), apply(3, &[BAD.term.0])]);
    assert_eq!(ends, ["committed", "committed", "unknown"]);
}

fn id(index: u64, term: u64) -> LogId {
    LogId::new(LogIndex(index), Term(term))
}

/// Entries of these terms are applied from `first` on.
fn apply(first: u64, terms: &[u64]) -> FsmCommand {
    let entry = |(index, term): (u64, &u64)| LogEntry::data(id(index, *term), Vec::new().into());
    let entries: Vec<LogEntry> = (first..).zip(terms).map(entry).collect();
    let upto = LogIndex(first + terms.len() as u64 - 1);
    let slices = vec![EntrySlice::new(EntryBatch::new(entries))];
    FsmCommand::Apply(ApplyRange { from_disk: None, slices, upto, tasks: Vec::new() })
}

#[test]
fn what_is_applied_next_tells_how_the_tasks_of_a_fallen_leader_end() {
    assert_eq!(endings(vec![apply(1, &[1])]), ["committed", "open", "open"]);
    assert_eq!(endings(vec![apply(1, &[1, 2])]), ["committed", "refused", "refused"]);
    assert_eq!(endings(vec![apply(1, &[1, 1]), apply(3, &[1])]), ["committed"; 3]);
    assert_eq!(endings(vec![apply(1, &[0])]), ["open"; 3], "an older entry says nothing");
}

#[test]
fn tasks_of_a_fallen_leader_do_not_wait_for_ever() {
    let late = || Status::new(RaftError::ETIMEDOUT, "late");
    let give_up = |term| FsmCommand::GiveUp(Term(term), late());
    assert_eq!(endings(vec![apply(1, &[1]), give_up(1)]), ["committed", "unknown", "unknown"]);
    assert_eq!(endings(vec![give_up(0)]), ["open"; 3], "they are of a later leadership");
    let fails = FsmCommand::Notice(FsmNotice::Error(late()));
    assert_eq!(endings(vec![apply(1, &[1]), fails]), ["committed", "unknown", "unknown"]);
}
