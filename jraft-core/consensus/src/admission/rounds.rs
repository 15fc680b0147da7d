//! Queues proposals while the leader evaluates them, in a group whose log carries writes instead of
//! commands.
//!
//! In such a group only the leader runs the application. It *evaluates* each command against its
//! state, and appends the resulting writes and the reply. Writes are valid only on the state from
//! which they were computed, so the leader evaluates one *round* at a time:
//!
//! 1. Admitted proposals wait in a queue. Fences and control entries wait in the same queue,
//!    because a fence that overtook a batch would make its sender resend commands that are still to
//!    come.
//! 2. The leader passes the head of the queue to the state machine's worker ([`Output::Evaluate`]).
//!    The last entry of the log is the round's *base*. The worker handles outputs in order, so it
//!    has applied exactly the committed entries. A round usually waits until those include its
//!    base. Otherwise it carries the remaining ones, whose writes the worker repeats first.
//! 3. The worker returns one payload for each proposal in a prefix of the round, and discards its
//!    changes ([`Input::Evaluated`](super::Input::Evaluated)).
//! 4. The leader appends those payloads if its log still ends at the base. Otherwise, as after a
//!    configuration entry, the proposals stay in the queue and are evaluated again.
//!
//! By the Log Matching Property, every log that holds an entry also holds the same entries before
//! it. Each member therefore applies the writes to the state on which they were evaluated, even if
//! only a prefix of a round commits. `tests/rounds.rs` checks these rules.
//!
//! The design is that of CockroachDB's proposer-evaluated commands. SOFAJRaft has no equivalent.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;
use jraft_spi::{LogEntry, LogId, LogIndex, Status};

use super::Admission;
use super::batch::{AppendedBatch, BatchResponder, CommandBatch};
use super::output::{AdmissionError, AdmissionStep, Output};
use super::overlap::Overlap;
use crate::completion::{AcceptedTask, ProposedTask};
use crate::effect::Effect;
use crate::log::EntrySlices;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The maximum number of proposals in a round.
const MAX_ROUND_LEN: usize = 1024;
/// The size of the queue at which the leader rejects further proposals.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// The memory that a queued proposal takes besides its payload.
const PROPOSAL_OVERHEAD_BYTES: usize = 128;
/// How long all rounds may fail before another member must lead.
const MAX_FAILING_TIME: Duration = Duration::from_secs(3);

/// The proposals that the state machine evaluates together.
#[derive(Debug)]
pub struct Round {
    /// The last entry of the log. The first payload gets the next index, in the same term.
    pub base: LogId,
    /// The commit index when the round started. This entry has the term of `base` too.
    pub committed: LogIndex,
    /// The commands and fences after `committed`, up to `base`.
    pub uncommitted: EntrySlices,
    /// The payloads, as they were proposed. Never empty.
    pub payloads: Vec<Bytes>,
}

/// The result of a [`Round`].
#[derive(Debug)]
pub struct EvaluatedRound {
    /// The base of that round.
    pub base: LogId,
    /// The payloads that replace its first payloads, at least one, each with its checksum if
    /// checksums are enabled. An error means that the state machine cannot evaluate at present.
    pub result: Result<Vec<(Bytes, Option<u64>)>, Status>,
}

/// The proposals that a leader has admitted, but not appended.
#[derive(Debug, Default)]
pub(super) struct RoundQueue {
    payloads: VecDeque<Bytes>,
    /// The callers, in the order of their payloads.
    callers: VecDeque<Caller>,
    /// How many payloads of the first caller are appended already.
    appended_of_first: u64,
    /// The estimated memory of `payloads`.
    bytes: usize,
    evaluation: Evaluation,
    overlap: Overlap,
}

/// What the state machine is evaluating.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Evaluation {
    #[default]
    Idle,
    /// The head of the queue, on this base.
    Running(LogId),
    /// A round on this base, whose proposals have been rejected since. Its result must not be taken
    /// for that of the proposals that were queued afterwards.
    Obsolete(LogId),
}

/// Who waits for the outcome of queued payloads.
#[derive(Debug)]
enum Caller {
    /// The sender of a batch with `len` payloads.
    Batch { len: u64, queued_at: MonoTime, responder: BatchResponder },
    /// The leader itself, which has proposed one control entry.
    Task(ProposedTask),
}

impl Caller {
    const fn len(&self) -> u64 {
        match self {
            Self::Batch { len, .. } => *len,
            Self::Task(_) => 1,
        }
    }
}

impl RoundQueue {
    pub(super) fn is_evaluating(&self) -> bool {
        self.evaluation != Evaluation::Idle
    }

    pub(super) fn push_batch(&mut self, batch: CommandBatch) {
        let CommandBatch { payloads, queued_at, responder, .. } = batch;
        let len = payloads.len() as u64;
        for (payload, _) in payloads {
            self.push_payload(payload);
        }
        self.callers.push_back(Caller::Batch { len, queued_at, responder });
    }

