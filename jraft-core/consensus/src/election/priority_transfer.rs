//! Backoff for leadership transfers to a member with a higher election priority (the preferred
//! member).
//!
//! The preferred member may be unable to lead, for example because it can reach no member other
//! than this node. Each attempted transfer then costs an election. The backoff therefore grows
//! exponentially, and is not reset when this node steps down.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// The initial backoff, in election timeouts.
const MIN_BACKOFF: u32 = 10;
/// The maximum backoff, in election timeouts.
const MAX_BACKOFF: u32 = 3600;

/// Schedules the next priority transfer.
#[derive(Debug)]
pub(crate) struct PriorityTransfer {
    /// When this node last attempted a priority transfer, or was last the target of a transfer.
    last_transfer_at: MonoTime,
    /// Election timeouts to wait after `last_transfer_at`.
    backoff: u32,
}

impl PriorityTransfer {
    pub(crate) const fn new(now: MonoTime) -> Self {
        Self { last_transfer_at: now, backoff: 0 }
    }

    pub(crate) fn is_due(&self, now: MonoTime, election_timeout: Duration) -> bool {
        now.since(self.last_transfer_at) >= election_timeout * self.backoff
    }

    /// Records an attempt. The backoff doubles if the previous attempt was recent, which means that
    /// the preferred member did not remain the leader.
    pub(crate) fn record_attempt(&mut self, now: MonoTime, election_timeout: Duration) {
        let should_reset = now.since(self.last_transfer_at) > election_timeout * self.backoff * 2;
        self.backoff = if should_reset { MIN_BACKOFF } else { (self.backoff * 2).min(MAX_BACKOFF) };
        self.last_transfer_at = now;
    }

    /// Delays the next attempt after leadership is transferred to this node. An operator may have
    /// moved leadership here in order to service the preferred member, so this node must not
    /// transfer it back immediately.
    pub(crate) fn on_timeout_now(&mut self, now: MonoTime) {
        self.last_transfer_at = now;
        self.backoff = self.backoff.max(MIN_BACKOFF);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(secs * 1_000_000_000)
    }

    /// Returns the first second, starting at `now`, at which a transfer is due.
    fn next_due_secs(transfer: &PriorityTransfer, now: u64) -> u64 {
        (now..).find(|secs| transfer.is_due(at(*secs), TIMEOUT)).unwrap()
    }

    #[test]
    fn backoff_doubles_until_preferred_member_stays_leader() {
        let (mut transfer, mut now) = (PriorityTransfer::new(at(5)), 6);
        let mut delays = Vec::new();
        for _ in 0..11 {
            transfer.record_attempt(at(now), TIMEOUT);
            let next_attempt = next_due_secs(&transfer, now);
            delays.push(next_attempt - now);
            now = next_attempt;
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]);
        // The preferred member led for a long time, so the backoff resets.
        transfer.record_attempt(at(now + 10_000), TIMEOUT);
        assert_eq!(next_due_secs(&transfer, now + 10_000), now + 10_010);
    }

    #[test]
    fn delays_transfer_after_timeout_now() {
        let mut transfer = PriorityTransfer::new(at(5));
        assert_eq!(next_due_secs(&transfer, 5), 5);
        transfer.on_timeout_now(at(5));
        assert_eq!(next_due_secs(&transfer, 5), 15);
    }
}
