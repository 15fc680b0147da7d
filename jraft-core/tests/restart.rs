//! Restarts of nodes on a log engine that the caller owns.
#![cfg(feature = "wal")]

use std::path::Path;
use std::sync::{Arc, mpsc};

use crate::support::{LIMIT, Sum, in_real_time, number, quick, runtime, within};
use jraft_core::members::GroupId;
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, Network};
use jraft_core::status::Role;
use jraft_core::storage::{Durable, LogEngine, OpenedLog, SharedLogEngine, StorageError};
use jraft_core::{RaftGroupBuilder, RaftGroupService, Runtime, StartError};
use jraft_storage::{FileMetaStorage, RealDisk, WalEngine, WalOptions};

struct Host {
    dir: tempfile::TempDir,
    engine: SharedLogEngine,
    runtime: Runtime,
    network: Network,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let disk = Arc::new(RealDisk::new());
        let wal = WalEngine::open(disk, dir.path().join("log"), WalOptions::default(), log);
        let engine = SharedLogEngine::new(wal.unwrap());
        Self { dir, engine, runtime: runtime(), network: Network::new() }
    }

    fn builder(&self, group: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder(group, "a:1").initial_conf("a:1");
        let builder = builder.runtime(&self.runtime).in_memory(&self.network).options(quick());
        builder.log_engine(&self.engine).meta_storage(meta(self.dir.path()))
    }
}

fn meta(dir: &Path) -> FileMetaStorage {
    FileMetaStorage::new(Arc::new(RealDisk::new()), dir.join("meta"))
}

async fn add(service: &RaftGroupService, by: i64) -> i64 {
    service.node().watch().until(|status| status.role == Role::Leader).await;
    service.node().propose::<i64>(number(by)).await.unwrap()
}

#[test]
fn a_group_that_was_shut_down_starts_again_over_the_same_engine() {
    within(async {
        let host = Host::new();
        for round in 1..=3 {
            let service = host.builder("g").start(Sum::default()).await.unwrap();
            assert_eq!(add(&service, 5).await, 5 * round, "the log was replayed");
            let twice = host.builder("g").start(Sum::default()).await.unwrap_err();
            assert!(twice.to_string().contains("already open"), "{twice}");
            service.shutdown().await;
        }
    });
}

#[test]
fn a_start_that_failed_leaves_the_log_free() {
    within(async {
        let host = Host::new();
        let service = host.builder("g").start(Sum::default()).await.unwrap();
        assert_eq!(add(&service, 7).await, 7);
        service.shutdown().await;
        // Two failing starts: a log without metadata, and a port in use.
        let without = host.builder("g").meta_storage(MemoryMetaStorage::new());
        let error = without.start(Sum::default()).await.unwrap_err();
        assert!(error.to_string().contains("are missing, but its log ends"), "{error}");
        let other = runtime();
        let in_the_way = RaftGroupService::builder("h", "a:1").initial_conf("a:1").runtime(&other);
        let in_the_way = in_the_way.in_memory(&host.network).start(Sum::default()).await.unwrap();
        let error = host.builder("g").start(Sum::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Listen(_)), "{error:?}");
        in_the_way.shutdown().await;
        let service = host.builder("g").start(Sum::default()).await.unwrap();
        assert_eq!(add(&service, 1).await, 8);
        service.shutdown().await;
    });
}

/// An in-memory engine that signals when it is closed.
struct NotifiesOnClose(MemoryLogEngine, mpsc::Sender<()>);

impl LogEngine for NotifiesOnClose {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.0.open(group)
    }

    fn sync(&mut self, done: Durable) {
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
fn an_engine_without_a_thread_outlives_the_runtime_of_its_first_group() {
    // Each service starts and ends threads of its own.
    in_real_time(async {
        let (closed, closes) = mpsc::channel();
        let engine = SharedLogEngine::new(NotifiesOnClose(MemoryLogEngine::new(), closed));
        let (network, meta) = (Network::new(), MemoryMetaStorage::new());
        // Each service has a runtime of its own.
        let start = |group: &str, me: &str, meta| {
            let builder = RaftGroupService::builder(group, me).initial_conf(me);
            let builder = builder.in_memory(&network).options(quick());
            builder.log_engine(&engine).meta_storage(meta).start(Sum::default())
        };
        let first = start("g", "a:1", meta.clone()).await.unwrap();
        let other = start("h", "b:1", MemoryMetaStorage::new()).await.unwrap();
        assert_eq!((add(&first, 5).await, add(&other, 1).await), (5, 1));
        first.shutdown().await;
        for round in 2..=4 {
            let again = start("g", "a:1", meta.clone()).await.unwrap();
            assert_eq!(add(&again, 5).await, 5 * round, "the log was replayed");
            again.shutdown().await;
            assert_eq!(add(&other, 1).await, round);
        }
        other.shutdown().await;
        assert!(closes.try_recv().is_err(), "the engine must stay open for later starts");
        drop(engine);
        closes.recv_timeout(LIMIT).unwrap();
    });
}

#[cfg(feature = "bolt")]
#[test]
fn groups_share_a_port_and_each_needs_a_data_directory_of_its_own() {
    // The groups share a TCP port.
    in_real_time(async {
        let (dir, runtime) = (tempfile::tempdir().unwrap(), runtime());
        let port = crate::support::ports::ReservedPort::new();
        let me = port.address();
        let start = |group: &str, data: &str| {
            let builder = RaftGroupService::builder(group, me.as_str()).initial_conf(me.as_str());
            let builder = builder.runtime(&runtime).data_dir(dir.path().join(data));
            builder.options(quick()).start(Sum::default())
        };
        let first = start("g", "one").await.unwrap();
        let refused = start("h", "one").await.unwrap_err().to_string();
        assert!(refused.contains("group h needs its own data directory"), "{refused}");
        let second = start("h", "two").await.unwrap();
        assert_eq!((add(&first, 5).await, add(&second, 1).await), (5, 1));
        runtime.shutdown().await;
    });
}
