//! A full, hung or corrupt disk.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::GroupId;
use jraft_core::members::ConfigurationChange;
use jraft_core::memory::MemoryLogEngine;
use jraft_core::storage::{LogEngine, OpenedLog, SharedLogEngine, StorageError, SyncCallback};
use jraft_core::task::Task;
use jraft_storage::Disk;
use jraft_storage::sim_disk::Crash;
use tokio::sync::watch;

use super::*;
use crate::support::{PEERS, block, blocking_runtime, in_virtual_time, wait_until};

fn used_bytes(disk: &SimDisk) -> u64 {
    disk.files().iter().map(|(_, len)| len).sum()
}

fn is_disk_full(service: &RaftGroupService) -> bool {
    service.node().status().disk_full.is_some()
}

#[test]
fn full_disk_is_reported_to_each_waiting_group_and_all_resume() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let services = join_all(["a", "b", "c"].map(|group| host.start(group))).await;
        join_all(services.iter().map(|service| add(service, 1))).await;
        let removed = host.start("removed").await;
        host.disk.set_capacity(Some(used_bytes(&host.disk)));
        let free_space = async {
            wait_until(|| services.iter().all(is_disk_full)).await;
            removed.destroy().await.unwrap();
            host.disk.set_capacity(None);
        };
        // The first command needs a new segment file. The others are queued behind it.
        let commands = services.iter().zip([1 << 20, 1, 2]);
        let (totals, ()) = tokio::join!(
            join_all(commands.map(|(service, bytes)| add(service, bytes))),
            free_space
        );
        assert_eq!(totals, [(1 << 20) + 1, 2, 3]);
        assert!(!services.iter().any(is_disk_full));
    });
}

/// An engine whose fsyncs block the log worker while the flag is set.
struct HangingEngine(MemoryLogEngine, watch::Receiver<bool>);

impl LogEngine for HangingEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.0.open(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        while *self.1.borrow_and_update() && block(self.1.changed()).is_ok() {}
        done.succeed();
    }
}

#[test]
fn hung_disk_makes_all_its_leaders_step_down() {
    in_virtual_time(async {
        let (runtime, is_hung) = (blocking_runtime(), watch::channel(false));
        let hanging = SharedLogEngine::new(HangingEngine(MemoryLogEngine::new(), is_hung.1));
        let mut groups = Vec::new();
        for group in ["g", "h", "i"] {
            let members = PEERS.map(|address| {
                let builder = RaftGroupService::builder(group, address).runtime(&runtime);
                // The numbers after `::` are election priorities.
                let builder = builder.initial_conf("a:1::100,b:1::10,c:1::1").in_memory();
                let builder = if address == "a:1" { builder.log_engine(&hanging) } else { builder };
                async { builder.start(ByteCount::default()).await.unwrap() }
            });
            groups.push(join_all(members).await);
        }
        let leader_count = || groups.iter().filter(|group| group[0].node().is_leader()).count();
        wait_until(|| leader_count() == 3).await;
        sleep_ms(5000).await;
        assert_eq!(leader_count(), 3);
        is_hung.0.send(true).unwrap();
        while leader_count() > 0 {
            groups.iter().for_each(|group| drop(group[0].node().apply(Task::new("x"))));
            sleep_ms(100).await;
        }
        for group in &groups {
            assert!(add(leader(&[&group[1], &group[2]]).await, 1).await > 1);
        }
        is_hung.0.send(false).unwrap();
        runtime.shutdown().await.unwrap();
    });
}

#[test]
fn corrupt_entry_affects_only_its_group_and_is_repaired_by_second_start() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let (victim, other) = (host.start("victim").await, host.start("other").await);
        add(&other, 1).await;
        victim.node().wait_for_leader(Duration::from_secs(1)).await.unwrap();
        victim.node().propose::<usize>("marker").await.unwrap();
        // Fill several segments, because a start finds corruption in the newest one.
        for _ in 0..20 {
            add(&other, 10 << 10).await;
        }
        host.runtime.shutdown().await.unwrap();
        flip_bit_in(&host, "marker");

        let victim = host.start("victim").await;
        victim.stopped().await;
        // The process exits as soon as it learns of the error.
        let host = Host::alone(host.disk.crash(Crash::LoseUnsynced));
        assert!(host.start("victim").await.node().report().lost_data);
        let other = host.start("other").await;
        assert_eq!(add(&other, 1).await, (200 << 10) + 2);
    });
}

/// Flips a bit in the first occurrence of `text` in the oldest segment.
fn flip_bit_in(host: &Host, text: &str) {
    let path = &host.files(".wal")[0];
    let file = host.disk.open(path).unwrap();
    let mut bytes = vec![0; 64 << 10];
    file.read_at(0, &mut bytes).unwrap();
    let offset = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    file.write_at(offset as u64, &[bytes[offset] ^ 1]).unwrap();
    file.sync_data().unwrap();
}

async fn start_with_default_options(host: &Host, group: &str) -> RaftGroupService {
    let builder = RaftGroupService::builder(group, host.address).initial_conf(host.members);
    builder.runtime(&host.runtime).shared_data_dir(DIR).start(ByteCount::default()).await.unwrap()
}

