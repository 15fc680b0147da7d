//! A group of `NodeState`s with a network, disks and a clock that the test controls.
//!
//! A *step* is one call of a `NodeState` handler. It produces *effects*, such as disk writes and
//! messages. [`Group`] executes the effects as a real node's event loop does, one node at a time,
//! and checks the invariants after every step. By default each write is durable when the call
//! returns; see [`Group::pause_disk`].

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::StartMethod;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::storage::ReadLimit;
use jraft_spi::{
    Configuration, ConfigurationEntry, LogEntry, LogId, LogIndex, NodeId, NodeOptions, PeerId,
    Status, Term,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::directories::Directory;
use super::disk::{Disk, DiskImage};
use super::invariants::{InvariantChecker, StateBeforeStep};
use super::net::{Packet, connection_lost, dispatch_request};
use super::reads::PendingRead;
use super::snapshot_worker::SnapshotWorker;
use crate::admission::output::{AdmissionStep, Output};
use crate::admission::rounds::Round;
use crate::admission::{Admission, Input};
use crate::completion::{AcceptedTask, Done, ProposedTask};
use crate::effect::{Effect, FsmNotice, LogChange, ReplyTo, Step, TimerKind, Write};
use crate::ids::Version;
use crate::membership::join::Seeds;
use crate::node_state::{NodeState, RecoveredState};
use crate::node_status::Role;
use crate::outcome::Outcome;
use crate::setup::Setup;
use crate::snapshot::OpenedSnapshot;
use crate::snapshot::checkpoint::{DatabaseState, OpenedDatabase};

/// A request that a node has not responded to yet.
pub(super) struct Call {
    pub(super) request: RaftRequest,
    pub(super) packet: Packet,
    pub(super) response: oneshot::Receiver<Result<RaftResponse, Status>>,
}

/// A pending log read for a lagging peer.
pub(super) struct LogRead {
    pub(super) peer: PeerId,
    /// The version of the peer's replicator when the read started. If the replicator has been reset
    /// since then, the read is stale.
    pub(super) version: Version,
    pub(super) from: LogIndex,
    pub(super) limit: ReadLimit,
}

/// The outcomes reported for each task (a proposal), by task number.
pub(super) type Outcomes = Arc<Mutex<BTreeMap<u64, Vec<Outcome>>>>;

/// One node of the group. `state` is `None` while it is down.
pub(super) struct Member {
    pub(super) id: PeerId,
    pub(super) state: Option<NodeState>,
    pub(super) disk: Disk,
    pub(super) timers: BTreeMap<TimerKind, MonoTime>,
    pub(super) admission: Admission,
    /// Admission's outputs that have not been executed yet, with the effects that precede them.
    pub(super) outputs: Vec<Output>,
    /// The effects that follow `outputs`, and have not been executed yet either.
    pub(super) outbox: Vec<Effect>,
    pub(super) log_reads: VecDeque<LogRead>,
    pub(super) applied: LogIndex,
    /// The last applied configuration, with the ID of the last applied entry.
    pub(super) applied_conf: ConfigurationEntry,
    pub(super) snapshots: SnapshotWorker,
    /// The state machine callbacks that the node has requested, such as `on_leader_start`.
    pub(super) notices: Vec<FsmNotice>,
    /// Offset of the node's wall clock from the test clock, in milliseconds.
    pub(super) clock_offset_ms: i64,
    pub(super) app_version: u32,
    /// A member with seeds gets no initial configuration.
    pub(super) seeds: Option<Seeds>,
    /// The directory as it was before each data loss, replacement or change of the incarnation.
    pub(super) former_directories: Vec<Directory>,
    pub(super) is_disk_paused: bool,
    /// Number of times that the node has started.
    pub(super) generation: u64,
    /// The ID of the node's data directory (its incarnation), or 0 if it has no ID.
    pub(super) directory_id: u64,
    /// The numbers of the tasks that were proposed on the node since its last crash.
    pub(super) proposed_tasks: Vec<u64>,
    pub(super) pending_tasks: VecDeque<AcceptedTask>,
    /// The rounds that the node has passed to its state machine. A test returns their results.
    pub(super) rounds: Vec<Round>,
    /// The terms for which it has started a check of its database. A test completes them.
    pub(super) database_checks: Vec<Term>,
    /// The steps of a repair that the test has yet to play.
    pub(super) repair_steps: Vec<crate::effect::RepairStep>,
    /// The last entry and the length of each batch that the node has appended.
    pub(super) appended_batches: Vec<(LogId, u64)>,
    pub(super) linearizable_reads: Vec<PendingRead>,
    pub(super) calls: Vec<Call>,
}

/// The nodes of one test and their environment.
pub(super) struct Group {
    pub(super) members: Vec<Member>,
    pub(super) net: VecDeque<Packet>,
    pub(super) now: MonoTime,
    pub(super) checker: InvariantChecker,
    pub(super) outcomes: Outcomes,
    /// Directed links that drop all packets.
    pub(super) cut_links: Vec<(usize, usize)>,
    /// Nodes that have asked to campaign without waiting for their election timeout.
    pub(super) early_campaigners: Vec<usize>,
    /// The number of tasks proposed so far. Tasks are numbered from 1.
    pub(super) task_count: u64,
    pub(super) options: Arc<NodeOptions>,
    pub(super) start_method: StartMethod,
    pub(super) conf: Configuration,
    /// Whether nodes start with snapshot storage.
    pub(super) has_snapshots: bool,
    /// Generator state for the jitter of timeouts.
    pub(super) jitter_seed: u64,
}

pub(super) const NAMES: [&str; 5] = ["a:1", "b:1", "c:1", "d:1", "e:1"];

pub(super) fn peer(i: usize) -> PeerId {
    NAMES[i].parse().unwrap()
}

/// Returns the ID of the entry at `index` with `term`.
pub(super) fn at(index: u64, term: u64) -> LogId {
    LogId::new(LogIndex(index), Term(term))
}

/// Returns a data entry at `index` with `term`.
pub(super) fn data(index: u64, term: u64) -> LogEntry {
    let payload = format!("{term}/{index}").into_bytes();
    LogEntry::data(at(index, term), payload.into()).with_checksum()
}

/// Returns a log whose entries have these terms.
pub(super) fn log(terms: &[u64]) -> Vec<LogEntry> {
    (1..).zip(terms).map(|(index, &term)| data(index, term)).collect()
}

impl Group {
    pub(super) fn new(size: usize) -> Self {
        Self::with_options(size, NodeOptions::default())
    }

    pub(super) fn with_options(size: usize, options: NodeOptions) -> Self {
        Self::from_images(options, vec![DiskImage::default(); size], &NAMES[..size].join(","))
    }

    /// Creates nodes whose logs hold one entry of term 0, so that a majority can elect a leader.
    /// With empty logs, the first election must be unanimous.
    pub(super) fn bootstrapped(size: usize, options: NodeOptions) -> Self {
        let image = DiskImage { log: log(&[0]), ..DiskImage::default() };
        Self::from_images(options, vec![image; size], &NAMES[..size].join(","))
    }

    /// Starts one node from each disk image, with the initial configuration `conf`.
    pub(super) fn from_images(options: NodeOptions, images: Vec<DiskImage>, conf: &str) -> Self {
        let mut group = Self {
            members: Vec::new(),
            net: VecDeque::new(),
            now: MonoTime::from_nanos(1_000_000_000),
            checker: InvariantChecker::default(),
            outcomes: Outcomes::default(),
            cut_links: Vec::new(),
            early_campaigners: Vec::new(),
            task_count: 0,
            options: Arc::new(options),
            conf: if conf.is_empty() { Configuration::default() } else { conf.parse().unwrap() },
            start_method: StartMethod::Start,
            has_snapshots: false,
            jitter_seed: 0,
        };
        for (i, image) in images.into_iter().enumerate() {
            let prev_term = Term::ZERO;
            group.checker.check_log_matching(prev_term, &image.log);
            group.members.push(Member::new(peer(i), image));
            group.start(i);
        }
        group
    }

    pub(super) fn state(&self, i: usize) -> &NodeState {
        self.members[i].state.as_ref().expect("the node must be up")
    }

    pub(super) fn disk(&self, i: usize) -> &Disk {
        &self.members[i].disk
    }

    pub(super) fn is_up(&self, i: usize) -> bool {
        self.members[i].state.is_some()
    }

    // Nodes.

    pub(super) fn start(&mut self, i: usize) {
        self.recover_without_starting(i);
        self.act(i, NodeState::on_start);
    }

    /// Recovers node `i` from its disk without starting it.
    pub(super) fn recover_without_starting(&mut self, i: usize) {
        let member = &mut self.members[i];
        let id = NodeId::new("g".parse().unwrap(), member.id.clone());
        let image = &member.disk.durable;
        image.assert_no_gap();
        let mut recovered = image.recovered();
        recovered.incarnation = member.directory_id;
        let recovered_state = RecoveredState {
            meta: image.meta.clone(),
            recovered,
            snapshot: OpenedSnapshot {
                supported: self.has_snapshots,
                last: image.snapshot.clone(),
                is_install_interrupted: image.has_install_marker,
                database: (self.start_method == StartMethod::Stored).then_some(OpenedDatabase {
                    last: image.snapshot.id,
                    state: DatabaseState::Current,
                    has_checkpoint: true,
                }),
                ..OpenedSnapshot::default()
            },
            initial_conf: if member.seeds.is_some() {
                Configuration::default()
            } else {
                self.conf.clone()
            },
        };
        member.generation += 1;
        member.load_snapshot();
        let setup = Setup {
            app_version: member.app_version,
            start_method: self.start_method,
            seeds: member.seeds.clone(),
            is_bootstrap_requested: member.seeds.is_some(),
            ..Setup::new(id, Arc::clone(&self.options))
        };
        member.state = Some(NodeState::new(setup, recovered_state, self.now));
    }

    /// Simulates a power failure that loses all unsynced writes.
    pub(super) fn crash(&mut self, i: usize) {
        self.crash_keeping(i, /* surviving_writes */ 0, /* keeps_meta */ false);
    }

    /// Simulates a power failure. The first `surviving_writes` unsynced writes survive, and so does
    /// a pending metadata save if `keeps_meta` is set.
    pub(super) fn crash_keeping(&mut self, i: usize, surviving_writes: usize, keeps_meta: bool) {
        let member = &mut self.members[i];
        let image = member.disk.crash(surviving_writes, keeps_meta);
        let (id, generation, directory_id) =
            (member.id.clone(), member.generation, member.directory_id);
        let former_directories = std::mem::take(&mut member.former_directories);
        let is_disk_paused = member.is_disk_paused;
        let (clock_offset_ms, app_version) = (member.clock_offset_ms, member.app_version);
        let seeds = member.seeds.take();
        // Requests in progress fail with a lost connection.
        let calls = std::mem::take(&mut member.calls);
        *member = Member {
            generation,
            former_directories,
            is_disk_paused,
            directory_id,
            clock_offset_ms,
            app_version,
            seeds,
            ..Member::new(id, image)
        };
        for call in calls {
            self.respond(call.packet, Err(connection_lost()));
        }
    }

    pub(super) fn restart(&mut self, i: usize) {
        self.crash(i);
        self.start(i);
    }

    /// Makes the disk of node `i` progress only through [`Self::finish_meta_save`],
    /// [`Self::write_next_log_change`], [`Self::sync_log`] and [`Self::finish_snapshot_operation`].
    pub(super) fn pause_disk(&mut self, i: usize) {
        self.members[i].is_disk_paused = true;
    }

    /// Undoes [`Self::pause_disk`] and completes all pending disk operations.
    pub(super) fn resume_disk(&mut self, i: usize) {
        self.members[i].is_disk_paused = false;
        self.finish_disk_operations(i);
    }

    // Steps and event loop iterations.

    /// Runs one step on node `i`, and leaves its effects in the outbox.
    pub(super) fn step<R>(
        &mut self,
        i: usize,
        handler: impl FnOnce(&mut NodeState, &mut Step) -> R,
    ) -> R {
        self.step_admission(i, |_, state, step| handler(state, &mut step.raft))
    }

    /// Like [`Self::step`], for a handler that needs the node's admission.
    pub(super) fn step_admission<R>(
        &mut self,
        i: usize,
        handler: impl FnOnce(&mut Admission, &mut NodeState, &mut AdmissionStep) -> R,
    ) -> R {
        let member = &mut self.members[i];
        let wall_ms = member.wall_ms(self.now);
        let state = member.state.as_mut().expect("the node must be up");
        let raft = Step { now: self.now, wall_ms, effects: std::mem::take(&mut member.outbox) };
        let mut step = AdmissionStep { raft, outputs: std::mem::take(&mut member.outputs) };
        state.record_wall_clock(&step.raft);
        let before = StateBeforeStep::capture(state);
        IS_IN_STEP.set(true);
        let result = handler(&mut member.admission, state, &mut step);
        state.finish_step(&mut step.raft);
        IS_IN_STEP.set(false);
        member.outputs = step.outputs;
        member.outbox = step.raft.effects;
        self.checker.after_step(i, self.now, &before, &self.members);
        result
    }

    /// Ends the current event loop iteration of node `i` and executes its effects.
    pub(super) fn run_iteration(&mut self, i: usize) {
        for output in self.take_outputs(i) {
            self.execute(i, output);
        }
    }

    /// Ends the current event loop iteration of node `i`, and returns all that it must execute.
    pub(super) fn take_outputs(&mut self, i: usize) -> Vec<Output> {
        let last_before_halt = self.state(i).halted().map(|halted| halted.index.prev());
        let applied = last_before_halt.unwrap_or(self.members[i].applied);
        self.step_admission(i, |admission, state, step| {
            admission.after_inputs(applied, state, step);
        });
        let member = &mut self.members[i];
        member.outputs.extend(member.outbox.drain(..).map(Output::Raft));
        std::mem::take(&mut member.outputs)
    }

    /// Runs one step, ends the iteration, and completes all disk operations unless the disk is
    /// paused.
    pub(super) fn act<R>(
        &mut self,
        i: usize,
        handler: impl FnOnce(&mut NodeState, &mut Step) -> R,
    ) -> R {
        let result = self.step(i, handler);
        self.run_iteration_and_disk(i);
        result
    }

    /// Like [`Self::act`], for the step that handles `input`.
    pub(super) fn send_input(&mut self, i: usize, input: Input) {
        self.step_admission(i, |admission, state, step| admission.handle_input(input, state, step));
        self.run_iteration_and_disk(i);
    }

    /// Ends the iteration, and completes all disk operations unless the disk is paused.
    pub(super) fn run_iteration_and_disk(&mut self, i: usize) {
        self.run_iteration(i);
        if !self.members[i].is_disk_paused {
            self.finish_disk_operations(i);
        }
    }

    pub(super) fn finish_disk_operations(&mut self, i: usize) {
        while self.finish_meta_save(i)
            || self.write_next_log_change(i)
            || self.sync_log(i)
            || self.finish_log_read(i)
            || self.finish_snapshot_operation(i)
        {}
    }

    /// Completes the pending metadata save. Returns `false` if there is none.
    pub(super) fn finish_meta_save(&mut self, i: usize) -> bool {
        let Some(write_id) = self.members[i].disk.finish_meta_save() else { return false };
        self.step(i, |state, step| state.on_durable(write_id, step));
        self.run_iteration(i);
        true
    }

    /// Writes the next log change without syncing it. Returns `false` if there is none.
    pub(super) fn write_next_log_change(&mut self, i: usize) -> bool {
        if let Some(Write::Log(LogChange::Append(slice))) = self.members[i].disk.next_log_change() {
            let written = &self.members[i].disk.written;
            let prev_term = match written.log.last() {
                Some(entry) => entry.id.term,
                None => self.checker.committed_id(written.compacted).term,
            };
            self.checker.check_log_matching(prev_term, slice.entries());
        }
        self.members[i].disk.write_next_change()
    }

    /// Syncs the written log changes. Returns `false` if there are none.
    pub(super) fn sync_log(&mut self, i: usize) -> bool {
        let Some(write_id) = self.members[i].disk.sync() else { return false };
        self.step(i, |state, step| state.on_durable(write_id, step));
        self.run_iteration(i);
        true
    }

    /// Completes the next log read for a lagging peer. Returns `false` if there is none.
    pub(super) fn finish_log_read(&mut self, i: usize) -> bool {
        let member = &mut self.members[i];
        let Some(LogRead { peer, version, from, limit }) = member.log_reads.pop_front() else {
            return false;
        };
        let entries = member.disk.written.read(from, limit);
        self.checker.stats.log_reads += 1;
        self.step(i, |state, step| state.on_log_read(&peer, version, entries, step));
        self.run_iteration(i);
        true
    }

    // Tasks.

    /// Proposes `count` tasks on node `i`. Returns the first task's number, for [`Self::outcome`].
    pub(super) fn propose(&mut self, i: usize, count: u64) -> u64 {
        let first = self.propose_within_iteration(i, count);
        self.run_iteration_and_disk(i);
        first
    }

    /// Like [`Self::propose`], but does not end the iteration.
    pub(super) fn propose_within_iteration(&mut self, i: usize, count: u64) -> u64 {
        let first = self.task_count + 1;
        self.task_count += count;
        self.members[i].proposed_tasks.extend(first..=self.task_count);
        let mut tasks = (first..=self.task_count).map(|number| self.task(number)).collect();
        self.step_admission(i, |admission, state, step| {
            admission.on_proposals(&mut tasks, state, step);
        });
        first
    }

    pub(super) fn task(&self, number: u64) -> ProposedTask {
        let outcomes = Arc::clone(&self.outcomes);
        let mut task = ProposedTask::new(number.to_be_bytes().to_vec().into());
        let record = move |outcome| outcomes.lock().entry(number).or_default().push(outcome);
        task.done = Some(Done::new(record));
        task
    }

    /// Returns the outcome of a task as a string for assertions.
    pub(super) fn outcome(&self, number: u64) -> &'static str {
        match self.outcomes.lock().get(&number).map(Vec::as_slice) {
            None => "pending",
            Some([Outcome::Committed(_)]) => "committed",
            Some([Outcome::Rejected(_)]) => "rejected",
            Some([Outcome::Unknown(_)]) => "unknown",
            Some(_) => "completed more than once",
        }
    }

    // Shortcuts.

    /// Fires the election timer of node `i`, delivers all packets, and asserts that the node is the
    /// leader.
    #[track_caller]
    pub(super) fn elect(&mut self, i: usize) {
        self.advance_ms(3000);
        self.fire(i, TimerKind::Election);
        self.settle();
        assert_eq!(self.state(i).role(), Role::Leader, "{} was not elected", NAMES[i]);
    }

    /// Sends a request directly to node `to`, bypassing the network.
    pub(super) fn request(&mut self, to: usize, request: RaftRequest) -> PendingResponse {
        let (reply, response) = reply_to();
        self.act(to, |state, step| dispatch_request(state, &request, reply, step));
        PendingResponse(response)
    }
}

