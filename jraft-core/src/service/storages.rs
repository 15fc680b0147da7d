//! Selects a node's log and snapshot storage.

#[cfg(feature = "wal")]
use std::path::{Path, PathBuf};

use jraft_spi::snapshot::SnapshotStorage;
#[cfg(feature = "wal")]
use jraft_spi::{Configuration, GroupId, NodeId, NodeOptions, env::Env, storage::StorageError};
#[cfg(feature = "wal")]
use jraft_storage::{FileSnapshotStorage, Restore};

use super::engine::SharedLogEngine;
#[cfg(feature = "wal")]
use super::{
    backup_dir, engine::run_blocking, error::StartError, runtime::Runtime,
    runtime::directories::DirPath,
};
use crate::memory::{MemoryLogEngine, MemorySnapshotStorage};
use crate::state_machine::OpenExport;

/// The storages that were set on the builder. Unset ones default to the data directory or to
/// memory.
#[derive(Default)]
pub(super) struct Storages {
    pub(super) engine: Option<SharedLogEngine>,
    pub(super) snapshots: Option<Box<dyn SnapshotStorage>>,
    /// Whether nobody else has `snapshots`, and they are in memory.
    pub(super) are_snapshots_volatile: bool,
    pub(super) restored_export: Option<OpenExport>,
}

impl Storages {
    /// Fills unset storage with in-memory implementations.
    pub(super) fn or_in_memory(self) -> Self {
        let Self { engine, snapshots, restored_export, .. } = self;
        Self {
            are_snapshots_volatile: snapshots.is_none(),
            restored_export,
            engine: engine.or_else(|| Some(SharedLogEngine::new(MemoryLogEngine::new()))),
            snapshots: snapshots.or_else(|| Some(Box::new(MemorySnapshotStorage::new()))),
        }
    }
}

/// The builder's settings for a data directory.
#[cfg(feature = "wal")]
pub(super) struct DataDirPlan {
    pub(super) path: DirPath,
    /// Whether a new group may be added to other groups.
    pub(super) is_shared: bool,
    /// A copied snapshot from which the group is initialized if it is new.
    pub(super) recover_from: Option<PathBuf>,
    /// Whether the node has a store, which imports its data directly from that snapshot.
    pub(super) has_store: bool,
}

#[cfg(feature = "wal")]
impl Storages {
    /// Fills unset storage with implementations in the data directory, and restores the group from
    /// a snapshot if that is requested.
    pub(super) async fn fill_from_directory(
        &mut self,
        DataDirPlan { path, is_shared, recover_from, has_store }: DataDirPlan,
        id: &NodeId,
        members: &Configuration,
        options: &NodeOptions,
        runtime: &Runtime,
        env: &Env,
    ) -> Result<(), StartError> {
        let is_custom = self.engine.is_some() || self.snapshots.is_some();
        if recover_from.is_some() && is_custom {
            let text =
                "`recover_from` requires that the log and the snapshots are in the data directory";
            return Err(StorageError::Other(text.into()).into());
        }
        if self.engine.is_some() {
            let disk = std::sync::Arc::clone(&runtime.inner().directories.disk);
            let root = path.given.join("groups").join(id.group.as_str()).join("snapshot");
            let snapshots = FileSnapshotStorage::new(disk, root, env.log.clone());
            self.snapshots.get_or_insert_with(|| Box::new(snapshots));
            return Ok(());
        }

        let engine = runtime.inner().directories.engine(&path, id, options, env, runtime).await?;
        if !is_shared && let Err(error) = check_owner(&path, id, runtime, env).await {
            engine.release().await;
            return Err(error);
        }
        let dir = engine.data_dir().expect("the engine of a directory must have that directory");
        self.snapshots.get_or_insert_with(|| Box::new(dir.snapshots(&id.group, env.log.clone())));
        if let Some(backup) = recover_from {
            let group = id.group.clone();
            let members = members.clone();
            if has_store && self.restored_export.is_none() {
                self.restored_export = Some(backup_dir::open_export(runtime.disk(), &backup));
            }
            let omitted = has_store.then_some(crate::state_machine::DATABASE_FILE);
            let notice = nothing_restored(&group, &backup);
            let recover = move || dir.recover(&group, &members, &backup, omitted);
            match run_blocking(env, "recover", recover).await {
                Ok(Restore::AtBackup) => {}
                Ok(Restore::Skipped) => slog::warn!(env.log, "{notice}"),
                Err(error) => {
                    engine.release().await;
                    return Err(error.into());
                }
            }
        }
        self.engine = Some(engine);
        Ok(())
    }
}

/// Fails if the directory at `path` holds groups, but not that of the node `id`.
#[cfg(feature = "wal")]
async fn check_owner(
    path: &DirPath,
    id: &NodeId,
    runtime: &Runtime,
    env: &Env,
) -> Result<(), StartError> {
    let stored = runtime.inner().directories.groups(path, env).await?;
    let Some(owner) = stored.first().filter(|_| !stored.contains(&id.group)) else { return Ok(()) };
    let reason = format!(
        "its data directory {} holds the group {owner}, and not {}. A group cannot be renamed: \
         correct the name, or use another directory. To keep several groups in this one, start \
         them with `shared_data_dir`",
        path.given.display(),
        id.group
    );
    Err(StartError::Identity { node: id.clone(), reason })
}

#[cfg(feature = "wal")]
fn nothing_restored(group: &GroupId, backup: &Path) -> String {
    format!(
        "nothing was restored from {}, because the data directory already has group {group}. The \
         node continues with that data, and no longer needs `recover_from`. To discard the data, \
         use an empty data directory on every member",
        backup.display()
    )
}

