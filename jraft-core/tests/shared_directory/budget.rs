//! The size limit of a directory.

use jraft_core::Node;
use jraft_core::members::ConfigurationChange;
use jraft_core::option::RuntimeOptions;
use jraft_core::sim::RawHandle;
use tokio::sync::watch;

use super::opening::Lines;
use super::*;
use crate::on_disk::database::Database;
use crate::support::{block, blocking_runtime, in_virtual_time, runtime_with_log, wait_until};

const MIB: usize = 1 << 20;
/// The budget, the margin above it, and what is written between two measurements.
const MAX_LOG_MIB: usize = 8 + 8 + 5;

const fn limit_to_8_mib(options: &mut RuntimeOptions) {
    options.log_dir_bytes = 8 << 20;
    options.wal_segment_bytes = 1 << 20;
}

/// Writes 4 MiB a second until it has written `mib` MiB or a command is rejected. Returns the
/// largest size of the group's log in MiB.
async fn write_steadily(service: &RaftGroupService, mib: usize) -> usize {
    service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
    let mut max_bytes = 0;
    for _ in 0..mib * 2 {
        if service.node().propose::<usize>(vec![7; MIB / 2]).await.is_err() {
            break;
        }
        sleep_ms(125).await;
        max_bytes = max_bytes.max(service.node().metrics().log.disk_bytes);
    }
    max_bytes as usize / MIB
}

#[test]
fn budget_limits_log_only_if_directory_is_shared() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1)).with_options(limit_to_8_mib);
        let builder = host.builder("busy");
        let busy = builder.start(ByteCount::default()).await.unwrap();
        assert!(write_steadily(&busy, 15).await >= 14);
        let _idle = host.start("idle").await;
        sleep_ms(3000).await;
        // The log is checked once a second.
        assert!(write_steadily(&busy, 20).await <= 8 + 4 + 1);
        assert_eq!(add(&busy, 1).await, 35 * MIB + 1, "no command must have been rejected");
    });
}

#[test]
fn group_without_snapshots_does_not_fill_disk_for_others() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1)).with_options(limit_to_8_mib);
        let start = |group| {
            let machine = ByteCount { total: 0, lacks_snapshots: true };
            host.builder(group).start(machine)
        };
        let (large, small) = (start("large").await.unwrap(), start("small").await.unwrap());
        assert!((8..=MAX_LOG_MIB).contains(&write_steadily(&large, 30).await));
        let error = large.node().propose::<usize>("x").await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("`log_dir_bytes`"), "{error}");
        assert_eq!(add(&small, MIB).await, MIB);
        large.destroy().await.unwrap();
        assert_eq!(add(&small, 5 * MIB).await, 6 * MIB);
    });
}

/// The operation in which a [`Blocking`] state machine blocks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Blocked {
    Apply,
    Save,
}

/// A state machine without state. Once it has applied a command, it blocks until `release` closes.
struct Blocking {
    blocked: Blocked,
    release: watch::Receiver<()>,
    has_applied: bool,
}

impl Blocking {
    fn blocker(&self, operation: Blocked) -> impl FnOnce() + Send + use<> {
        let blocks = self.has_applied && operation == self.blocked;
        let mut release = self.release.clone();
        move || {
            if blocks {
                block(release.changed()).unwrap_err();
            }
        }
    }
}

impl StateMachine for Blocking {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.blocker(Blocked::Apply)();
        self.has_applied = true;
        entries.by_ref().for_each(|entry| entry.reply(0_usize));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let block = self.blocker(Blocked::Save);
        Some(SaveSnapshot::new(move |writer| {
            block();
            Ok(writer.write("state", b"0")?)
        }))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Ok(())
    }
}

/// A leader that accepts commands of any size.
trait Leader {
    /// Queues `command` at once. The future returns whether it was applied.
    fn submit(&self, command: Vec<u8>) -> impl Future<Output = bool>;
}

