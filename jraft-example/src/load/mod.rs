//! A closed-loop workload that records the outcome of every request.

mod histogram;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::RequestId;
use tokio::task::JoinHandle;

use crate::client::{CounterClient, new_request_id};
use crate::counter::NotAcked;
use crate::real_time::{self, Instant};

pub use histogram::Histogram;

/// Results of all workers. Can be read while they run.
#[derive(Debug)]
pub struct WorkloadStats {
    /// Acknowledged writes.
    pub acked: AtomicU64,
    /// Sum of the acknowledged deltas.
    pub acked_sum: AtomicI64,
    /// Writes with an unknown outcome.
    pub unknown: AtomicU64,
    /// Rejected writes and failed reads.
    pub failed: AtomicU64,
    /// Latency of acknowledged writes, including retries.
    pub latency: Histogram,
    /// Latency of successful reads.
    pub read_latency: Histogram,
    values_went_back: AtomicU64,
    started: Instant,
    /// Time of the last acknowledgement, in microseconds since `started`.
    last_acked_us: AtomicU64,
    /// Latest start time of an acknowledged write, in microseconds since `started`.
    last_begun_us: AtomicU64,
    longest_gap_us: AtomicU64,
}

/// A write with an unknown outcome. Retrying it with the same ID resolves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// The idempotency key.
    pub id: RequestId,
    /// Amount to add.
    pub delta: i64,
}

impl Default for WorkloadStats {
    fn default() -> Self {
        Self {
            acked: AtomicU64::new(0),
            acked_sum: AtomicI64::new(0),
            unknown: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            latency: Histogram::default(),
            read_latency: Histogram::default(),
            values_went_back: AtomicU64::new(0),
            started: real_time::now(),
            last_acked_us: AtomicU64::new(0),
            last_begun_us: AtomicU64::new(0),
            longest_gap_us: AtomicU64::new(0),
        }
    }
}

impl WorkloadStats {
    /// Returns the longest interval between two acknowledgements since the previous call.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_micros(self.longest_gap_us.swap(0, Ordering::Relaxed))
    }

    /// Returns whether a write that started after `moment` has been acknowledged.
    pub fn has_acked_since(&self, moment: Instant) -> bool {
        self.last_begun_us.load(Ordering::Relaxed) > self.micros(moment)
    }

    /// Returns how often a worker saw a lower value than its earlier responses imply. Must be zero
    /// if all deltas are positive.
    pub fn values_went_back(&self) -> u64 {
        self.values_went_back.load(Ordering::Relaxed)
    }

    fn acked(&self, delta: i64, begun: Instant) {
        self.latency.record(begun.elapsed());
        self.last_begun_us.fetch_max(self.micros(begun), Ordering::Relaxed);
        let now = self.micros(real_time::now());
        let last = self.last_acked_us.fetch_max(now, Ordering::Relaxed);
        // The time before the first acknowledgement is not a gap: the workload may not have
        // started.
        let gap = if last == 0 { 0 } else { now.saturating_sub(last) };
        self.longest_gap_us.fetch_max(gap, Ordering::Relaxed);
        self.acked_sum.fetch_add(delta, Ordering::Relaxed);
        self.acked.fetch_add(1, Ordering::Relaxed);
    }

    fn micros(&self, moment: Instant) -> u64 {
        moment.saturating_duration_since(self.started).as_micros() as u64
    }
}

/// A set of workers that run until stopped.
#[derive(Debug)]
pub struct Workload {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Vec<InDoubt>>>,
}

/// Options of a [`Workload`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkloadOptions {
    /// Use deltas from 1 to 7 instead of always 1, so that a lost write and a duplicate are less
    /// likely to cancel out.
    pub varied: bool,
    /// Delay between two writes of a worker.
    pub pause: Duration,
    /// Percentage of operations that are reads.
    pub reads: u8,
}

impl WorkloadOptions {
    /// Returns whether this operation is a read. Reads are spread evenly.
    fn reads(&self, iteration: i64) -> bool {
        let before = |iteration: i64| iteration * i64::from(self.reads) / 100;
        before(iteration + 1) > before(iteration)
    }
}

impl Workload {
    /// Starts one worker per client.
    pub fn start(
        clients: Vec<CounterClient>,
        options: WorkloadOptions,
        tally: &Arc<WorkloadStats>,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let workers = (clients.into_iter())
            .map(|client| {
                real_time::spawn(work(client, options, Arc::clone(tally), Arc::clone(&stop)))
            })
            .collect();
        Self { stop, workers }
    }

    /// Waits for the requests in flight, and returns the writes with an unknown outcome.
    ///
    /// # Panics
    /// Panics if a worker panicked.
    pub async fn stop(self) -> Vec<InDoubt> {
        self.stop.store(true, Ordering::Relaxed);
        let mut unresolved = Vec::new();
        for worker in self.workers {
            unresolved.extend(worker.await.expect("worker panicked"));
        }
        unresolved
    }
}

async fn work(
    mut client: CounterClient,
    options: WorkloadOptions,
    tally: Arc<WorkloadStats>,
    stop: Arc<AtomicBool>,
) -> Vec<InDoubt> {
    let mut unresolved = Vec::new();
    let mut last = i64::MIN;
    for iteration in 0i64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        if options.reads(iteration) {
            last = read(&mut client, last, &tally).await;
            continue;
        }
        let delta = if options.varied { 1 + iteration % 7 } else { 1 };
        let id = new_request_id();
        let begun = real_time::now();
        match client.add_once(id, delta).await {
            Ok(value) => {
                tally.acked(delta, begun);
                if value < last.saturating_add(delta) {
                    tally.values_went_back.fetch_add(1, Ordering::Relaxed);
                }
                last = value;
            }
            Err(NotAcked::Rejected(_)) => {
                tally.failed.fetch_add(1, Ordering::Relaxed);
                real_time::sleep(REJECTION_BACKOFF).await;
            }
            Err(NotAcked::Unknown(_)) => {
                tally.unknown.fetch_add(1, Ordering::Relaxed);
                unresolved.push(InDoubt { id, delta });
            }
        }
        if !options.pause.is_zero() {
            real_time::sleep(options.pause).await;
        }
    }
    unresolved
}

/// Reads the counter. Returns `last` if the read fails.
async fn read(client: &mut CounterClient, last: i64, tally: &WorkloadStats) -> i64 {
    let started = real_time::now();
    let Ok(value) = client.get().await else {
        tally.failed.fetch_add(1, Ordering::Relaxed);
        real_time::sleep(REJECTION_BACKOFF).await;
        return last;
    };
    tally.read_latency.record(started.elapsed());
    if value < last {
        tally.values_went_back.fetch_add(1, Ordering::Relaxed);
    }
    value
}

/// Rejections are immediate, so a worker would spin without a backoff.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);
