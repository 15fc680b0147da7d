//! Measures the commands and reads of an application, and reports the slow ones.
//!
//! [`Calls`] has the results of one node. The reads of a database run concurrently, and report
//! their durations to it. All other calls run one at a time, and go through a [`CallTimer`].

mod name;
mod slow;
mod timer;

#[cfg(all(test, not(feature = "shuttle")))]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::health::Blocker;
use jraft_consensus::{CallKind, CallMetrics, SlowCall};
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::Histogram;

pub(crate) use self::name::CallName;
use self::name::single_line;
use self::slow::{SLOW_CALL_TIME, SlowCalls};
pub(crate) use self::timer::{CallTimer, CallsCell};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// The number of names of each kind that have their own histogram. Each is 21 time series.
const MAX_NAMES: usize = 32;
/// Stands for all further names.
const OTHER: &str = "other";

/// The durations of the calls on one node.
pub(crate) struct Calls {
    clock: Arc<dyn Clock>,
    log: slog::Logger,
    histograms: Mutex<Histograms>,
    slow: Mutex<SlowCalls>,
    /// The calls that the timer has seen, each of which blocks all commands while it runs.
    blockers: Mutex<Vec<Blocker>>,
    /// The position in `blockers` of the running call, or `usize::MAX`. Storing a number costs a
    /// call almost nothing.
    running: AtomicUsize,
}

#[derive(Default)]
struct Histograms {
    commands: BTreeMap<String, Arc<Histogram>>,
    reads: BTreeMap<String, Arc<Histogram>>,
    /// Saves computing the label for each call. The program's code bounds its size.
    by_name: BTreeMap<(CallKind, CallName), Arc<Histogram>>,
}

impl Calls {
    pub(in crate::node) fn new(clock: Arc<dyn Clock>, log: slog::Logger) -> Self {
        Self {
            clock,
            log,
            histograms: Mutex::default(),
            slow: Mutex::default(),
            blockers: Mutex::default(),
            running: AtomicUsize::new(usize::MAX),
        }
    }

    /// Runs and measures a read that blocks no command. `statement` is called only if the read was
    /// slow.
    pub(crate) fn time_concurrent_read<T>(
        &self,
        name: CallName,
        read: impl FnOnce() -> T,
        statement: impl FnOnce() -> Option<String>,
    ) -> T {
        let started_at = self.clock.now();
        let result = catch_unwind(AssertUnwindSafe(read));
        let duration = self.clock.now().since(started_at);
        self.histogram(CallKind::Read, name).record(duration, 1);
        self.report_if_slow(CallKind::Read, name, duration, statement);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Returns the slowest recent calls, slowest first. It copies no histogram.
    pub(crate) fn slowest(&self, now: MonoTime) -> Vec<SlowCall> {
        self.slow.lock().slowest(now)
    }

    pub(in crate::node) fn read_count(&self) -> u64 {
        self.histograms.lock().reads.values().map(|histogram| histogram.snapshot().count()).sum()
    }

    pub(in crate::node) fn snapshot(&self) -> CallMetrics {
        let copy = |histograms: &BTreeMap<String, Arc<Histogram>>| {
            let named = histograms.iter();
            named.map(|(label, histogram)| (label.clone(), histogram.snapshot())).collect()
        };
        let mut metrics = CallMetrics::default();
        metrics.slowest = self.slowest(self.clock.now());
        let histograms = self.histograms.lock();
        metrics.commands = copy(&histograms.commands);
        metrics.reads = copy(&histograms.reads);
        metrics
    }

    /// Returns the call of the application that blocks the commands now.
    pub(in crate::node) fn running(&self) -> Option<Blocker> {
        let position = self.running.load(Ordering::Relaxed);
        self.blockers.lock().get(position).cloned()
    }

    fn histogram(&self, kind: CallKind, name: CallName) -> Arc<Histogram> {
        let mut histograms = self.histograms.lock();
        let Histograms { commands, reads, by_name } = &mut *histograms;
        let by_label = if kind == CallKind::Read { reads } else { commands };
        let create = || Arc::clone(entry_or_other(by_label, name.label()));
        Arc::clone(by_name.entry((kind, name)).or_insert_with(create))
    }

    fn report_if_slow(
        &self,
        kind: CallKind,
        name: CallName,
        duration: Duration,
        statement: impl FnOnce() -> Option<String>,
    ) {
        if duration < SLOW_CALL_TIME {
            return;
        }
        let call = slow::describe(kind, name.label(), duration, statement());
        let unlogged = self.slow.lock().add(call.clone(), self.clock.now());
        let Some(unlogged) = unlogged else { return };

        let mut log = self.log.clone();
        if let Some(statement) = &call.statement {
            log = log.new(slog::o!("statement" => single_line(statement)));
        }
        if unlogged > 0 {
            log = log.new(slog::o!("suppressed" => unlogged));
        }
        slog::warn!(log, "slow {}", kind.name();
            "name" => single_line(&call.name), "duration_ms" => call.duration_us / 1000);
    }
}

/// Returns the value for `label`, or that for [`OTHER`] if `map` has no room for another label.
fn entry_or_other<T: Default>(map: &mut BTreeMap<String, T>, label: String) -> &mut T {
    let has_room = map.len() < MAX_NAMES || map.contains_key(&label);
    map.entry(if has_room { label } else { OTHER.to_owned() }).or_default()
}
