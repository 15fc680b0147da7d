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
//! 2. The leader passes the head of the queue to the state machine's worker ([`Effect::Evaluate`]).
//!    The last entry of the log is the round's *base*. The worker handles effects in order, so it
//!    has applied exactly the committed entries. A round usually waits until those include its
//!    base. Otherwise it carries the remaining ones, whose writes the worker repeats first.
//! 3. The worker returns one payload for each proposal in a prefix of the round, and discards its
//!    changes ([`Event::Evaluated`](crate::event::Event::Evaluated)).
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
use jraft_spi::{Cause, LogEntry, LogId, LogIndex, Status};

use super::batch::{AppendedBatch, BatchError, BatchResponder, CommandBatch};
use super::overlap::Overlap;
use crate::completion::ProposedTask;
use crate::effect::{Effect, Step};
use crate::leadership::LeaderOnly;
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
pub(crate) struct RoundQueue {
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
    /// The leader itself, which has proposed one control entry. The node driver holds the task,
    /// because its callback cannot be shared between the threads that read this state.
    Task,
}

impl Caller {
    const fn len(&self) -> u64 {
        match self {
            Self::Batch { len, .. } => *len,
            Self::Task => 1,
        }
    }
}

impl RoundQueue {
    pub(super) fn push_batch(&mut self, batch: CommandBatch) {
        let CommandBatch { payloads, queued_at, responder, .. } = batch;
        let len = payloads.len() as u64;
        for (payload, _) in payloads {
            self.push_payload(payload);
        }
        self.callers.push_back(Caller::Batch { len, queued_at, responder });
    }

    fn push_task(&mut self, task: ProposedTask, step: &mut Step) {
        self.push_payload(task.data.clone());
        self.callers.push_back(Caller::Task);
        step.push(Effect::TaskQueued(task));
    }

    fn push_payload(&mut self, payload: Bytes) {
        self.bytes += PROPOSAL_OVERHEAD_BYTES + payload.len();
        self.payloads.push_back(payload);
    }

    /// Returns how many of the first `limit` payloads precede the first control entry.
    fn len_before_control_entry(&self, limit: usize) -> usize {
        let batches = self.callers.iter().take_while(|caller| !matches!(caller, Caller::Task));
        let len: u64 = batches.take(limit).map(Caller::len).sum();
        limit.min((len - self.appended_of_first) as usize)
    }

    /// Returns the length of the round that can start on a log that ends at `last`, if any.
    fn next_round_len(&self, committed: LogIndex, last: LogIndex) -> Option<usize> {
        let max_len = threshold("proposals_per_round", MAX_ROUND_LEN).min(self.payloads.len());
        if self.evaluation != Evaluation::Idle {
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
    fn remove_appended(&mut self, base: LogId, count: usize, step: &mut Step) {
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
                    Effect::BatchAppended(AppendedBatch { last, len, queued_at, responder })
                }
                Caller::Task => Effect::TaskDequeued(Ok(last)),
            });
        }
        self.appended_of_first = appended;

        assert_eq!(
            self.callers.is_empty(),
            self.payloads.is_empty(),
            "each queued payload must have a caller"
        );
        if self.payloads.is_empty() {
            // An idle group must not keep the memory of its largest burst.
            self.payloads.shrink_to(16);
            self.callers.shrink_to(16);
        }
    }

    /// Fails all callers. The outcome of a batch that is partly appended is unknown.
    pub(crate) fn reject(self, reason: &Reason, step: &mut Step) {
        let mut is_partly_appended = self.appended_of_first > 0;
        for caller in self.callers {
            let reason = reason.clone();
            step.push(match caller {
                Caller::Batch { responder, .. } if is_partly_appended => {
                    Effect::BatchInterrupted { responder, reason }
                }
                Caller::Batch { responder, .. } => Effect::BatchRejected { responder, reason },
                Caller::Task => Effect::TaskDequeued(Err(reason)),
            });
            is_partly_appended = false;
        }
    }
}

