//! Paces the attempts of an activity that fails, and logs its failures without flooding the log.

use std::fmt;
use std::time::Duration;

use jraft_core::env::{Env, MonoTime};
use slog::Logger;

use super::Archiver;

const FIRST_DELAY: Duration = Duration::from_millis(500);
/// An election or a busy moment fails a few attempts, and is not worth a warning.
const SILENT_TIME: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Retry {
    env: Env,
    log: Logger,
    /// Follows "cannot".
    action: &'static str,
    max_delay: Duration,
    /// `None` after a success.
    failing: Option<Failing>,
}

struct Failing {
    delay: Duration,
    warn_at: MonoTime,
    has_warned: bool,
}

impl Retry {
    pub(super) fn new(archiver: &Archiver, action: &'static str, max_delay: Duration) -> Self {
        let env = archiver.archive.runtime.env();
        let log = archiver.log.clone();
        Self { env, log, action, max_delay, failing: None }
    }

    /// Records a failure, and returns the wait before the next attempt.
    pub(super) fn after(&mut self, error: &dyn fmt::Display) -> impl Future<Output = ()> + use<> {
        let now = self.env.clock.now();
        let first = Failing { delay: FIRST_DELAY, warn_at: now + SILENT_TIME, has_warned: false };
        let failing = self.failing.get_or_insert(first);
        if now >= failing.warn_at {
            slog::warn!(self.log, "cannot {}, retrying: {error}", self.action);
            failing.warn_at = now + WARNING_INTERVAL;
            failing.has_warned = true;
        }
        let delay = failing.delay.min(self.max_delay);
        failing.delay = 2 * delay;
        self.env.sleep(delay)
    }

    pub(super) fn on_success(&mut self) {
        if self.failing.take().is_some_and(|failing| failing.has_warned) {
            slog::info!(self.log, "can {} again", self.action);
        }
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.failing.is_some()
    }
}
