//! Members with different histories never serve in one group, whichever old disks and backups an
//! operator combines.
//!
//! A *disk set* is a named set of data directories, one for each of the three addresses in `PEERS`.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::path::{Path, PathBuf};
use std::time::Duration;

use jraft_core::status::ProblemKind;
use jraft_core::{App, AppHandle, ApplyContext, LogId, RaftGroupService};
use jraft_rpc::internal::PipeNet;
use jraft_spi::snapshot::{SnapshotTable, TABLE_NAME};

use crate::recovery::named_builder;
use crate::support::faults;
use crate::support::{PEERS, in_virtual_time, sleep_ms, wait_until};

type Service = RaftGroupService<AppHandle<Sum>>;

/// Long enough for several elections, and for the diagnosis of a missing leader.
const SETTLE_MS: u64 = 2500;

/// Adds numbers, and records the entry of the last command.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sum {
    total: i64,
    entry: LogId,
}

impl App for Sum {
    type Command = i64;
    /// The fencing token of the command.
    type Reply = u64;

    fn apply(&mut self, amount: i64) -> u64 {
        self.total += amount;
        self.entry.fencing_token()
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.entry = context.id;
    }
}

/// A network, and the disk sets and backups of one test.
struct Site {
    net: PipeNet,
    dirs: tempfile::TempDir,
    group: &'static str,
    members: String,
}

impl Site {
    fn new() -> Self {
        let dirs = tempfile::tempdir().unwrap();
        Self { net: PipeNet::new(), dirs, group: "sum", members: PEERS.join(",") }
    }

    fn dir(&self, disks: &str, member: usize) -> PathBuf {
        self.dirs.path().join(format!("{disks}-{member}"))
    }

    /// Starts one member on the disk set `disks`. Every snapshot compacts the whole log.
    async fn start(&self, disks: &str, member: usize, backup: Option<&Path>) -> Service {
        let dir = self.dir(disks, member);
        let mut builder = named_builder(self.group, &self.net, PEERS[member], &self.members, &dir)
            .runtime(&crate::recovery::runtime_on(&self.net, 1 << 14))
            .configure(|options| {
                options.raft.log_retention_bytes = 0;
                options.raft.max_election_delay_ms = 150;
                options.request_timeout_ms = 1500;
            });
        if let Some(backup) = backup {
            builder = builder.recover_from(backup);
        }
        builder.start_app(Sum::default()).await.unwrap()
    }

    /// Starts the first `count` members.
    async fn start_first(&self, count: usize, disks: &str, backup: Option<&Path>) -> Vec<Service> {
        let mut services = Vec::new();
        for member in 0..count {
            services.push(self.start(disks, member, backup).await);
        }
        services
    }

    /// Starts all members, and commits a command that adds `amount`.
    async fn start_group(&self, disks: &str, backup: Option<&Path>, amount: i64) -> Vec<Service> {
        let services = self.start_first(PEERS.len(), disks, backup).await;
        services[0].node().wait_for_leader(Duration::from_secs(20)).await.unwrap();
        add(&services, amount).await;
        services
    }

    /// Saves a snapshot on the first member, and returns the path of a copy.
    async fn back_up(&self, disks: &str, services: &[Service]) -> PathBuf {
        let last = services[0].node().snapshot().await.unwrap();
        self.copy_snapshot(disks, last)
    }

    fn copy_snapshot(&self, disks: &str, last: LogId) -> PathBuf {
        let name = format!("snapshot_{}", last.index);
        let copy = self.dirs.path().join(format!("backup-{disks}")).join(&name);
        std::fs::create_dir_all(&copy).unwrap();
        let snapshot = self.dir(disks, 0).join(format!("snapshot/1-{}/{name}", self.group));
        for file in std::fs::read_dir(snapshot).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
        copy
    }

    /// Runs a group that adds `amount`, and returns a backup of it.
    async fn run_and_back_up(&self, disks: &str, source: Option<&Path>, amount: i64) -> PathBuf {
        let services = self.start_group(disks, source, amount).await;
        let backup = self.back_up(disks, &services).await;
        stop(services).await;
        backup
    }

    /// Replaces the last member with one that runs on the disk set `disks`.
    async fn replace_last(&self, services: &mut Vec<Service>, disks: &str, backup: Option<&Path>) {
        services.pop().unwrap().shutdown().await.unwrap();
        services.push(self.start(disks, services.len(), backup).await);
        sleep_ms(SETTLE_MS).await;
    }
}

/// Adds `amount`, waits until every member has applied it, and returns its fencing token.
async fn add(services: &[Service], amount: i64) -> u64 {
    let token = services[0].handle().propose(amount).await.unwrap();
    totals(services).await;
    token
}

/// Returns the result of a linearizable read on each member.
async fn totals(services: &[Service]) -> Vec<Option<i64>> {
    let mut totals = Vec::new();
    for service in services {
        totals.push(service.handle().read(|sum| sum.total).await.ok());
    }
    totals
}

