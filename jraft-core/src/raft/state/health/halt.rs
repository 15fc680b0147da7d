//! `Halt`: the state machine of this node has met an entry that it cannot apply. Pure.
//!
//! A leader can tell nobody then what became of a command, so another member should lead. That may have halted, too.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

use crate::node_status::Halted;

/// If no other member leads, the leader tries again after so many election timeouts.
const TRANSFER_RETRY_TIMEOUTS: u32 = 10;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Halt {
    pub(crate) halted: Halted,
    /// When to hand over next.
    due: MonoTime,
    /// They were asked to lead, and refused.
    rejected: Vec<PeerId>,
}

impl Halt {
    pub(crate) const fn new(halted: Halted, now: MonoTime) -> Self {
        Self { halted, due: now, rejected: Vec::new() }
    }

    /// Whether it is time to look for another leader. Then all members are asked again.
    pub(crate) fn is_due(&mut self, now: MonoTime) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.rejected.clear();
        }
        is_due
    }

    /// A member is asked to lead.
    pub(crate) fn record_attempt(&mut self, now: MonoTime, timeout: Duration) {
        self.due = now + timeout * TRANSFER_RETRY_TIMEOUTS;
    }

    pub(crate) fn record_rejection(&mut self, peer: PeerId) {
        self.rejected.push(peer);
    }

    pub(crate) fn has_rejected(&self, peer: &PeerId) -> bool {
        self.rejected.contains(peer)
    }
}
