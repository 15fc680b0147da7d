//! Decides whether a function of the application runs again after it has exceeded its time limit.

use std::time::Duration;

use crate::command::{Fingerprint, fingerprint};
use crate::state_machine::GroupTime;

/// How much longer the delay gets with each aborted call.
const DELAY_STEP: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_secs(60);

/// Delays the calls of a function that keeps aborting its transaction, for example at the time
/// limit. Every command would otherwise wait for such a call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AbortBackoff {
    /// Zero at first, because a pause of the process can cause a single timeout.
    next_delay: Duration,
    retry_at: GroupTime,
}

impl AbortBackoff {
    pub(super) fn allows_call_at(&self, time: GroupTime) -> bool {
        time >= self.retry_at
    }

    pub(super) fn record_call(&mut self, time: GroupTime, is_aborted: bool) {
        if is_aborted {
            self.retry_at = time + self.next_delay;
            self.next_delay = (self.next_delay + DELAY_STEP).min(MAX_DELAY);
        } else {
            *self = Self::default();
        }
    }
}

/// How long no other command is run again, after one has exceeded its time limit twice.
const PAUSE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Lets a command run once more if a [pause](super::Recording::Paused) has made it exceed its time
/// limit. A command that itself sleeps looks the same, and doubles the delay of all others, so that
/// may happen only rarely.
#[derive(Debug, Default)]
pub(super) struct PauseRetry {
    /// The command that was last allowed to run again, and when, until it ends in time.
    pending: Option<(Fingerprint, GroupTime)>,
}

impl PauseRetry {
    /// Returns whether `command`, which has just met a pause, may run again.
    pub(super) fn try_start(&mut self, command: &[u8], now: GroupTime) -> bool {
        let is_allowed = self.pending.is_none_or(|(_, since)| now - since >= PAUSE_RETRY_INTERVAL);
        if is_allowed {
            self.pending = Some((fingerprint(command), now));
        }
        is_allowed
    }

    /// Records that `command` has ended without a pause.
    pub(super) fn record_in_time(&mut self, command: &[u8]) {
        self.pending.take_if(|(pending, _)| *pending == fingerprint(command));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_until_a_call_is_not_aborted() {
        let mut backoff = AbortBackoff::default();
        let mut delay_after = |is_aborted| {
            backoff.record_call(GroupTime(0), is_aborted);
            (0..100).find(|seconds| backoff.allows_call_at(GroupTime(seconds * 1000))).unwrap()
        };
        assert_eq!([true; 8].map(&mut delay_after), [0, 10, 20, 30, 40, 50, 60, 60]);
        assert_eq!([false, true, true].map(delay_after), [0, 0, 10]);
    }
}
