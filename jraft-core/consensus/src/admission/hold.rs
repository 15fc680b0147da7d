//! Holds new commands back for a moment, so that a backup can capture many groups at one instant.
//!
//! 1. The leader of each group starts a *hold*. It still admits commands, but they wait in the
//!    queue of its [rounds](super::rounds).
//! 2. Once its whole log is committed, the leader responds, and the state is captured.
//! 3. When all leaders have responded, each releases its hold. That fails if the hold has ended
//!    meanwhile: it expires by itself, and ends with the leadership.
//!
//! If all releases succeed, no leader has appended a command between its own response and the last
//! response of all. The caller also confirms with a quorum that no other leader has.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use super::Admission;
use super::output::{AdmissionError, AdmissionStep, Output};
use super::rounds::round_rejection_error;
use crate::effect::SnapshotResponder;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The longest hold. It bounds the pause that a killed backup causes.
pub const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

/// A hold on a leader. While it exists, the leader starts to append no further command.
#[derive(Debug)]
pub(super) struct Hold {
    backup_id: u64,
    expires_at: MonoTime,
    /// `None` once the whole log is committed.
    responder: Option<SnapshotResponder>,
}

impl Hold {
    /// Ends the hold, and fails its request if that still waits.
    pub(super) fn end(self, error: AdmissionError, step: &mut AdmissionStep) {
        if let Some(responder) = self.responder {
            step.push(Output::RespondHold { responder, result: Err(error) });
        }
    }
}

impl Admission {
    pub(super) const fn is_holding_commands(&self) -> bool {
        self.hold.is_some()
    }

    pub(super) fn on_hold(
        &mut self,
        backup_id: u64,
        time: Duration,
        responder: SnapshotResponder,
        state: &NodeState,
        step: &mut AdmissionStep,
    ) {
        let expires_at = step.raft.now + time.min(MAX_HOLD_TIME);
        let hold = Hold { backup_id, expires_at, responder: Some(responder) };
        match round_rejection_error(state, step.raft.now) {
            Some(error) => hold.end(error, step),
            None if self.is_holding_commands() => {
                hold.end(AdmissionError::HeldForOtherBackup, step);
            }
            None => self.hold = Some(hold),
        }
    }

    /// Ends the hold of a backup. Succeeds if no command was appended since its response.
    pub(super) fn release_hold(
        &mut self,
        backup_id: u64,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) -> Result<(), AdmissionError> {
        if state.leading_term().is_none() {
            return Err(AdmissionError::Raft(Reason::NotLeader));
        }
        let hold = self.hold.as_ref().filter(|hold| hold.backup_id == backup_id);
        let has_responded = hold.ok_or(AdmissionError::HoldExpired)?.responder.is_none();
        self.end_hold(state, step);
        if has_responded { Ok(()) } else { Err(AdmissionError::HoldExpired) }
    }

    /// Ends a hold that has expired, and otherwise responds once the whole log is committed.
    pub(super) fn advance_hold(&mut self, state: &mut NodeState, step: &mut AdmissionStep) {
        let Some(hold) = &mut self.hold else { return };
        let last = state.last_log();
        // A running round is still appended, because it may be a migration that has taken hours.
        let is_drained = state.committed() == last.index && !self.queue.is_evaluating();
        if step.raft.now >= hold.expires_at {
            self.end_hold(state, step);
        } else if is_drained && let Some(responder) = hold.responder.take() {
            step.push(Output::RespondHold { responder, result: Ok(last) });
        }
    }

    fn end_hold(&mut self, state: &mut NodeState, step: &mut AdmissionStep) {
        if let Some(hold) = self.hold.take() {
            hold.end(AdmissionError::HoldExpired, step);
        }
        if !state.setup().has_database() {
            self.append_queue_unchanged(state, step);
        }
    }
}
