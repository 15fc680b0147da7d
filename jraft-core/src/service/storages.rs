//! Selects a node's log, metadata and snapshot storage.

use jraft_spi::snapshot::SnapshotStorage;

use super::engine::SharedLogEngine;
use crate::memory::{MemoryLogEngine, MemoryMetaStorage, MemorySnapshotStorage};
use crate::worker::log::MetaLocation;

/// The storages that were set on the builder. Unset ones default to the data directory or to
/// memory.
#[derive(Default)]
pub(super) struct Storages {
    pub(super) engine: Option<SharedLogEngine>,
    pub(super) meta: MetaLocation,
    pub(super) snapshots: Option<Box<dyn SnapshotStorage>>,
}

impl Storages {
    /// Fills unset storage with in-memory implementations.
    pub(super) fn or_in_memory(self) -> Self {
        let Self { engine, meta, snapshots } = self;
        Self {
            engine: engine.or_else(|| Some(SharedLogEngine::new(MemoryLogEngine::new()))),
            meta: meta.or_fallback(MemoryMetaStorage::new()),
            snapshots: snapshots.or_else(|| Some(Box::new(MemorySnapshotStorage::new()))),
        }
    }

    /// Initializes a data directory from a copy of a snapshot. Runs on its own thread, because
    /// copying the files is slow.
    #[cfg(feature = "wal")]
    pub(super) async fn recover_from_snapshot(
        path: std::path::PathBuf,
        snapshot_dir: std::path::PathBuf,
        (group, members): (jraft_spi::GroupId, jraft_spi::Configuration),
        env: &jraft_spi::env::Env,
    ) -> Result<(), jraft_spi::storage::StorageError> {
        use jraft_spi::storage::StorageError;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let log = env.log.clone();
        let task = async move {
            let disk = std::sync::Arc::new(jraft_storage::RealDisk::new()) as _;
            let engine = jraft_storage::DataDirEngine::new(disk, &path, Default::default(), log);
            let result = engine.dir().recover((&group, &members), &snapshot_dir);
            drop(engine);
            // The caller may have dropped its future.
            drop(sender.send(result));
        };
        env.spawn_on_thread("recover", /* thread_name */ "recover", task);
        let stopped_error =
            |_| Err(StorageError::Other("the snapshot recovery thread has stopped".into()));
        receiver.await.unwrap_or_else(stopped_error)
    }

    /// Fills unset storage with implementations in the data directory.
    #[cfg(feature = "wal")]
    pub(super) fn or_in_directory(
        self,
        path: &std::path::Path,
        group: &jraft_spi::GroupId,
        options: &jraft_spi::RaftOptions,
        runtime: &super::runtime::Runtime,
        log: &slog::Logger,
    ) -> Self {
        use jraft_storage::{FileMetaStorage, RealDisk, WalOptions};
        let disk = std::sync::Arc::new(RealDisk::new());
        let mut wal =
            WalOptions { segment_bytes: options.wal_segment_bytes, ..WalOptions::default() };
        if options.snapshot_log_bytes > 0 {
            // The WAL must hold the retained log and the growth between two snapshots. Members take
            // their snapshots at different times. The leader is the last to do so, and waits until
            // the log has grown by twice `snapshot_log_bytes`.
            let max_growth = options.snapshot_log_bytes.saturating_mul(2);
            wal.target_bytes = max_growth.saturating_add(options.log_retention_bytes);
        }
        let max_snapshots = options.max_snapshots as usize;
        let Self { engine, meta, snapshots } = self;
        let (engine, default_snapshots) = match engine {
            Some(engine) => {
                let (disk, root) = (disk.clone(), path.join("snapshot"));
                (
                    engine,
                    jraft_storage::FileSnapshotStorage::new(disk, root, max_snapshots, log.clone()),
                )
            }
            None => {
                let (engine, dir) = runtime.directory_engine(path, wal, log);
                (engine, dir.snapshots(group, max_snapshots, log.clone()))
            }
        };
        Self {
            engine: Some(engine),
            meta: meta.or_fallback(FileMetaStorage::new(disk, path.join("raft_meta"))),
            snapshots: snapshots.or_else(|| Some(Box::new(default_snapshots))),
        }
    }
}

#[cfg(all(test, feature = "wal"))]
mod tests {
    use std::sync::Arc;

    use jraft_spi::snapshot::{SnapshotStorage, SnapshotTable, TABLE_NAME};
    use jraft_spi::storage::{ForcedConfiguration, LogEngine, RaftMeta, StoredMeta};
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
            FileSnapshotStorage::new(disk.clone(), old_dir.join("snapshot"), 1, log.clone());
        snapshots.open().unwrap();
        let mut draft = snapshots.create().unwrap();
        let id = LogId::new(LogIndex(5), Term(2));
        let last = ConfigurationEntry::new(id, "c:1".parse().unwrap(), Configuration::default());
        draft.seal(&SnapshotTable { last, files: Vec::new() }).unwrap();
        let is_installed_from_leader = false;
        snapshots.publish(draft, is_installed_from_leader).unwrap();

        let copy = old_dir.join("snapshot/snapshot_5");
        let mut engine = DataDirEngine::new(disk, &new_dir, Default::default(), log);
        engine.dir().recover((&group, &members), &copy).unwrap();
        let StoredMeta::Here(Some(meta)) = engine.open(&group).unwrap().meta else {
            panic!("recovery must save the metadata")
        };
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
        let error = engine.dir().recover((&"h".parse().unwrap(), &members), &copy).unwrap_err();
        assert!(error.to_string().ends_with("snapshot_5/snapshot_9"), "{error}");
    }
}
