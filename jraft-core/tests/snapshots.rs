//! Saving, restoring and installing snapshots. Follows SOFAJRaft's `NodeTest`.

use std::sync::Arc;

use crate::support::{runtime, tick, within};
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, MemorySnapshotStorage, Network};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::status::Role;
use jraft_core::storage::SharedLogEngine;
use jraft_core::{
    AdminError, App, AppHandle, ApplyError, Entries, NodeOptions, RaftGroupService, Rejection,
    Runtime, StateMachine,
};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sum(i64, Vec<i64>);

impl App for Sum {
    type Cmd = i64;
    type Out = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.1.push(add);
        self.0
    }
}

type Service = RaftGroupService<AppHandle<Sum>>;
type Change = fn(&mut NodeOptions);

const MEMBERS: [&str; 3] = ["a:1", "b:1", "c:1"];

/// Three members whose storage survives restarts.
struct Group {
    runtime: Runtime,
    network: Network,
    disks: [Disks; 3],
    change: Change,
    members: [Option<Service>; 3],
}

struct Disks {
    log: SharedLogEngine,
    meta: MemoryMetaStorage,
    snapshots: MemorySnapshotStorage,
}

impl Default for Disks {
    fn default() -> Self {
        let log = SharedLogEngine::new(MemoryLogEngine::new());
        Self { log, meta: MemoryMetaStorage::new(), snapshots: MemorySnapshotStorage::new() }
    }
}

impl Group {
    async fn start(change: Change) -> Self {
        let (runtime, network) = (runtime(), Network::new());
        let disks = Default::default();
        let mut group = Self { runtime, network, disks, change, members: [None, None, None] };
        for me in 0..3 {
            group.start_member(me).await;
        }
        group
    }

    async fn start_member(&mut self, me: usize) {
        let (disks, change) = (&self.disks[me], self.change);
        let builder = RaftGroupService::builder("sum", MEMBERS[me])
            .initial_conf(MEMBERS.join(",").as_str())
            .runtime(&self.runtime)
            .configure(|options| {
                options.election_timeout_ms = 300;
                options.raft.log_retention_bytes = 0;
            })
            .configure(change)
            .in_memory(&self.network)
            .log_engine(&disks.log)
            .meta_storage(disks.meta.clone())
            .snapshot_storage(disks.snapshots.clone());
        self.members[me] = Some(builder.start_app(Sum::default()).await.unwrap());
    }

    async fn stop(&mut self, me: usize) {
        self.members[me].take().unwrap().shutdown().await;
    }

    fn member(&self, me: usize) -> &Service {
        self.members[me].as_ref().unwrap()
    }

    /// Adds 1 `count` times and returns the total.
    async fn add(&self, through: usize, count: i64) -> i64 {
        let mut sum = 0;
        for _ in 0..count {
            sum = self.member(through).handle().propose(1).await.unwrap();
        }
        sum
    }

    /// Saves a snapshot on each of these members, and waits until their logs are compacted.
    async fn compact(&self, members: &[usize]) {
        for &me in members {
            self.member(me).node().snapshot().await.unwrap();
        }
        // A leader retains entries for a member that responded recently.
        tick(1000).await;
        self.add(members[0], 1).await;
    }

    async fn read(&self, me: usize) -> (i64, usize) {
        self.member(me).handle().read(|sum| (sum.0, sum.1.len())).await.unwrap()
    }

    /// Two members compact their logs twice while the third is down, so it must install a snapshot.
    async fn install(change: Change) {
        let mut group = Self::start(change).await;
        assert_eq!(group.add(0, 20).await, 20);
        group.stop(2).await;
        for _ in 0..2 {
            group.add(0, 100).await;
            group.compact(&[0, 1]).await;
        }
        assert_eq!(group.member(0).node().status().last_log.index.0 / 100, 2);
        group.start_member(2).await;
        assert_eq!(group.read(2).await, (222, 222));
        assert!(group.member(2).node().status().snapshot.index.0 > 200);
        let log = |me: usize| group.member(me).node().report().log;
        while log(2).snapshot_install_ms.is_none() {
            tick(10).await;
        }
        assert!(log(0).snapshot_save_ms.is_some() && log(0).snapshot_install_ms.is_none());
        group.runtime.shutdown().await;
    }
}

#[test]
fn restores_snapshot_on_restart() {
    within(async {
        let mut group = Group::start(|_| {}).await;
        assert_eq!(group.add(0, 20).await, 20);
        let leader = group.member(0).node().leader().unwrap();
        let me = MEMBERS.iter().position(|name| *name == leader.to_string()).unwrap();
        let last = group.member(me).node().snapshot().await.unwrap();
        assert_eq!(group.member(me).node().snapshot().await, Ok(last), "nothing was applied since");
        group.stop(me).await;
        let other = (me + 1) % 3;
        assert_eq!(group.add(other, 5).await, 25);
        group.start_member(me).await;
        assert!(
            group.member(me).handle().read_local(|sum| sum.0).await.unwrap() >= 20,
            "restored before contact with a leader"
        );
        assert_eq!(group.read(me).await, (25, 25));
        group.runtime.shutdown().await;
    });
}

#[test]
fn installs_snapshot_with_throttle() {
    within(Group::install(|options| options.raft.snapshot_bytes_per_sec = 1000));
}

#[test]
fn installs_large_snapshot_in_small_chunks() {
    within(Group::install(|options| options.raft.max_byte_count_per_rpc = 16));
}

#[test]
fn installs_snapshot_on_lagging_follower() {
    within(Group::install(|_| {}));
}

