//! A log engine and its workers, shared by several groups.

use std::sync::{Arc, OnceLock};

use jraft_spi::GroupId;
use jraft_spi::env::Env;
use jraft_spi::storage::{LogEngine, StorageError};

use crate::sync::Mutex;
use crate::worker::log::LogThread;
use crate::worker::log::reader::{self, ReadThread};

/// A log engine that several groups can share.
///
/// The engine's workers stop when the last clone of this value is dropped and the last group is
/// closed.
///
/// The engine uses an event loop of the first runtime that uses it, and keeps that runtime alive.
/// If the runtime was built with a custom `Env`, the engine stops when that `Env` stops running
/// tasks. An engine that never blocks runs entirely on that event loop.
#[derive(Clone)]
pub struct SharedLogEngine(Arc<Inner>);

struct Inner {
    engine: Mutex<Option<Box<dyn LogEngine>>>,
    workers: OnceLock<Workers>,
    /// Set if this is the engine of a data directory.
    #[cfg(feature = "wal")]
    data_dir: OnceLock<jraft_storage::DataDir>,
}

#[derive(Clone)]
pub(crate) struct Workers {
    pub(crate) log: Arc<LogThread>,
    /// Reads log entries.
    pub(crate) read: Arc<ReadThread>,
    /// Reads snapshot files, so that they do not delay followers that catch up from the log.
    pub(crate) file_read: Arc<ReadThread>,
}

impl SharedLogEngine {
    /// Wraps `engine` for sharing. The workers start when the first group uses the engine.
    pub fn new(engine: impl LogEngine) -> Self {
        let engine: Box<dyn LogEngine> = Box::new(engine);
        Self(Arc::new(Inner {
            engine: Mutex::new(Some(engine)),
            workers: OnceLock::new(),
            #[cfg(feature = "wal")]
            data_dir: OnceLock::new(),
        }))
    }

    #[cfg(feature = "wal")]
    pub(super) fn for_data_dir(engine: jraft_storage::DataDirEngine) -> Self {
        let dir = engine.dir();
        let shared = Self::new(engine);
        shared.0.data_dir.get_or_init(|| dir);
        shared
    }

    #[cfg(feature = "wal")]
    pub(super) fn data_dir(&self) -> Option<jraft_storage::DataDir> {
        self.0.data_dir.get().cloned()
    }

    /// Persists the removal of a closed group, and then deletes its snapshots from the data
    /// directory. After a crash in between, the engine deletes them when it is next opened.
    #[cfg_attr(not(feature = "wal"), expect(unused_variables, reason = "there are no files"))]
    pub(super) async fn remove(&self, group: GroupId, env: &Env) -> Result<(), StorageError> {
        let workers = self.0.workers.get().expect("a group must have started the workers");
        workers.log.remove(group).await?;
        jraft_spi::sim_point!("group removed");
        #[cfg(feature = "wal")]
        if let Some(dir) = self.data_dir() {
            run_blocking(env, "delete snapshots", move || dir.delete_removed_snapshots()).await?;
        }
        Ok(())
    }

    /// Returns the workers. The first call starts them on `env`, which must belong to an event loop
    /// of `runtime`.
    pub(super) fn workers<R>(&self, env: &Env, name: &str, runtime: &R) -> Workers
    where
        R: Clone + Send + 'static,
    {
        let workers = self.0.workers.get_or_init(|| {
            let engine = self.0.engine.lock().take();
            let engine =
                engine.expect("the engine must be taken only once, when its workers start");
            let may_block = engine.may_block();
            // Groups in other runtimes may use the engine later, so it keeps this one alive.
            let log = LogThread::start(env, name, engine, runtime.clone());
            // If the engine blocks, reads are throttled while the log worker is busy.
            let start_reader = || reader::start(env, name, may_block.then(|| Arc::clone(&log)));
            Workers { read: start_reader(), file_read: start_reader(), log }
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
        if was_last && let Some(workers) = workers {
            workers.log.thread.wait_stopped().await;
        }
    }

    #[cfg(feature = "wal")]
    pub(super) fn downgrade(&self) -> WeakEngine {
        WeakEngine(Arc::downgrade(&self.0))
    }
}

/// Runs slow file I/O on a worker thread. The work continues if the future is dropped.
pub(super) async fn run_blocking<T: Send + 'static>(
    env: &Env,
    name: &'static str,
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, StorageError> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let task = Box::pin(async move { drop(sender.send(work())) });
    env.spawn.spawn(name, &jraft_spi::env::SpawnTarget::Pool, task);
    let stopped_error = |_| Err(StorageError::Other(format!("the task \"{name}\" has stopped")));
    receiver.await.unwrap_or_else(stopped_error)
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
            workers.file_read.close();
        }
    }
}

impl std::fmt::Debug for SharedLogEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedLogEngine")
    }
}
