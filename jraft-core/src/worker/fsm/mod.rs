//! `FsmWorker`: what the lane of a state machine does. The reference's `FSMCallerImpl`.
//!
//! Everything that the application hears comes from here, in one order: batches, leader changes, outcomes.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::storage::LogReader;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, RaftError, Status, Term, sim_point};

use super::Inbox;
use super::fsm::orphans::Orphans;
use super::fsm::queue::{FsmCommand, FsmThread, WhenApplied};
use super::snapshot::SnapshotThread;
use super::thread::Worker;
use crate::closure::{Context, Done, Outcome, Rejection};
use crate::fsm::StateMachine;
use crate::node_status::{Halted, LeaderChange};
use crate::raft::state::effect::FsmNotice;
use crate::raft::state::event::Event;
use crate::raft::state::health::applied_hashes::AppliedHasher;
use crate::raft::state::reason::Reason;
use crate::sync::panic_text;

/// What the lane tells its node. Called on the lane.
pub(crate) trait FsmHost: Send + Sync {
    /// Everything up to `index` is applied.
    fn applied(&self, index: LogIndex);
    /// Whether the node is on its way down: what is left to be read and applied is left to its next life.
    fn ends(&self) -> bool;
    /// What callers are told whose task was not written.
    fn refusal(&self, status: Status) -> Rejection;
    /// Whether it has no time to apply the rest of a batch either.
    fn is_late(&self) -> bool {
        false
    }
    /// Something is worth a line in the log.
    fn warn(&self, text: &str);
    /// Nobody will learn what became of a command.
    fn outcome_unknown(&self) {}
    /// The lane is in this method of the application now, or in none.
    fn in_call(&self, _method: Option<&'static str>) {}
}

/// The owner of a state machine.
pub(crate) struct FsmWorker {
    pub(super) machine: Box<dyn StateMachine>,
    pub(super) host: Arc<dyn FsmHost>,
    pub(super) node: Arc<Inbox>,
    lane: Arc<FsmThread>,
    pub(super) reader: Arc<dyn LogReader>,
    pub(super) snapshots: Option<Arc<SnapshotThread>>,
    pub(super) applied: LogIndex,
    /// The term of the last applied entry.
    pub(super) term: Term,
    /// The newest configuration among the applied entries.
    pub(super) members: ConfigurationEntry,
    /// Entries that were to be applied are gone: a snapshot that the node has installed replaces them, and will be loaded next.
    pub(super) overtaken: bool,
    pub(super) error: Option<Status>,
    /// It cannot apply an entry, and may have applied a part of it.
    pub(super) halted: Option<Halted>,
    /// Whether the state machine was told that it leads, and not yet that it leads no longer.
    leads: bool,
    waiting: BTreeMap<LogIndex, Vec<WhenApplied>>,
    pub(super) orphans: Orphans,
    pub(super) adder: AppliedHasher,
}

impl Worker for FsmWorker {
    type Work = FsmCommand;

    async fn carry_out(&mut self, command: FsmCommand) {
        match command {
            FsmCommand::Apply(range) => self.apply(range).await,
            FsmCommand::Notice(notice) => self.notice(&notice),
            FsmCommand::End { done, context, outcome } => {
                self.closures(|lane| lane.end(done, context, outcome));
                if self.lane.one_ended() {
                    self.node.offer(Event::Tasks);
                }
            }
            FsmCommand::Dropped(ending, outcome) => {
                self.closures(|lane| lane.guard(|| ending.run(outcome)));
            }
            FsmCommand::Orphans(tasks) => {
                self.orphans.add(tasks);
                self.closures(Self::settle_orphans);
            }
            FsmCommand::GiveUp(upto, why) => {
                self.closures(|lane| lane.give_up_orphans(&why, |id| id.term <= upto));
            }
            FsmCommand::WhenApplied(index, call) => self.when_applied(index, call),
            FsmCommand::SaveSnapshot(number) => self.save_snapshot(number),
            FsmCommand::LoadSnapshot(number) => self.load_snapshot(number),
            FsmCommand::Shutdown(done) => {
                self.shut_down();
                // The receiver may be gone.
                let _ = done.send(());
            }
        }
    }

