//! Changes the election timeout of a running node (`NodeImpl#resetElectionTimeoutMs` in SOFAJRaft).
//!
//! Leases stay safe although the members change their timeouts at different times. Each lease
//! request states its duration, and a voter honors a granted lease whatever its own timeout is.

use std::sync::Arc;

use super::PreVoteGrant;
use crate::effect::{Effect, Responder, Step};
use crate::node_state::NodeState;
use crate::setup::Timing;

impl NodeState {
    /// Replaces the election timeout, and the durations that are derived from it.
    pub(crate) fn on_reset_timing(
        &mut self,
        timing: Timing,
        responder: Responder,
        step: &mut Step,
    ) {
        // Otherwise, a caller that keeps setting the same value would keep the timers from firing.
        if timing != self.setup.timing {
            self.set_timing(timing, step);
        }
        responder.respond(Ok(()), step);
    }

    pub(crate) fn set_timing(&mut self, timing: Timing, step: &mut Step) {
        Arc::make_mut(&mut self.setup).timing = timing;
        self.election.pre_vote_grant = PreVoteGrant::new(timing.election_timeout);
        if let Some(leadership) = &mut self.leadership {
            leadership.outbound.setup = Arc::clone(&self.setup);
            leadership.replace_lease(&self.log, step);
        }
        step.push(Effect::ResetTimers(Box::new(timing)));
    }
}