#[test]
fn saves_snapshots_periodically() {
    within(async {
        let group = Group::start(|options| options.snapshot_interval_secs = 1).await;
        assert_eq!(group.add(0, 20).await, 20);
        let saved = |me: usize| group.member(me).node().status().snapshot.index.0 > 0;
        for _ in 0..1000 {
            if (0..3).all(saved) {
                return group.runtime.shutdown().await;
            }
            tick(20).await;
        }
        panic!("no snapshot in 20 s");
    });
}

#[test]
fn saves_snapshots_while_entries_are_applied() {
    within(async {
        let group = Group::start(|_| {}).await;
        let node = group.member(1).node().clone();
        let mut last = 0;
        for round in 1..=20 {
            let (adds, saved) = tokio::join!(group.add(0, 10), node.snapshot());
            assert_eq!(adds, round * 10);
            let saved = saved.unwrap().index.0;
            assert!(saved >= last, "{saved} after {last}");
            last = saved;
        }
        assert_eq!(group.read(1).await, (200, 200));
        group.runtime.shutdown().await;
    });
}

#[test]
fn saves_snapshot_before_shutdown_if_configured() {
    within(async {
        let mut group = Group::start(|options| options.raft.snapshot_at_shutdown = true).await;
        assert_eq!(group.add(0, 7).await, 7);
        assert_eq!(group.read(1).await, (7, 7));
        group.stop(1).await;
        group.start_member(1).await;
        assert_eq!(group.member(1).handle().read_local(|sum| sum.0).await.unwrap(), 7);
        group.runtime.shutdown().await;
    });
}

/// A state machine that saves nothing, or that cannot load what it has saved.
struct Odd {
    saves: bool,
}

impl StateMachine for Odd {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.saves.then(|| SaveSnapshot::new(|writer| Ok(writer.write("odd", b"state")?)))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Err(ApplyError::new("told to fail"))
    }
}

async fn leads(service: &RaftGroupService) {
    service.node().watch().until(|status| status.role == Role::Leader).await;
}

#[test]
fn snapshot_fails_if_unsupported() {
    within(async {
        let service =
            RaftGroupService::builder("odd", "a:1").initial_conf("a:1").runtime(&runtime());
        let service = service.in_memory(&Network::new()).start(Odd { saves: false }).await.unwrap();
        leads(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        for _ in 0..2 {
            let refused = service.node().snapshot().await.unwrap_err();
            assert!(matches!(refused, AdminError::Rejected(Rejection::Invalid(_))), "{refused}");
        }
        service.shutdown().await;
    });
}

#[test]
fn shutdown_and_join_work_after_init_fails() {
    within(async {
        let (disks, runtime) = (Disks::default(), runtime());
        let start = || {
            let builder = RaftGroupService::builder("odd", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory(&Network::new());
            let builder = builder.log_engine(&disks.log).meta_storage(disks.meta.clone());
            builder.snapshot_storage(disks.snapshots.clone()).start(Odd { saves: true })
        };
        let service = start().await.unwrap();
        leads(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        service.node().snapshot().await.unwrap();
        service.shutdown().await;
        for _ in 0..2 {
            let error = start().await.unwrap_err().to_string();
            assert!(
                error.contains("cannot load the snapshot") && error.contains("told to fail"),
                "{error}"
            );
        }
        runtime.shutdown().await;
    });
}

#[test]
fn without_fsync_recovers_from_snapshot_ahead_of_log() {
    within(async {
        let (runtime, network, mut disks) = (runtime(), Network::new(), Disks::default());
        let alone = async |disks: &Disks, sync: bool| {
            let builder = RaftGroupService::builder("sum", "a:1")
                .initial_conf("a:1")
                .runtime(&runtime)
                .configure(move |options| {
                    options.election_timeout_ms = 300;
                    options.raft.sync = sync;
                })
                .in_memory(&network)
                .log_engine(&disks.log)
                .meta_storage(disks.meta.clone())
                .snapshot_storage(disks.snapshots.clone());
            builder.start_app(Sum::default()).await
        };
        let service = alone(&disks, false).await.unwrap();
        assert_eq!(service.handle().propose(9).await.unwrap(), 9);
        service.node().snapshot().await.unwrap();
        service.shutdown().await;
        disks.log = Disks::default().log;
        let refused = alone(&disks, true).await.expect_err("a synced log was lost").to_string();
        assert!(refused.contains("the log was lost"), "{refused}");
        let service = alone(&disks, false).await.unwrap();
        assert_eq!(service.handle().propose(1).await.unwrap(), 10);
        runtime.shutdown().await;
    });
}

/// Writes a file with a non-UTF-8 name into its first snapshot.
#[cfg(all(feature = "wal", target_os = "linux"))]
struct InvalidFileName(bool);

#[cfg(all(feature = "wal", target_os = "linux"))]
impl StateMachine for InvalidFileName {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let spoils = !std::mem::replace(&mut self.0, true);
        Some(SaveSnapshot::new(move |writer| {
            if spoils {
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

#[cfg(all(feature = "wal", target_os = "linux"))]
#[test]
fn non_utf8_file_name_fails_only_one_snapshot() {
    within(async {
        let dir = tempfile::tempdir().unwrap();
        let builder = RaftGroupService::builder("careless", "a:1")
            .initial_conf("a:1")
            .runtime(&runtime())
            .options(crate::support::quick());
        let builder = builder
            .rpc(Arc::new(crate::support::scripted_transport::ScriptedTransport::new()))
            .data_dir(dir.path());
        let service = builder.start(InvalidFileName(false)).await.unwrap();
        leads(&service).await;
        service.node().propose::<()>("x").await.unwrap();
        let error = service.node().snapshot().await.unwrap_err();
        assert!(error.status().message().contains(r"caf\xE9"), "{error}");
        service.node().snapshot().await.unwrap();
        service.shutdown().await;
    });
}
