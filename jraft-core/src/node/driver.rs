//! The node driver: the only writer of a node's state.
//!
//! The event loop's [scheduler](super::scheduler) steps each driver that has events. A step has
//! three parts:
//!
//! 1. Drain the inbox and the proposal queue.
//! 2. Take the state lock once. Run the handlers, which return effects, and publish the view (the
//!    part of the state that other threads can read without this lock).
//! 3. Release the lock and execute the effects in order. Nothing blocks under the lock. The test
//!    `two_candidates_respond_to_each_other_while_their_own_requests_are_in_flight` checks this.
//!
//! The driver calls the state through its [`Admission`], which decides when the leader appends
//! commands. The outputs of admission and the effects of the state form one ordered list.
//!
//! Handlers are given the current time and cannot read a clock. Invariants are checked after each
//! handler, in every build. A violation drops the step's effects and moves the node to the
//! `Error` role; the process keeps running.
//!
//! Events and effects have no queue limit of their own. Backpressure applies where work enters: the
//! proposal queue, the in-memory log, each peer's replication window and each connection's
//! in-flight requests.

use std::collections::VecDeque;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use jraft_consensus::Outcome;
use jraft_consensus::admission::batch::{AppendedBatch, BatchOutcome};
use jraft_consensus::admission::output::{AdmissionError, AdmissionStep, Output};
use jraft_consensus::admission::{Admission, Input};
use jraft_consensus::completion::{AcceptedTask, Context, Done, ProposedTask};
use jraft_consensus::effect::{Effect, SentRequest, SnapshotWork, Step, TimerAction, TimerKind};
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_consensus::log::EntrySlices;
use jraft_consensus::log_event::{Field, Level, LogEvent};
use jraft_consensus::node_state::NodeState;
use jraft_consensus::reason::Reason;
use jraft_spi::env::{BoxFuture, MonoTime};
use jraft_spi::message::{ApplyProgress, RaftRequest, RaftResponse};
use jraft_spi::{Endpoint, LogIndex, PeerId, RaftError, Status, sim_point};

use super::limits::Charge;
use super::metrics::node_metrics::{ProposalTracker, ProposedBatch};
use super::node_impl::NodeImpl;
use super::scheduler::{Buffers, Driver, Job, StepBuffers};
use super::snapshot::slots::{JobGuard, Reservation, ReservationRequest};
use super::snapshot::transfer::Transfer;
use crate::rejection;
use crate::sync::{panic_text, thread};
use crate::worker::fsm::queue::{ApplyRange, FsmCommand};
use crate::worker::log::LogWrites;
use crate::worker::log::reader::{self, ReplicationReadJob};
use crate::worker::snapshot::SnapshotCommand;

/// The part of a node that its event loop owns.
pub(super) struct NodeDriver {
    node: Arc<NodeImpl>,
    /// The proposals of the current step (a `Task` is one proposal, as in SOFAJRaft). Empty between
    /// steps, and kept only to reuse the allocation.
    tasks: Vec<ProposedTask>,
    /// Holds the tasks and batches that are admitted but not yet appended.
    admission: Admission,
    /// Tasks whose entries are appended but not yet committed, in log order.
    pending: VecDeque<AcceptedTask>,
    /// Batches of a forwarding group that are appended but not yet committed, in log order.
    pending_batches: VecDeque<AppendedBatch>,
    is_first_step: bool,
    /// When the handlers last ran. Used for latency metrics.
    last_step_at: MonoTime,
    /// When the first task of the current batch was queued. Used for latency metrics.
    batch_queued_at: MonoTime,
    proposal_tracker: ProposalTracker,
    /// Charges the in-memory log to the runtime's memory budget.
    log_charge: Charge,
    /// Holds the slot of the running snapshot job.
    snapshot_job: Option<JobGuard>,
    /// The slot for the next download of a snapshot.
    reservation: Option<Reservation>,
}