thread_local! {
    /// Set while this thread runs a step. In production, the node's lock is held during a step.
    static IS_IN_STEP: Cell<bool> = const { Cell::new(false) };
}

/// Returns a responder and the receiver of its response.
pub(super) fn reply_to() -> (ReplyTo, oneshot::Receiver<Result<RaftResponse, Status>>) {
    let (sender, response) = oneshot::channel();
    let reply = ReplyTo::new(move |result| {
        assert!(!IS_IN_STEP.get(), "a response must not be sent under the node lock: {result:?}");
        drop(sender.send(result));
    });
    (reply, response)
}

/// The response to a request sent with [`Group::request`].
pub(super) struct PendingResponse(oneshot::Receiver<Result<RaftResponse, Status>>);

impl PendingResponse {
    /// Returns the response if it has been sent.
    pub(super) fn get(&mut self) -> Option<Result<RaftResponse, Status>> {
        self.0.try_recv().ok()
    }
}

impl Member {
    fn new(id: PeerId, image: DiskImage) -> Self {
        Self {
            id,
            state: None,
            disk: Disk::from_image(image),
            timers: BTreeMap::new(),
            admission: Admission::default(),
            outputs: Vec::new(),
            outbox: Vec::new(),
            log_reads: VecDeque::new(),
            applied: LogIndex::ZERO,
            applied_conf: ConfigurationEntry::default(),
            snapshots: SnapshotWorker::default(),
            notices: Vec::new(),
            clock_offset_ms: 0,
            app_version: 1,
            seeds: None,
            former_directories: Vec::new(),
            is_disk_paused: false,
            generation: 0,
            directory_id: 0,
            proposed_tasks: Vec::new(),
            pending_tasks: VecDeque::new(),
            rounds: Vec::new(),
            database_checks: Vec::new(),
            repair_steps: Vec::new(),
            appended_batches: Vec::new(),
            linearizable_reads: Vec::new(),
            calls: Vec::new(),
        }
    }

    /// Returns the number of requests that this node has not responded to.
    pub(super) fn pending_calls(&self) -> usize {
        self.calls.len()
    }
}