    /// The thread has ended early, for example because a destructor of the application panicked. The node cannot go on without its state
    /// machine, so it fails, and its callers get an answer.
    fn fail(&mut self) {
        let text = "the thread of the state machine has ended, or never began";
        self.node.offer(Event::Failed(Status::new(RaftError::ESTATEMACHINE, text)));
    }
}

impl FsmWorker {
    pub(crate) fn new(
        machine: Box<dyn StateMachine>,
        host: Arc<dyn FsmHost>,
        node: Arc<Inbox>,
        lane: Arc<FsmThread>,
        reader: Arc<dyn LogReader>,
        snapshots: Option<Arc<SnapshotThread>>,
    ) -> Self {
        Self {
            machine,
            host,
            node,
            lane,
            reader,
            snapshots,
            applied: LogIndex::ZERO,
            term: Term::ZERO,
            members: ConfigurationEntry::default(),
            overtaken: false,
            error: None,
            halted: None,
            leads: false,
            waiting: BTreeMap::new(),
            orphans: Orphans::default(),
            adder: AppliedHasher::default(),
        }
    }

    pub(super) fn end(&self, done: Option<Done>, context: Option<Context>, outcome: Outcome) {
        sim_point!("before closure");
        if matches!(outcome, Outcome::Unknown(_)) {
            self.host.outcome_unknown();
        }
        if let Some(done) = done {
            self.guard(|| done.run(outcome));
        }
        self.guard(|| drop(context));
    }

    /// Calls the state machine, which may panic. The node hears of it, since some calls never return.
    pub(super) fn call<R>(
        &mut self,
        method: &'static str,
        call: impl FnOnce(&mut dyn StateMachine) -> R,
    ) -> std::thread::Result<R> {
        self.host.in_call(Some(method));
        let result = catch_unwind(AssertUnwindSafe(|| call(&mut *self.machine)));
        self.host.in_call(None);
        result
    }

    /// The same for closures of tasks. One call for those of a batch: they are many, and short.
    pub(super) fn closures(&mut self, call: impl FnOnce(&mut Self)) {
        self.host.in_call(Some("the closures of its tasks"));
        call(self);
        self.host.in_call(None);
    }

    /// If a closure of the user panics, the panic is logged, and the lane goes on.
    fn guard(&self, call: impl FnOnce()) {
        let result = catch_unwind(AssertUnwindSafe(call));
        self.survived(result, "a closure");
    }

    pub(super) fn survived(&self, result: std::thread::Result<()>, what: &str) {
        if let Err(panic) = result {
            self.host.warn(&format!("{what} panicked: {}", panic_text(&*panic)));
        }
    }

    fn notice(&mut self, notice: &FsmNotice) {
        if let FsmNotice::Error(status) = notice {
            self.error.get_or_insert_with(|| status.clone());
            self.release_waiting();
        }
        if self.halted.is_none() {
            self.tell(notice);
        }
    }

    fn tell(&mut self, notice: &FsmNotice) {
        if let FsmNotice::Error(status) = notice {
            // A state machine that hears of an error is told nothing else.
            self.tell(&FsmNotice::LeaderStop(Reason::Failed(status.clone())));
        }
        match notice {
            // It is promised that everything committed before is applied, and that is not so.
            FsmNotice::LeaderStart(_) if self.error.is_some() => return,
            FsmNotice::LeaderStart(_) => self.leads = true,
            // The leader fell before its first entry was committed: the state machine never heard of it.
            FsmNotice::LeaderStop(_) if !std::mem::take(&mut self.leads) => return,
            _ => {}
        }
        let told = self.call(notice.method(), |machine| match notice {
            FsmNotice::LeaderStart(term) => machine.on_leader_start(*term),
            FsmNotice::LeaderStop(why) => machine.on_leader_stop(&why.status()),
            FsmNotice::StartFollowing { leader, term, reason: why } => {
                machine.on_start_following(&LeaderChange::new(leader.clone(), *term, why.status()));
            }
            FsmNotice::StopFollowing { leader, term, reason: why } => {
                machine.on_stop_following(&LeaderChange::new(leader.clone(), *term, why.status()));
            }
            FsmNotice::Error(why) => machine.on_error(why),
        });
        self.survived(told, notice.method());
    }