impl Driver for NodeDriver {
    fn step(&mut self, waker: &Waker, buffers: &mut Buffers) -> bool {
        let (mut inputs, is_open) = self.node.inbox.take_and_register(waker);
        if self.is_first_step {
            self.is_first_step = false;
            *self.node.lifecycle.loop_thread.lock() = Some(thread::current().id());
        }
        if !is_open {
            inputs.push(Event::Shutdown.into());
        }
        if !inputs.is_empty() {
            self.take_tasks(/* is_last_step */ !is_open);
            // A panic must not leave this node's outputs in the buffers for the next node.
            let mut step_buffers = mem::take(&mut buffers.step);
            self.handle_inputs(inputs, &mut step_buffers);
            let is_write = |output: &Output| matches!(output, Output::Raft(Effect::Write { .. }));
            buffers.writing_steps += usize::from(step_buffers.outputs.iter().any(is_write));
            self.execute_outputs(&mut step_buffers, &mut buffers.writes);
            buffers.step = step_buffers;
        }
        is_open
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.node.close().await;
            self.update_state(&mut StepBuffers::default(), |_, state, _| state.on_closed());
            sim_point!("node closed");
        })
    }
}

impl NodeDriver {
    /// Drives `node` until its inbox is closed, then closes it.
    pub(super) fn start(node: &Arc<NodeImpl>) {
        node.event_loop.add_node();
        let driver = Self {
            node: Arc::clone(node),
            tasks: Vec::new(),
            admission: Admission::default(),
            pending: VecDeque::new(),
            pending_batches: VecDeque::new(),
            is_first_step: true,
            last_step_at: MonoTime::ZERO,
            batch_queued_at: MonoTime::ZERO,
            proposal_tracker: ProposalTracker::default(),
            log_charge: node.event_loop.limits.memory.charge(),
            snapshot_job: None,
            reservation: None,
        };
        node.event_loop.scheduler.add(Job::Node(Box::new(driver)));
    }

    /// Takes all queued tasks as one batch, unless the FSM (state machine) worker applies
    /// backpressure. The last step ignores that, since no later one could take the tasks.
    fn take_tasks(&mut self, is_last_step: bool) {
        if self.node.proposals.len() == 0 {
            self.release_idle_buffers();
        } else if is_last_step || !self.node.fsm.is_saturated() {
            self.batch_queued_at = self.node.proposals.take(&mut self.tasks);
        }
    }

    fn handle_inputs(&mut self, inputs: Vec<Input>, buffers: &mut StepBuffers) {
        let mut tasks = mem::take(&mut self.tasks);
        let applied = self.node.view.applied();
        self.update_state(buffers, |admission, state, step| {
            for input in inputs {
                run_handler(admission, state, step, |admission, state, step| {
                    admission.handle_input(input, state, step);
                });
            }
            if !tasks.is_empty() {
                run_handler(admission, state, step, |admission, state, step| {
                    admission.on_proposals(&mut tasks, state, step);
                });
            }
            run_handler(admission, state, step, |admission, state, step| {
                admission.after_inputs(applied, state, step);
            });
        });
        // Tasks remain only if a handler panicked. Dropping them runs their callbacks.
        tasks.clear();
        self.tasks = tasks;
    }

    /// Runs `change` under the state lock and publishes the resulting view. The step gives `change`
    /// the current time, and adds its outputs and effects to `buffers.outputs`.
    fn update_state(
        &mut self,
        buffers: &mut StepBuffers,
        change: impl FnOnce(&mut Admission, &mut NodeState, &mut AdmissionStep),
    ) {
        let mut state = self.node.state.write();
        // Read the clock under the lock, so that time is monotonic across steps.
        let now = self.node.env.clock.now();
        let wall_ms = self.node.env.wall_ms();
        let raft = Step { now, wall_ms, effects: mem::take(&mut buffers.effects) };
        let mut step = AdmissionStep { raft, outputs: mem::take(&mut buffers.outputs) };
        self.last_step_at = now;
        state.record_wall_clock(&step.raft);
        let memory = &self.node.event_loop.limits.memory;
        state.set_memory_shares(memory.share(), memory.retention_share());
        state.set_crowded(self.node.event_loop.scheduler.is_crowded());

        change(&mut self.admission, &mut state, &mut step);

        self.log_charge.set(state.bytes_in_memory() + self.admission.queued_bytes());
        let ended_job = self.snapshot_job.take_if(|_| state.snapshot_progress().is_none());
        step.collect_effects();
        *buffers = StepBuffers { effects: step.raft.effects, outputs: step.outputs };
        #[cfg(feature = "sim")]
        self.node.iterations.fetch_add(1, crate::sync::atomic::Ordering::Relaxed);
        let wakers = self.node.view.publish(&state, self.last_step_at);
        drop(state);

        // Both of these wake other tasks, so they happen outside the lock.
        drop(ended_job);
        wakers.wake();
    }

