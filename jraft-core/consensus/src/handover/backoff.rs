//! The backoff between a node's handovers, and its quarantine after one.
//!
//! A handover may not help. The successor may be unable to lead, or the leadership may return to a
//! member whose problem shows only while it leads. Each attempt can cost an election, so the
//! backoff and the quarantine grow exponentially, and outlast the term. Only the backoff of a
//! leader that cannot serve does not grow, because its group has nothing to lose.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use super::reason::HandoverReason;

/// The initial backoff, in election timeouts.
const MIN_BACKOFF: u32 = 10;
/// The initial quarantine, in election timeouts.
const MIN_QUARANTINE: u32 = 60;
/// The maximum of both, in election timeouts.
const MAX_DURATION: u32 = 3600;

/// Schedules the next handover.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    last_reason: Option<HandoverReason>,
    backoff: Period,
    quarantine: Period,
    /// Priorities cause no handover before this time.
    ignores_priorities_until: MonoTime,
}

/// A period of time that doubles if it recurs soon.
#[derive(Clone, Copy, Debug, Default)]
struct Period {
    start: MonoTime,
    duration: Duration,
}

impl Period {
    fn includes(self, now: MonoTime) -> bool {
        now.since(self.start) < self.duration
    }

    /// Starts the period again, for at least `min_timeouts`.
    fn restart(&mut self, min_timeouts: u32, election_timeout: Duration, now: MonoTime) {
        let doubled = self.duration * 2;
        let duration = if now.since(self.start) <= doubled { doubled } else { Duration::ZERO };
        self.duration =
            duration.clamp(election_timeout * min_timeouts, election_timeout * MAX_DURATION);
        self.start = now;
    }
}

impl Backoff {
    /// Returns whether to attempt a handover now. A more urgent reason does not wait for the
    /// backoff of a less urgent one.
    pub(crate) fn is_due(&self, reason: HandoverReason, now: MonoTime) -> bool {
        if reason == HandoverReason::LowPriority && now < self.ignores_priorities_until {
            return false;
        }
        !self.backoff.includes(now) || Some(reason) < self.last_reason
    }

    /// Records an attempt, and starts its backoff.
    pub(super) fn record_attempt(
        &mut self,
        reason: HandoverReason,
        election_timeout: Duration,
        now: MonoTime,
    ) {
        if !reason.is_optional() || self.last_reason != Some(reason) {
            self.backoff = Period::default();
        }
        self.last_reason = Some(reason);
        self.backoff.restart(MIN_BACKOFF, election_timeout, now);
    }

    /// Records that this node has stepped down during a handover.
    pub(crate) fn on_handed_over(
        &mut self,
        reason: HandoverReason,
        election_timeout: Duration,
        now: MonoTime,
    ) {
        if reason != HandoverReason::LowPriority {
            self.quarantine.restart(MIN_QUARANTINE, election_timeout, now);
        }
    }

    /// Records that the leadership is transferred to this node. An operator may have moved it here
    /// in order to service the member with the highest priority, so it must not return at once.
    pub(crate) fn on_timeout_now(&mut self, election_timeout: Duration, now: MonoTime) {
        self.ignores_priorities_until = now + election_timeout * MIN_BACKOFF;
    }

    pub(crate) fn is_quarantined(&self, now: MonoTime) -> bool {
        self.quarantine.includes(now)
    }
}

#[cfg(test)]
mod tests {
    use super::HandoverReason::{Halted, LowPriority, Slow};
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(secs * 1_000_000_000)
    }

    /// Returns the first second, starting at `now`, at which a handover for `reason` is due.
    fn next_due_secs(backoff: &Backoff, reason: HandoverReason, now: u64) -> u64 {
        (now..).find(|secs| backoff.is_due(reason, at(*secs))).unwrap()
    }

    #[test]
    fn backoff_doubles_until_reason_stays_away() {
        let (mut backoff, mut now) = (Backoff::default(), 6);
        let mut delays = Vec::new();
        for _ in 0..11 {
            backoff.record_attempt(LowPriority, TIMEOUT, at(now));
            let next_attempt = next_due_secs(&backoff, LowPriority, now);
            delays.push(next_attempt - now);
            now = next_attempt;
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]);
        backoff.record_attempt(LowPriority, TIMEOUT, at(now + 100_000));
        assert_eq!(next_due_secs(&backoff, LowPriority, now + 100_000), now + 100_010);
    }

    #[test]
    fn backoff_of_leader_that_cannot_serve_does_not_grow() {
        let mut backoff = Backoff::default();
        for now in [5, 15, 25] {
            backoff.record_attempt(Halted, TIMEOUT, at(now));
            assert_eq!(next_due_secs(&backoff, Halted, now), now + 10);
        }
    }

    #[test]
    fn more_urgent_reason_does_not_wait() {
        let mut backoff = Backoff::default();
        backoff.record_attempt(Slow, TIMEOUT, at(5));
        let due = [Halted, Slow, LowPriority].map(|reason| next_due_secs(&backoff, reason, 5));
        assert_eq!(due, [5, 15, 15]);
    }

    #[test]
    fn transfer_to_this_node_delays_only_priorities() {
        let mut backoff = Backoff::default();
        backoff.on_timeout_now(TIMEOUT, at(5));
        assert_eq!([Slow, LowPriority].map(|reason| next_due_secs(&backoff, reason, 5)), [5, 15]);
    }

    #[test]
    fn quarantine_follows_only_own_problem_and_doubles() {
        let mut backoff = Backoff::default();
        let mut quarantine_secs = |reason, now: u64| {
            backoff.on_handed_over(reason, TIMEOUT, at(now));
            (0..).find(|secs| !backoff.is_quarantined(at(now + secs))).unwrap()
        };
        assert_eq!(quarantine_secs(LowPriority, 0), 0);
        assert_eq!(quarantine_secs(Slow, 10), 60);
        assert_eq!(quarantine_secs(Slow, 80), 120);
    }
}
