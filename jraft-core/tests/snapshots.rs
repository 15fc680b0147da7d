//! Saving, restoring and installing snapshots. Follows SOFAJRaft's `NodeTest`.

use std::sync::Arc;
use std::time::Duration;

use crate::support::cluster::{ALL, Cluster, Members, Typed};
use crate::support::disk::Disk;
use crate::support::transport::TestTransport;
use crate::support::{in_virtual_time, runtime, sleep_ms};
use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader, TABLE_NAME};
use jraft_core::status::Role;
use jraft_core::storage::{LogEngine, SharedLogEngine};
use jraft_core::{
    App, ApplyError, Entries, Error, NodeOptions, RaftGroupService, Rejection, StateMachine,
};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::RaftClientService;
use parking_lot::Mutex;

/// The sum of all amounts, and the list of these amounts, which makes the snapshot grow.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sum(i64, Vec<i64>);

impl App for Sum {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.1.push(amount);
        self.0
    }
}

type Configure = fn(&mut NodeOptions);
type Group = Cluster<Typed<Sum>>;

impl Group {
    async fn start_three(configure: Configure) -> Self {
        Self::new().start_all(configure).await
    }

    async fn start_all(self, configure: Configure) -> Self {
        let mut group = self;
        group.group = "sum";
        (group.options.election_timeout_ms, group.options.raft.log_retention_bytes) = (300, 0);
        configure(&mut group.options);
        group.start(&ALL).await;
        group
    }

    /// Proposes `count` increments through member `i`, and returns the total.
    async fn add(&self, i: usize, count: i64) -> i64 {
        let mut sum = 0;
        for _ in 0..count {
            sum = self.handle(i).propose(1).await.unwrap();
        }
        sum
    }

    /// Saves a snapshot on each of these members, and waits until their logs are compacted.
    async fn compact(&self, members: &[usize]) {
        for &i in members {
            self.node(i).snapshot().await.unwrap();
        }
        // A leader does not compact entries that a recently active member still needs. Wait until
        // the stopped member no longer counts as active.
        sleep_ms(1000).await;
        self.add(members[0], 1).await;
    }

    /// Returns the sum and the number of applied commands, from a linearizable read on member `i`.
    async fn read(&self, i: usize) -> (i64, usize) {
        self.handle(i).read(|sum| (sum.0, sum.1.len())).await.unwrap()
    }

    /// Two members compact their logs twice while the third is down, so it must install a snapshot.
    async fn assert_installs_snapshot(self, configure: Configure) {
        let mut group = self.start_all(configure).await;
        assert_eq!(group.add(0, 20).await, 20);
        group.stop(2).await;
        for _ in 0..2 {
            group.add(0, 100).await;
            group.compact(&[0, 1]).await;
        }
        // There are 222 commands: 20 at first, and 101 in each round, including the one that
        // `compact` adds. The log also has other entries, so check only that its last index is in
        // `200..300`.
        assert_eq!(group.node(0).status().last_log.index.0 / 100, 2);
        group.start(2).await;
        assert_eq!(group.read(2).await, (222, 222));
        assert!(group.node(2).status().snapshot.index.0 > 200);
        let log_report = |i: usize| group.node(i).metrics().log;
        while log_report(2).snapshot_install_ms.is_none() {
            sleep_ms(10).await;
        }
        assert!(
            log_report(0).snapshot_save_ms.is_some() && log_report(0).snapshot_install_ms.is_none()
        );
        group.runtime.shutdown().await.unwrap();
    }
}

