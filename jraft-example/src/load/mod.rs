//! A workload: clients that add without a pause, and an account of what was promised to them.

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

/// What all workers have seen so far. Read while they run.
#[derive(Debug)]
pub struct WorkloadStats {
    /// Additions that were acknowledged.
    pub acked: AtomicU64,
    /// Their sum.
    pub acked_sum: AtomicI64,
    /// Additions that may have been applied.
    pub unknown: AtomicU64,
    /// Additions that certainly were not.
    pub failed: AtomicU64,
    /// How long the acknowledged ones took, repetitions included.
    pub latency: Histogram,
    /// How long reads took that were answered.
    pub read_latency: Histogram,
    values_went_back: AtomicU64,
    started: Instant,
    /// When the last acknowledgement came, in microseconds after the start.
    last_acked_us: AtomicU64,
    /// When the latest of the acknowledged additions began.
    last_begun_us: AtomicU64,
    longest_gap_us: AtomicU64,
}

/// An addition of which nobody knows whether it was applied. Who repeats it under its id finds out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// Its name.
    pub id: RequestId,
    /// How much.
    pub delta: i64,
}

impl Default for WorkloadStats {
    /// Nothing seen.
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
    /// The longest time without an acknowledgement, since this was asked last.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_micros(self.longest_gap_us.swap(0, Ordering::Relaxed))
    }

    /// Whether an addition is acknowledged that began after this moment.
    pub fn has_acked_since(&self, moment: Instant) -> bool {
        self.last_begun_us.load(Ordering::Relaxed) > self.micros(moment)
    }

    /// How often a worker was shown a smaller counter than before, which must never happen if it only adds.
    pub fn values_went_back(&self) -> u64 {
        self.values_went_back.load(Ordering::Relaxed)
    }

    fn acked(&self, delta: i64, begun: Instant) {
        self.latency.record(begun.elapsed());
        self.last_begun_us.fetch_max(self.micros(begun), Ordering::Relaxed);
        let now = self.micros(real_time::now());
        let last = self.last_acked_us.fetch_max(now, Ordering::Relaxed);
        // Before the first acknowledgement there was perhaps nobody who asked for one.
        let gap = if last == 0 { 0 } else { now.saturating_sub(last) };
        self.longest_gap_us.fetch_max(gap, Ordering::Relaxed);
        self.acked_sum.fetch_add(delta, Ordering::Relaxed);
        self.acked.fetch_add(1, Ordering::Relaxed);
    }

    fn micros(&self, moment: Instant) -> u64 {
        moment.saturating_duration_since(self.started).as_micros() as u64
    }
}

/// Workers that run until they are told to stop.
#[derive(Debug)]
pub struct Workload {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Vec<InDoubt>>>,
}

/// How a workload adds.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkloadOptions {
    /// Add numbers of different size, so that a sum tells which were applied; otherwise always 1.
    pub varied: bool,
    /// How long each worker waits between two additions.
    pub pause: Duration,
    /// So many of 100 operations are reads.
    pub reads: u8,
}

impl WorkloadOptions {
    /// Whether this operation is a read: they are spread evenly.
    fn reads(&self, iteration: i64) -> bool {
        let before = |iteration: i64| iteration * i64::from(self.reads) / 100;
        before(iteration + 1) > before(iteration)
    }
}

impl Workload {
    /// One worker for each client.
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

    /// Lets every worker end the addition it has begun, and answers which ones are in doubt.
    pub async fn stop(self) -> Vec<InDoubt> {
        self.stop.store(true, Ordering::Relaxed);
        let mut unresolved = Vec::new();
        for worker in self.workers {
            unresolved.extend(worker.await.expect("a worker does not panic"));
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

/// Answers the value, or what was seen before.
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

/// A refusal comes at once; without a pause a worker would do nothing but be refused.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);