    fn execute_outputs(&mut self, buffers: &mut StepBuffers, writes: &mut LogWrites) {
        while let Err(panic) =
            catch_unwind(AssertUnwindSafe(|| self.execute_all(&mut buffers.outputs, writes)))
        {
            // The panic dropped the remaining outputs, but the state assumes that they were
            // executed, so the node must stop.
            self.update_state(buffers, |admission, state, step| {
                if state.role().is_active() {
                    admission.on_invariant_violation(&panic_text(&*panic), state, step);
                }
            });
        }
    }

    fn execute_all(&mut self, outputs: &mut Vec<Output>, writes: &mut LogWrites) {
        for output in outputs.drain(..) {
            #[cfg(feature = "sim")]
            let (before, after) = output.crash_points();
            #[cfg(feature = "sim")]
            sim_point!(before);
            self.execute(output, writes);
            #[cfg(feature = "sim")]
            sim_point!(after);
        }
    }

    /// Frees the memory of the last burst of tasks, which no budget is charged for.
    fn release_idle_buffers(&mut self) {
        if self.pending.capacity() > 0
            && self.pending.is_empty()
            && self.last_step_at.since(self.batch_queued_at).as_secs() > 0
        {
            self.tasks = Vec::new();
            self.pending = VecDeque::new();
            self.node.proposals.shrink_to_fit();
        }
    }

    /// Fills in the fields of a response that the Raft state does not know.
    fn complete_response(&self, mut response: RaftResponse) -> RaftResponse {
        // This matches the response to a probe, but not the acknowledgement of entries.
        if let RaftResponse::AppendEntries(append) = &mut response
            && append.last_log_index.is_some()
        {
            append.state_machine = ApplyProgress::Applied(self.node.view.applied());
        }
        response
    }

    fn apply_progress(&self) -> ApplyProgress {
        match self.node.view.halt_reason() {
            Some(reason) => ApplyProgress::Halted(reason.message().to_owned()),
            None => ApplyProgress::Applied(self.node.view.applied()),
        }
    }

    fn execute(&mut self, output: Output, writes: &mut LogWrites) {
        match output {
            Output::Raft(effect) => self.execute_effect(effect, writes),
            Output::Evaluate(round) => self.send_to_fsm(FsmCommand::Evaluate(round)),
            Output::BatchAppended(batch) => self.accept_batch(batch),
            Output::BatchRejected { responder, error } => {
                responder.send(BatchOutcome::Rejected(error.status()));
            }
            Output::BatchInterrupted { responder, error } => {
                responder.send(BatchOutcome::Unknown(error.status()));
            }
            Output::TaskRejected { task, error } => self.reject_unadmitted(task, &error),
            // Sending fails if the caller has stopped waiting, which is harmless.
            Output::RespondHold { responder, result } => {
                drop(responder.0.send(result.map_err(|error| error.status())));
            }
            Output::RespondRelease { responder, result } => {
                drop(responder.0.send(result.map_err(|error| error.status())));
            }
            Output::DropUnexecuted(outputs) => drop(outputs),
        }
    }

