//! A new release of an `App` has another initial state or another `apply`, and must not change the
//! results of old commands.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use jraft_core::backup::Target;
use jraft_core::internal::{Part, StoppedDirectory, TargetExt};
use jraft_core::memory::MemorySnapshotStorage;
use jraft_core::{App, AppHandle, LogIndex, RaftGroupBuilder};
use jraft_spi::snapshot::{OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage};
use jraft_spi::storage::StorageError;
use serde::{Deserialize, Serialize};

use crate::support::cluster::{ALL, Cluster, Machine, Members, Started, address};
use crate::support::{copy_dir, in_virtual_time, runtime_options, sleep_ms, wait_until};

/// The amount at which `apply` panics.
const PANIC: u64 = 13;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Quota {
    limit: u64,
    used: u64,
    /// Stands for a change of `apply`.
    #[serde(skip)]
    fee: u64,
    #[serde(skip)]
    saves: Arc<AtomicUsize>,
}

impl App for Quota {
    type Command = u64;
    /// Whether the amount was granted.
    type Reply = bool;

    fn apply(&mut self, amount: u64) -> bool {
        let is_granted = self.used + amount <= self.limit;
        if is_granted {
            self.used += amount + self.fee;
        }
        assert_ne!(amount, PANIC, "injected panic");
        is_granted
    }

    fn on_restored(&mut self, old: Self) {
        self.fee = old.fee;
        self.saves = old.saves;
    }

    fn fork(&self) -> Option<Self> {
        self.saves.fetch_add(1, Ordering::SeqCst);
        None
    }
}

/// The initial state of the binary on one host.
struct Release(Quota);

impl Default for Release {
    fn default() -> Self {
        Self(Quota { limit: 100, ..Quota::default() })
    }
}

impl Machine for Release {
    type Handle = AppHandle<Quota>;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle> {
        builder.start_app(self.0.clone()).await
    }
}

type Group = Cluster<Release>;

impl Group {
    /// Creates a group with data directories. Its members stop without a snapshot, as in a crash.
    fn crashing(conf: &str) -> Self {
        let mut options = runtime_options();
        options.wal_segment_bytes = 1 << 20;
        let mut group = Self::with_directories(options);
        group.conf = conf.to_owned();
        group.options.shutdown_timeout_ms = 0;
        group
    }

    /// Starts all members, and uses 80 of the limit of 100.
    async fn start_and_write(&mut self) {
        self.start(&self.conf.clone()).await;
        assert!(self.handle(0).propose(80).await.unwrap());
    }

    fn lower_limit(&mut self, members: impl Members) {
        for i in members.indexes() {
            self.hosts[i].machine.0.limit = 50;
        }
    }

    async fn limit_and_used(&self, i: usize) -> (u64, u64) {
        self.handle(i).read(|quota| (quota.limit, quota.used)).await.unwrap()
    }

    fn save_count(&self, i: usize) -> usize {
        self.machine(i).0.saves.load(Ordering::SeqCst)
    }

