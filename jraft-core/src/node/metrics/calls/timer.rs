//! Measures the calls that run one at a time, which may take only a microsecond each.
//!
//! Reading the precise clock twice and updating a histogram would slow such calls down by several
//! percent. Each call therefore reads only the [coarse clock](Clock::coarse_now), whose *tick*
//! lasts a few milliseconds:
//!
//! - The first [`MEASURED_PER_TICK`] calls of a name in a tick are measured precisely, and then one
//!   in [`SAMPLE_INTERVAL`]. The calls in between count with the duration of the last measured one.
//! - If the tick changes during such a call, it counts from the end of the last measured one, which
//!   was in the tick of its start. A long call is thus always measured under its own name, and is
//!   overestimated by less than a tick.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_consensus::CallKind;
use jraft_consensus::health::Blocker;
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::Histogram;
use rustc_hash::FxHashMap;

use super::name::single_line;
use super::{CallName, Calls};
use crate::sync::atomic::Ordering;

const MEASURED_PER_TICK: u64 = 16;
const SAMPLE_INTERVAL: u64 = 32;

/// Receives the [`Calls`] of the node, which is created after its state machine.
pub(crate) type CallsCell = Arc<OnceLock<Arc<Calls>>>;

/// Measures the calls that block the commands of a node. Without a node, it only runs them.
#[derive(Default)]
pub(crate) struct CallTimer {
    calls: CallsCell,
    /// The key has the address and the length of the name, which are faster to compare than it.
    names: FxHashMap<(Subject, usize, usize), NameState>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    Command,
    Read,
    /// Another method of the application. It has no histogram, because most have the default one.
    Method,
}

/// What the timer knows about the calls of one name.
struct NameState {
    /// The position in `Calls::blockers`.
    position: usize,
    histogram: Option<Arc<Histogram>>,
    /// The tick in which the last measured call started, and how many were measured in it.
    tick: MonoTime,
    measured_in_tick: u64,
    last_duration: Duration,
    last_end: MonoTime,
    /// The calls since then, which the histogram does not have yet.
    unmeasured: u64,
}

impl CallTimer {
    pub(crate) fn cell(&self) -> CallsCell {
        Arc::clone(&self.calls)
    }

    /// Runs a command. `statement` is called only if that was slow.
    #[inline]
    pub(crate) fn command<T>(
        &mut self,
        name: CallName,
        run: impl FnOnce() -> T,
        statement: impl FnOnce() -> Option<String>,
    ) -> T {
        self.time(Subject::Command, name, run, statement, |_| {})
    }

    /// Runs a read of a state in memory. Passes its duration to `on_measured`, if that is measured.
    #[inline]
    pub(crate) fn read<T>(
        &mut self,
        name: CallName,
        run: impl FnOnce() -> T,
        on_measured: impl FnOnce(Duration),
    ) -> T {
        self.time(Subject::Read, name, run, || None, on_measured)
    }

    /// Like [`Self::command`], for another method of the application.
    #[inline]
    pub(crate) fn method<T>(
        &mut self,
        name: &'static str,
        run: impl FnOnce() -> T,
        statement: impl FnOnce() -> Option<String>,
    ) -> T {
        self.time(Subject::Method, CallName::Text(name), run, statement, |_| {})
    }

    #[inline]
    fn time<T>(
        &mut self,
        subject: Subject,
        name: CallName,
        run: impl FnOnce() -> T,
        statement: impl FnOnce() -> Option<String>,
        on_measured: impl FnOnce(Duration),
    ) -> T {
        let Some(calls) = self.calls.get() else { return run() };
        let key = (subject, name.raw().as_ptr().addr(), name.raw().len());
        let state = self.names.entry(key).or_insert_with(|| NameState::new(calls, subject, name));

        calls.running.store(state.position, Ordering::Relaxed);
        let started_at = state.start(&*calls.clock);
        let result = catch_unwind(AssertUnwindSafe(run));
        let duration = state.end(&*calls.clock, started_at);
        calls.running.store(usize::MAX, Ordering::Relaxed);

        if let Some(duration) = duration {
            on_measured(duration);
            calls.report_if_slow(subject.kind(), name, duration, statement);
        }
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Subject {
    const fn kind(self) -> CallKind {
        match self {
            Self::Command | Self::Method => CallKind::Command,
            Self::Read => CallKind::Read,
        }
    }
}

impl NameState {
    #[cold]
    fn new(calls: &Calls, subject: Subject, name: CallName) -> Self {
        let histogram = (subject != Subject::Method).then(|| calls.histogram(subject.kind(), name));
        let mut blockers = calls.blockers.lock();
        blockers.push(match subject {
            Subject::Command => Blocker::Command(single_line(&name.label())),
            Subject::Read => Blocker::Read(single_line(&name.label())),
            Subject::Method => Blocker::Method(name.raw()),
        });
        Self {
            position: blockers.len() - 1,
            histogram,
            tick: MonoTime::ZERO,
            measured_in_tick: 0,
            last_duration: Duration::ZERO,
            last_end: MonoTime::ZERO,
            unmeasured: 0,
        }
    }

    /// Returns the precise time if the call that starts now is to be measured.
    #[inline]
    fn start(&mut self, clock: &dyn Clock) -> Option<MonoTime> {
        let tick = clock.coarse_now();
        if tick != self.tick {
            self.tick = tick;
            self.measured_in_tick = 0;
        }
        let is_due = self.unmeasured + 1 == SAMPLE_INTERVAL;
        (is_due || self.measured_in_tick < MEASURED_PER_TICK).then(|| clock.now())
    }

    /// Returns the duration of the call that ends now, unless it was too short to be measured.
    #[inline]
    fn end(&mut self, clock: &dyn Clock, started_at: Option<MonoTime>) -> Option<Duration> {
        if started_at.is_none() && clock.coarse_now() == self.tick {
            self.unmeasured += 1;
            return None;
        }
        Some(self.record(started_at.unwrap_or(self.last_end), clock.now()))
    }

    fn record(&mut self, started_at: MonoTime, now: MonoTime) -> Duration {
        let duration = now.since(started_at);
        if let Some(histogram) = &self.histogram {
            if self.unmeasured > 0 {
                histogram.record(self.last_duration, self.unmeasured);
            }
            histogram.record(duration, 1);
        }
        self.measured_in_tick += 1;
        self.last_duration = duration;
        self.last_end = now;
        self.unmeasured = 0;
        duration
    }
}