    fn push_task(&mut self, task: ProposedTask) {
        self.push_payload(task.data.clone());
        self.callers.push_back(Caller::Task(task));
    }

    fn push_payload(&mut self, payload: Bytes) {
        self.bytes += PROPOSAL_OVERHEAD_BYTES + payload.len();
        self.payloads.push_back(payload);
    }

    /// Returns how many of the first `limit` payloads precede the first control entry.
    fn len_before_control_entry(&self, limit: usize) -> usize {
        let batches = self.callers.iter().take_while(|caller| !matches!(caller, Caller::Task(_)));
        let len: u64 = batches.take(limit).map(Caller::len).sum();
        limit.min((len - self.appended_of_first) as usize)
    }

    /// Returns the length of the round that can start on a log that ends at `last`, if any.
    fn next_round_len(&self, committed: LogIndex, last: LogIndex) -> Option<usize> {
        let max_len = threshold("proposals_per_round", MAX_ROUND_LEN).min(self.payloads.len());
        if self.is_evaluating() {
            return None;
        }
        if committed == last {
            return Some(max_len);
        }
        let min_len = self.overlap.min_round_len(committed, last)?;
        Some(self.len_before_control_entry(max_len)).filter(|len| *len >= min_len)
    }

    /// Removes the `count` payloads whose entries follow `base`. Passes each caller whose last
    /// payload is among them to the node driver, which responds once that entry commits.
    fn remove_appended(&mut self, base: LogId, count: usize, step: &mut AdmissionStep) {
        for payload in self.payloads.drain(..count) {
            self.bytes -= PROPOSAL_OVERHEAD_BYTES + payload.len();
        }

        let mut last = LogId::new(LogIndex(base.index.0 - self.appended_of_first), base.term);
        let mut appended = self.appended_of_first + count as u64;
        while let Some(caller) = self.callers.pop_front_if(|caller| caller.len() <= appended) {
            appended -= caller.len();
            last.index.0 += caller.len();
            step.push(match caller {
                Caller::Batch { len, queued_at, responder } => {
                    Output::BatchAppended(AppendedBatch { last, len, queued_at, responder })
                }
                Caller::Task(ProposedTask { done, context, .. }) => {
                    Output::Raft(Effect::Accepted(vec![AcceptedTask { id: last, done, context }]))
                }
            });
        }
        self.appended_of_first = appended;

        assert_eq!(
            self.callers.is_empty(),
            self.payloads.is_empty(),
            "each queued payload must have a caller"
        );
        if self.payloads.is_empty() {
            debug_assert_eq!(self.bytes, 0, "an empty queue must count no bytes");
            // An idle group must not keep the memory of its largest burst.
            self.payloads.shrink_to(16);
            self.callers.shrink_to(16);
        }
    }

    /// Fails all callers. The outcome of a batch that is partly appended is unknown.
    pub(super) fn reject(self, error: &AdmissionError, step: &mut AdmissionStep) {
        let mut is_partly_appended = self.appended_of_first > 0;
        for caller in self.callers {
            let error = error.clone();
            step.push(match caller {
                Caller::Batch { responder, .. } if is_partly_appended => {
                    Output::BatchInterrupted { responder, error }
                }
                Caller::Batch { responder, .. } => Output::BatchRejected { responder, error },
                Caller::Task(task) => Output::TaskRejected { task, error },
            });
            is_partly_appended = false;
        }
    }
}

impl Admission {
    /// Returns the estimated memory of the proposals that wait for their round.
    #[inline]
    pub const fn queued_bytes(&self) -> usize {
        self.queue.bytes
    }

    /// Fails if the queue has no room. Senders give up on a slow round and send new batches, so
    /// their own limits do not bound the queue.
    pub(super) fn check_room_in_queue(&self, state: &NodeState) -> Result<(), AdmissionError> {
        let limit = threshold("queued_proposal_bytes", MAX_QUEUED_BYTES);
        let limit = state.memory_share().map_or(limit, |share| share.min(limit));
        if self.queued_bytes() > limit {
            return Err(AdmissionError::QueueFull);
        }
        Ok(())
    }

    /// Queues the leader's own control entries.
    pub(super) fn queue_tasks(
        &mut self,
        tasks: &mut Vec<ProposedTask>,
        state: &NodeState,
        step: &mut AdmissionStep,
    ) {
        for task in tasks.drain(..) {
            match self.check_task(&task, state) {
                Ok(()) => self.queue.push_task(task),
                Err(error) => step.push(Output::TaskRejected { task, error }),
            }
        }
    }

    fn check_task(&self, task: &ProposedTask, state: &NodeState) -> Result<(), AdmissionError> {
        state.check_expected_term(task.expected_term).map_err(AdmissionError::Raft)?;
        self.check_room_in_queue(state)
    }

