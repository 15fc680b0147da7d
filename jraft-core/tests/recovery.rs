//! Disaster recovery: after all members of a group are lost, a new group bootstraps from a copy of
//! a snapshot.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::{AppHandle, RaftGroupBuilder, RaftGroupService};
use jraft_rpc::internal::PipeNet;
use jraft_spi::snapshot::{SnapshotTable, TABLE_NAME};
use jraft_test_support::files::member_dir;

use crate::support::counter::Counter;
use crate::support::follower::{Follower, TextMachine, install_success};
use crate::support::remote_snapshot::RemoteSnapshot;
use crate::support::{PEERS, in_virtual_time, runtime_builder, runtime_options};

type Service = RaftGroupService<AppHandle<Counter>>;

/// The only member of the lost group.
const LOST_MEMBER: &str = "lost:1";

/// Returns a builder for a member that stores its data in `dir` and communicates with the Bolt
/// protocol over in-memory pipes.
pub(crate) fn builder(net: &PipeNet, address: &str, conf: &str, dir: &Path) -> RaftGroupBuilder {
    named_builder("sum", net, address, conf, dir)
}

/// Like [`builder`], for the group called `group`.
pub(crate) fn named_builder(
    group: &str,
    net: &PipeNet,
    address: &str,
    conf: &str,
    dir: &Path,
) -> RaftGroupBuilder {
    let runtime = runtime_on(net, 1 << 20);
    RaftGroupService::builder(group, address)
        .initial_conf(conf)
        .runtime(&runtime)
        .configure(|options| {
            options.election_timeout_ms = 300;
        })
        .data_dir(dir)
}

/// Starts a member. If `backup` is set and `dir` has no data, the member bootstraps from that copy
/// of a snapshot.
async fn start(
    net: &PipeNet,
    address: &str,
    conf: &str,
    dir: &Path,
    backup: Option<&Path>,
) -> Service {
    let mut builder = builder(net, address, conf, dir);
    if let Some(backup) = backup {
        builder = builder.recover_from(backup);
    }
    builder.start_app(Counter::default()).await.unwrap()
}

fn only_snapshot(dir: &Path) -> PathBuf {
    let entries =
        std::fs::read_dir(dir.join("snapshot/1-sum")).unwrap().map(|entry| entry.unwrap().path());
    let paths: Vec<_> = entries.collect();
    assert_eq!(paths.len(), 1, "{paths:?}");
    paths[0].clone()
}

// SOFAJRaft: NodeTest.testBootStrapWithSnapshot
pub(crate) fn runtime_on(net: &PipeNet, wal_segment_bytes: u64) -> jraft_core::Runtime {
    let mut options = runtime_options();
    options.wal_segment_bytes = wal_segment_bytes;
    runtime_builder().transport(Arc::new(net.clone())).options(options).build().unwrap()
}

#[test]
fn bootstrap_with_snapshot() {
    in_virtual_time(async {
        let dirs = tempfile::tempdir().unwrap();
        let dir = |name: &str| member_dir(dirs.path(), name);
        let net = PipeNet::new();
        let lost_member = start(&net, LOST_MEMBER, LOST_MEMBER, &dir("old"), None).await;
        assert_eq!(lost_member.handle().propose(42).await.unwrap(), 42);
        let snapshot_id = lost_member.node().snapshot().await.unwrap();
        lost_member.shutdown().await.unwrap();

        let backup = only_snapshot(&dir("old"));
        // In the second round, the members restart with their data, and without the backup.
        for round in 0..2 {
            let mut services = Vec::new();
            for name in PEERS {
                let conf = PEERS.join(",");
                let backup = (round == 0).then_some(&*backup);
                services.push(start(&net, name, &conf, &dir(name), backup).await);
            }
            let expected = 42 + round;
            assert_eq!(services[1].handle().read(|sum| sum.0).await.unwrap(), expected);
            assert_eq!(services[2].handle().propose(1).await.unwrap(), expected + 1);
            let status = services[0].node().status();
            assert!(status.last_log.index > snapshot_id.index && status.conf.peers().len() == 3);
            for service in services {
                service.shutdown().await.unwrap();
            }
        }
    });
}

