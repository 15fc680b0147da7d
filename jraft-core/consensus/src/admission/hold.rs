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

use crate::effect::{Effect, SnapshotResponder, Step};
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The longest hold. It bounds the pause that a killed backup causes.
pub const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

/// A hold on a leader. While it exists, the leader starts to append no further command.
#[derive(Debug)]
pub(crate) struct Hold {
    backup_id: u64,
    expires_at: MonoTime,
    /// `None` once the whole log is committed.
    responder: Option<SnapshotResponder>,
}

impl Hold {
    /// Ends the hold, and fails its request if that still waits.
    pub(crate) fn end(self, reason: Reason, step: &mut Step) {
        if let Some(responder) = self.responder {
            step.push(Effect::RespondSnapshot { responder, result: Err(reason) });
        }
    }
}

impl NodeState {
    pub(super) fn is_holding_commands(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.hold.is_some())
    }

    pub(crate) fn on_hold(
        &mut self,
        backup_id: u64,
        time: Duration,
        responder: SnapshotResponder,
        step: &mut Step,
    ) {
        let expires_at = step.now + time.min(MAX_HOLD_TIME);
        let hold = Hold { backup_id, expires_at, responder: Some(responder) };
        match self.round_rejection_reason() {
            Some(reason) => hold.end(reason, step),
            None if self.is_holding_commands() => hold.end(Reason::HeldForOtherBackup, step),
            None => self.leadership.required_mut().hold = Some(hold),
        }
    }

    /// Ends the hold of a backup. Succeeds if no command was appended since its response.
    pub(crate) fn on_release_hold(
        &mut self,
        backup_id: u64,
        step: &mut Step,
    ) -> Result<(), Reason> {
        let leadership = self.leadership.as_ref().ok_or(Reason::NotLeader)?;
        let hold = leadership.hold.as_ref().filter(|hold| hold.backup_id == backup_id);
        let has_responded = hold.ok_or(Reason::HoldExpired)?.responder.is_none();
        self.end_hold(step);
        if has_responded { Ok(()) } else { Err(Reason::HoldExpired) }
    }

    /// Ends a hold that has expired, and otherwise responds once the whole log is committed.
    pub(crate) fn advance_hold(&mut self, step: &mut Step) {
        if !self.is_holding_commands() {
            return;
        }
        let last = self.log.last();
        // A running round is still appended, because it may be a migration that has taken hours.
        let is_drained = self.committed() == last.index && !self.is_evaluating();
        let Some(hold) = &mut self.leadership.required_mut().hold else { return };
        if step.now >= hold.expires_at {
            self.end_hold(step);
        } else if is_drained && let Some(responder) = hold.responder.take() {
            step.push(Effect::RespondSnapshot { responder, result: Ok(last) });
        }
    }

    fn end_hold(&mut self, step: &mut Step) {
        if let Some(hold) = self.leadership.required_mut().hold.take() {
            hold.end(Reason::HoldExpired, step);
        }
        if !self.setup.evaluates_on_leader() {
            self.append_queue_unchanged(step);
        }
    }
}