    pub(super) fn fail(&mut self, status: Status) {
        self.node.offer(Event::Failed(status.clone()));
        self.error = Some(status);
    }

    /// Halts the state machine until the node restarts. After `on_error`, only `on_shutdown` is
    /// called. The node keeps replicating and voting.
    pub(super) fn halt(&mut self, halted: Halted) {
        self.halted = Some(halted.clone());
        self.tell(&FsmNotice::Error(halted.reason.clone()));
        self.node.offer(Event::Halted(halted));
    }

    /// Why nothing more is applied.
    pub(super) fn end_of_work(&self) -> Option<Status> {
        self.error.clone().or_else(|| self.halted.as_ref().map(|halted| halted.reason.clone()))
    }

    fn when_applied(&mut self, index: LogIndex, call: WhenApplied) {
        self.waiting.entry(index).or_default().push(call);
        self.release_waiting();
    }

    /// Tells those who wait for entries, or for news of their tasks.
    pub(super) fn release_waiting(&mut self) {
        self.settle_orphans();
        let result = self.end_of_work().map_or(Ok(()), Err);
        while let Some(first) = self.waiting.first_entry() {
            if *first.key() > self.applied && result.is_ok() {
                return;
            }
            for call in first.remove() {
                sim_point!("before waiter");
                let result = result.clone();
                self.guard(|| call(result));
            }
        }
    }

    /// Ends the orphans of which is known now that nobody will ever commit them, or that this node will not learn it.
    fn settle_orphans(&mut self) {
        if let Some(error) = self.end_of_work() {
            return self.give_up_orphans(&error, |_| true);
        }
        let term = self.term;
        for task in self.orphans.take_if(|id| id.term < term) {
            let text = "this node led no longer before a majority had the command, and the next leader did not have it";
            let why = self.host.refusal(Status::new(RaftError::EPERM, text));
            self.end(task.done, task.context, Outcome::Rejected(why));
        }
    }

    /// Ends orphans of which this node does not know what became of them.
    pub(super) fn give_up_orphans(&mut self, why: &Status, which: impl Fn(LogId) -> bool) {
        for task in self.orphans.take_if(which) {
            self.end(task.done, task.context, Outcome::Unknown(why.clone()));
        }
    }

    fn shut_down(&mut self) {
        self.error.get_or_insert_with(shut_down);
        self.release_waiting();
        let told = self.call("on_shutdown", |machine| machine.on_shutdown());
        self.survived(told, "on_shutdown");
    }
}

pub(super) fn halted(at: LogIndex, cause: &str) -> Halted {
    let text = format!(
        "the state machine has halted at entry {at}: {cause}. Restart this member with a fixed \
         binary or, if the leader runs the same binary, has applied the entry and has not halted, \
         with an empty data directory"
    );
    Halted::new(at, Status::new(RaftError::ESTATEMACHINE, text))
}

pub(super) fn shut_down() -> Status {
    Status::new(RaftError::ESHUTDOWN, "the node has shut down")
}

pub(super) fn overtaken() -> Status {
    let text =
        "this node has installed a snapshot that holds the entry: it does not know the reply";
    Status::new(RaftError::ESTALE, text)
}

pub(crate) mod apply;
pub(crate) mod orphans;
pub(crate) mod queue;
pub(crate) mod snapshot;
#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests;
