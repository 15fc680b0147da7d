//! Runs many seeds in parallel. Results are processed in seed order, so the output does not depend
//! on the number of threads.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use jraft_sim::plan::Plan;
use jraft_sim::run::{Report, run};

use crate::args::PlanVariant;
use crate::progress::Progress;
use crate::real_time::{Stopwatch, thread_cpu_time};
use crate::summary::Summary;

/// The condition that ends a batch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Until {
    /// The batch ends at this seed, which is not run.
    Seed(u64),
    /// The batch ends when its runs add up to this much simulated time, in nanoseconds.
    SimulatedNanos(u64),
    /// The batch ends after this much real time.
    RealTime(Duration),
}

/// A sequence of seeds to run.
#[derive(Clone)]
pub(crate) struct Batch {
    /// Generates the plan of a seed.
    pub(crate) variant: PlanVariant,
    pub(crate) first_seed: u64,
    pub(crate) until: Until,
    pub(crate) threads: usize,
    /// Stop after the first violation.
    pub(crate) fail_fast: bool,
}

/// The result of one seed.
pub(crate) struct RunResult {
    pub(crate) seed: u64,
    /// The report, or the reason why there is none. An error counts as a violation: generated plans
    /// are always valid, so an error indicates a bug in the simulator.
    pub(crate) outcome: Result<Report, String>,
    pub(crate) cpu_time: Duration,
}

impl RunResult {
    /// Returns the violation, if there was one.
    pub(crate) fn violation(&self) -> Option<&str> {
        match &self.outcome {
            Ok(report) => report.violation.as_deref(),
            Err(error) => Some(error),
        }
    }
}

impl Batch {
    /// Runs the batch, and calls `on_result` for each result in seed order.
    pub(crate) fn run(
        &self,
        progress: &mut Progress,
        mut on_result: impl FnMut(&RunResult, &mut Progress),
    ) -> Summary {
        let (next, stop) = (AtomicU64::new(self.first_seed), AtomicBool::new(false));
        let (sender, results) = channel();
        let stopwatch = Stopwatch::start();
        let mut summary = std::thread::scope(|scope| {
            for _ in 0..self.threads {
                let (sender, next, stop) = (sender.clone(), &next, &stop);
                scope.spawn(move || self.run_worker(next, stop, &sender));
            }
            drop(sender);
            let summary = self.collect(&results, &stopwatch, &stop, progress, &mut on_result);
            stop.store(true, Ordering::Relaxed);
            summary
        });
        summary.real_time = stopwatch.elapsed();
        summary.threads = self.threads;
        summary
    }

    fn run_worker(&self, next: &AtomicU64, stop: &AtomicBool, results: &Sender<RunResult>) {
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if matches!(self.until, Until::Seed(end) if seed >= end) {
                return;
            }
            let cpu_start = thread_cpu_time();
            let with_timeline = false;
            let outcome = run_plan(&self.variant.plan(seed), with_timeline);
            let outcome = outcome.map_err(|error| error.to_string());
            let cpu_time = thread_cpu_time().saturating_sub(cpu_start);
            if results.send(RunResult { seed, outcome, cpu_time }).is_err() {
                return;
            }
        }
    }

    fn collect(
        &self,
        results: &Receiver<RunResult>,
        stopwatch: &Stopwatch,
        stop: &AtomicBool,
        progress: &mut Progress,
        on_result: &mut impl FnMut(&RunResult, &mut Progress),
    ) -> Summary {
        let mut summary = Summary::new(self.first_seed);
        let mut out_of_order = BTreeMap::new();
        loop {
            match results.recv_timeout(Duration::from_millis(250)) {
                Ok(result) => drop(out_of_order.insert(result.seed, result)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return summary,
            }
            while let Some(result) = out_of_order.remove(&summary.next_seed()) {
                summary.add_result(&result);
                on_result(&result, progress);
                if self.is_done(&summary) {
                    return summary;
                }
            }
            if matches!(self.until, Until::RealTime(limit) if stopwatch.elapsed() >= limit) {
                // Start no new runs, but wait for those in progress.
                stop.store(true, Ordering::Relaxed);
            }
            progress.tick(
                &summary,
                stopwatch.elapsed(),
                self.completed_fraction(&summary, stopwatch),
            );
        }
    }

    fn is_done(&self, summary: &Summary) -> bool {
        let is_time_reached =
            matches!(self.until, Until::SimulatedNanos(time) if summary.simulated_ns >= time);
        is_time_reached || self.fail_fast && !summary.violations.is_empty()
    }

    /// Returns the completed fraction, from 0 to 1.
    fn completed_fraction(&self, summary: &Summary, stopwatch: &Stopwatch) -> f64 {
        match self.until {
            Until::Seed(end) => summary.runs as f64 / (end - self.first_seed) as f64,
            Until::SimulatedNanos(time) => summary.simulated_ns as f64 / time as f64,
            Until::RealTime(limit) => stopwatch.elapsed().as_secs_f64() / limit.as_secs_f64(),
        }
    }
}

/// The reason why a run produced no report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RunError {
    /// The plan is invalid.
    Plan(String),
    /// The simulator itself panicked.
    Panic(String),
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plan(reason) => write!(f, "invalid plan: {reason}"),
            Self::Panic(text) => write!(f, "the simulator panicked: {text}"),
        }
    }
}

/// Runs a plan, and catches panics of the simulator.
pub(crate) fn run_plan(plan: &Plan, with_timeline: bool) -> Result<Report, RunError> {
    let result = catch_unwind(AssertUnwindSafe(|| run(plan, with_timeline)));
    result.map_err(|panic| RunError::Panic(panic_message(&*panic)))?.map_err(RunError::Plan)
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}