async fn stop(services: Vec<Service>) {
    // Stop the followers first. A leader that stops earlier would transfer its leadership, and the
    // next leader would append an entry.
    let (leaders, followers): (Vec<_>, Vec<_>) =
        services.into_iter().partition(|service| service.node().is_leader());
    for service in followers.into_iter().chain(leaders) {
        service.shutdown().await.unwrap();
    }
}

/// Asserts that the member has no leader, and reports `reason` and the remedy.
#[track_caller]
fn assert_rejected(service: &Service, reason: &str) {
    let report = service.node().report();
    assert_eq!(report.status.leader, None);
    let warnings = faults(service.node(), ProblemKind::NoLeader);
    assert!(
        warnings.contains(reason) && warnings.contains("discard its data for this group"),
        "{warnings}"
    );
}

#[test]
fn old_disk_with_entries_after_backup_is_rejected() {
    for is_compacted in [true, false] {
        in_virtual_time(async {
            let site = Site::new();
            let old = site.start_group("old", None, 1).await;
            let backup = site.back_up("old", &old).await;
            for amount in [1, 10, 10, 10, 10] {
                add(&old, amount).await;
            }
            if is_compacted {
                old[2].node().snapshot().await.unwrap();
            }
            let old_last = old[2].node().status().last_log;
            stop(old).await;
            let mut services = site.start_group("restored", Some(&backup), 1000).await;
            site.replace_last(&mut services, "old", None).await;
            assert_eq!(totals(&services).await, [Some(1001), Some(1001), None]);
            assert!(services[2].handle().propose(1).await.is_err());
            assert_rejected(&services[2], "has entries that");
            assert_eq!(services[2].node().status().last_log, old_last, "the data must be kept");
            site.replace_last(&mut services, "empty", None).await;
            assert_eq!(totals(&services).await, [Some(1001); 3]);
        });
    }
}

#[test]
fn old_disk_or_backup_without_later_entries_joins() {
    in_virtual_time(async {
        let site = Site::new();
        let backup = site.run_and_back_up("old", None, 1).await;
        let mut services = site.start_group("restored", Some(&backup), 1000).await;
        for (disks, backup) in [("old", None), ("restored again", Some(&*backup))] {
            site.replace_last(&mut services, disks, backup).await;
            assert_eq!(totals(&services).await, [Some(1001); 3], "{disks}");
        }
    });
}

/// The two groups ran the same number of commands, so their backups end at the same index and term.
#[test]
fn backup_of_other_group_on_one_member_is_rejected() {
    for (other_name, has_history_ids) in [("sum", true), ("sum", false), ("other", false)] {
        in_virtual_time(async {
            let mut site = Site { group: other_name, ..Site::new() };
            let foreign_backup = site.run_and_back_up("foreign", None, 7).await;
            site.group = "sum";
            let backup = site.run_and_back_up("old", None, 1).await;
            if !has_history_ids {
                [&foreign_backup, &backup].into_iter().for_each(|path| remove_history_id(path));
            }
            let mut services = site.start_first(2, "restored", Some(&backup)).await;
            services.push(site.start("wrong", 2, Some(&foreign_backup)).await);
            sleep_ms(SETTLE_MS).await;
            services.iter().for_each(|service| assert_rejected(service, "another group"));
            site.replace_last(&mut services, "restored", Some(&backup)).await;
            assert_eq!(totals(&services).await, [Some(1); 3]);
            // The group also rejects the backup once it is running.
            site.replace_last(&mut services, "wrong", Some(&foreign_backup)).await;
            assert_eq!(totals(&services).await, [Some(1), Some(1), None]);
            assert_rejected(&services[2], "another group");
        });
    }
}

/// Makes a backup look as if SOFAJRaft had written it.
fn remove_history_id(backup: &Path) {
    let path = backup.join(TABLE_NAME);
    let bytes = std::fs::read(&path).unwrap();
    // The file holds the message's name and the message, each preceded by its length.
    let table_offset = 4 + usize::from(bytes[3]) + 4;
    let mut table = SnapshotTable::decode(&bytes[table_offset..]).unwrap();
    (table.last.history_id, table.group) = Default::default();
    let table = table.encode();
    let len = u32::try_from(table.len()).unwrap().to_be_bytes();
    std::fs::write(path, [&bytes[..table_offset - 4], &len, &table].concat()).unwrap();
}

#[test]
fn backup_on_one_member_of_running_group_is_rejected() {
    in_virtual_time(async {
        let site = Site::new();
        let foreign_backup = site.run_and_back_up("foreign", None, 7).await;
        let mut services = site.start_group("old", None, 1).await;
        let backup = site.back_up("old", &services).await;
        for (disks, backup, reason) in
            [("wrong", foreign_backup, "another group"), ("restored", backup, "was recovered")]
        {
            site.replace_last(&mut services, disks, Some(&backup)).await;
            assert_eq!(totals(&services).await, [Some(1), Some(1), None], "{disks}");
            assert_rejected(&services[2], reason);
        }
    });
}

