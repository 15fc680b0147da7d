//! Decides which commands a leader appends, and when.
//!
//! A Raft leader appends each proposal as it arrives. Some groups need more than that: commands
//! that other members forward must keep their order, a leader with a database evaluates commands
//! before it appends them, and a backup pauses them. None of this changes Raft, so [`Admission`] is
//! a caller of [`NodeState`]. It uses only the methods of that state, and no other module of this
//! crate depends on it. `tests/tidy` checks both.
//!
//! | file | topic |
//! | --- | --- |
//! | `batch.rs` | batches of commands that the members of a *forwarding group* send to the leader |
//! | `rounds.rs`, `overlap.rs` | the queue of a leader that evaluates commands |
//! | `hold.rs` | pausing commands for a backup |
//! | `output.rs` | the actions that the node driver executes |
//!
//! # How it runs
//!
//! The node driver owns an `Admission`, and calls these methods in each step, under the node's
//! lock. Each passes the Raft part of its work to the state, and is followed by
//! [`NodeState::finish_step`]:
//!
//! 1. [`handle_input`](Admission::handle_input), for each queued input.
//! 2. [`on_proposals`](Admission::on_proposals), if there are queued proposals.
//! 3. [`after_inputs`](Admission::after_inputs).
//!
//! The state does not report a step-down to its caller. Each of these methods therefore begins by
//! checking that the node still leads in the same term, and rejects whatever waits if it does not.

#![allow(clippy::result_large_err, reason = "an `AdmissionError` is no larger than a `Reason`")]

pub mod batch;
pub mod hold;
pub mod output;
mod overlap;
pub mod rounds;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, Term};

use self::batch::{BatchOrder, CommandBatch};
use self::hold::Hold;
use self::output::{AdmissionError, AdmissionStep, Output};
use self::rounds::{EvaluatedRound, RoundQueue};
use crate::completion::ProposedTask;
use crate::effect::{Responder, SnapshotResponder};
use crate::event::Event;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// An input that the node driver handles in its next step.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost an allocation for every event")]
pub enum Input {
    /// An event for the Raft state.
    Raft(Event),
    /// A batch of commands from a member of a forwarding group, which may be this node.
    Batch(Box<CommandBatch>),
    /// The result of [`Output::Evaluate`].
    Evaluated(EvaluatedRound),
    /// Starts the [hold] of the backup with this ID, for this long. The response is the last entry
    /// of the log, once that is committed.
    Hold(u64, Duration, SnapshotResponder),
    /// Releases that hold. Fails if it has already ended.
    ReleaseHold(u64, Responder),
}

impl Input {
    /// Merges `next` into this input if both are [`Event::Reads`]. Otherwise returns `next`.
    #[inline]
    pub fn merge(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Raft(Event::Reads(responders)), Self::Raft(Event::Reads(more))) => {
                responders.extend(more);
                None
            }
            (_, next) => Some(next),
        }
    }
}

impl From<Event> for Input {
    #[inline]
    fn from(event: Event) -> Self {
        Self::Raft(event)
    }
}

/// The commands that a leader has admitted but not appended, and what they wait for.
#[derive(Debug, Default)]
pub struct Admission {
    /// The term of the leadership to which the other fields belong. They are empty if it is `None`.
    term: Option<Term>,
    /// Keeps each member's batches of commands in order.
    batch_order: BatchOrder,
    /// The proposals that wait to be evaluated, or for the end of `hold`.
    queue: RoundQueue,
    hold: Option<Hold>,
    /// When a round first failed, unless one has been evaluated since.
    rounds_failing_since: Option<MonoTime>,
}

impl Admission {
    /// Handles one input, and appends the resulting outputs to `step`.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated, as do [`Self::on_proposals`] and [`Self::after_inputs`].
    /// The caller must catch the panic, and call [`Self::on_invariant_violation`].
    pub fn handle_input(&mut self, input: Input, state: &mut NodeState, step: &mut AdmissionStep) {
        self.reset_if_leadership_changed(state, step);
        match input {
            Input::Raft(event) => state.handle_event(event, &mut step.raft),
            Input::Batch(batch) => self.on_batch(*batch, state, step),
            Input::Evaluated(round) => self.on_evaluated(round, state, step),
            Input::Hold(backup_id, time, responder) => {
                self.on_hold(backup_id, time, responder, state, step);
            }
            Input::ReleaseHold(backup_id, responder) => {
                let result = self.release_hold(backup_id, state, step);
                step.push(Output::RespondRelease { responder, result });
            }
        }
    }

    /// Queues `tasks` if they must wait, and otherwise passes them to [`NodeState::on_proposals`].
    /// Leaves the vector empty.
    pub fn on_proposals(
        &mut self,
        tasks: &mut Vec<ProposedTask>,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        self.reset_if_leadership_changed(state, step);
        if self.queues_proposals(state) && state.proposal_rejection_reason(step.raft.now).is_none()
        {
            self.queue_tasks(tasks, state, step);
        } else {
            state.on_proposals(tasks, &mut step.raft);
        }
    }

    /// Ends a step: advances the hold, calls [`NodeState::after_events`], and starts the next
    /// round. `applied` is the state machine's applied index.
    pub fn after_inputs(
        &mut self,
        applied: LogIndex,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        self.reset_if_leadership_changed(state, step);
        // The end of a hold may append entries, so it precedes the write.
        self.advance_hold(state, step);
        state.after_events(applied, &mut step.raft);

        // A leadership transfer that times out can make the node step down in `after_events`.
        self.reset_if_leadership_changed(state, step);
        self.advance_rounds(state, step);
    }

    /// Stops the node after an invariant violation. Abandons the outputs of this step, and rejects
    /// whatever waits.
    pub fn on_invariant_violation(
        &mut self,
        description: &str,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        step.abandon_outputs();
        state.on_invariant_violation(description, &mut step.raft);
        self.reset(&Reason::InvariantViolated(description.to_owned()), step);
    }

    /// Rejects whatever waits, if the leadership that admitted it has ended.
    fn reset_if_leadership_changed(&mut self, state: &NodeState, step: &mut AdmissionStep) {
        let term = state.leading_term();
        if term != self.term {
            self.reset(&Reason::NotLeader, step);
            self.term = term;
        }
    }

    /// Rejects the queue and the hold, and forgets everything else.
    fn reset(&mut self, reason: &Reason, step: &mut AdmissionStep) {
        let error = AdmissionError::Raft(reason.clone());
        let Self { queue, hold, .. } = std::mem::take(self);
        queue.reject(&error, step);
        if let Some(hold) = hold {
            hold.end(error, step);
        }
    }

    /// Returns whether new proposals wait in the queue, instead of being appended at once.
    fn queues_proposals(&self, state: &NodeState) -> bool {
        state.setup().has_database() || self.is_holding_commands()
    }
}