#[test]
fn restores_snapshot_on_restart() {
    in_virtual_time(async {
        let mut group = Group::start_three(|_| {}).await;
        assert_eq!(group.add(0, 20).await, 20);
        let leader = group.node(0).leader().unwrap();
        let i = leader.to_string().as_str().index();
        let snapshot_id = group.node(i).snapshot().await.unwrap();
        assert_eq!(
            group.node(i).snapshot().await,
            Ok(snapshot_id),
            "a snapshot without new entries must have the same ID"
        );
        group.stop(i).await;
        let other = (i + 1) % 3;
        assert_eq!(group.add(other, 5).await, 25);
        group.start(i).await;
        assert!(
            group.handle(i).read_local(|sum| sum.0).await.unwrap() >= 20,
            "the snapshot must be restored before the node contacts a leader"
        );
        assert_eq!(group.read(i).await, (25, 25));
        group.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn installs_snapshot_with_throttle() {
    in_virtual_time(async {
        let throttle: Configure = |options| options.raft.snapshot_bytes_per_sec = 1000;
        Group::new().assert_installs_snapshot(throttle).await;
    });
}

// SOFAJRaft: NodeTest.testInstallLargeSnapshot, FileServiceTest.testGetLargeFileData
#[test]
fn installs_large_snapshot_in_small_chunks() {
    in_virtual_time(async {
        let group = Group::new();
        let bolt = group.bolt();
        let group = group.with_faults(Arc::clone(&bolt));
        let chunk_lengths = record_chunks(&group.transport, bolt.client());
        group.assert_installs_snapshot(|options| options.raft.max_byte_count_per_rpc = 16).await;

        // The state has one byte for each of the 220 or more commands in the snapshot.
        let chunk_lengths = chunk_lengths.lock();
        assert!(chunk_lengths.iter().sum::<usize>() >= 220, "{chunk_lengths:?}");
        assert_eq!(chunk_lengths.iter().max(), Some(&16), "{chunk_lengths:?}");
    });
}

/// Passes the requests of `transport` to `client`, and records the length of each chunk of a
/// snapshot's files. The table of the files is not limited by the chunk size.
fn record_chunks(
    transport: &TestTransport,
    client: Arc<dyn RaftClientService>,
) -> Arc<Mutex<Vec<usize>>> {
    let chunk_lengths = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&chunk_lengths);
    transport.set_handler(move |to, request| {
        let is_file = matches!(&request, RaftRequest::GetFile(get) if get.name != TABLE_NAME);
        let response = client.call(to, request, Duration::from_secs(5));
        let recorded = Arc::clone(&recorded);
        Box::pin(async move {
            let response = response.await?;
            if is_file && let RaftResponse::GetFile(chunk) = &response {
                recorded.lock().push(chunk.data.len());
            }
            Ok(response)
        })
    });
    chunk_lengths
}

// SOFAJRaft: LocalSnapshotCopierTest.testStartJoinFinishOK
#[test]
fn installs_snapshot_on_lagging_follower() {
    in_virtual_time(async { Group::new().assert_installs_snapshot(|_| {}).await });
}

// SOFAJRaft: NodeTest.testAutoSnapshot
#[test]
fn saves_snapshots_periodically() {
    in_virtual_time(async {
        let group = Group::start_three(|options| options.snapshot_interval_secs = 1).await;
        assert_eq!(group.add(0, 20).await, 20);
        let has_snapshot = |i: usize| group.node(i).status().snapshot.index.0 > 0;
        for _ in 0..1000 {
            if (0..3).all(has_snapshot) {
                return group.runtime.shutdown().await;
            }
            sleep_ms(20).await;
        }
        panic!("every member must save a snapshot within 20 s");
    })
    .unwrap();
}

// SOFAJRaft: NodeTest.testSnapshotSync
#[test]
fn saves_snapshots_while_entries_are_applied() {
    in_virtual_time(async {
        let group = Group::start_three(|_| {}).await;
        let node = group.node(1).clone();
        let mut last_index = 0;
        for round in 1..=20 {
            let (total, index) = tokio::join!(group.add(0, 10), node.snapshot());
            assert_eq!(total, round * 10);
            let index = index.unwrap().index.0;
            assert!(
                index >= last_index,
                "the snapshot index must not decrease: {index} after {last_index}"
            );
            last_index = index;
        }
        assert_eq!(group.read(1).await, (200, 200));
        group.runtime.shutdown().await.unwrap();
    });
}

/// A state machine that never loads a snapshot. Unless `can_save` is set, it also saves none.
struct UnloadableMachine {
    can_save: bool,
}

impl StateMachine for UnloadableMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.can_save.then(|| SaveSnapshot::new(|writer| Ok(writer.write("state", b"state")?)))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Err(ApplyError::new("injected failure"))
    }
}

async fn wait_for_leadership(service: &RaftGroupService) {
    service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
}