/// A group is restored on one member, and grows. That member is wiped, and the leader fails after
/// it has sent only the restored snapshot, in which the member is the only voter.
#[test]
fn wiped_member_does_not_form_second_group_from_restored_snapshot() {
    in_virtual_time(async {
        let dirs = tempfile::tempdir().unwrap();
        let dir = |name: &str| member_dir(dirs.path(), name);
        let net = PipeNet::new();
        let lost_member = start(&net, LOST_MEMBER, LOST_MEMBER, &dir("old"), None).await;
        lost_member.handle().propose(42).await.unwrap();
        lost_member.node().snapshot().await.unwrap();
        lost_member.shutdown().await.unwrap();

        let backup = only_snapshot(&dir("old"));
        // Without time for a final snapshot, the member keeps the restored one.
        let restored = builder(&net, PEERS[1], PEERS[1], &dir("restored")).recover_from(&backup);
        let restored = restored.configure(|options| options.shutdown_timeout_ms = 0);
        let restored = restored.start_app(Counter::default()).await.unwrap();
        assert_eq!(restored.handle().propose(1).await.unwrap(), 43);
        restored.shutdown().await.unwrap();
        let file = std::fs::read(only_snapshot(&dir("restored")).join(TABLE_NAME)).unwrap();
        // The file has a class name and the table, each after its length in four bytes.
        let table = SnapshotTable::decode(&file[8 + usize::from(file[3])..]).unwrap();

        let mut snapshot = RemoteSnapshot::new(table.last.id.index.0, "42");
        snapshot.table.last = table.last;
        let wiped = Follower::start(&dir("wiped")).await;
        assert_eq!(wiped.install(&snapshot, /* term */ 5).await, install_success(/* term */ 5));
        wiped.service.shutdown().await.unwrap();

        // A `Follower` never campaigns, so the member continues with ordinary options.
        let builder = named_builder("scripted", &net, PEERS[1], PEERS[1], &dir("wiped"));
        let wiped = builder.start(TextMachine::default()).await.unwrap();
        wiped.node().wait_for_leader(Duration::from_secs(10)).await.unwrap_err();
    });
}

/// Two members lose their disks while they are still configured to bootstrap from the backup.
#[test]
fn stale_backup_does_not_override_surviving_member() {
    in_virtual_time(async {
        let dirs = tempfile::tempdir().unwrap();
        let dir = |name: &str| member_dir(dirs.path(), name);
        let net = PipeNet::new();
        let lost_member = start(&net, LOST_MEMBER, LOST_MEMBER, &dir("old"), None).await;
        assert_eq!(lost_member.handle().propose(42).await.unwrap(), 42);
        lost_member.node().snapshot().await.unwrap();
        lost_member.shutdown().await.unwrap();

        let (backup, conf) = (only_snapshot(&dir("old")), PEERS.join(","));
        let start_all = async || {
            let mut services = Vec::new();
            for name in PEERS {
                let backup = (!dir(name).exists()).then_some(&*backup);
                services.push(start(&net, name, &conf, &dir(name), backup).await);
            }
            services
        };
        let services = start_all().await;
        assert_eq!(services[2].handle().propose(1).await.unwrap(), 43);
        for service in services {
            service.shutdown().await.unwrap();
        }
        PEERS[..2].iter().for_each(|name| std::fs::remove_dir_all(dir(name)).unwrap());
        let mut services = start_all().await;
        let leader = services[0].node().wait_for_leader(Duration::from_secs(2)).await;
        assert!(
            leader.is_err(),
            "the group must not elect a leader without the surviving member's data: {leader:?}"
        );
        // Apply the remedy: start the two members without the backup, and force the configuration
        // on the member that kept its data.
        for name in &PEERS[..2] {
            services.remove(0).shutdown().await.unwrap();
            std::fs::remove_dir_all(dir(name)).unwrap();
            services.push(start(&net, name, &conf, &dir(name), None).await);
        }
        services[0].node().reset_peers(conf.parse().unwrap()).await.unwrap();
        assert_eq!(services[0].handle().read(|sum| sum.0).await.unwrap(), 43);
    });
}