impl Leader for RaftGroupService {
    fn submit(&self, command: Vec<u8>) -> impl Future<Output = bool> {
        let proposal = self.node().propose::<usize>(command);
        async { proposal.await.is_ok() }
    }
}

impl Leader for RaftGroupService<RawHandle> {
    fn submit(&self, command: Vec<u8>) -> impl Future<Output = bool> {
        let proposal = self.handle().propose(command);
        async { proposal.await.is_ok() }
    }
}

/// Writes 30 MiB to `leader`, and asserts that only the group of `member` gets backpressure on
/// `host`, until `release` is called.
async fn assert_backpressure(
    leader: &impl Leader,
    (host, member): (&Host, &Node),
    release: impl FnOnce(),
) {
    let other = host.builder("other").initial_conf(host.address);
    let other = other.start(ByteCount::default()).await.unwrap();
    for _ in 0..60 {
        drop(leader.submit(vec![0; MIB / 2]));
        sleep_ms(125).await;
    }
    let (report, log) = (member.report(), member.metrics().log);
    assert!(log.disk_bytes as usize / MIB <= MAX_LOG_MIB, "{log:?}");
    let mut problems = report.failed_checks.values();
    assert!(
        problems.any(|problem| problem.contains("`log_dir_bytes`")),
        "{:?}",
        report.failed_checks
    );
    write_steadily(&other, 10).await;
    assert_eq!(add(&other, 1).await, 10 * MIB + 1, "no command must have been rejected");
    release();
    wait_until(|| member.report().is_ready()).await;
    assert!(leader.submit(vec![0; 8]).await);
}

async fn assert_backpressure_on_leader(blocked: Blocked) {
    let (net, (sender, release)) = (PipeNet::new(), watch::channel(()));
    let host = Host::new(("a:1", "a:1"), SimDisk::new(1), &net, &blocking_runtime())
        .with_options(limit_to_8_mib);
    let builder = host.builder("g");
    let leader = builder.start(Blocking { blocked, release, has_applied: false }).await.unwrap();
    add(&leader, 1).await;
    assert_backpressure(&leader, (&host, leader.node()), || drop(sender)).await;
}

#[test]
fn endless_save_causes_backpressure() {
    in_virtual_time(assert_backpressure_on_leader(Blocked::Save));
}

#[test]
fn endless_database_sync_causes_backpressure() {
    in_virtual_time(async {
        let host = Host::new(("a:1", "a:1"), SimDisk::new(1), &PipeNet::new(), &blocking_runtime())
            .with_options(limit_to_8_mib);
        let database = Database::default();
        let leader = database.start_member(host.builder("g")).await.unwrap();
        assert!(leader.submit(vec![0; 8]).await);
        let stall = database.stall("sync");
        assert_backpressure(&leader, (&host, leader.node()), || drop(stall)).await;
    });
}

#[test]
fn stalled_state_machine_causes_backpressure() {
    in_virtual_time(assert_backpressure_on_leader(Blocked::Apply));
}

#[test]
fn leader_that_does_not_compact_hands_over() {
    in_virtual_time(async {
        let (net, (_sender, release)) = (PipeNet::new(), watch::channel(()));
        let [a, b] = [(("a:1", "a:1,b:1"), 1), (("b:1", "a:1,b:1"), 2)].map(|(addresses, seed)| {
            Host::new(addresses, SimDisk::new(seed), &net, &blocking_runtime())
                .with_options(limit_to_8_mib)
        });
        let _other = a.builder("other").initial_conf("a:1").start(ByteCount::default()).await;
        let machine = Blocking { blocked: Blocked::Save, release, has_applied: false };
        let first = a.builder("g").start(machine).await.unwrap();
        let second = b.start("g").await;
        if leader(&[&first, &second]).await.node().id() != first.node().id() {
            let successor = Some(first.node().id().clone());
            second.node().transfer_leadership(successor, TEST_TIMEOUT).await.unwrap();
        }

        assert!((8..=MAX_LOG_MIB).contains(&write_steadily(&first, 30).await));
        assert!(first.node().is_leader(), "it must first wait for its own snapshot");
        wait_until(|| second.node().is_leader()).await;
    });
}