// SOFAJRaft: NodeTest.testNoSnapshot
#[test]
fn snapshot_fails_if_unsupported() {
    in_virtual_time(async {
        let service = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime());
        let service =
            service.in_memory().start(UnloadableMachine { can_save: false }).await.unwrap();
        wait_for_leadership(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        for _ in 0..2 {
            let error = service.node().snapshot().await.unwrap_err();
            assert!(matches!(error, Error::Rejected(Rejection::Invalid(_))), "{error}");
        }
        service.shutdown().await.unwrap();
    });
}

// SOFAJRaft: NodeTest.testShutdownAndJoinWorkAfterInitFails
#[test]
fn start_fails_repeatedly_if_snapshot_cannot_be_loaded() {
    in_virtual_time(async {
        let (disk, runtime) = (Disk::default(), runtime());
        let start = || {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory();
            disk.attach(builder).start(UnloadableMachine { can_save: true })
        };
        let service = start().await.unwrap();
        wait_for_leadership(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        service.node().snapshot().await.unwrap();
        service.shutdown().await.unwrap();
        for _ in 0..2 {
            let error = start().await.unwrap_err().to_string();
            assert!(
                error.contains("cannot load the snapshot") && error.contains("injected failure"),
                "{error}"
            );
        }
        runtime.shutdown().await.unwrap();
    });
}

#[test]
fn recovers_from_snapshot_ahead_of_log_if_fsync_is_disabled() {
    in_virtual_time(async {
        let (runtime, mut engine) = (runtime(), MemoryLogEngine::new());
        let mut log = engine.open(&"sum".parse().unwrap()).unwrap().storage;
        let (engine, snapshots) = (SharedLogEngine::new(engine), MemorySnapshotStorage::new());
        let start_single_node = async |sync: bool| {
            let builder = RaftGroupService::builder("sum", "a:1")
                .initial_conf("a:1")
                .runtime(&runtime)
                .configure(move |options| {
                    options.election_timeout_ms = 300;
                    options.raft.sync = sync;
                })
                .in_memory()
                .log_engine(&engine)
                .snapshot_storage(snapshots.clone());
            builder.start_app(Sum::default()).await
        };
        let service = start_single_node(false).await.unwrap();
        assert_eq!(service.handle().propose(9).await.unwrap(), 9);
        service.node().snapshot().await.unwrap();
        service.shutdown().await.unwrap();
        // Simulate the loss of the entries, which is tolerated only if fsync is disabled.
        log.reset(1.into()).unwrap();
        let error = start_single_node(true)
            .await
            .expect_err("losing an fsynced log must fail the start")
            .to_string();
        assert!(error.contains("the log was lost"), "{error}");
        let service = start_single_node(false).await.unwrap();
        assert_eq!(service.handle().propose(1).await.unwrap(), 10);
        runtime.shutdown().await.unwrap();
    });
}

/// Writes a file with a non-UTF-8 name into its first snapshot.
#[cfg(all(feature = "wal", target_os = "linux"))]
struct InvalidFileName {
    has_saved: bool,
}

#[cfg(all(feature = "wal", target_os = "linux"))]
impl StateMachine for InvalidFileName {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let is_first_snapshot = !std::mem::replace(&mut self.has_saved, true);
        Some(SaveSnapshot::new(move |writer| {
            if is_first_snapshot {
                let name = std::os::unix::ffi::OsStringExt::from_vec(b"caf\xe9".to_vec());
                std::fs::write(writer.dir().unwrap().join::<std::ffi::OsString>(name), "?")?;
            }
            Ok(writer.write("state", b"")?)
        }))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Ok(())
    }
}

#[cfg(all(feature = "wal", target_os = "linux"))] // Only Linux allows such a name.
#[test]
fn non_utf8_file_name_fails_only_one_snapshot() {
    in_virtual_time(async {
        let dir = tempfile::tempdir().unwrap();
        let builder = RaftGroupService::builder("g", "a:1")
            .initial_conf("a:1")
            .runtime(&runtime())
            .options(crate::support::test_options());
        let builder = builder.data_dir(dir.path());
        let service = builder.start(InvalidFileName { has_saved: false }).await.unwrap();
        wait_for_leadership(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        let error = service.node().snapshot().await.unwrap_err();
        assert!(error.status().message().contains(r"caf\xE9"), "{error}");
        service.node().snapshot().await.unwrap();
        service.shutdown().await.unwrap();
    });
}
