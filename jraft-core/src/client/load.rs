//! Rejects the commands of a client at once while its group is overloaded.
//!
//! A member's [`LoadLimit`] does not cover the calls that wait in a client, so each client has one
//! too. The sender task measures, and the callers only read and count.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;

use crate::command::{Completed, LoadLimit};
use crate::sync::atomic::{AtomicUsize, Ordering};

/// The callers' side: the number of pending commands, and its limit.
#[derive(Debug)]
pub(super) struct CommandCount {
    pending: AtomicUsize,
    max_pending: AtomicUsize,
    /// The rejections that the sender task has not recorded yet.
    rejected: AtomicUsize,
}

/// Counts a command as pending until it is dropped.
pub(super) struct Admitted<'a>(&'a CommandCount);

impl CommandCount {
    fn new() -> Self {
        let max_pending = AtomicUsize::new(usize::MAX);
        Self { pending: AtomicUsize::new(0), max_pending, rejected: AtomicUsize::new(0) }
    }

    /// Admits a command, or fails with the number of those that are pending.
    pub(super) fn admit(&self) -> Result<Admitted<'_>, usize> {
        let pending = self.pending.fetch_add(1, Ordering::Relaxed);
        let admitted = Admitted(self);
        if pending < self.max_pending.load(Ordering::Relaxed) {
            return Ok(admitted);
        }
        self.rejected.fetch_add(1, Ordering::Relaxed);
        Err(pending)
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The sender task's side.
pub(super) struct LoadMeter {
    pub(super) count: Arc<CommandCount>,
    limit: LoadLimit,
    /// The time of the fastest response since the last probe, which waits in no queue.
    round_trip: Duration,
    /// What a member last reported as `GroupInfo::commit_latency_ms`.
    pub(super) commit_latency: Duration,
}

impl LoadMeter {
    pub(super) fn new(timeout: Duration) -> Self {
        let count = Arc::new(CommandCount::new());
        let limit = LoadLimit::for_timeout(timeout);
        Self { count, limit, round_trip: Duration::ZERO, commit_latency: Duration::ZERO }
    }

    /// Records how long a response took. That of a probe may include the time to connect.
    pub(super) fn record_response(&mut self, latency: Duration, is_probe: bool) {
        self.round_trip = if is_probe { latency } else { self.round_trip.min(latency) };
    }

    pub(super) const fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Returns how long a command takes without a queue.
    pub(super) fn latency_without_queue(&self) -> Duration {
        self.commit_latency + self.round_trip
    }

    /// Records applied commands. Must be called before their results are passed to the callers.
    pub(super) fn record_applied(&mut self, completed: &Completed, now: MonoTime) {
        let pending = self.count.pending.load(Ordering::Relaxed).saturating_sub(completed.count());
        self.limit.record_rejected(self.count.rejected.swap(0, Ordering::Relaxed));
        self.limit.record_completed(completed, pending, now);
    }

    /// Publishes the current limit to the callers. Called whenever calls or responses have arrived.
    pub(super) fn update(&mut self, has_commands: bool, now: MonoTime) {
        if has_commands {
            self.limit.record_pending(now);
        }
        let max_pending = self.limit.max_pending(now).unwrap_or(usize::MAX);
        self.count.max_pending.store(max_pending, Ordering::Relaxed);
    }

    /// See [`LoadLimit::queue_allowance`].
    pub(super) fn queue_allowance(&self, now: MonoTime) -> Duration {
        self.limit.queue_allowance(now)
    }
}