    /// Starts the next round if it is due, or rejects the queue if no round can be appended.
    pub(super) fn advance_rounds(&mut self, state: &mut NodeState, step: &mut AdmissionStep) {
        let committed = state.committed();
        self.queue.overlap.on_committed(committed, step.raft.now);
        if self.queued_bytes() == 0 {
            return;
        }
        if let Some(error) = round_rejection_error(state, step.raft.now) {
            self.reject_queue(&error, step);
            return;
        }

        let base = state.last_log();
        let can_append = !state.is_log_full() && !self.is_holding_commands();
        if can_append && let Some(len) = self.queue.next_round_len(committed, base.index) {
            assert!(len > 0, "a round must have at least one proposal");
            // `on_evaluated` recognizes the result of an earlier leadership by this term.
            assert_eq!(Some(base.term), self.term, "a base must be an entry of the leader's term");
            self.queue.evaluation = Evaluation::Running(base);
            state.set_preparing_entries(true);
            self.queue.overlap.on_round_started(step.raft.now);
            let payloads = self.queue.payloads.iter().take(len).cloned().collect();
            let uncommitted = state.uncommitted();
            step.push(Output::Evaluate(Round { base, committed, uncommitted, payloads }));
        }
    }

    /// Appends an evaluated round, unless the log has changed since it started.
    pub(super) fn on_evaluated(
        &mut self,
        round: EvaluatedRound,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        let EvaluatedRound { base, result } = round;
        // A base is an entry of its leader's term, so a round of an earlier term never matches.
        let is_current = self.queue.evaluation == Evaluation::Running(base);
        if is_current || self.queue.evaluation == Evaluation::Obsolete(base) {
            self.queue.evaluation = Evaluation::Idle;
            state.set_preparing_entries(false);
        }
        if !is_current {
            return;
        }

        let payloads = match result {
            Ok(payloads) => payloads,
            Err(status) => {
                self.on_evaluation_failed(&status, state, step);
                return;
            }
        };
        self.rounds_failing_since = None;
        state.set_cannot_evaluate(false);
        if state.last_log() != base || round_rejection_error(state, step.raft.now).is_some() {
            return;
        }

        let count = payloads.len();
        assert!(count > 0, "a round must evaluate at least one proposal");
        assert!(count <= self.queue.payloads.len(), "a round must evaluate only queued proposals");
        let has_control_entry = self.queue.len_before_control_entry(count) < count;
        let last = LogIndex(base.index.0 + count as u64);
        self.queue.overlap.on_round_appended(last, has_control_entry, step.raft.now);
        state.append_payloads(payloads, &mut step.raft);
        self.queue.remove_appended(base, count, step);
    }

    /// Appends what has waited during a [hold](super::hold), in a group that has no rounds.
    pub(super) fn append_queue_unchanged(
        &mut self,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        if self.queued_bytes() == 0 {
            return;
        }
        if let Some(error) = round_rejection_error(state, step.raft.now) {
            self.reject_queue(&error, step);
            return;
        }

        assert!(!state.has_database(), "a group with a database must evaluate its commands");
        let has_checksums = state.setup().options.raft.enable_log_entry_checksum;
        let with_checksum =
            |data: &Bytes| (data.clone(), has_checksums.then(|| LogEntry::data_checksum(data)));
        let queued = &self.queue.payloads;
        let count = queued.len();
        let base = state.last_log();
        state.append_payloads(queued.iter().map(with_checksum).collect(), &mut step.raft);
        self.queue.remove_appended(base, count, step);
    }

    /// Rejects the queue. If rounds keep failing, as when another process has locked this member's
    /// database, this leader also hands over.
    fn on_evaluation_failed(
        &mut self,
        status: &Status,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        self.reject_queue(&AdmissionError::CannotEvaluate(status.message().to_owned()), step);

        let now = step.raft.now;
        let since = *self.rounds_failing_since.get_or_insert(now);
        state.set_cannot_evaluate(now.since(since) >= MAX_FAILING_TIME);
    }

    /// Rejects the queued proposals, while this node remains the leader.
    fn reject_queue(&mut self, error: &AdmissionError, step: &mut AdmissionStep) {
        let rejected = std::mem::take(&mut self.queue);
        if let Evaluation::Running(base) | Evaluation::Obsolete(base) = rejected.evaluation {
            self.queue.evaluation = Evaluation::Obsolete(base);
        }
        rejected.reject(error, step);
        // A batch that is still in transit must not be appended without those before it.
        self.batch_order.end_epochs();
    }
}

/// Returns why this node cannot append a round. A log that only fills its memory is no reason,
/// because it shrinks as soon as the last round is applied.
pub(super) fn round_rejection_error(state: &NodeState, now: MonoTime) -> Option<AdmissionError> {
    match state.proposal_rejection_reason(now)? {
        Reason::LogFull(_) => None,
        reason => Some(AdmissionError::Raft(reason)),
    }
}