#[test]
fn follower_that_does_not_compact_rejects_entries() {
    in_virtual_time(async {
        let (net, (sender, release)) = (PipeNet::new(), watch::channel(()));
        let [a, b] = [(("a:1", "a:1"), 1), (("b:1", ""), 2)].map(|(addresses, seed)| {
            Host::new(addresses, SimDisk::new(seed), &net, &blocking_runtime())
                .with_options(limit_to_8_mib)
        });
        let leader = a.start("g").await;
        add(&leader, 1).await;
        let machine = Blocking { blocked: Blocked::Save, release, has_applied: false };
        let follower = b.builder("g").start(machine).await.unwrap();
        let change = ConfigurationChange::add_learners([follower.node().id().clone()]);
        leader.node().change_members(change).await.unwrap();
        assert_backpressure(&leader, (&b, follower.node()), || drop(sender)).await;
    });
}

/// The leader cannot export its database for the repair.
#[test]
fn follower_without_its_database_rejects_entries() {
    in_virtual_time(async {
        let net = PipeNet::new();
        let [a, b] = [(("a:1", "a:1"), 1), (("b:1", ""), 2)].map(|(addresses, seed)| {
            Host::new(addresses, SimDisk::new(seed), &net, &blocking_runtime())
                .with_options(limit_to_8_mib)
        });
        let database = Database::default();
        database.lock().fails_to_save = true;
        let leader = database.start_member(a.builder("g")).await.unwrap();
        assert!(leader.submit(vec![0; 8]).await);
        let start_follower = async || {
            let builder = b.builder("g");
            let builder = builder.configure(|options| options.raft.log_retention_bytes = 0);
            Database::default().start_member(builder).await.unwrap()
        };
        let follower = start_follower().await;
        let change = ConfigurationChange::add_learners([follower.node().id().clone()]);
        leader.node().change_members(change).await.unwrap();
        wait_until(|| follower.node().report().is_ready()).await;
        follower.shutdown().await.unwrap();
        // Each start has a new, empty database.
        let follower = start_follower().await;
        let release = || database.lock().fails_to_save = false;
        assert_backpressure(&leader, (&b, follower.node()), release).await;
    });
}

/// The download takes 7 s, in which more is written than the 12 MiB that may be retained for it.
#[test]
fn slow_transfer_neither_stops_writes_nor_exceeds_retention() {
    in_virtual_time(async {
        let (net, lines) = (PipeNet::new(), Lines::default());
        let base = runtime_with_log(slog::Logger::root(lines.clone(), slog::o!()));
        let a =
            Host::new(("a:1", "a:1"), SimDisk::new(1), &net, &base).with_options(limit_to_8_mib);
        let b =
            Host::new(("b:1", ""), SimDisk::new(2), &net, &runtime()).with_options(limit_to_8_mib);
        let builder = a.builder("g").configure(|options| {
            options.raft.log_retention_bytes = 0;
            options.raft.log_retention_for_peer_bytes = 12 << 20;
        });
        let (leader, _idle) =
            (builder.start(ByteCount::default()).await.unwrap(), a.start("h").await);
        add(&leader, MIB).await;
        leader.node().snapshot().await.unwrap();
        wait_until(|| leader.node().metrics().log.first.0 > 1).await;
        let builder = b.builder("g").configure(|options| options.raft.snapshot_bytes_per_sec = 1);
        let follower = builder.start(ByteCount::default()).await.unwrap();
        let change = ConfigurationChange::add_learners([follower.node().id().clone()]);
        leader.node().change_members(change).await.unwrap();
        assert!((10..=14).contains(&write_steadily(&leader, 20).await));
        assert_eq!(add(&leader, 1).await, 21 * MIB + 1, "no command must have been rejected");
        assert!(lines.0.lock().unwrap().concat().contains("raise log_retention_for_peer_bytes"));
        wait_until(|| follower.node().report().is_ready()).await;
    });
}