#[cfg(feature = "wal")]
impl Runtime {
    /// Returns the groups that are stored in the data directory `dir`, running or not, in ascending
    /// order. A directory that does not exist has none, and is not created. A group is stored from
    /// its first start, even if that start fails later, until it is
    /// [destroyed](Self::destroy_stored_group). A failed restore leaves no group behind.
    ///
    /// A process calls this after a restart to learn which groups to start:
    ///
    /// ```no_run
    /// # use jraft_core::{RaftGroupService, Runtime, StateMachine};
    /// # async fn example<M: StateMachine + Default>() -> Result<(), Box<dyn std::error::Error>> {
    /// let runtime = Runtime::new()?;
    /// let starts = runtime.stored_groups("data").await?.into_iter().map(|group| {
    ///     let builder = RaftGroupService::builder(group, "10.0.0.1:8081");
    ///     // Needed if the process stopped before the group's first election.
    ///     let builder = builder.initial_conf("10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081");
    ///     builder.runtime(&runtime).shared_data_dir("data").start(M::default())
    /// });
    /// // Concurrent starts share their fsyncs.
    /// let services = futures_util::future::try_join_all(starts).await?;
    /// # drop(services);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`StorageError::Locked`] if another runtime or process has the directory open, and
    /// any other [`StorageError`] if its log cannot be opened.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stored_groups(
        &self,
        dir: impl Into<PathBuf>,
    ) -> Result<Vec<GroupId>, StorageError> {
        self.inner().directories.groups(&DirPath::new(dir.into()), &self.env()).await
    }

    /// Permanently deletes the log, metadata, snapshots and database of a group that is not running
    /// from the data directory `dir`. Other groups in the directory keep their data, and may be
    /// running. Does nothing if the group is not stored.
    ///
    /// This is [`RaftGroupService::destroy`](crate::RaftGroupService::destroy) for a member that
    /// has been shut down or cannot start, and it has the same consequences. If the group uses a
    /// custom snapshot storage or a separate `database_dir`, the caller must delete its data there
    /// before it starts the group again. The data of a custom log engine is not affected.
    ///
    /// # Errors
    /// - [`StorageError::Other`] if the group is running, or its shutdown has timed out and is not
    ///   complete yet. Nothing is deleted.
    /// - [`StorageError::Locked`] if another runtime or process has the directory open.
    /// - Any other [`StorageError`] if the log cannot be opened or written, or the snapshots cannot
    ///   be deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped or the process crashes, the group is either intact or removed,
    /// except that a `StoredApp` may have lost only its database.
    pub async fn destroy_stored_group(
        &self,
        dir: impl Into<PathBuf>,
        group: &GroupId,
    ) -> Result<(), StorageError> {
        let path = DirPath::new(dir.into());
        self.inner().directories.destroy_group(&path, group.clone(), &self.env()).await
    }
}

#[cfg(all(test, feature = "wal"))]
mod tests {
    use std::sync::Arc;

    use jraft_spi::snapshot::{SnapshotStorage, SnapshotTable, TABLE_NAME};
    use jraft_spi::storage::{ForcedConfiguration, LogEngine, RaftMeta};
    use jraft_spi::{Configuration, ConfigurationEntry, GroupId, LogId, LogIndex, Term};
    use jraft_storage::{DataDirEngine, FileSnapshotStorage, RealDisk};

    #[test]
    fn recovery_from_snapshot_forces_configuration() {
        let dirs = tempfile::tempdir().unwrap();
        let old_dir = dirs.path().join("old");
        let new_dir = dirs.path().join("new");
        let disk = Arc::new(RealDisk::new());
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let group: GroupId = "g".parse().unwrap();
        let members: Configuration = "a:1,b:1".parse().unwrap();
        let mut snapshots =
            FileSnapshotStorage::new(disk.clone(), old_dir.join("snapshot"), log.clone());
        snapshots.open().unwrap();
        let mut draft = snapshots.create().unwrap();
        let id = LogId::new(LogIndex(5), Term(2));
        let last = ConfigurationEntry::new(id, "c:1".parse().unwrap(), Configuration::default());
        draft.seal(&SnapshotTable { last, ..Default::default() }).unwrap();
        let is_installed_from_leader = false;
        snapshots.publish(draft, is_installed_from_leader).unwrap();

        let copy = old_dir.join("snapshot/snapshot_5");
        let mut engine = DataDirEngine::new(disk, &new_dir, Default::default(), log);
        engine.dir().recover(&group, &members, &copy, /* omitted */ None).unwrap();
        let meta = engine.open(&group).unwrap().storage.load_meta().unwrap().unwrap();
        let meta = RaftMeta::decode(&meta).unwrap();
        assert_eq!(
            meta.forced_conf,
            Some(ForcedConfiguration { members: members.clone(), up_to_term: Term(2) })
        );

        // An operator has copied a newer snapshot into the directory of the old one by mistake. The
        // error must name the nested snapshot.
        let nested_snapshot = copy.join("snapshot_9");
        std::fs::create_dir(&nested_snapshot).unwrap();
        std::fs::copy(copy.join(TABLE_NAME), nested_snapshot.join(TABLE_NAME)).unwrap();
        let error = engine.dir().recover(&"h".parse().unwrap(), &members, &copy, None).unwrap_err();
        assert!(error.to_string().ends_with(nested_snapshot.to_str().unwrap()), "{error}");
    }
}
