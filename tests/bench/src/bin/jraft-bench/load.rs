//! The load generator. One thread keeps up to `inflight` operations in flight. Each operation's
//! latency is measured in its completion callback.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use fs_err as fs;
use jraft_core::Node;
use jraft_core::task::{Outcome, RejectedTask, Task};
use jraft_example::load::Histogram;
use jraft_example::real_time::{self, Instant};
use serde::Serialize;

use crate::args::BenchArgs;
use crate::machine::{IMPLEMENTATION, SharedState};
use crate::permits::Permits;
use crate::schedule::Schedule;

/// The target of the load.
pub(crate) struct Load {
    pub(crate) node: Node,
    pub(crate) machine: Arc<SharedState>,
}

/// The JSON result that the leader prints.
#[derive(Serialize)]
pub(crate) struct LoadReport {
    /// The name of the Raft implementation, which distinguishes this report from SOFAJRaft's.
    peer: &'static str,
    /// Number of commits during the measurement.
    commits: u64,
    ops_per_s: u64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    /// The p99 latency of the proposals that committed while a snapshot was being saved, or `None`
    /// if there were none.
    p99_saving_us: Option<u64>,
    /// Number of failed operations. Includes the warm-up, as in the SOFAJRaft benchmark.
    failed: u64,
    rss_kib: u64,
    /// Peak resident set size since the process started.
    peak_rss_kib: u64,
    inflight: u32,
    payload: u32,
    /// Number of fsyncs during the measurement, excluding the warm-up.
    fsyncs: u64,
}

#[derive(Default)]
struct Measurements {
    is_recording: AtomicBool,
    stop: AtomicBool,
    failed: AtomicU64,
    /// Whether an operation was rejected since the submitter last checked.
    needs_backoff: AtomicBool,
    latency: Histogram,
    latency_during_snapshot: Histogram,
}

impl Load {
    pub(crate) async fn run(self, args: &BenchArgs) -> io::Result<LoadReport> {
        let Self { node, machine } = self;
        let measurements = Arc::new(Measurements::default());
        let (shared, submitter) = (Arc::clone(&measurements), node.clone());
        let submit_args = args.clone();
        real_time::spawn_thread("submit", move || {
            submit(&submitter, &submit_args, &shared, &machine);
        })?;
        real_time::sleep(Duration::from_secs(args.warmup)).await;
        let (started, fsyncs_before) = (real_time::now(), node.metrics().log.fsyncs);
        measurements.is_recording.store(true, Ordering::SeqCst);
        tokio::select! {
            biased;
            () = measurements.wait_for_end(args) => {}
            () = wait_for_stop_trigger(args) => {}
        }
        measurements.is_recording.store(false, Ordering::SeqCst);
        let (seconds, fsyncs) =
            (started.elapsed().as_secs_f64(), node.metrics().log.fsyncs - fsyncs_before);
        measurements.stop.store(true, Ordering::SeqCst);
        let (latency, saving) = (&measurements.latency, &measurements.latency_during_snapshot);
        Ok(LoadReport {
            peer: IMPLEMENTATION,
            commits: latency.count(),
            ops_per_s: (latency.count() as f64 / seconds).round() as u64,
            p50_us: latency.quantile_us(0.5),
            p99_us: latency.quantile_us(0.99),
            p999_us: latency.quantile_us(0.999),
            p99_saving_us: (saving.count() > 0).then(|| saving.quantile_us(0.99)),
            failed: measurements.failed.load(Ordering::SeqCst),
            rss_kib: memory_kib("VmRSS")?,
            peak_rss_kib: memory_kib("VmHWM")?,
            inflight: args.inflight,
            payload: args.payload,
            fsyncs,
        })
    }
}

/// Waits until the file that `--stop-trigger` names exists, or forever without that argument.
async fn wait_for_stop_trigger(args: &BenchArgs) {
    let Some(trigger) = &args.stop_trigger else {
        return std::future::pending().await;
    };
    while !trigger.exists() {
        real_time::sleep(POLL_INTERVAL).await;
    }
}

