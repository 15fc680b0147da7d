//! A log engine and its workers, shared by several groups.

use std::sync::{Arc, OnceLock};

use jraft_spi::GroupId;
use jraft_spi::env::Env;
use jraft_spi::storage::{LogEngine, OpenedLog, StorageError, SyncCallback};

use crate::sync::Mutex;
use crate::worker::log::LogThread;
use crate::worker::log::reader::{self, ReadThread};

/// A log engine that several groups can share.
///
/// The engine's workers stop when the last clone of this value is dropped and the last group is
/// closed.
///
/// An engine that never blocks gets no dedicated thread. It runs on an event loop of the first
/// runtime that uses it, and keeps that runtime alive. If the runtime was built with a custom
/// `Env`, the engine stops when that `Env` stops running tasks.
#[derive(Clone)]
pub struct SharedLogEngine(Arc<Inner>);

struct Inner {
    engine: Mutex<Option<Box<dyn LogEngine>>>,
    workers: OnceLock<Workers>,
}

#[derive(Clone)]
pub(crate) struct Workers {
    pub(crate) log: Arc<LogThread>,
    pub(crate) read: Arc<ReadThread>,
}

impl SharedLogEngine {
    /// Wraps `engine` for sharing. The workers start when the first group uses the engine.
    pub fn new(engine: impl LogEngine) -> Self {
        let engine: Box<dyn LogEngine> = Box::new(engine);
        Self(Arc::new(Inner { engine: Mutex::new(Some(engine)), workers: OnceLock::new() }))
    }

    /// Returns the workers. The first call starts them on `env`, which must belong to an event loop
    /// of `runtime`.
    pub(super) fn workers<R>(&self, env: &Env, name: &str, runtime: &R) -> Workers
    where
        R: Clone + Send + 'static,
    {
        let workers = self.0.workers.get_or_init(|| {
            let engine = self.0.engine.lock().take();
            let mut engine =
                engine.expect("the engine must be taken only once, when its workers start");
            let may_block = engine.may_block();
            if !may_block {
                engine = Box::new(EventLoopEngine { engine, _runtime: runtime.clone() });
            }
            let log = LogThread::start(env, name, engine);
            // If the engine blocks, reads are throttled while the log worker is busy.
            let throttling_log_worker = may_block.then(|| Arc::clone(&log));
            let read = reader::start(env, name, throttling_log_worker);
            Workers { log, read }
        });
        workers.clone()
    }

    /// Drops this clone. If it was the last, waits until the engine is closed and its directory
    /// unlocked.
    pub(super) async fn release(self) {
        let workers = self.0.workers.get().cloned();
        let inner = Arc::into_inner(self.0);
        let was_last = inner.is_some();
        // If this was the last clone, dropping `Inner` closes the workers' queues, which stops the
        // workers.
        drop(inner);
        if let Some(workers) = workers.filter(|_| was_last) {
            workers.log.thread.wait_stopped().await;
        }
    }

    #[cfg(feature = "wal")]
    pub(super) fn downgrade(&self) -> WeakEngine {
        WeakEngine(Arc::downgrade(&self.0))
    }
}

/// An engine that runs on an event loop. Keeps that loop's runtime alive, because groups in other
/// runtimes may use the engine later.
struct EventLoopEngine<R> {
    engine: Box<dyn LogEngine>,
    /// Must be dropped after `engine`: dropping the runtime may stop the event loop, which the
    /// engine needs in order to close.
    _runtime: R,
}

impl<R: Send + 'static> LogEngine for EventLoopEngine<R> {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.engine.open(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        self.engine.sync(done);
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.engine.flush()
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.engine.check_files()
    }

    fn may_block(&self) -> bool {
        self.engine.may_block()
    }

    fn sync_count(&self) -> u64 {
        self.engine.sync_count()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.engine.close()
    }
}

#[cfg(feature = "wal")]
pub(super) struct WeakEngine(std::sync::Weak<Inner>);

#[cfg(feature = "wal")]
impl WeakEngine {
    pub(super) fn upgrade(&self) -> Option<SharedLogEngine> {
        self.0.upgrade().map(SharedLogEngine)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(workers) = self.workers.get() {
            workers.log.thread.close();
            workers.read.close();
        }
    }
}

impl std::fmt::Debug for SharedLogEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedLogEngine")
    }
}
