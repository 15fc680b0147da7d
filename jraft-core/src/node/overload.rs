//! Remembers that commands were rejected because of an overload, so that the status shows it.

use std::time::Duration;

use jraft_spi::env::{Env, MonoTime};

use crate::status::process::OVERLOAD;
use crate::sync::Mutex;

/// How long the status shows an overload after the last rejection.
const REPORT_TIME: Duration = Duration::from_secs(10);

/// When a node or a process last rejected a command because of an overload.
#[derive(Debug, Default)]
pub(crate) struct LastOverload(Mutex<Option<MonoTime>>);

impl LastOverload {
    /// Records a rejection. Logs the start of each overload.
    pub(crate) fn record(&self, env: &Env) {
        let now = env.clock.now();
        let previous = self.0.lock().replace(now);
        if !is_recent(previous, now) {
            slog::warn!(env.log, "{OVERLOAD}");
        }
    }

    pub(crate) fn is_recent(&self, now: MonoTime) -> bool {
        is_recent(*self.0.lock(), now)
    }
}

fn is_recent(time: Option<MonoTime>, now: MonoTime) -> bool {
    time.is_some_and(|time| now.since(time) < REPORT_TIME)
}