    fn execute_effect(&mut self, effect: Effect, writes: &mut LogWrites) {
        match effect {
            Effect::Write { write, write_id } => {
                writes.add(&self.node.storage.log, self.node.storage.slot, write, write_id);
            }
            Effect::ReadLog { peer, version, from, limit } => {
                let inbox = Arc::clone(&self.node.inbox);
                let reader = Arc::clone(&self.node.storage.reader);
                let job = ReplicationReadJob { reader, inbox, peer, version, from, limit };
                self.node.storage.read_thread.push(reader::Job::Replication(job));
            }
            Effect::Send { to, request, timeout, sent } => self.send(&to, request, timeout, sent),
            Effect::SendSnapshot { sent, history_id, reserves_slot } => {
                Transfer { node: Arc::clone(&self.node), sent, history_id, reserves_slot }.queue();
            }
            Effect::ReserveFetchSlot { leader, reply, response } => {
                self.reserve_fetch_slot(leader, ReservationRequest { reply, response });
            }
            Effect::SaveSnapshot(job_id) => {
                self.snapshot_job = Some(self.node.save_snapshot_in_slot(job_id));
            }
            Effect::LoadSnapshot(job_id) => self.send_to_fsm(FsmCommand::LoadSnapshot(job_id)),
            Effect::ImportDatabase(job_id) => self.send_to_fsm(FsmCommand::Import(job_id)),
            Effect::Repair(repair) => self.send_to_fsm(FsmCommand::Repair(repair)),
            Effect::CheckDatabase(term) => self.node.check_database(term),
            Effect::Snapshot(job_id, work) => self.start_snapshot_work(job_id, work),
            Effect::CancelSnapshot(job_id) => self.cancel_snapshot_job(job_id),
            // Sending fails if the caller has stopped waiting, which is harmless.
            Effect::RespondSnapshot { responder, result } => {
                drop(responder.0.send(result.map_err(|reason| reason.status())));
            }
            Effect::Respond { responder, result } => {
                drop(responder.0.send(result.map_err(|reason| reason.status())));
            }
            Effect::RespondChange { responder, result } => drop(responder.0.send(result)),
            Effect::RespondReads { responders, result } => {
                self.node.respond_to_reads(responders, result)
            }
            Effect::Compact { first_kept } => self.compact(first_kept),
            Effect::Reply { to, result } => {
                let result = result.map(|response| self.complete_response(response));
                to.send(result.map_err(|reason| reason.status()));
            }
            Effect::ReplyHeartbeat { to, mut response } => {
                response.state_machine = self.apply_progress();
                to.send(Ok(RaftResponse::AppendEntries(response)));
            }
            Effect::Commit { from_disk, slices, upto } => self.commit(from_disk, slices, upto),
            Effect::Fsm(notice) => self.send_to_fsm(FsmCommand::Notice(notice)),
            Effect::Accepted(tasks) => self.accept(tasks),
            Effect::Rejected { task, reason } => self.reject(task, &reason),
            Effect::OrphanPendingTasks { reason } => self.orphan_pending_tasks(reason.status()),
            Effect::DropUnexecutedEffects(effects) => drop(effects),
            Effect::CampaignEarly { rank, after } => self.node.campaign_early(rank, after),
            Effect::Timer(kind, action) => self.update_timer(kind, action),
            Effect::ResetTimers(timing) => self.node.reset_timers(*timing),
            Effect::LogEvent(time, event) => self.log_and_record(time, event),
        }
    }

    /// Sends a Raft request. Its response returns to the driver as an event.
    fn send(&self, to: &PeerId, request: RaftRequest, timeout: Duration, sent: SentRequest) {
        let inbox = Arc::clone(&self.node.inbox);
        let on_response = Box::new(move |result| inbox.send(Event::Response(sent, result)));
        self.node.client.call_then(to.endpoint(), request, timeout, &self.node.env, on_response);
    }

    fn log_and_record(&self, time: MonoTime, event: LogEvent) {
        self.log_event(&event);
        self.node.record_event(time, event);
    }

    fn compact(&self, first_kept: LogIndex) {
        self.node.storage.log.compact(self.node.storage.slot, first_kept);
    }

