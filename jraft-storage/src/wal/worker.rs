//! The lane that makes segment files and takes them back, so that no write waits for that. It has a thread only while there is
//! something to do.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::storage::StorageError;

use super::pool::{FILLED_PER_WRITTEN, Next, PIECE_BYTES, Pool};

/// Where the work of a [`Pool`] is done.
pub(super) struct FileLane {
    env: Env,
    is_busy: Arc<AtomicBool>,
}

/// Says that the lane has ended, even if it never began or panicked.
struct Busy(Arc<AtomicBool>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl FileLane {
    pub(super) fn new(env: Env) -> Self {
        Self { env, is_busy: Arc::default() }
    }

    /// Starts the lane, if it does not run. `failed` hears of an error.
    ///
    /// What comes up while it ends waits for the next call.
    pub(super) fn start(
        &self,
        pool: &Arc<Pool>,
        failed: impl FnOnce(StorageError) + Send + 'static,
    ) {
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let busy = Busy(Arc::clone(&self.is_busy));
        let pool = Arc::clone(pool);
        let env = self.env.clone();
        let task = async move {
            let _busy = busy;
            if let Err(error) = work(&pool, &env).await {
                failed(error);
            }
        };
        self.env.spawn_on_thread("log files", "log files", task);
    }
}

/// Works until nothing is left to do.
async fn work(pool: &Pool, env: &Env) -> Result<(), StorageError> {
    let mut log = Watched { written: pool.pace().written, rested: REST };
    while pool.work()? {
        log.make_way(pool, env).await;
    }
    Ok(())
}

/// What the lane sees of the log.
struct Watched {
    written: u64,
    /// How long it has written nothing.
    rested: Duration,
}

impl Watched {
    /// Leaves the disk to the log while entries come in, as far as the next segment permits: the lane fills in proportion to what the log writes.
    async fn make_way(&mut self, pool: &Pool, env: &Env) {
        let before = self.written;
        loop {
            let_others_run().await;
            let pace = pool.pace();
            if pace.written > self.written {
                self.rested = Duration::ZERO;
                self.written = pace.written;
            }
            let is_due = match pace.next {
                Next::CanWait => false,
                Next::InTime => self.written - before >= PIECE_BYTES / FILLED_PER_WRITTEN,
                Next::Late => true,
            };
            if is_due || self.rested >= REST {
                return;
            }
            let pause = if pace.next == Next::CanWait { REST } else { MOMENT };
            env.clock.sleep_blocking(pause);
            self.rested += pause;
        }
    }
}

/// On a thread of its own this is nothing. A simulator may run other tasks here.
async fn let_others_run() {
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
const REST: Duration = Duration::from_millis(100);
const MOMENT: Duration = Duration::from_millis(10);
