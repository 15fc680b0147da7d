//! The data directories of a runtime. The groups of a directory share its log engine.

use std::collections::BTreeMap;
use std::path::{Component, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::storage::StorageError;
use jraft_spi::{Endpoint, GroupId, NodeId, NodeOptions};
use jraft_storage::{DataDirEngine, Disk, RealDisk, WalOptions};
use tokio::sync::OwnedMutexGuard;

use crate::service::engine::{SharedLogEngine, WeakEngine, run_blocking};
use crate::service::error::StartError;
use crate::sync::Mutex;
use crate::worker::log::LogThread;

/// How long to wait for the previous engine of a directory to close. If its disk is stalled for
/// longer, opening the directory fails because it is still locked.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The path of a data directory.
#[derive(Clone)]
pub(in crate::service) struct DirPath {
    /// The path as the application wrote it.
    pub(in crate::service) given: PathBuf,
    /// Equal for all paths to one directory, before and after it is created.
    pub(super) resolved: PathBuf,
}

impl DirPath {
    /// Resolves symbolic links, `.` and `..`. Accesses the file system.
    pub(in crate::service) fn new(given: PathBuf) -> Self {
        let absolute = std::path::absolute(&given).unwrap_or_else(|_| given.clone());
        let mut resolved = PathBuf::new();
        for component in absolute.components() {
            if component == Component::ParentDir {
                resolved.pop();
            } else {
                resolved.push(component);
                resolved = resolved.canonicalize().unwrap_or(resolved);
            }
        }
        Self { given, resolved }
    }
}

pub(in crate::service) struct Directories {
    pub(in crate::service) disk: Arc<dyn Disk>,
    /// The latest engine of each directory. Its lock is held while an engine is created, so that a
    /// directory never has two.
    engines: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<Option<DirEngine>>>>>,
    /// The log workers of `engines`, for callers that must not wait for their locks.
    workers: Mutex<BTreeMap<PathBuf, Arc<LogThread>>>,
}

/// The engine of a directory, and the address of its groups.
struct DirEngine {
    engine: WeakEngine,
    /// The worker outlives the last user of `engine`, and unlocks the directory when it stops.
    worker: Arc<LogThread>,
    member: Endpoint,
}

impl Default for Directories {
    fn default() -> Self {
        Self {
            disk: Arc::new(RealDisk::new()),
            engines: Mutex::default(),
            workers: Mutex::default(),
        }
    }
}

impl Directories {
    /// Returns the engine of a directory for the node `id`, and starts it if no other group uses
    /// it. `loop_owner` keeps the event loop of `env` running.
    pub(in crate::service) async fn engine(
        &self,
        path: &DirPath,
        id: &NodeId,
        options: &NodeOptions,
        env: &Env,
        loop_owner: &(impl Clone + Send + 'static),
    ) -> Result<SharedLogEngine, StartError> {
        let (mut latest, engine) = self.lock(path, env).await;
        if let Some(latest) = latest.as_ref()
            && let Some(engine) = engine
        {
            latest.check_address(path, id)?;
            return Ok(engine);
        }

        let disk = Arc::clone(&self.disk);
        let engine = DataDirEngine::new(disk, &path.given, wal_options(options), env.log.clone());
        let engine = SharedLogEngine::for_data_dir(engine.preallocate_on(env.clone()));
        let worker = engine.workers(env, id.group.as_str(), loop_owner).log;
        self.workers.lock().insert(path.resolved.clone(), Arc::clone(&worker));
        *latest = Some(DirEngine {
            engine: engine.downgrade(),
            worker,
            member: id.peer.endpoint().clone(),
        });
        Ok(engine)
    }

    /// Returns the log worker of each directory that is in use.
    #[cfg(feature = "http")]
    pub(super) fn workers_in_use(&self) -> BTreeMap<PathBuf, Arc<LogThread>> {
        use futures_util::FutureExt;
        let mut workers = self.workers.lock().clone();
        workers.retain(|_, worker| worker.thread.wait_stopped().now_or_never().is_none());
        workers
    }

    /// Returns the groups that are stored in a directory.
    #[inline(never)]
    pub(in crate::service) fn groups<'a>(
        &'a self,
        path: &'a DirPath,
        env: &'a Env,
    ) -> BoxFuture<'a, Result<Vec<GroupId>, StorageError>> {
        Box::pin(async move {
            let (latest, engine) = self.lock(path, env).await;
            let worker = latest.as_ref().map(|latest| Arc::clone(&latest.worker));
            if let Some(worker) = worker
                && let Some(engine) = engine
            {
                drop(latest);
                let groups = worker.groups().await;
                engine.release().await;
                return groups;
            }

            // Starting groups wait until the directory is closed again, even if the caller has
            // dropped this future. The first of them then opens it with its own options.
            let disk = Arc::clone(&self.disk);
            let path = path.given.clone();
            let log = env.log.clone();
            run_blocking(env, "list groups", move || {
                let _latest = latest;
                DataDirEngine::stored_groups(disk, &path, log)
            })
            .await
        })
    }

    /// Deletes a group that is not running from a directory.
    #[inline(never)]
    pub(in crate::service) fn destroy_group<'a>(
        &'a self,
        path: &'a DirPath,
        group: GroupId,
        env: &'a Env,
    ) -> BoxFuture<'a, Result<(), StorageError>> {
        Box::pin(async move {
            let (latest, engine) = self.lock(path, env).await;
            if let Some(engine) = engine {
                drop(latest);
                let result = engine.remove(group, env).await;
                engine.release().await;
                return result;
            }

            let disk = Arc::clone(&self.disk);
            let path = path.given.clone();
            let log = env.log.clone();
            run_blocking(env, "destroy group", move || {
                let _latest = latest;
                DataDirEngine::destroy_stored_group(disk, &path, &group, log)
            })
            .await
        })
    }

    /// Locks the entry of a directory, and returns it with the engine if that is in use. Otherwise
    /// waits until the previous engine has closed.
    async fn lock(
        &self,
        path: &DirPath,
        env: &Env,
    ) -> (OwnedMutexGuard<Option<DirEngine>>, Option<SharedLogEngine>) {
        let entry = Arc::clone(self.engines.lock().entry(path.resolved.clone()).or_default());
        let latest = entry.lock_owned().await;
        let engine = latest.as_ref().and_then(|latest| latest.engine.upgrade());
        if engine.is_none()
            && let Some(closing) = latest.as_ref()
        {
            env.timeout(CLOSE_TIMEOUT, closing.worker.thread.wait_stopped()).await;
        }
        (latest, engine)
    }
}

impl DirEngine {
    /// Checks that the node `id` can share this engine.
    fn check_address(&self, path: &DirPath, id: &NodeId) -> Result<(), StartError> {
        let owner = &self.member;
        if owner != id.peer.endpoint() {
            let reason = format!(
                "its data directory {} is in use by the member at {owner}. Groups that share a \
                 directory must have the same address",
                path.given.display()
            );
            return Err(StartError::Identity { node: id.clone(), reason });
        }
        Ok(())
    }
}

fn wal_options(options: &NodeOptions) -> WalOptions {
    let segment_bytes = options.runtime.wal_segment_bytes;
    let raft = &options.raft;
    let min_free_disk_bytes = options.runtime.min_free_disk_bytes;
    let mut wal = WalOptions { segment_bytes, min_free_disk_bytes, ..WalOptions::default() };
    if raft.snapshot_log_bytes > 0 {
        // The WAL must hold the retained log and the growth between two snapshots. Members take
        // their snapshots at different times. The leader is the last to do so, and waits until the
        // log has grown by twice `snapshot_log_bytes`.
        let max_growth = raft.snapshot_log_bytes.saturating_mul(2);
        wal.target_bytes = max_growth.saturating_add(raft.log_retention_bytes);
    }
    wal
}
