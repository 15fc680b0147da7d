//! The state of a node whose state machine has halted at an entry that it cannot apply.
//!
//! A halted leader cannot return results, so it tries to transfer its leadership. Another member
//! that has also halted rejects the transfer. The leader therefore tries each member in turn, and
//! starts a new attempt later if all of them reject it.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Cause, PeerId};

use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Halted;

/// The interval between transfer attempts, in election timeouts.
const ELECTION_TIMEOUTS_BETWEEN_TRANSFER_ATTEMPTS: u32 = 10;

/// A halt, and the transfer attempts that followed it.
#[derive(Debug)]
pub(crate) struct Halt {
    /// The entry at which the state machine halted, and the reason.
    pub(crate) halted: Halted,
    /// The time of the next transfer attempt.
    next_attempt_at: MonoTime,
    /// The peers that rejected the current attempt.
    rejecting_peers: Vec<PeerId>,
}

impl Halt {
    pub(crate) const fn new(halted: Halted, now: MonoTime) -> Self {
        Self { halted, next_attempt_at: now, rejecting_peers: Vec::new() }
    }

    /// Returns whether a transfer attempt is due. If so, forgets which peers rejected the last one.
    pub(crate) fn begin_attempt_if_due(&mut self, now: MonoTime) -> bool {
        let is_due = now >= self.next_attempt_at;
        if is_due {
            self.rejecting_peers.clear();
        }
        is_due
    }

    /// Records that a transfer has started, and schedules the next attempt.
    pub(crate) fn record_attempt(&mut self, now: MonoTime, election_timeout: Duration) {
        self.next_attempt_at = now + election_timeout * ELECTION_TIMEOUTS_BETWEEN_TRANSFER_ATTEMPTS;
    }

    pub(crate) fn record_rejection(&mut self, peer: PeerId) {
        self.rejecting_peers.push(peer);
    }

    pub(crate) fn was_transfer_rejected_by(&self, peer: &PeerId) -> bool {
        self.rejecting_peers.contains(peer)
    }
}

impl NodeState {
    /// Records that the state machine has halted. Only a restart clears this.
    pub(crate) fn on_halted(&mut self, halted: Halted, step: &mut Step) {
        step.record(LogEvent::Halted(halted.clone()));
        self.health.halt = Some(Halt::new(halted, step.now));
        self.transfer_if_halted(step);
    }

    /// Starts a leadership transfer if the state machine has halted and the next attempt is due. A
    /// halted leader cannot apply commands, so it remains leader only if no other member can lead.
    pub(crate) fn transfer_if_halted(&mut self, step: &mut Step) {
        if let Some(halt) = &mut self.health.halt
            && halt.begin_attempt_if_due(step.now)
        {
            self.attempt_transfer_after_halt(step);
        }
    }

    /// Makes one attempt to transfer leadership away from this halted leader.
    fn attempt_transfer_after_halt(&mut self, step: &mut Step) {
        let Ok(successor) = self.resolve_transfer_target(/* target */ None, step.now) else {
            return;
        };
        let Some(halt) = &mut self.health.halt else { return };
        halt.record_attempt(step.now, self.setup.timing.election_timeout);
        self.start_own_transfer(successor, Cause::StateMachineFailed, step);
    }

    /// Tries the next successor after `peer` rejected a transfer from this halted leader. The
    /// peer's state machine has most likely halted too.
    pub(crate) fn try_next_successor_if_halted(&mut self, peer: PeerId, step: &mut Step) {
        if let Some(halt) = &mut self.health.halt {
            halt.record_rejection(peer);
            self.attempt_transfer_after_halt(step);
        }
    }
}