#[test]
fn corrupt_entry_that_snapshots_cover_is_harmless_with_default_options() {
    for members in ["a:1", "a:1,b:1,c:1"] {
        in_virtual_time(async {
            let net = PipeNet::new();
            let new_host = |(address, seed)| {
                Host::new((address, members), SimDisk::new(seed), &net, &runtime())
            };
            let hosts: Vec<_> = members.split(',').zip(1..).map(new_host).collect();
            let start = || join_all(hosts.iter().map(|h| start_with_default_options(h, "g")));
            let services = start().await;
            let old_leader = leader(&Vec::from_iter(&services)).await;
            old_leader.node().propose::<usize>("marker").await.unwrap();
            add(old_leader, 24).await;
            sleep_ms(1000).await;
            for service in &services {
                service.node().snapshot().await.unwrap();
            }
            assert_eq!(add(old_leader, 5).await, 35);
            join_all(hosts.iter().map(|host| host.runtime.shutdown())).await;
            hosts.iter().take(2).for_each(|host| flip_bit_in(host, "marker"));

            let services = start().await;
            assert!(!services.iter().any(|service| service.node().report().lost_data));
            assert_eq!(add(leader(&Vec::from_iter(&services)).await, 1).await, 36);
        });
    }
}

#[test]
fn leader_replaces_corrupt_entry_with_snapshot_with_default_options() {
    in_virtual_time(async {
        let [a, b] = voter_and_future_learner();
        let service = start_with_default_options(&a, "g").await;
        add(&service, 1).await;
        service.node().propose::<usize>("marker").await.unwrap();
        // After a restart, the leader must read the entries for a new member from its disk.
        service.shutdown().await.unwrap();
        let service = start_with_default_options(&a, "g").await;
        add(&service, 1).await;
        flip_bit_in(&a, "marker");
        let learner = b.start("g").await;
        add_learner_b(&service).await;
        wait_until(|| learner.node().status().snapshot.index.0 > 0).await;
        service.shutdown().await.unwrap();
        assert_eq!(add(&start_with_default_options(&a, "g").await, 1).await, 9);
    });
}

fn voter_and_future_learner() -> [Host; 2] {
    let net = PipeNet::new();
    [("a:1", "a:1", 1), ("b:1", "a:1,b:1/learner", 2)].map(|(address, members, seed)| {
        Host::new((address, members), SimDisk::new(seed), &net, &runtime())
    })
}

async fn add_learner_b(leader: &RaftGroupService) {
    let change = ConfigurationChange::add_learners(["b:1".parse().unwrap()]);
    leader.node().change_members(change).await.unwrap();
}

#[test]
fn single_voter_whose_creation_is_corrupt_waits_for_operator() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let first = start_with_default_options(&host, "first").await;
        add(&first, 1).await;
        let second = start_with_default_options(&host, "second").await;
        add(&second, 100).await;
        join_all([first.shutdown(), second.shutdown()]).await;
        flip_bit_in(&host, "second");

        let second = start_with_default_options(&host, "second").await;
        second.node().wait_for_leader(Duration::from_secs(5)).await.unwrap_err();
        second.node().reset_peers("a:1".parse().unwrap()).await.unwrap();
        assert_eq!(add(&second, 1).await, 101);
        assert_eq!(add(&start_with_default_options(&host, "first").await, 1).await, 2);
    });
}

#[test]
fn failed_reads_are_retried() {
    in_virtual_time(async {
        let [a, b] = voter_and_future_learner();
        let start = |host: &Host| {
            let machine = ByteCount { total: 0, lacks_snapshots: true };
            host.builder("g").start(machine)
        };
        let service = start(&a).await.unwrap();
        for _ in 0..20 {
            add(&service, 10 << 10).await;
        }
        service.shutdown().await.unwrap();
        // The entries must be read for the state machine, and then for the new member.
        let fail_reads_for_3_seconds = async || {
            let is_old = |path: &Path| path.ends_with("00000000000000000002.wal");
            a.disk.set_read_fault(Some(Arc::new(move |path, offset, _| {
                (is_old(path) && offset > 8192).then_some(ErrorKind::OutOfMemory)
            })));
            sleep_ms(3000).await;
            a.disk.set_read_fault(None);
        };
        let restart = async {
            let service = start(&a).await.unwrap();
            assert_eq!(add(&service, 1).await, (200 << 10) + 1);
            service
        };
        let ((), service) = tokio::join!(fail_reads_for_3_seconds(), restart);
        let learner = start(&b).await.unwrap();
        tokio::join!(fail_reads_for_3_seconds(), add_learner_b(&service));
        wait_until(|| learner.node().status().last_log == service.node().status().last_log).await;
        assert!(service.node().is_leader());
    });
}

#[test]
fn group_that_has_not_bootstrapped_starts_after_losses_in_shared_log() {
    in_virtual_time(async {
        let net = PipeNet::new();
        let [a, b] = [("a:1", 1), ("b:1", 2)].map(|(address, seed)| {
            Host::new((address, "a:1,b:1"), SimDisk::new(seed), &net, &runtime())
        });
        for _ in 0..2 {
            a.start("new").await.shutdown().await.unwrap();
            a.disk.remove_file(&a.files("/END")[0]);
        }
        let services = [a.start("new").await, b.start("new").await];
        assert_eq!(add(leader(&[&services[0], &services[1]]).await, 1).await, 1);
    });
}
