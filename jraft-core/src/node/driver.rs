//! The turn: the one task of a node's loop, and the only one that changes the node. It takes all events that wait, decides, and carries out
//! what was decided, in order.
//!
//! Each stage drains what is there and never waits to fill a batch.

use std::collections::VecDeque;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftResponse;
use jraft_spi::{LogIndex, RaftError, Status, sim_point};

use super::batching::Batching;
use super::metrics::node_metrics::ProposalTracker;
use super::node_impl::NodeImpl;
use crate::closure::{AcceptedTask, Context, Done, Outcome, Task};
use crate::raft::state::effect::{Effect, Step};
use crate::raft::state::event::Event;
use crate::raft::state::log_event::{Level, LogEvent};
use crate::raft::state::node_state::NodeState;
use crate::sync::panic_text;
use crate::worker::fsm::queue::{ApplyRange, FsmCommand};
use crate::worker::log::Writes;
use crate::worker::log::reader::{Job, ReadJob};
use crate::worker::snapshot::{SnapshotCommand, SnapshotThread};

/// The loop's side of a node.
pub(crate) struct NodeDriver {
    pub(super) node: Arc<NodeImpl>,
    events: Vec<Event>,
    effects: Vec<Effect>,
    /// Empty between two turns, and kept for its memory.
    tasks: Vec<Task>,
    /// What goes to the disk at the end of the turn.
    writes: Writes,
    /// Whom to tell of entries in the log that are not known to be committed, in their order.
    pending: VecDeque<AcceptedTask>,
    /// Whether several tasks are open at a time: then it pays to look twice at the queue of proposals.
    many: bool,
    batching: Batching,
    /// For the meters: when the last decision was taken, and when the first of its commands was proposed.
    decided: MonoTime,
    queued: MonoTime,
    proposed: ProposalTracker,
}

/// How long a full disk is left alone before it is asked again.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

impl NodeDriver {
    pub(crate) fn new(node: Arc<NodeImpl>) -> Self {
        Self {
            node,
            events: Vec::new(),
            effects: Vec::new(),
            tasks: Vec::new(),
            writes: Vec::new(),
            pending: VecDeque::new(),
            many: false,
            batching: Batching::default(),
            decided: MonoTime::ZERO,
            queued: MonoTime::ZERO,
            proposed: ProposalTracker::default(),
        }
    }

    /// Runs until the inbox is closed, then closes the node.
    pub(crate) async fn run(mut self) {
        let node = Arc::clone(&self.node);
        while node.inbox.take(&mut self.events).await {
            self.turn(false);
            if !node.inbox.is_empty() {
                // Callers without a pause have news in every turn. The loop has sockets, timers and other nodes, too.
                tokio::task::yield_now().await;
            }
        }
        self.events.push(Event::Shutdown);
        self.turn(true);
        node.close().await;
        self.decide(|state, _| state.on_closed());
        sim_point!("node closed");
    }