impl NodeState {
    /// Returns the estimated memory of the proposals that wait for their round.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.leadership.as_ref().map_or(0, |leadership| leadership.rounds.bytes)
    }

    pub(crate) fn is_evaluating(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leader| leader.rounds.evaluation != Evaluation::Idle)
    }

    /// Returns whether new proposals wait in the queue, instead of being appended at once.
    pub(crate) fn queues_proposals(&self) -> bool {
        self.setup.evaluates_on_leader() || self.is_holding_commands()
    }

    /// Fails if this leader's queue has no room. Senders give up on a slow round and send new
    /// batches, so their own limits do not bound the queue.
    pub(super) fn check_room_in_queue(&self) -> Result<(), Reason> {
        let limit = threshold("queued_proposal_bytes", MAX_QUEUED_BYTES);
        let limit = self.health.memory_share.map_or(limit, |share| share.min(limit));
        if self.queued_bytes() > limit {
            return Err(Reason::Batch(BatchError::QueueFull));
        }
        Ok(())
    }

    /// Queues the leader's own control entries.
    pub(crate) fn queue_tasks(&mut self, tasks: &mut Vec<ProposedTask>, step: &mut Step) {
        for task in tasks.drain(..) {
            let admission = match task.expected_term {
                Some(expected) if expected != self.term => {
                    Err(Reason::TermMismatch { expected, current: self.term })
                }
                _ => self.check_room_in_queue(),
            };
            match admission {
                Ok(()) => self.leadership.required_mut().rounds.push_task(task, step),
                Err(reason) => step.push(Effect::Rejected { task, reason }),
            }
        }
    }

    /// Starts the next round if it is due, or rejects the queue if no round can be appended.
    pub(crate) fn advance_rounds(&mut self, step: &mut Step) {
        let committed = self.committed();
        if let Some(leadership) = &mut self.leadership {
            leadership.rounds.overlap.on_committed(committed, step.now);
        }
        if self.queued_bytes() == 0 {
            return;
        }
        if let Some(reason) = self.round_rejection_reason() {
            self.reject_queue(&reason, step);
            return;
        }

        let base = self.log.last();
        let can_append = !self.is_log_full() && !self.is_holding_commands();
        let rounds = &mut self.leadership.required_mut().rounds;
        if can_append && let Some(len) = rounds.next_round_len(committed, base.index) {
            rounds.evaluation = Evaluation::Running(base);
            rounds.overlap.on_round_started(step.now);
            let payloads = rounds.payloads.iter().take(len).cloned().collect();
            let is_in_memory = self.log.first_in_memory() <= committed.next();
            assert!(is_in_memory, "a leader must keep its uncommitted entries in memory");
            let uncommitted = self.log.slices(committed.next(), base.index);
            step.push(Effect::Evaluate(Round { base, committed, uncommitted, payloads }));
        }
    }

    /// Appends an evaluated round, unless the log has changed since it started.
    pub(crate) fn on_evaluated(&mut self, round: EvaluatedRound, step: &mut Step) {
        let EvaluatedRound { base, result } = round;
        let Some(leadership) = &mut self.leadership else { return };
        // A base is an entry of its leader's term, so a round of an earlier term never matches.
        let evaluation = &mut leadership.rounds.evaluation;
        let is_current = *evaluation == Evaluation::Running(base);
        if is_current || *evaluation == Evaluation::Obsolete(base) {
            *evaluation = Evaluation::Idle;
        }
        if !is_current {
            return;
        }

        let payloads = match result {
            Ok(payloads) => payloads,
            Err(status) => {
                self.on_evaluation_failed(&status, step);
                return;
            }
        };
        leadership.rounds_failing_since = None;
        if self.log.last() != base || self.round_rejection_reason().is_some() {
            return;
        }

        let count = payloads.len();
        assert!(count > 0, "a round must evaluate at least one proposal");
        let rounds = &mut self.leadership.required_mut().rounds;
        let has_control_entry = rounds.len_before_control_entry(count) < count;
        let last = LogIndex(base.index.0 + count as u64);
        rounds.overlap.on_round_appended(last, has_control_entry, step.now);
        self.append_payloads(payloads, step);
        self.leadership.required_mut().rounds.remove_appended(base, count, step);
    }

    /// Appends what has waited during a [hold](super::hold), in a group that has no rounds.
    pub(super) fn append_queue_unchanged(&mut self, step: &mut Step) {
        if self.queued_bytes() == 0 {
            return;
        }
        if let Some(reason) = self.round_rejection_reason() {
            self.reject_queue(&reason, step);
            return;
        }

        let has_checksums = self.setup.options.raft.enable_log_entry_checksum;
        let with_checksum =
            |data: &Bytes| (data.clone(), has_checksums.then(|| LogEntry::data_checksum(data)));
        let queued = &self.leadership.required().rounds.payloads;
        let count = queued.len();
        let base = self.log.last();
        self.append_payloads(queued.iter().map(with_checksum).collect(), step);
        self.leadership.required_mut().rounds.remove_appended(base, count, step);
    }

    /// Rejects the queue. If rounds keep failing, as when another process has locked this member's
    /// database, also transfers the leadership.
    fn on_evaluation_failed(&mut self, status: &Status, step: &mut Step) {
        let error = BatchError::CannotEvaluate(status.message().to_owned());
        self.reject_queue(&Reason::Batch(error), step);

        let since = *self.leadership.required_mut().rounds_failing_since.get_or_insert(step.now);
        if step.now.since(since) >= MAX_FAILING_TIME {
            self.transfer_to_best_successor(Cause::StateMachineFailed, step);
        }
    }

    /// Returns why this leader cannot append a round. A log that only fills its memory is no
    /// reason, because it shrinks as soon as the last round is applied.
    pub(super) fn round_rejection_reason(&self) -> Option<Reason> {
        self.proposal_rejection_reason().filter(|reason| !matches!(reason, Reason::LogFull(_)))
    }

    /// Rejects the queued proposals, while this node remains the leader.
    fn reject_queue(&mut self, reason: &Reason, step: &mut Step) {
        let leadership = self.leadership.required_mut();
        let rejected = std::mem::take(&mut leadership.rounds);
        if let Evaluation::Running(base) | Evaluation::Obsolete(base) = rejected.evaluation {
            leadership.rounds.evaluation = Evaluation::Obsolete(base);
        }
        rejected.reject(reason, step);
        // A batch that is still in transit must not be appended without those before it.
        leadership.batch_order.end_epochs();
    }
}
