//! A workload that records the outcome of every request. Each worker waits for a response before it
//! sends its next request.

mod histogram;
mod verdict;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::Error;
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
    /// Writes with an unknown outcome.
    pub unknown: AtomicU64,
    /// Rejected writes and failed reads.
    pub failed: AtomicU64,
    /// The wrapping sum of the values that acknowledged writes returned.
    pub reply_sum: AtomicI64,
    /// Latency of acknowledged writes, including retries.
    pub latency: Histogram,
    /// Latency of successful reads.
    pub read_latency: Histogram,
    non_monotonic_responses: AtomicU64,
    created_at: Instant,
    longest_gap_us: AtomicU64,
    groups: Vec<GroupStats>,
}

/// The writes to one group. Times are in microseconds since `created_at`.
#[derive(Debug, Default)]
struct GroupStats {
    acked_sum: AtomicI64,
    unknown_sum: AtomicI64,
    /// Time of the last acknowledgement.
    last_acked_us: AtomicU64,
    /// Latest start time of an acknowledged write.
    last_acked_write_start_us: AtomicU64,
}

/// The sums of the deltas that were sent to one group.
#[derive(Clone, Copy, Debug)]
pub struct Sums {
    /// Sum of the acknowledged writes.
    pub acked: i64,
    /// Sum of the writes with an unknown outcome.
    pub unknown: i64,
}

impl WorkloadStats {
    /// Creates the statistics of a workload on `groups` groups.
    pub fn new(groups: usize) -> Self {
        Self {
            acked: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            reply_sum: AtomicI64::new(0),
            latency: Histogram::default(),
            read_latency: Histogram::default(),
            non_monotonic_responses: AtomicU64::new(0),
            created_at: real_time::now(),
            longest_gap_us: AtomicU64::new(0),
            groups: (0..groups).map(|_| GroupStats::default()).collect(),
        }
    }

    /// Returns the longest interval between consecutive acknowledgements of any one group, and
    /// resets it to zero.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_micros(self.longest_gap_us.swap(0, Ordering::Relaxed))
    }

    /// Returns whether every group has acknowledged a write that started after `instant`.
    pub fn has_acked_write_started_after(&self, instant: Instant) -> bool {
        let micros = self.micros_since_start(instant);
        (self.groups.iter())
            .all(|group| group.last_acked_write_start_us.load(Ordering::Relaxed) > micros)
    }

    /// Returns how many responses contained a counter value that was too low. A read must return at
    /// least the last value that the same worker received, and a write at least that value plus its
    /// delta. If all deltas are positive, a lower value is a consistency violation.
    pub fn non_monotonic_responses(&self) -> u64 {
        self.non_monotonic_responses.load(Ordering::Relaxed)
    }

    /// Returns the sums of the deltas that were sent to the group at index `group`.
    pub fn sums(&self, group: usize) -> Sums {
        let group = &self.groups[group];
        Sums {
            acked: group.acked_sum.load(Ordering::Relaxed),
            unknown: group.unknown_sum.load(Ordering::Relaxed),
        }
    }

    fn record_ack(&self, group: usize, delta: i64, started: Instant) {
        let group = &self.groups[group];
        self.latency.record(started.elapsed());
        group
            .last_acked_write_start_us
            .fetch_max(self.micros_since_start(started), Ordering::Relaxed);
        let now = self.micros_since_start(real_time::now());
        let last = group.last_acked_us.fetch_max(now, Ordering::Relaxed);
        // The time before the first acknowledgement does not count as a gap, because the statistics
        // may have been created long before the workload started.
        let gap = if last == 0 { 0 } else { now.saturating_sub(last) };
        self.longest_gap_us.fetch_max(gap, Ordering::Relaxed);
        group.acked_sum.fetch_add(delta, Ordering::Relaxed);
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
    /// Starts `workers` workers. They share `clients`, one per group, which send their requests in
    /// batches.
    ///
    /// The groups are divided among the workers, so that an unavailable group blocks only its own.
    pub fn start(
        clients: &[GroupClient<Counter>],
        workers: u16,
        options: WorkloadOptions,
        stats: &Arc<WorkloadStats>,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for number in 0..usize::from(workers) {
            let groups = (number % clients.len()..clients.len()).step_by(workers.into());
            let targets = groups.map(|group| Target::new(group, &clients[group])).collect();
            let worker = run_worker(targets, options, Arc::clone(stats), Arc::clone(&stop));
            tasks.push(real_time::spawn(worker));
        }
        Self { stop, workers: tasks }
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

/// A group to which a worker sends requests.
struct Target {
    /// The index of the group.
    group: usize,
    client: GroupClient<Counter>,
    /// The value in the latest response to this worker.
    last_value: Option<i64>,
}

impl Target {
    fn new(group: usize, client: &GroupClient<Counter>) -> Self {
        Self { group, client: client.clone(), last_value: None }
    }

    /// Records the value in a response to a request that has added `delta`.
    fn record_value(&mut self, value: i64, delta: i64, stats: &WorkloadStats) {
        if self.last_value.is_some_and(|last_value| value < last_value.saturating_add(delta)) {
            stats.non_monotonic_responses.fetch_add(1, Ordering::Relaxed);
        }
        self.last_value = Some(value);
    }
}

/// Sends one request to each of `targets` in turn.
async fn run_worker(
    mut targets: Vec<Target>,
    options: WorkloadOptions,
    stats: Arc<WorkloadStats>,
    stop: Arc<AtomicBool>,
) {
    for (iteration, position) in (0i64..).zip((0..targets.len()).cycle()) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let target = &mut targets[position];
        if options.is_read(iteration) {
            read(target, &stats).await;
            continue;
        }
        let delta = if options.vary_deltas { 1 + iteration % 7 } else { 1 };
        write(target, delta, &stats).await;
        if !options.pause.is_zero() {
            real_time::sleep(options.pause).await;
        }
    }
}

async fn write(target: &mut Target, delta: i64, stats: &WorkloadStats) {
    let started = real_time::now();
    let result = target.client.propose(Add { delta }).await;
    match result {
        Ok(Some(value)) => {
            stats.record_ack(target.group, delta, started);
            stats.reply_sum.fetch_add(value, Ordering::Relaxed);
            target.record_value(value, delta, stats);
        }
        Ok(None) | Err(Error::Rejected(_) | Error::Command(_)) => {
            stats.failed.fetch_add(1, Ordering::Relaxed);
            real_time::sleep(REJECTION_BACKOFF).await;
        }
        Err(_) => {
            stats.unknown.fetch_add(1, Ordering::Relaxed);
            stats.groups[target.group].unknown_sum.fetch_add(delta, Ordering::Relaxed);
        }
    }
}

async fn read(target: &mut Target, stats: &WorkloadStats) {
    let started = real_time::now();
    let Ok(value) = target.client.query(()).await else {
        stats.failed.fetch_add(1, Ordering::Relaxed);
        real_time::sleep(REJECTION_BACKOFF).await;
        return;
    };
    stats.read_latency.record(started.elapsed());
    target.record_value(value, /* delta */ 0, stats);
}

/// Rejections can be immediate, so a worker would spin without a backoff.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);