    fn turn(&mut self, is_last: bool) {
        self.take_tasks(is_last);
        let mut events = mem::take(&mut self.events);
        let mut tasks = mem::take(&mut self.tasks);
        let applied = self.node.view.applied();
        self.decide(|state, step| {
            for event in events.drain(..) {
                decide(state, step, |state, step| state.on(event, step));
            }
            if !tasks.is_empty() {
                decide(state, step, |state, step| state.on_apply(&mut tasks, step));
            }
            decide(state, step, |state, step| state.on_iteration_end(applied, step));
        });
        // Only a broken decision leaves tasks behind. Dropped here, they tell their callers.
        tasks.clear();
        (self.events, self.tasks) = (events, tasks);
        while let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.carry_out_all())) {
            // What was decided and not carried out is lost, whatever it was: the node must not go on as if it had happened.
            self.decide(|state, step| {
                if state.role().is_active() {
                    state.on_invariant_violation(&panic_text(&*panic), step);
                }
            });
        }
    }

    /// Changes the state, and shows everybody the new one.
    fn decide(&mut self, change: impl FnOnce(&mut NodeState, &mut Step)) {
        let mut state = self.node.state.write();
        // Read with the lock, so that time never runs backwards between two decisions.
        let mut step =
            Step { now: self.node.env.clock.now(), effects: mem::take(&mut self.effects) };
        self.decided = step.now;
        change(&mut state, &mut step);
        self.effects = step.effects;
        #[cfg(feature = "sim")]
        self.node.turns.fetch_add(1, crate::sync::atomic::Ordering::Relaxed);
        let woken = self.node.view.publish(&state, self.decided);
        drop(state);
        woken.wake();
    }

    fn carry_out_all(&mut self) {
        let mut effects = mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            #[cfg(feature = "sim")]
            let (before, after) = effect.points();
            #[cfg(feature = "sim")]
            sim_point!(before);
            self.carry_out(effect);
            #[cfg(feature = "sim")]
            sim_point!(after);
        }
        self.effects = effects;
        if !self.writes.is_empty() {
            let disks = &self.node.disks;
            disks.lane.write(disks.slot, mem::take(&mut self.writes));
        }
    }

    /// One batch of all tasks that wait.
    fn take_tasks(&mut self, is_last: bool) {
        let proposals = &self.node.proposals;
        let waiting = if self.many {
            self.batching.wait(&*self.node.env.clock, || proposals.len())
        } else {
            proposals.len()
        };
        if waiting == 0 {
            return;
        }
        self.many = waiting > 1 || !self.pending.is_empty();
        // The last turn takes all tasks, however many refusals wait: there is no later turn.
        if is_last || !self.node.fsm.has_enough() {
            self.queued = proposals.take(&mut self.tasks);
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Write { write, write_id: ticket } => self.writes.push((write, ticket)),
            Effect::ReadLog { peer, version, from, limit } => {
                let disks = &self.node.disks;
                let node = Arc::clone(&self.node.inbox);
                let reader = Arc::clone(&disks.reader);
                let job = ReadJob { reader, node, peer, version, from, limit };
                disks.read_lane.push(Job::Entries(job));
            }
            Effect::Send { to, request, timeout, sent } => {
                let answer = self.node.client.call(to.endpoint(), request, timeout);
                let node = Arc::clone(&self.node.inbox);
                let task = async move { node.offer(Event::Response(sent, answer.await)) };
                self.node.env.spawn_on_loop("rpc answer", task);
            }
            Effect::SendSnapshot { to, timeout, sent, cluster_id } => {
                self.send_snapshot(&to, timeout, sent, cluster_id);
            }
            Effect::SaveState(number) => self.tell(FsmCommand::SaveSnapshot(number)),
            Effect::LoadState(number) => self.tell(FsmCommand::LoadSnapshot(number)),
            Effect::Snapshot(number, work) => {
                self.snapshots().lane.push(SnapshotCommand::Work(number, work));
            }
            Effect::StopFetch(number) => self.snapshots().interrupt(number),
            // The caller may have given up.
            Effect::RespondSnapshot { to, result: answer } => {
                drop(to.0.send(answer.map_err(|why| why.status())));
            }
            Effect::Respond { to, result: answer } => {
                drop(to.0.send(answer.map_err(|why| why.status())));
            }
            Effect::RespondChange { to, result: answer } => drop(to.0.send(answer)),
            Effect::RespondReads { to, result: answer } => self.node.answer_reads(to, answer),
            Effect::Compact { first_kept } => {
                self.node.disks.lane.compact(self.node.disks.slot, first_kept);
            }
            Effect::Reply { to, result: mut answer } => {
                if let Ok(RaftResponse::RequestVote(vote)) = &mut answer {
                    vote.report.wall_ms = self.node.env.wall_ms();
                }
                to.send(answer.map_err(|why| why.status()));
            }
            Effect::ReplyHeartbeat { to, response: mut answer } => {
                answer.report.wall_ms = self.node.env.wall_ms();
                to.send(Ok(RaftResponse::AppendEntries(answer)));
            }
            Effect::Commit { from_disk, slices, upto } => {
                let tasks = self.take_pending(upto);
                self.proposed.commit(upto, self.decided, &self.node.meters);
                self.tell(FsmCommand::Apply(ApplyRange { from_disk, slices, upto, tasks }));
            }
            Effect::Fsm(notice) => self.tell(FsmCommand::Notice(notice)),
            Effect::Accepted(tasks) => self.accept(tasks),
            Effect::Rejected { task, reason: why } => {
                self.node.meters.iteration.record_rejection(&why);
                let refusal = self.node.refusal(why.status());
                self.end(task.done, task.context, Outcome::Rejected(refusal));
            }
            Effect::OrphanPending { reason: why } => self.orphan_pending(why.status()),
            Effect::Abandoned(effects) => drop(effects),
            Effect::CampaignEarly { rank: turns } => self.node.stand_early(turns),
            Effect::RetryDisk => self.try_disk_again(),
            Effect::Timer(kind, action) => self.node.timers.apply(kind, action),
            Effect::LogEvent(at, note) => {
                self.write_note(&note);
                self.node.record_event(at, note);
            }
        }
    }

    fn snapshots(&self) -> &SnapshotThread {
        let lane = self.node.disks.snapshots.as_ref();
        lane.expect("a node without a place for snapshots decides nothing about them")
    }

    /// What the disk had no room for is tried again after a while.
    fn try_disk_again(&self) {
        let lane = Arc::clone(&self.node.disks.lane);
        let pause = self.node.env.sleep(FULL_DISK_PAUSE);
        let task = async move {
            pause.await;
            lane.try_again();
        };
        self.node.env.spawn_on_loop("full disk", task);
    }

    fn accept(&mut self, tasks: Vec<AcceptedTask>) {
        if let Some(last) = tasks.last() {
            let times = (self.queued, self.decided);
            let meters = &self.node.meters.iteration;
            self.proposed.accept(last.id.index, tasks.len() as u64, times, meters);
        }
        self.pending.extend(tasks);
    }

    /// Those who wait for entries up to `upto`.
    fn take_pending(&mut self, upto: LogIndex) -> Vec<AcceptedTask> {
        let count = self.pending.partition_point(|task| task.id.index <= upto);
        self.pending.drain(..count).collect()
    }

    /// This node leads no longer. What it applies next tells how its tasks end. Without a majority that may never come, and callers do not wait
    /// for ever.
    fn orphan_pending(&mut self, why: Status) {
        self.proposed.clear();
        let tasks = Vec::from(mem::take(&mut self.pending));
        let Some(newest) = tasks.last().map(|task| task.id.term) else { return };
        self.tell(FsmCommand::Orphans(tasks));
        let patience = Duration::from_millis(self.node.options.rpc.rpc_default_timeout);
        let node = Arc::downgrade(&self.node);
        let late = self.node.env.sleep(patience);
        self.node.env.spawn_on_loop("patience", async move {
            late.await;
            if let Some(node) = node.upgrade() {
                node.fsm.push(FsmCommand::GiveUp(newest, why));
            }
        });
    }

    fn give_up_pending(&mut self, status: &Status) {
        for task in mem::take(&mut self.pending) {
            self.end(task.done, task.context, Outcome::Unknown(status.clone()));
        }
    }

    /// The closure runs on the lane of the state machine, and the context is dropped there: both may be slow, or panic.
    fn end(&self, done: Option<Done>, context: Option<Context>, outcome: Outcome) {
        if done.is_some() || context.is_some() {
            self.tell(FsmCommand::End { done, context, outcome });
        }
    }

    fn tell(&self, command: FsmCommand) {
        self.node.fsm.push(command);
    }

    fn write_note(&self, note: &LogEvent) {
        self.node.meters.iteration.record_event(note);
        let log = &self.node.env.log;
        match (note.level(), note) {
            (Level::Recorder, _) => {}
            (Level::Info, LogEvent::Role { reason: why, .. }) => {
                slog::info!(log, "{}", note; "why" => %why)
            }
            (Level::Info, _) => slog::info!(log, "{}", note),
            (Level::Warning, _) => slog::warn!(log, "{}", note),
            (Level::Error, _) => slog::error!(log, "{}", note),
        }
    }
}

/// One decision. If it breaks an invariant, the node ends.
fn decide(
    state: &mut NodeState,
    step: &mut Step,
    decision: impl FnOnce(&mut NodeState, &mut Step),
) {
    let decided = catch_unwind(AssertUnwindSafe(|| {
        decision(state, step);
        state.finish_step(step);
    }));
    if let Err(panic) = decided {
        state.on_invariant_violation(&panic_text(&*panic), step);
    }
}

impl Drop for NodeDriver {
    /// The loop was dropped with this task in it. The outcome of pending tasks stays unknown.
    fn drop(&mut self) {
        drop(self.node.inbox.abandon());
        let status = Status::new(RaftError::ESHUTDOWN, "the node's loop has ended");
        self.give_up_pending(&status);
    }
}
