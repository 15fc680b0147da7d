//! A workload that records the outcome of every request. Each worker waits for a response before it
//! sends its next request.

mod histogram;
mod verdict;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::ProposeError;
use jraft_core::client::GroupClient;
use tokio::task::JoinHandle;

use crate::counter::{Add, Counter};
use crate::real_time::{self, Instant};

pub use histogram::Histogram;
pub use verdict::Verdict;

/// Results of all workers. Can be read while they run.
#[derive(Debug)]
pub struct WorkloadStats {
    /// Acknowledged writes.
    pub acked: AtomicU64,
    /// Sum of the acknowledged deltas.
    pub acked_sum: AtomicI64,
    /// Writes with an unknown outcome.
    pub unknown: AtomicU64,
    unknown_sum: AtomicI64,
    /// Rejected writes and failed reads.
    pub failed: AtomicU64,
    /// Latency of acknowledged writes, including retries.
    pub latency: Histogram,
    /// Latency of successful reads.
    pub read_latency: Histogram,
    non_monotonic_responses: AtomicU64,
    created_at: Instant,
    /// Time of the last acknowledgement, in microseconds since `created_at`.
    last_acked_us: AtomicU64,
    /// Latest start time of an acknowledged write, in microseconds since `created_at`.
    last_acked_write_start_us: AtomicU64,
    longest_gap_us: AtomicU64,
}

impl Default for WorkloadStats {
    fn default() -> Self {
        Self {
            acked: AtomicU64::new(0),
            acked_sum: AtomicI64::new(0),
            unknown: AtomicU64::new(0),
            unknown_sum: AtomicI64::new(0),
            failed: AtomicU64::new(0),
            latency: Histogram::default(),
            read_latency: Histogram::default(),
            non_monotonic_responses: AtomicU64::new(0),
            created_at: real_time::now(),
            last_acked_us: AtomicU64::new(0),
            last_acked_write_start_us: AtomicU64::new(0),
            longest_gap_us: AtomicU64::new(0),
        }
    }
}

impl WorkloadStats {
    /// Returns the longest interval between consecutive acknowledgements, and resets it to zero.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_micros(self.longest_gap_us.swap(0, Ordering::Relaxed))
    }

    /// Returns whether a write that started after `instant` has been acknowledged.
    pub fn has_acked_write_started_after(&self, instant: Instant) -> bool {
        self.last_acked_write_start_us.load(Ordering::Relaxed) > self.micros_since_start(instant)
    }

    /// Returns how many responses contained a counter value that was too low. A read must return at
    /// least the last value that the same worker received, and a write at least that value plus its
    /// delta. If all deltas are positive, a lower value is a consistency violation.
    pub fn non_monotonic_responses(&self) -> u64 {
        self.non_monotonic_responses.load(Ordering::Relaxed)
    }

    /// Compares the writes with `growth`, the amount by which the counter has grown.
    pub fn verdict(&self, growth: i64) -> Verdict {
        let [acked, unknown] =
            [&self.acked_sum, &self.unknown_sum].map(|sum| sum.load(Ordering::Relaxed));
        Verdict { acked, unknown, growth }
    }

    fn record_ack(&self, delta: i64, started: Instant) {
        self.latency.record(started.elapsed());
        self.last_acked_write_start_us
            .fetch_max(self.micros_since_start(started), Ordering::Relaxed);
        let now = self.micros_since_start(real_time::now());
        let last = self.last_acked_us.fetch_max(now, Ordering::Relaxed);
        // The time before the first acknowledgement does not count as a gap, because the statistics
        // may have been created long before the workload started.
        let gap = if last == 0 { 0 } else { now.saturating_sub(last) };
        self.longest_gap_us.fetch_max(gap, Ordering::Relaxed);
        self.acked_sum.fetch_add(delta, Ordering::Relaxed);
        self.acked.fetch_add(1, Ordering::Relaxed);
    }

    fn micros_since_start(&self, instant: Instant) -> u64 {
        instant.saturating_duration_since(self.created_at).as_micros() as u64
    }
}

/// A set of workers that run until stopped.
#[derive(Debug)]
pub struct Workload {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
}

/// Options of a [`Workload`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkloadOptions {
    /// Use deltas from 1 to 7 instead of always 1, so that a lost write and a write that was
    /// applied twice are less likely to cancel out in the total.
    pub vary_deltas: bool,
    /// Delay between two writes of a worker.
    pub pause: Duration,
    /// Percentage of operations that are reads.
    pub read_percent: u8,
}

impl WorkloadOptions {
    /// Returns whether a worker's operation number `iteration` is a read. Reads are spread evenly
    /// among the writes.
    fn is_read(&self, iteration: i64) -> bool {
        let reads_before = |iteration: i64| iteration * i64::from(self.read_percent) / 100;
        reads_before(iteration + 1) > reads_before(iteration)
    }
}

impl Workload {
    /// Starts `workers` workers. They share `client`, which sends their requests in batches.
    pub fn start(
        client: &GroupClient<Counter>,
        workers: u16,
        options: WorkloadOptions,
        stats: &Arc<WorkloadStats>,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let worker = || run_worker(client.clone(), options, Arc::clone(stats), Arc::clone(&stop));
        let workers = (0..workers).map(|_| real_time::spawn(worker())).collect();
        Self { stop, workers }
    }

    /// Stops the workers, and waits for their requests in flight.
    ///
    /// # Panics
    /// Panics if a worker panicked.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.await.expect("worker panicked");
        }
    }
}

async fn run_worker(
    client: GroupClient<Counter>,
    options: WorkloadOptions,
    stats: Arc<WorkloadStats>,
    stop: Arc<AtomicBool>,
) {
    let mut last_value = i64::MIN;
    for iteration in 0i64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        if options.is_read(iteration) {
            last_value = read(&client, last_value, &stats).await;
            continue;
        }
        let delta = if options.vary_deltas { 1 + iteration % 7 } else { 1 };
        let started = real_time::now();
        match client.propose(Add { delta }).await {
            Ok(Some(value)) => {
                stats.record_ack(delta, started);
                if value < last_value.saturating_add(delta) {
                    stats.non_monotonic_responses.fetch_add(1, Ordering::Relaxed);
                }
                last_value = value;
            }
            Ok(None) | Err(ProposeError::Rejected(_)) => {
                stats.failed.fetch_add(1, Ordering::Relaxed);
                real_time::sleep(REJECTION_BACKOFF).await;
            }
            Err(_) => {
                stats.unknown.fetch_add(1, Ordering::Relaxed);
                stats.unknown_sum.fetch_add(delta, Ordering::Relaxed);
            }
        }
        if !options.pause.is_zero() {
            real_time::sleep(options.pause).await;
        }
    }
}

/// Reads the counter. Returns `last_value` if the read fails.
async fn read(client: &GroupClient<Counter>, last_value: i64, stats: &WorkloadStats) -> i64 {
    let started = real_time::now();
    let Ok(value) = client.query(()).await else {
        stats.failed.fetch_add(1, Ordering::Relaxed);
        real_time::sleep(REJECTION_BACKOFF).await;
        return last_value;
    };
    stats.read_latency.record(started.elapsed());
    if value < last_value {
        stats.non_monotonic_responses.fetch_add(1, Ordering::Relaxed);
    }
    value
}

/// Rejections can be immediate, so a worker would spin without a backoff.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);
