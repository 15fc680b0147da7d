//! Restarts of nodes on a log engine that the caller owns.
#![cfg(feature = "wal")]

use std::sync::{Arc, mpsc};

use crate::support::{
    Sum, TEST_TIMEOUT, encode_number, in_real_time, in_virtual_time, runtime, test_options,
};
use jraft_core::memory::MemoryLogEngine;
use jraft_core::status::Role;
use jraft_core::storage::{LogEngine, OpenedLog, SharedLogEngine, StorageError, SyncCallback};
use jraft_core::{GroupId, RaftGroupBuilder, RaftGroupService, Runtime, StartError};
use jraft_storage::{DataDirEngine, FileSnapshotStorage, RealDisk, WalOptions};

/// The resources that outlive a node's restarts.
struct Host {
    dir: tempfile::TempDir,
    engine: SharedLogEngine,
    runtime: Runtime,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let disk = Arc::new(RealDisk::new());
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let engine = SharedLogEngine::new(DataDirEngine::new(disk, dir.path(), options, log));
        Self { dir, engine, runtime: runtime() }
    }

    fn builder(&self, group: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder(group, "a:1").initial_conf("a:1");
        let builder = builder.runtime(&self.runtime).in_memory().options(test_options());
        builder.log_engine(&self.engine)
    }
}

async fn add(service: &RaftGroupService, amount: i64) -> i64 {
    service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
    service.node().propose::<i64>(encode_number(amount)).await.unwrap()
}

#[test]
fn group_restarts_on_same_engine() {
    in_virtual_time(async {
        let host = Host::new();
        for round in 1..=3 {
            let service = host.builder("g").start(Sum::default()).await.unwrap();
            assert_eq!(add(&service, 5).await, 5 * round, "the log must be replayed");
            let error = host.builder("g").start(Sum::default()).await.unwrap_err();
            assert!(error.to_string().contains("already registered"), "{error}");
            service.shutdown().await.unwrap();
        }
    });
}

#[test]
fn failed_start_releases_log() {
    in_virtual_time(async {
        let host = Host::new();
        let service = host.builder("g").start(Sum::default()).await.unwrap();
        assert_eq!(add(&service, 7).await, 7);
        service.shutdown().await.unwrap();
        // Fail to start twice: first because the snapshots cannot be read, then because the port
        // is in use. Each failure must release the log, or the last start could not open it.
        // A file cannot contain a directory.
        let (path, log) = (host.dir.path().join("FORMAT"), host.runtime.env().log);
        let unreadable = FileSnapshotStorage::new(Arc::new(RealDisk::new()), path, log);
        let builder = host.builder("g").snapshot_storage(unreadable);
        let error = builder.start(Sum::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Storage(_)), "{error}");
        let other_runtime = runtime();
        let port_owner =
            RaftGroupService::builder("h", "a:1").initial_conf("a:1").runtime(&other_runtime);
        let port_owner = port_owner.in_memory().start(Sum::default()).await.unwrap();
        let error = host.builder("g").start(Sum::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Listen(_)), "{error:?}");
        port_owner.shutdown().await.unwrap();
        let service = host.builder("g").start(Sum::default()).await.unwrap();
        assert_eq!(add(&service, 1).await, 8);
        service.shutdown().await.unwrap();
    });
}

/// An in-memory engine that signals when it is closed.
struct NotifiesOnClose(MemoryLogEngine, mpsc::Sender<()>);

impl LogEngine for NotifiesOnClose {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.0.open(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        self.0.sync(done);
    }

    fn may_block(&self) -> bool {
        self.0.may_block()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.1.send(()).unwrap();
        self.0.close()
    }
}

#[test]
fn non_blocking_engine_outlives_first_runtime() {
    // Uses real time, because each service starts and stops its own threads.
    in_real_time(async {
        let (closed_tx, closed_rx) = mpsc::channel();
        let engine = SharedLogEngine::new(NotifiesOnClose(MemoryLogEngine::new(), closed_tx));
        let start = |group: &str, address: &str| {
            let builder = RaftGroupService::builder(group, address).initial_conf(address);
            let builder = builder
                .runtime(&crate::support::in_memory_runtime())
                .in_memory()
                .options(test_options());
            builder.log_engine(&engine).start(Sum::default())
        };
        let first = start("g", "a:1").await.unwrap();
        let other_group = start("h", "b:1").await.unwrap();
        assert_eq!((add(&first, 5).await, add(&other_group, 1).await), (5, 1));
        first.shutdown().await.unwrap();
        for round in 2..=4 {
            let restarted = start("g", "a:1").await.unwrap();
            assert_eq!(add(&restarted, 5).await, 5 * round, "the log must be replayed");
            restarted.shutdown().await.unwrap();
            assert_eq!(add(&other_group, 1).await, round);
        }
        other_group.shutdown().await.unwrap();
        assert!(closed_rx.try_recv().is_err(), "the engine must stay open for later starts");
        drop(engine);
        closed_rx.recv_timeout(TEST_TIMEOUT).unwrap();
    });
}

#[cfg(feature = "bolt")]
#[test]
fn groups_share_port_with_or_without_sharing_directory() {
    // Uses real time, because the groups share a TCP port.
    in_real_time(async {
        let (dir, runtime) = (tempfile::tempdir().unwrap(), runtime());
        let port = crate::support::ports::ReservedPort::new();
        let address = port.address();
        let start = |group: &str, dir_name: &str| {
            let builder =
                RaftGroupService::builder(group, address.as_str()).initial_conf(address.as_str());
            let builder = builder.runtime(&runtime).shared_data_dir(dir.path().join(dir_name));
            builder.options(test_options()).start(Sum::default())
        };
        let first = start("g", "one").await.unwrap();
        let (second, third) = (start("h", "one").await.unwrap(), start("i", "two").await.unwrap());
        assert_eq!((add(&first, 5).await, add(&second, 1).await, add(&third, 2).await), (5, 1, 2));
        runtime.shutdown().await.unwrap();
    });
}
