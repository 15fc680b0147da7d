//! The state of a node whose state machine has halted at an entry that it cannot apply.
//!
//! A halted leader cannot return results, so it tries to transfer its leadership. The other members
//! may have halted too.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

use crate::node_status::Halted;

/// Election timeouts between transfer attempts.
const TRANSFER_RETRY_TIMEOUTS: u32 = 10;

/// A halt, and the transfer attempts that followed it.
#[derive(Debug)]
pub(crate) struct Halt {
    pub(crate) halted: Halted,
    /// The time of the next transfer attempt.
    due: MonoTime,
    /// The peers that rejected the current attempt.
    rejected: Vec<PeerId>,
}

impl Halt {
    pub(crate) const fn new(halted: Halted, now: MonoTime) -> Self {
        Self { halted, due: now, rejected: Vec::new() }
    }

    /// Returns whether a transfer attempt is due. If so, makes all peers eligible again.
    pub(crate) fn is_due(&mut self, now: MonoTime) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.rejected.clear();
        }
        is_due
    }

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