#[test]
fn newest_backup_of_one_history_wins() {
    in_virtual_time(async {
        let site = Site::new();
        let older = site.run_and_back_up("old", None, 1).await;
        let newer = site.run_and_back_up("old", None, 10).await;
        let newest = site.run_and_back_up("old", None, 100).await;
        let mut services = site.start_first(2, "restored", Some(&older)).await;
        services.push(site.start("restored", 2, Some(&newer)).await);
        sleep_ms(SETTLE_MS).await;
        assert_eq!(totals(&services).await, [Some(11); 3]);
        // After the first election, it is too late for a newer backup.
        site.replace_last(&mut services, "late", Some(&newest)).await;
        assert_eq!(totals(&services).await, [Some(11), Some(11), None]);
        assert_rejected(&services[2], "has entries that");
    });
}

/// The history `root` is restored twice, as `child` and `sibling`. `child` is restored once more.
#[test]
fn disks_and_backups_of_other_restores_are_rejected() {
    in_virtual_time(async {
        let site = Site::new();
        let root = site.run_and_back_up("root", None, 1).await;
        let child = site.run_and_back_up("child", Some(&root), 10).await;
        let sibling = site.run_and_back_up("sibling", Some(&root), 20).await;
        let mut services = site.start_group("grandchild", Some(&child), 100).await;
        for (disks, backup) in
            [("root", None), ("sibling", None), ("x", Some(&*root)), ("y", Some(&*sibling))]
        {
            site.replace_last(&mut services, disks, backup).await;
            assert_eq!(totals(&services).await, [Some(111), Some(111), None], "{disks}");
            assert_rejected(&services[2], "history ID mismatch");
        }
        stop(services).await;
        // In the other direction, the ancestor's leader must not overwrite a descendant.
        let mut services = site.start_group("root", None, 2).await;
        for disks in ["child", "grandchild"] {
            site.replace_last(&mut services, disks, None).await;
            assert_eq!(totals(&services).await, [Some(3), Some(3), None], "{disks}");
            assert_rejected(&services[2], "history ID mismatch");
        }
    });
}

/// The backup is a copy of the snapshot that an earlier restore has put into a data directory.
#[test]
fn restored_snapshot_keeps_its_history_id() {
    in_virtual_time(async {
        let site = Site::new();
        let backup = site.run_and_back_up("old", None, 1).await;
        let restored = site.start("restored", 0, Some(&backup)).await;
        let copy = site.copy_snapshot("restored", restored.node().status().snapshot);
        restored.shutdown().await.unwrap();
        let mut services = site.start_first(2, "again", Some(&backup)).await;
        services.push(site.start("again", 2, Some(&copy)).await);
        sleep_ms(SETTLE_MS).await;
        assert_eq!(totals(&services).await, [Some(1); 3]);
    });
}

/// A learner has no election timer, so it remembers its leader while the voters are restored.
#[test]
fn learner_of_old_group_cannot_read_from_restored_leader() {
    in_virtual_time(async {
        let site = Site { members: "a:1,c:1/learner".to_owned(), ..Site::new() };
        let mut services = vec![site.start("old", 0, None).await, site.start("old", 2, None).await];
        add(&services, 1).await;
        let backup = site.back_up("old", &services).await;
        for _ in 0..4 {
            add(&services, 1).await;
        }
        services.remove(0).shutdown().await.unwrap();
        services.insert(0, site.start("restored", 0, Some(&backup)).await);
        services[0].handle().propose(1000).await.unwrap();
        assert_eq!(totals(&services).await, [Some(1001), None]);
        sleep_ms(SETTLE_MS).await;
        assert_rejected(&services[1], "has entries that");
    });
}

#[test]
fn fencing_tokens_grow_across_restores_and_forced_configurations() {
    in_virtual_time(async {
        let site = Site::new();
        let mut services = site.start_group("old", None, 1).await;
        let backup = site.back_up("old", &services).await;
        let mut tokens = Vec::new();
        // Restore the same backup repeatedly. Each restore discards the preceding commands.
        for disks in ["1", "2", "3"] {
            for _ in 0..4 {
                tokens.push(add(&services, 1).await);
            }
            stop(services).await;
            services = site.start_group(disks, Some(&backup), 1).await;
        }
        // Force a configuration on a member that lacks the last commands.
        services.pop().unwrap().shutdown().await.unwrap();
        wait_until(|| services.iter().any(|service| service.node().is_leader())).await;
        for _ in 0..4 {
            tokens.push(add(&services, 1).await);
        }
        stop(services).await;
        let survivor = site.start("3", 2, None).await;
        survivor.node().reset_peers(PEERS[2].parse().unwrap()).await.unwrap();
        tokens.push(add(&[survivor], 1).await);
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    });
}