    fn update_timer(&self, kind: TimerKind, action: TimerAction) {
        if self.node.options.log_elections
            && let Some(event) = self.node.timers.election_event(kind, action)
        {
            self.log_event(&LogEvent::Election(Box::new(event)));
        }
        self.node.timers.apply(kind, action);
    }

    fn reserve_fetch_slot(&mut self, leader: Endpoint, request: ReservationRequest) {
        let current = self.reservation.take();
        self.reservation = Some(self.node.reserve_fetch_slot(current, leader, request));
    }

    fn start_snapshot_work(&mut self, job_id: JobId, work: SnapshotWork) {
        if let SnapshotWork::Fetch { uri, .. } = &work {
            let reservation = self.reservation.take();
            let from = uri.endpoint.clone();
            let job = self.node.fetch_snapshot_in_slot(job_id, reservation, from, work);
            self.snapshot_job = Some(job);
        } else {
            self.node.snapshot_worker().thread.push(SnapshotCommand::Work(job_id, work));
        }
    }

    fn cancel_snapshot_job(&self, job_id: JobId) {
        if let Some(job) = &self.snapshot_job {
            job.cancel_if_waiting();
        }
        self.node.snapshot_worker().cancel_download(job_id);
    }

    /// Adds tasks to `pending` after their entries were appended, and updates the metrics.
    fn accept(&mut self, tasks: Vec<AcceptedTask>) {
        if let Some(last) = tasks.last() {
            let batch = ProposedBatch {
                last: last.id.index,
                count: tasks.len() as u64,
                local_count: tasks.len() as u64,
                queued_at: self.batch_queued_at,
                appended_at: self.last_step_at,
            };
            self.proposal_tracker.record_appended(batch, &self.node.metrics.iteration);
        }
        self.pending.extend(tasks);
    }

    fn reject(&self, task: ProposedTask, reason: &Reason) {
        self.node.metrics.iteration.record_rejection(reason);
        let rejection = self.node.rejection_for(reason);
        self.complete(task.done, task.context, Outcome::Rejected(rejection));
    }

    fn reject_unadmitted(&self, task: ProposedTask, error: &AdmissionError) {
        if let AdmissionError::Raft(reason) = error {
            self.reject(task, reason);
            return;
        }
        self.node.metrics.iteration.record_other_rejection();
        let rejection = rejection::from_code(error.status());
        self.complete(task.done, task.context, Outcome::Rejected(rejection));
    }

    fn accept_batch(&mut self, batch: AppendedBatch) {
        let proposed = ProposedBatch {
            last: batch.last.index,
            count: batch.len,
            local_count: 0,
            queued_at: batch.queued_at,
            appended_at: self.last_step_at,
        };
        self.proposal_tracker.record_appended(proposed, &self.node.metrics.iteration);
        self.pending_batches.push_back(batch);
    }

    /// Passes the entries up to index `upto` to the FSM worker, with their tasks.
    fn commit(
        &mut self,
        from_disk: Option<(LogIndex, LogIndex)>,
        slices: EntrySlices,
        upto: LogIndex,
    ) {
        let count = self.pending.partition_point(|task| task.id.index <= upto);
        let tasks = self.pending.drain(..count).collect();
        self.proposal_tracker.record_committed(upto, self.last_step_at, &self.node.metrics);
        self.send_to_fsm(FsmCommand::Apply(ApplyRange { from_disk, slices, upto, tasks }));
        // The sender of a batch applies it too, so the response does not wait for the FSM worker.
        while let Some(batch) = self.pending_batches.pop_front_if(|batch| batch.last.index <= upto)
        {
            batch.responder.send(BatchOutcome::Committed(batch.last));
        }
    }

