//! Times a load through an interface, and the same work without Raft.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use jraft_cluster::BoxError;
use jraft_core::{Error, Rejection};
use rustix::time::{ClockId, clock_gettime};

use crate::calls::{Call, Inputs};
use crate::cases::Load;
use crate::interfaces::Interface;
use crate::states::Plain;

/// The warm-up lasts this fraction of the measurement.
const WARMUP_DIVISOR: u32 = 4;
/// A call that is ready at once would otherwise keep its thread from the other callers.
const CALLS_PER_YIELD: u64 = 64;

#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) calls_per_s: f64,
    /// The CPU time of all members and callers per call.
    pub(crate) cpu_us: f64,
    pub(crate) overloaded: u64,
}

impl Timing {
    /// Returns the latency of a single caller, which mostly waits, and otherwise the CPU time.
    pub(crate) fn cost_us(self, callers: usize) -> f64 {
        if callers == 1 { 1e6 / self.calls_per_s } else { self.cpu_us }
    }
}

#[derive(Default)]
struct Progress {
    calls: AtomicU64,
    overloaded: AtomicU64,
    is_stopped: AtomicBool,
}

/// Runs `load`, and `beside` with it. Fails if a call has a wrong result, or any error but an
/// overload.
pub(crate) async fn time_load(
    interface: &Arc<dyn Interface>,
    load: Load,
    beside: Option<Load>,
    inputs: &mut Inputs,
    duration: Duration,
) -> Result<Timing, BoxError> {
    let [measured, other] = [(); 2].map(|()| Arc::new(Progress::default()));
    let mut callers = Vec::new();
    for (load, progress) in [(Some(load), &measured), (beside, &other)] {
        let Some(Load { callers: count, call }) = load else { continue };
        for _ in 0..count {
            let run = repeat(Arc::clone(interface), call, inputs.fork(), Arc::clone(progress));
            callers.push(tokio::spawn(run));
        }
    }

    // Slow calls need whole rounds, in which each caller completes one.
    let wait = async |at_least: Duration| {
        let calls = measured.calls.load(Relaxed) + load.callers as u64;
        tokio::time::sleep(at_least).await;
        let has_failed_caller = || callers.iter().any(|caller| caller.is_finished());
        while measured.calls.load(Relaxed) < calls && !has_failed_caller() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        (Instant::now(), cpu_time(), measured.calls.load(Relaxed))
    };
    let (started_at, cpu_before, calls_before) = wait(duration / WARMUP_DIVISOR).await;
    let (ended_at, cpu_after, calls_after) = wait(duration).await;
    [&measured, &other].iter().for_each(|progress| progress.is_stopped.store(true, Relaxed));
    try_join_all(callers).await?.into_iter().collect::<Result<(), _>>()?;

    let calls = (calls_after - calls_before) as f64;
    Ok(Timing {
        calls_per_s: calls / (ended_at - started_at).as_secs_f64(),
        cpu_us: micros(cpu_after - cpu_before) / calls,
        overloaded: measured.overloaded.load(Relaxed),
    })
}

async fn repeat(
    interface: Arc<dyn Interface>,
    next_call: fn(&mut Inputs) -> Call,
    mut inputs: Inputs,
    progress: Arc<Progress>,
) -> Result<(), BoxError> {
    for number in (1_u64..).take_while(|_| !progress.is_stopped.load(Relaxed)) {
        let call = next_call(&mut inputs);
        let expected = call.expected_records();
        let actual = match interface.call(call).await {
            Err(error) if is_overload(&error) => {
                progress.overloaded.fetch_add(1, Relaxed);
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            }
            result => result?.len() as u64,
        };
        if actual != expected {
            return Err(format!("expected {expected} records, got {actual}").into());
        }
        progress.calls.fetch_add(1, Relaxed);
        if number.is_multiple_of(CALLS_PER_YIELD) {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

fn is_overload(error: &BoxError) -> bool {
    matches!(error.downcast_ref(), Some(Error::Rejected(Rejection::Busy(_))))
}

/// The time per call without Raft.
#[derive(Clone, Copy)]
pub(crate) struct PlainTiming {
    pub(crate) input_us: f64,
    pub(crate) execution_us: f64,
}

/// Runs `load` on `state`, with one call of each caller in a transaction.
pub(crate) fn time_plain(
    state: &mut dyn Plain,
    load: Load,
    inputs: &mut Inputs,
    duration: Duration,
) -> Result<PlainTiming, BoxError> {
    let (mut input, mut execution, mut calls) = (Duration::ZERO, Duration::ZERO, 0.0);
    while input + execution < duration {
        let started_at = Instant::now();
        let (mut commands, mut queries) = (Vec::new(), Vec::new());
        for _ in 0..load.callers {
            match (load.call)(inputs) {
                Call::Propose(command) | Call::ProposeOnce(command) => commands.push(command),
                Call::Read(query) | Call::ReadLocal(query) => queries.push(query),
            }
        }
        let generated_at = Instant::now();
        if queries.is_empty() { state.execute(commands) } else { state.answer(queries) }?;
        execution += generated_at.elapsed();
        input += generated_at - started_at;
        calls += load.callers as f64;
    }
    Ok(PlainTiming { input_us: micros(input) / calls, execution_us: micros(execution) / calls })
}

pub(crate) fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("CPU time is not negative")
}