    fn snapshot_names(&self, i: usize) -> Vec<String> {
        let entries = std::fs::read_dir(self.dir(i).join("snapshot/1-g")).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

#[test]
fn write_survives_crash_right_after_its_acknowledgement() {
    in_virtual_time(async {
        let mut group = Group::crashing("a:1");
        group.start_and_write().await;
        let image = group.root().join("image");
        copy_dir(&group.dir(0), &image);
        group.stop(0).await;

        group.lower_limit(0);
        let builder = group.builder_without_storage("g", 0, "a:1").data_dir(image);
        group.try_start(0, builder).await.unwrap();
        assert_eq!(group.limit_and_used(0).await, (100, 80));
    });
}

#[test]
fn write_survives_rolling_upgrade_and_crash_of_all_members() {
    in_virtual_time(async {
        let mut group = Group::crashing("a:1,b:1,c:1");
        group.start_and_write().await;
        group.lower_limit(&ALL);
        for members in ["a:1", "b:1", "a:1,b:1,c:1"] {
            group.stop(members).await;
            group.start(members).await;
            for i in ALL {
                assert_eq!(group.limit_and_used(i).await, (100, 80), "{i} after {members}");
            }
        }
        // The founders have neither saved nor installed another snapshot.
        assert_eq!(ALL.map(|i| group.snapshot_names(i)), [["snapshot_0"]; 3]);
    });
}

#[test]
fn new_member_and_member_without_its_disk_get_state_of_group() {
    for is_leader_new in [false, true] {
        in_virtual_time(async {
            let mut group = Group::crashing("a:1,b:1,c:1,d:1/learner");
            group.start_and_write().await;
            group.wait_until_ready().await;
            let restarted = if is_leader_new { "a:1,b:1,c:1,d:1" } else { "c:1,d:1" };
            if group.leader().await != 0 {
                group.make_leader(0).await;
            }
            group.stop(restarted).await;
            for i in [2, 3] {
                std::fs::remove_dir_all(group.dir(i)).unwrap();
            }
            group.lower_limit(&[0, 1, 2, 3, 4]);
            group.start(restarted).await;
            group.start_with_conf(4, "").await;
            group.leader_node().await.add_peer(address(4).parse().unwrap()).await.unwrap();

            // The second round shows that they do not return to their own initial state.
            for _ in 0..2 {
                for i in [2, 3, 4] {
                    assert_eq!(group.limit_and_used(i).await, (100, 80), "member {i}");
                    group.stop(i).await;
                    group.start_with_conf(i, "").await;
                }
            }
        });
    }
}

#[test]
fn member_that_joins_in_memory_gets_state_of_group_and_nothing_else_is_saved() {
    in_virtual_time(async {
        let mut group = Group::new();
        group.lower_limit(1);
        for (i, conf) in [(0, "a:1"), (1, "")] {
            let builder = group.builder_without_storage("g", i, conf).in_memory();
            group.try_start(i, builder).await.unwrap();
        }
        assert!(group.handle(0).propose(80).await.unwrap());
        group.node(0).add_peer(address(1).parse().unwrap()).await.unwrap();
        assert_eq!(group.limit_and_used(1).await, (100, 80));
        assert!(group.handle(1).propose(1).await.unwrap());
        group.stop(&[0, 1]).await;
        assert_eq!([group.save_count(0), group.save_count(1)], [1, 0]);
    });
}

#[test]
fn command_of_member_that_awaits_its_first_snapshot_gets_reply() {
    in_virtual_time(async {
        let mut group = Group::new();
        group.conf = "a:1,b:1/learner".to_owned();
        group.start(&[0, 1]).await;
        assert!(group.handle(1).propose(80).await.unwrap());
    });
}

#[test]
fn member_that_has_waited_for_the_others_founds_group_with_its_latest_release() {
    for has_files in [true, false] {
        in_virtual_time(async {
            let mut group = if has_files { Group::crashing("a:1,b:1,c:1") } else { Group::new() };
            group.options.shutdown_timeout_ms = 0;
            group.start(0).await;
            sleep_ms(5000).await;
            group.stop(0).await;
            group.lower_limit(&ALL);
            group.start(&ALL).await;
            assert!(!group.handle(0).propose(80).await.unwrap());

            group.stop(0).await;
            group.hosts[0].machine = Release::default();
            group.start(0).await;
            assert_eq!(group.limit_and_used(0).await, (50, 0));
        });
    }
}

#[test]
fn existing_group_without_snapshot_saves_one_after_its_first_replay() {
    in_virtual_time(async {
        let mut group = Group::crashing("a:1");
        group.start_and_write().await;
        group.stop(0).await;
        std::fs::remove_dir_all(group.dir(0).join("snapshot")).unwrap();
        group.start(0).await;
        wait_until(|| group.node(0).status().snapshot.index > LogIndex::ZERO).await;
        group.stop(0).await;

        group.lower_limit(0);
        group.start(0).await;
        assert_eq!(group.limit_and_used(0).await, (100, 80));
    });
}

#[test]
fn backup_of_crashed_member_has_initial_state() {
    // Without it, the restoring binary supplies that state, but only once.
    for has_initial_state in [true, false] {
        in_virtual_time(async {
            let mut group = Group::crashing("a:1");
            group.start_and_write().await;
            group.stop(0).await;
            if has_initial_state {
                group.lower_limit(1);
            } else {
                std::fs::remove_dir_all(group.dir(0).join("snapshot")).unwrap();
            }

            let directory = StoppedDirectory::open(&group.dir(0), |_| unreachable!("no database"));
            let mut directories = [directory.unwrap()];
            let part = Part { group: "g".parse().unwrap(), subdir: None };
            let replica = StoppedDirectory::newest_replica(&mut directories, &part.group).unwrap();
            let backup = group.root().join("backup");
            let target = Target::create(&group.runtime, &backup).await.unwrap();
            target.copy(replica, &part).await.unwrap();
            target.complete().await.unwrap();

            group.conf = address(1);
            group.try_start(1, group.builder(1).recover_from(&backup)).await.unwrap();
            assert_eq!(group.limit_and_used(1).await, (100, 80));
            sleep_ms(1000).await;
            group.stop(1).await;
            group.lower_limit(1);
            group.start(1).await;
            assert_eq!(group.limit_and_used(1).await, (100, 80));
        });
    }
}

#[test]
fn initial_state_is_no_backup() {
    in_virtual_time(async {
        let mut group = Group::crashing("a:1");
        group.start_and_write().await;
        let copy = group.dir(0).join("snapshot/1-g/snapshot_0");
        let builder = group.builder_with_conf(1, "b:1").recover_from(copy);
        let error = group.try_start(1, builder).await.unwrap_err();
        assert!(error.contains("has only the initial state"), "{error}");
    });
}

/// A snapshot storage that can be full.
#[derive(Clone, Default)]
struct Limited {
    inner: MemorySnapshotStorage,
    is_full: Arc<AtomicBool>,
}

impl SnapshotStorage for Limited {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        self.inner.open()
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err(StorageError::Other("no space left".into()));
        }
        self.inner.create()
    }

    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        is_from_leader: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        self.inner.publish(draft, is_from_leader)
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        self.inner.finish_install()
    }

    fn prune(&mut self, on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        self.inner.prune(on_freed)
    }
}