    /// Passes the pending tasks to the FSM worker after a step-down. Such tasks are called orphans:
    /// whether they commit now depends on the next leader (see `worker::fsm::orphans`).
    ///
    /// The FSM worker learns whether these tasks were committed from the entries that it applies
    /// next. Without a quorum it may never apply another entry, so after `request_timeout_ms` it
    /// completes the remaining tasks with an unknown outcome.
    fn orphan_pending_tasks(&mut self, reason: Status) {
        self.proposal_tracker.clear();
        for batch in self.pending_batches.drain(..) {
            batch.responder.send(BatchOutcome::Unknown(reason.clone()));
        }

        let tasks = Vec::from(mem::take(&mut self.pending));
        let Some(last_term) = tasks.last().map(|task| task.id.term) else { return };
        self.send_to_fsm(FsmCommand::Orphans(tasks));

        let timeout = self.node.request_timeout();
        let node = Arc::downgrade(&self.node);
        let timer = self.node.env.sleep(timeout);
        self.node.env.spawn_on_loop("orphan timeout", async move {
            timer.await;
            if let Some(node) = node.upgrade() {
                node.fsm.push(FsmCommand::AbandonOrphans(last_term, reason));
            }
        });
    }

    fn abandon_pending(&mut self, status: &Status) {
        for task in mem::take(&mut self.pending) {
            self.complete(task.done, task.context, Outcome::Unknown(status.clone()));
        }
    }

    /// Completes a task on the FSM worker instead of the event loop, because the task's callback
    /// and the destructor of its context may block or panic.
    fn complete(&self, done: Option<Done>, context: Option<Context>, outcome: Outcome) {
        if done.is_some() || context.is_some() {
            self.send_to_fsm(FsmCommand::Complete { done, context, outcome });
        }
    }

    fn send_to_fsm(&self, command: FsmCommand) {
        self.node.fsm.push(command);
    }

    fn log_event(&self, event: &LogEvent) {
        self.node.metrics.iteration.record_event(event);
        let log = &self.node.env.log;
        match event.level() {
            Level::RecorderOnly => {}
            Level::Info => slog::info!(log, "{}", event; LogFields(event)),
            Level::Warning if event.is_caused_by_peer() => {
                slog::warn!(log, #CAUSED_BY_PEER, "{}", event; LogFields(event));
            }
            Level::Warning => slog::warn!(log, "{}", event; LogFields(event)),
            Level::Error => slog::error!(log, "{}", event; LogFields(event)),
        }
    }
}

/// The tag of a warning that the failure of one process causes in many groups.
pub(crate) const CAUSED_BY_PEER: &str = "jraft_core::peer";

/// The key-value fields of a log line.
pub(super) struct LogFields<'a>(pub(super) &'a LogEvent);

impl slog::KV for LogFields<'_> {
    fn serialize(&self, _: &slog::Record<'_>, out: &mut dyn slog::Serializer) -> slog::Result {
        // slog serializes the last key first.
        for (key, value) in self.0.fields().into_iter().rev() {
            match value {
                Field::Number(number) => out.emit_u64(key, number)?,
                Field::Text(text) => out.emit_str(key, &text)?,
            }
        }
        Ok(())
    }
}

/// Runs one handler and checks the invariants. A panic stops the node.
fn run_handler(
    admission: &mut Admission,
    state: &mut NodeState,
    step: &mut AdmissionStep,
    handler: impl FnOnce(&mut Admission, &mut NodeState, &mut AdmissionStep),
) {
    let result = catch_unwind(AssertUnwindSafe(|| {
        handler(admission, state, step);
        state.finish_step(&mut step.raft);
    }));
    if let Err(panic) = result {
        admission.on_invariant_violation(&panic_text(&*panic), state, step);
    }
}

impl Drop for NodeDriver {
    /// Completes the pending tasks with an unknown outcome, and fails all waiters, if the event
    /// loop is dropped before the node has shut down.
    fn drop(&mut self) {
        self.node.event_loop.remove_node();
        drop(self.node.inbox.close_and_drain());
        let status = Status::new(RaftError::ESHUTDOWN, "the node's event loop has stopped");
        self.abandon_pending(&status);
        self.node.fsm.waiters.close(&status);
        self.node.view.publish_abort(status).wake();
    }
}
