//! The file worker, which preallocates and recycles segments in the background, and the timer that
//! updates `END`. Their threads exist only while there is work.
//!
//! Filling a new segment with zeros competes with the log for disk bandwidth. While entries are
//! being appended, the worker therefore fills only the next segment, and just fast enough to finish
//! before the current one is full. An append has to wait for a new segment only if entries arrive
//! faster than the disk can fill segments.
//!
//! The tests `appends_do_no_file_management_while_worker_keeps_up` and
//! `worker_is_throttled_during_writes_and_never_blocks_them` check this. They also wait for all
//! tasks to end, which shows that no thread outlives its work.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use jraft_spi::env::Env;

use super::end::EndFile;
use super::pool::{FILL_CHUNK_BYTES, FILL_RATIO, Pool, Urgency};

/// Runs the background work of a log's segment pool ([`Pool::run_step`]) on a worker thread.
pub(super) struct FileWorker {
    env: Env,
    is_busy: Arc<AtomicBool>,
}

/// Clears the busy flag when the task ends, even if it panics or never starts.
struct BusyGuard(Arc<AtomicBool>);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl FileWorker {
    pub(super) fn new(env: Env) -> Self {
        Self { env, is_busy: Arc::default() }
    }

    /// Starts the worker unless it is running.
    ///
    /// A worker that is about to exit still counts as running, but does not see new work. That work
    /// is then done after the next call of `start`.
    pub(super) fn start(&self, pool: &Arc<Pool>) {
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let busy = BusyGuard(Arc::clone(&self.is_busy));
        let pool = Arc::clone(pool);
        let env = self.env.clone();
        let task = async move {
            let _busy = busy;
            run_worker(&pool, &env).await;
        };
        self.env.spawn_on_thread(
            /* task name */ "log files",
            /* thread name */ "log files",
            task,
        );
    }
}

/// Writes `END` once per [`END_INTERVAL`] until it is up to date, without delaying the log.
pub(super) struct EndTimer {
    env: Env,
    end_file: Arc<EndFile>,
    is_busy: Arc<AtomicBool>,
}

impl EndTimer {
    pub(super) fn new(env: Env, end_file: Arc<EndFile>) -> Arc<Self> {
        Arc::new(Self { env, end_file, is_busy: Arc::default() })
    }

    /// Starts the timer if `END` is outdated, unless it is running.
    pub(super) fn start(self: &Arc<Self>) {
        if !self.end_file.is_outdated() || self.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let busy = BusyGuard(Arc::clone(&self.is_busy));
        // A weak reference, so that the timer does not keep the files of a closed log open.
        let timer = Arc::downgrade(self);
        let env = self.env.clone();
        // A worker thread has no timers, so the event loop does the waiting.
        self.env.spawn_on_loop("log end timer", async move {
            env.sleep(END_INTERVAL).await;
            if let Some(timer) = timer.upgrade() {
                env.spawn_on_thread("log files", "log end", async move { timer.write(busy) });
            }
        });
    }

    fn write(self: Arc<Self>, busy: BusyGuard) {
        let is_written = self.end_file.try_write_slot();
        drop(busy);
        // After a failure, the log's periodic maintenance starts the timer again.
        if is_written {
            self.start();
        }
    }
}

/// Runs pool steps until no work is left.
async fn run_worker(pool: &Pool, env: &Env) {
    let mut throttle =
        Throttle { written_bytes: pool.progress().written_bytes, idle_time: IDLE_THRESHOLD };
    while pool.run_step() {
        throttle.wait(pool, env).await;
    }
}

/// Limits the worker's rate according to the log's write rate.
struct Throttle {
    written_bytes: u64,
    /// Time since the log was last written.
    idle_time: Duration,
}

impl Throttle {
    /// Waits until the next step is due. That is the case if the log is idle, if the next segment
    /// would otherwise not be ready in time, or if the log has grown enough to justify filling
    /// another chunk: the worker fills [`FILL_RATIO`] bytes per byte written to the log.
    async fn wait(&mut self, pool: &Pool, env: &Env) {
        let written_bytes_at_start = self.written_bytes;
        loop {
            yield_now().await;
            let progress = pool.progress();
            if progress.written_bytes > self.written_bytes {
                self.idle_time = Duration::ZERO;
                self.written_bytes = progress.written_bytes;
            }
            // `urgency` indicates whether the next segment will be ready in time.
            let is_due = match progress.urgency {
                Urgency::SegmentReady => false,
                Urgency::OnSchedule => {
                    self.written_bytes - written_bytes_at_start >= FILL_CHUNK_BYTES / FILL_RATIO
                }
                Urgency::Late => true,
            };
            if is_due || self.idle_time >= IDLE_THRESHOLD {
                return;
            }
            let pause = if progress.urgency == Urgency::SegmentReady {
                IDLE_THRESHOLD
            } else {
                POLL_INTERVAL
            };
            env.clock.sleep_blocking(pause);
            self.idle_time += pause;
        }
    }
}

/// Yields to the executor. This has no effect on a dedicated thread, but lets a simulator run other
/// tasks.
async fn yield_now() {
    let mut is_first = true;
    poll_fn(|context| {
        if !std::mem::take(&mut is_first) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The maximum time by which `END` lags behind the log, not counting its own write.
const END_INTERVAL: Duration = Duration::from_secs(1);
/// Time without writes after which the log counts as idle, and the worker runs unthrottled.
const IDLE_THRESHOLD: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