#[test]
fn failed_save_prevents_neither_start_nor_shutdown_and_is_retried() {
    in_virtual_time(async {
        let mut group = Group::new();
        let storage = Limited::default();
        let builder =
            |group: &Group| group.builder_with_conf(0, "a:1").snapshot_storage(storage.clone());
        storage.is_full.store(true, Ordering::SeqCst);
        group.try_start(0, builder(&group)).await.unwrap();
        assert!(group.handle(0).propose(80).await.unwrap());
        sleep_ms(1000).await;
        storage.is_full.store(false, Ordering::SeqCst);
        wait_until(|| group.node(0).status().snapshot.index > LogIndex::ZERO).await;
        assert!(group.handle(0).propose(20).await.unwrap());
        storage.is_full.store(true, Ordering::SeqCst);
        group.stop(0).await;

        group.lower_limit(0);
        group.try_start(0, builder(&group)).await.unwrap();
        assert_eq!(group.limit_and_used(0).await, (100, 100));
    });
}

#[test]
fn changed_apply_runs_on_no_command_from_before_shutdown_under_load() {
    for conf in ["a:1", "a:1,b:1,c:1"] {
        in_virtual_time(async {
            let mut group = Group::new();
            group.conf = conf.to_owned();
            group.start_and_write().await;
            let handle = group.handle(0).clone();
            let write = async {
                let mut acknowledged = 80;
                while handle.propose(1).await.is_ok_and(|is_granted| is_granted) {
                    acknowledged += 1;
                }
                acknowledged
            };
            let stop = async {
                group.handle(0).wait_for(|quota| (quota.used > 82).then_some(())).await.unwrap();
                group.stop(0).await;
            };
            let (acknowledged, ()) = tokio::join!(write, stop);

            group.hosts[0].machine.0.fee = 1000;
            group.start(0).await;
            assert_eq!(group.limit_and_used(0).await, (100, acknowledged), "{conf}");
        });
    }
}

#[test]
fn shutdown_saves_nothing_without_new_command_after_halt_or_for_destruction() {
    in_virtual_time(async {
        let mut group = Group::new();
        group.conf = address(0);
        group.start_and_write().await;
        sleep_ms(1000).await;
        group.stop(0).await;
        assert_eq!(group.save_count(0), 2, "the initial state and the final one");

        group.start(0).await;
        assert_eq!(group.limit_and_used(0).await, (100, 80));
        group.stop(0).await;
        assert_eq!(group.save_count(0), 2, "the election has added only a configuration");

        group.start(0).await;
        assert!(group.handle(0).propose(1).await.unwrap());
        group.handle(0).propose(PANIC).await.unwrap_err();
        group.stop(0).await;
        assert_eq!(group.save_count(0), 2);

        let mut group = Group::crashing("b:1");
        group.options.shutdown_timeout_ms = 5000;
        group.start(1).await;
        assert!(group.handle(1).propose(1).await.unwrap());
        group.take(1).destroy().await.unwrap();
        assert_eq!(group.save_count(1), 1);
    });
}