/// State that completion callbacks need. The fields are grouped so that each operation clones only
/// one `Arc`, which keeps the benchmark's own overhead low: each reference count update costs as
/// much as reading the clock.
struct SubmitContext {
    permits: Permits,
    measurements: Arc<Measurements>,
    machine: Arc<SharedState>,
}

/// Submits operations in sequence number order until stopped.
fn submit(
    node: &Node,
    args: &BenchArgs,
    measurements: &Arc<Measurements>,
    machine: &Arc<SharedState>,
) {
    let permits = Permits::for_current_thread(args.inflight);
    let context = Arc::new(SubmitContext {
        permits,
        measurements: Arc::clone(measurements),
        machine: Arc::clone(machine),
    });
    let schedule = Schedule::new(args.rate);
    for number in 1.. {
        if !context.permits.acquire(&measurements.stop) {
            break;
        }
        // Start timing after acquiring the permit, as the SOFAJRaft benchmark does. Otherwise the
        // latency would include the wait for an earlier operation to complete.
        // With a rate limit, `submitted` is the time at which the operation was due.
        let submitted = schedule.wait_for(number - 1);
        if measurements.needs_backoff.swap(false, Ordering::Relaxed) {
            thread::park_timeout(REJECTION_BACKOFF);
        }
        let context = Arc::clone(&context);
        let task = Task::new(payload(number, args.payload)).done(move |outcome| {
            context.permits.release();
            context.measurements.record(&outcome, submitted, context.machine.is_saving());
        });
        node.apply(task).unwrap_or_else(RejectedTask::run_callback);
    }
}

impl Measurements {
    /// Waits for the duration or the number of commits that `args` specifies.
    async fn wait_for_end(&self, args: &BenchArgs) {
        let Some(commits) = args.commits else {
            return real_time::sleep(Duration::from_secs(args.seconds)).await;
        };
        let saves_snapshots = args.snapshot_secs.is_some_and(|seconds| seconds > 0);
        while self.latency.count() < commits
            || (saves_snapshots && self.latency_during_snapshot.count() == 0)
        {
            real_time::sleep(POLL_INTERVAL).await;
        }
    }

    fn record(&self, outcome: &Outcome, submitted: Instant, is_saving: bool) {
        match outcome {
            Outcome::Committed(_) if self.is_recording.load(Ordering::Relaxed) => {
                let latency = submitted.elapsed();
                self.latency.record(latency);
                if is_saving {
                    self.latency_during_snapshot.record(latency);
                }
            }
            Outcome::Committed(_) => {}
            Outcome::Rejected(_) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
                self.needs_backoff.store(true, Ordering::Relaxed);
            }
            Outcome::Unknown(_) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// How often to check whether a measurement has enough commits, or whether its trigger exists.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pause after a rejected operation. Rejections return immediately, so without a pause the
/// submitting thread of a former leader would spin and starve the other processes of CPU time.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);

/// Returns `number` in big-endian, truncated or zero-padded to `length` bytes.
fn payload(number: u64, length: u32) -> Vec<u8> {
    let length = length as usize;
    let mut payload = Vec::with_capacity(length.max(8));
    payload.extend(number.to_be_bytes());
    payload.resize(length, 0);
    payload
}

/// Returns the field `name` of `/proc/self/status`, in KiB.
fn memory_kib(name: &str) -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with(name));
    let digits: String =
        line.into_iter().flat_map(str::chars).filter(char::is_ascii_digit).collect();
    digits.parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_truncated_or_padded_like_sofajraft() {
        let number = 0x0102_0304_0506_0708;
        assert_eq!(payload(number, 8), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(payload(number, 3), [1, 2, 3]);
        assert_eq!(payload(number, 10), [1, 2, 3, 4, 5, 6, 7, 8, 0, 0]);
        assert!(payload(number, 0).is_empty());
    }

    #[test]
    fn reads_memory_usage() {
        let [current, max] = ["VmRSS", "VmHWM"].map(|name| memory_kib(name).unwrap());
        assert!(current > 100 && max >= current, "{current} {max}");
    }
}
