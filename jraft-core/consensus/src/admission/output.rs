//! The outputs of admission, which share one ordered list with the effects of the Raft state.
//!
//! The node driver relies on the order between the two kinds:
//!
//! - [`Output::Evaluate`] follows the [`Effect::Commit`] of each entry that the round treats as
//!   committed, so the state machine has applied those entries by then.
//! - [`Output::BatchAppended`] precedes the `Commit` of the batch and any
//!   [`Effect::OrphanPendingTasks`], so that one of those finds the batch and responds to it.

use jraft_spi::{LogId, PeerId, RaftError, Status};

use super::batch::{AppendedBatch, BatchResponder};
use super::rounds::Round;
use crate::completion::ProposedTask;
use crate::effect::{Effect, Responder, SnapshotResponder, Step};
use crate::reason::Reason;

/// One step of the node driver, with everything that admission and the Raft state have produced.
#[derive(Debug)]
pub struct AdmissionStep {
    /// The step for the handlers of the Raft state. Its effects follow all of `outputs`.
    pub raft: Step,
    /// The outputs so far, in the order in which they must be executed.
    pub outputs: Vec<Output>,
}

impl AdmissionStep {
    /// Moves the effects of the Raft state to the end of `outputs`, which is then complete.
    #[inline]
    pub fn collect_effects(&mut self) {
        self.outputs.extend(self.raft.effects.drain(..).map(Output::Raft));
    }

    /// Adds `output` after all earlier outputs and effects.
    pub(super) fn push(&mut self, output: Output) {
        self.collect_effects();
        self.outputs.push(output);
    }

    /// Keeps the node driver from executing `outputs`. The Raft state abandons its own effects.
    pub(super) fn abandon_outputs(&mut self) {
        let abandoned = std::mem::take(&mut self.outputs);
        self.outputs.push(Output::DropUnexecuted(abandoned));
    }
}

/// An action for the node driver to execute.
#[derive(Debug)]
#[must_use]
pub enum Output {
    /// An effect of the Raft state.
    Raft(Effect),
    /// Makes the state machine evaluate proposals, after the entries of all earlier `Commit`
    /// effects. Completes with `Input::Evaluated`.
    Evaluate(Round),
    /// Registers a batch that was appended to the log. It gets its response when it commits.
    BatchAppended(AppendedBatch),
    /// Rejects a batch of which no entry was appended.
    BatchRejected {
        /// Passes the rejection to the member that sent the batch.
        responder: BatchResponder,
        /// Why this node did not accept it.
        error: AdmissionError,
    },
    /// Reports an unknown outcome for a batch of which only the first entries were appended.
    BatchInterrupted {
        /// Passes the outcome to the member that sent the batch.
        responder: BatchResponder,
        /// Why this node does not append the rest.
        error: AdmissionError,
    },
    /// Fails a task that could not enter the queue, or was removed from it.
    TaskRejected {
        /// The whole task, so that the application's destructors run outside the node lock.
        task: ProposedTask,
        /// Why this node does not append it.
        error: AdmissionError,
    },
    /// Completes the request for a hold.
    RespondHold {
        /// The sender of `Input::Hold`.
        responder: SnapshotResponder,
        /// The last entry of the log, which is committed.
        result: Result<LogId, AdmissionError>,
    },
    /// Completes the release of a hold.
    RespondRelease {
        /// The sender of `Input::ReleaseHold`.
        responder: Responder,
        /// Success if the hold has lasted until now.
        result: Result<(), AdmissionError>,
    },
    /// Drops these outputs without executing them, like [`Effect::DropUnexecutedEffects`].
    DropUnexecuted(Vec<Self>),
}

impl Output {
    /// Returns the names of the simulator's crash points before and after this output.
    #[cfg(feature = "sim")]
    pub const fn crash_points(&self) -> (&'static str, &'static str) {
        match self {
            Self::Raft(effect) => effect.crash_points(),
            Self::Evaluate(_) => ("before evaluate", "after evaluate"),
            Self::BatchAppended(_) => ("before accepted", "after accepted"),
            Self::BatchRejected { .. }
            | Self::BatchInterrupted { .. }
            | Self::TaskRejected { .. } => ("before rejected", "after rejected"),
            Self::RespondHold { .. } => ("before respond snapshot", "after respond snapshot"),
            Self::RespondRelease { .. } => ("before respond", "after respond"),
            Self::DropUnexecuted(_) => ("before abandoned", "after abandoned"),
        }
    }
}

/// Why a node rejects a batch, a task or a hold.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The Raft state does not accept the proposal, for example because it is not the leader.
    #[error("{0}")]
    Raft(Reason),
    /// The batch does not directly follow the last one that the leader accepted from its origin.
    #[error("an earlier batch of commands was lost or rejected")]
    OutOfOrder,
    /// The leader does not replicate to the sender, or the sender has another history ID.
    #[error("{0} is not a member of the leader's group")]
    NotMember(PeerId),
    /// The sender lags so far that it would not apply the new entries soon.
    #[error("{0} is catching up with the leader's log; retry later or on another member")]
    CatchingUp(PeerId),
    /// Too many commands wait for their [round](super::rounds).
    #[error("the leader has too many commands to evaluate")]
    QueueFull,
    /// The state machine could not evaluate a round, for the given reason.
    #[error("the leader cannot evaluate commands: {0}")]
    CannotEvaluate(String),
    /// The leader already has a [hold](super::hold).
    #[error("another backup is capturing the group")]
    HeldForOtherBackup,
    /// The hold has expired, or was released before the log was committed.
    #[error("the backup could not capture all groups while their commands were held back")]
    HoldExpired,
}

impl AdmissionError {
    /// Converts this error to the status that callers and peers receive.
    pub fn status(&self) -> Status {
        match self {
            Self::Raft(reason) => reason.status(),
            _ => Status::new(RaftError::EBUSY, self.to_string()),
        }
    }
}
