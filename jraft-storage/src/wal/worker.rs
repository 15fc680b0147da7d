//! The lane that makes segment files and takes them back, so that no write waits for that. It has a thread only while there is
//! something to do.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::storage::StorageError;

use super::pool::{FILL_RATIO, Urgency, FILL_CHUNK_BYTES, Pool};

/// Where the work of a [`Pool`] is done.
pub(super) struct FileWorker {
    env: Env,
    is_busy: Arc<AtomicBool>,
}

/// Says that the lane has ended, even if it never began or panicked.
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

    /// Starts the lane, if it does not run. `failed` hears of an error.
    ///
    /// What comes up while it ends waits for the next call.
    pub(super) fn start(
        &self,
        pool: &Arc<Pool>,
        on_error: impl FnOnce(StorageError) + Send + 'static,
    ) {
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let busy = BusyGuard(Arc::clone(&self.is_busy));
        let pool = Arc::clone(pool);
        let env = self.env.clone();
        let task = async move {
            let _busy = busy;
            if let Err(error) = work(&pool, &env).await {
                on_error(error);
            }
        };
        self.env.spawn_on_thread("log files", "log files", task);
    }
}

/// Works until nothing is left to do.
async fn work(pool: &Pool, env: &Env) -> Result<(), StorageError> {
    let mut throttle = Throttle { written: pool.progress().written, idle: IDLE_THRESHOLD };
    while pool.work()? {
        throttle.wait(pool, env).await;
    }
    Ok(())
}

/// What the lane sees of the log.
struct Throttle {
    written: u64,
    /// How long it has written nothing.
    idle: Duration,
}

impl Throttle {
    /// Leaves the disk to the log while entries come in, as far as the next segment permits: the lane fills in proportion to what the log writes.
    async fn wait(&mut self, pool: &Pool, env: &Env) {
        let before = self.written;
        loop {
            yield_now().await;
            let progress = pool.progress();
            if progress.written > self.written {
                self.idle = Duration::ZERO;
                self.written = progress.written;
            }
            let is_due = match progress.urgency {
                Urgency::Relaxed => false,
                Urgency::OnSchedule => self.written - before >= FILL_CHUNK_BYTES / FILL_RATIO,
                Urgency::Late => true,
            };
            if is_due || self.idle >= IDLE_THRESHOLD {
                return;
            }
            let pause = if progress.urgency == Urgency::Relaxed { IDLE_THRESHOLD } else { POLL_INTERVAL };
            env.clock.sleep_blocking(pause);
            self.idle += pause;
        }
    }
}

/// On a thread of its own this is nothing. A simulator may run other tasks here.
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

/// A log that has written nothing for so long leaves the disk to others.
const IDLE_THRESHOLD: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
