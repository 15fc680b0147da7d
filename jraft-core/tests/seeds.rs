//! Members with seeds, and the founder of a group that has an initial configuration instead.
//!
//! The simulator's `life_cycle` combines these procedures with faults. The tests here check what an
//! operator sees.
#![cfg(all(feature = "wal", feature = "sim"))]

use std::sync::Arc;

use jraft_core::status::Check;
use jraft_core::{AppHandle, Error, RaftError, RaftGroupBuilder, RaftGroupService};
use jraft_storage::sim_disk::SimDisk;

use crate::support::counter::Counter;
use crate::support::{in_virtual_time, runtime_builder, sleep_ms, wait_until};

type Member = RaftGroupService<AppHandle<Counter>>;

const SEEDS: &str = "a:1,b:1,c:1";

fn builder(group: &str, address: &str, disk: &SimDisk) -> RaftGroupBuilder {
    let runtime = runtime_builder().disk(Arc::new(disk.clone())).build().unwrap();
    RaftGroupService::builder(group, address).runtime(&runtime).data_dir("/data")
}

async fn start(address: &str, disk: &SimDisk) -> Member {
    builder("g", address, disk).seeds(SEEDS).start_app(Counter::default()).await.unwrap()
}

/// Creates a group of the seeds, whose counter is 100.
async fn create() -> (Vec<Member>, [SimDisk; 3]) {
    let disks = [1, 2, 3].map(SimDisk::new);
    let mut members = Vec::new();
    for (address, disk) in SEEDS.split(',').zip(&disks) {
        members.push(start(address, disk).await);
    }
    assert_eq!(members[0].init().await.unwrap().to_string(), SEEDS);
    members[0].handle().propose(100).await.unwrap();
    (members, disks)
}

/// Waits until `member` gives a reason with `text` for not being a member.
async fn wait_for_problem(member: &Member, text: &str) {
    let problem = || member.node().report().failed_checks.remove(&Check::Member);
    wait_until(|| problem().is_some_and(|problem| problem.contains(text))).await;
}

async fn read(member: &Member) -> i64 {
    wait_until(|| member.node().report().is_ready()).await;
    member.handle().read(|counter| counter.0).await.unwrap()
}

#[track_caller]
fn assert_rejected(error: &Error, code: RaftError, text: &str) {
    let has_reason = error.status().is(code) && error.to_string().contains(text);
    assert!(error.is_rejected() && has_reason, "{error}");
}

#[test]
fn init_needs_all_seeds_and_happens_once() {
    in_virtual_time(async {
        let first = start("a:1", &SimDisk::new(1)).await;
        wait_for_problem(&first, "for `jraft-admin init`").await;
        let second = start("b:1", &SimDisk::new(2)).await;
        assert_rejected(&first.init().await.unwrap_err(), RaftError::EHOSTDOWN, "c:1");

        let third = start("c:1", &SimDisk::new(3)).await;
        first.init().await.unwrap();
        assert_rejected(&second.init().await.unwrap_err(), RaftError::EEXISTS, "the group exists");
        drop(third);
    });
}

#[test]
fn init_is_refused_at_once_after_all_seeds_have_lost_their_disks() {
    in_virtual_time(async {
        let (seeds, _) = create().await;
        let survivor = start("d:1", &SimDisk::new(4)).await;
        assert_eq!(read(&survivor).await, 100);
        sleep_ms(65_000).await;
        for seed in seeds {
            seed.shutdown().await.unwrap();
        }
        sleep_ms(15_000).await;

        let mut seeds = Vec::new();
        for (address, disk) in SEEDS.split(',').zip([5, 6, 7].map(SimDisk::new)) {
            seeds.push(start(address, &disk).await);
        }
        assert_rejected(&seeds[0].init().await.unwrap_err(), RaftError::EEXISTS, "d:1");
        wait_for_problem(&seeds[1], "the group of d:1").await;
    });
}

#[test]
fn init_with_count_needs_exactly_that_many() {
    in_virtual_time(async {
        let mut members = Vec::new();
        for (address, disk) in SEEDS.split(',').zip([1, 2, 3].map(SimDisk::new)) {
            members.push(start(address, &disk).await);
        }
        let first = &members[0];
        assert_rejected(
            &first.init_members(2).await.unwrap_err(),
            RaftError::EINVAL,
            "more than 2",
        );
        let error = first.init_members(4).await.unwrap_err();
        assert_rejected(&error, RaftError::EHOSTDOWN, "only 3 of 4");
        assert_eq!(first.init_members(3).await.unwrap().to_string(), SEEDS);
    });
}

#[test]
fn init_refuses_copies_of_one_directory() {
    in_virtual_time(async {
        let disk = SimDisk::new(1);
        let first = start("a:1", &disk).await;
        let _others = [start("b:1", &disk.fork()).await, start("c:1", &SimDisk::new(3)).await];
        assert_rejected(&first.init().await.unwrap_err(), RaftError::EINVAL, "b:1 has a copy");
    });
}

#[test]
fn stale_seed_of_another_member_does_not_lead_to_other_group() {
    in_virtual_time(async {
        let (mut members, disks) = create().await;
        let start_with = async |address, disk: &SimDisk, seeds| {
            builder("g", address, disk).seeds(seeds).start_app(Counter::default()).await.unwrap()
        };
        let staging = start_with("s:1", &SimDisk::new(9), "s:1").await;
        staging.init().await.unwrap();
        members.pop().unwrap().shutdown().await.unwrap();
        let _restarted = start_with("c:1", &disks[2], "a:1,s:1").await;

        assert_eq!(read(&start("d:1", &SimDisk::new(4)).await).await, 100);
        let misled = start_with("e:1", &SimDisk::new(5), "a:1,s:1").await;
        wait_for_problem(&misled, "has seen two groups with its name").await;
    });
}

#[test]
fn learner_that_loses_its_disk_stays_one() {
    in_virtual_time(async {
        let (members, _) = create().await;
        let learner = builder("g", "d:1", &SimDisk::new(4)).seeds(SEEDS).join_as_learner();
        let learner = learner.start_app(Counter::default()).await.unwrap();
        assert_eq!(read(&learner).await, 100);
        learner.shutdown().await.unwrap();

        let wiped = start("d:1", &SimDisk::new(5)).await;
        sleep_ms(90_000).await;
        assert_eq!(read(&wiped).await, 100);
        assert_eq!(members[0].node().members().to_string(), "a:1,b:1,c:1,d:1/learner");
    });
}

#[test]
fn refusal_of_one_group_covers_all_in_its_directory() {
    in_virtual_time(async {
        let start_groups = async |address, disk: &SimDisk, groups: &[&str]| {
            let runtime = runtime_builder().disk(Arc::new(disk.clone())).build().unwrap();
            let mut started = Vec::new();
            for group in groups {
                let builder = RaftGroupService::builder(*group, address).runtime(&runtime);
                let builder = builder.shared_data_dir("/data").seeds(SEEDS);
                started.push(builder.start_app(Counter::default()).await.unwrap());
            }
            started
        };
        let disks = [1, 2, 3].map(SimDisk::new);
        let mut processes = Vec::new();
        for (address, disk) in SEEDS.split(',').zip(&disks) {
            processes.push(start_groups(address, disk, &["g", "h"]).await);
        }
        for group in &processes[0] {
            group.init().await.unwrap();
        }
        sleep_ms(2000).await;
        let disk = disks[2].fork();
        let copy = start_groups("d:1", &disk, &["g"]).await.remove(0);
        copy.stopped().await;
        for member in processes.pop().unwrap().into_iter().chain([copy]) {
            drop(member.shutdown().await);
        }

        sleep_ms(5000).await;
        // The group that has the record does not even start.
        let copies = start_groups("d:1", &disk, &["h"]).await;
        sleep_ms(10_000).await;
        assert_eq!(processes[0][1].node().members().to_string(), SEEDS);
        wait_for_problem(&copies[0], "has a copy of the data directory of c:1").await;
    });
}

#[test]
fn copy_of_running_member_stops() {
    in_virtual_time(async {
        let (members, disks) = create().await;
        let copy = start("d:1", &disks[2].fork()).await;
        let error = copy.stopped().await.to_string();
        assert!(error.contains("a copy of the data directory of c:1, which is running"), "{error}");
        assert_eq!(members[0].node().members().to_string(), SEEDS);
    });
}

#[test]
fn refused_copy_takes_no_place_until_operator_gives_it_one() {
    in_virtual_time(async {
        let (mut members, disks) = create().await;
        let disk = disks[2].fork();
        let copy = start("d:1", &disk).await;
        copy.stopped().await;
        drop(copy.shutdown().await);
        members.pop().unwrap().shutdown().await.unwrap();

        let copy = start("d:1", &disk).await;
        sleep_ms(30_000).await;
        wait_for_problem(&copy, "run `jraft-admin --all replace c:1 d:1`").await;
        assert!(copy.handle().propose(1).await.unwrap_err().is_rejected());
        let leader = members.iter().map(Member::node).find(|node| node.is_leader()).unwrap();
        leader.change_peers("a:1,b:1,d:1".split(',').flat_map(str::parse).collect()).await.unwrap();
        assert_eq!(read(&copy).await, 100);

        sleep_ms(2000).await;
        copy.shutdown().await.unwrap();
        assert_eq!(read(&start("e:1", &disk).await).await, 100, "it must be able to move again");
    });
}

#[test]
fn member_that_missed_second_leader_of_its_term_stops_when_it_returns() {
    for later_writes in [0, 20] {
        in_virtual_time(async {
            let (mut members, disks) = create().await;
            make_leader(&members, 1).await;
            sleep_ms(1000).await;
            members.pop().unwrap().shutdown().await.unwrap();
            let old_volume = disks[1].fork();
            make_leader(&members, 0).await;
            for _ in 0..5 {
                members[0].handle().propose(1).await.unwrap();
            }
            let term = members[0].node().status().term;
            for member in members.into_iter().rev() {
                member.shutdown().await.unwrap();
            }

            let others = [start("b:1", &old_volume).await, start("c:1", &disks[2]).await];
            assert_eq!(read(&others[0]).await, 100);
            for _ in 0..later_writes {
                others[0].handle().propose(1000).await.unwrap();
            }
            assert_eq!(others[0].node().status().term, term);
            let returned = start("a:1", &disks[0]).await;
            let read = returned.handle().read(|counter| counter.0).await;
            assert!(read.is_err(), "{read:?}");
            let error = returned.stopped().await.to_string();
            assert!(error.contains("log divergence"), "{error}");
        });
    }
}

async fn make_leader(members: &[Member], successor: usize) {
    let successor = members[successor].node();
    let leader = members.iter().map(Member::node).find(|node| node.is_leader()).unwrap();
    if leader.id() != successor.id() {
        let timeout = std::time::Duration::from_secs(5);
        leader.transfer_leadership(Some(successor.id().clone()), timeout).await.unwrap();
    }
    wait_until(|| successor.is_leader()).await;
}

#[test]
fn moved_member_without_quorum_says_what_to_do() {
    in_virtual_time(async {
        let (mut members, disks) = create().await;
        sleep_ms(2000).await;
        for member in members.drain(1..) {
            member.shutdown().await.unwrap();
        }
        let moved = start("d:1", &disks[2]).await;
        wait_for_problem(&moved, "docs/tasks/members.md#changing-addresses").await;
        let _returned = start("b:1", &disks[1]).await;
        assert_eq!(read(&moved).await, 100);
        assert_eq!(moved.node().members().to_string(), "a:1,b:1,d:1");
    });
}

#[test]
fn removed_member_says_so_after_restart() {
    in_virtual_time(async {
        let (mut members, disks) = create().await;
        members.pop().unwrap().shutdown().await.unwrap();
        wait_until(|| members.iter().any(|member| member.node().is_leader())).await;
        let leader = members.iter().map(Member::node).find(|node| node.is_leader()).unwrap();
        leader.remove_peer("c:1".parse().unwrap()).await.unwrap();

        let removed = start("c:1", &disks[2]).await;
        wait_for_problem(&removed, "start with an empty one").await;
        assert!(removed.node().report().removed);
        sleep_ms(60_000).await;
        assert_eq!(leader.members().to_string(), "a:1,b:1");
    });
}

#[test]
fn contradictory_settings_are_rejected() {
    in_virtual_time(async {
        let builder = || builder("g", "d:1", &SimDisk::new(1));
        for (builder, reason) in [
            (builder().seeds(SEEDS).initial_conf("d:1"), "both seeds and an initial configuration"),
            (builder().seeds(""), "its list of seeds is empty"),
            (builder().seeds("0.0.0.0:1"), "a seed is a wildcard"),
            (builder().join_as_learner(), "a learner needs seeds"),
            (builder().seeds(SEEDS).configure(|options| options.disable_cli = true), "disable_cli"),
            (builder().seeds(SEEDS).recover_from("/backup"), "only the seeds are restored"),
        ] {
            let error = builder.start_app(Counter::default()).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    });
}

#[test]
fn restored_member_starts_with_same_command_after_recovery_and_move() {
    in_virtual_time(async {
        let (members, [disk, ..]) = create().await;
        assert_eq!(read(&members[0]).await, 100);
        for member in members {
            member.shutdown().await.unwrap();
        }
        // The newest snapshot is the one of the shutdown.
        let files = disk.files().into_iter().map(|(path, _)| path);
        let tables = files.filter(|path| path.ends_with("__raft_snapshot_meta"));
        let backup = tables.max().unwrap().parent().unwrap().to_owned();
        let restore = async |address, disk: &SimDisk| {
            let builder = builder("g", address, disk).seeds("x:1,y:1").recover_from(&backup);
            builder.data_dir("/restored").start_app(Counter::default()).await.unwrap()
        };
        let alone = builder("g", "w:1", &disk.fork()).seeds("w:1").recover_from(&backup);
        let alone = alone.data_dir("/restored").start_app(Counter::default()).await.unwrap();
        assert_eq!(read(&alone).await, 100);
        let error = alone.node().add_peer("x:1".parse().unwrap()).await.unwrap_err();
        assert_rejected(&error, RaftError::EINVAL, "without `initial_conf` or `recover_from`");

        let [kept, lost] = [disk.fork(), disk.fork()];
        let [survivor, other] = [restore("x:1", &kept).await, restore("y:1", &lost).await];
        assert_eq!(other.handle().propose(1).await.unwrap(), 101);
        assert_eq!(read(&survivor).await, 101);
        other.shutdown().await.unwrap();
        sleep_ms(5000).await;
        survivor.node().reset_peers("x:1".parse().unwrap()).await.unwrap();
        assert_eq!(read(&survivor).await, 101);
        survivor.shutdown().await.unwrap();

        let restarted = restore("x:1", &kept).await;
        assert_eq!(read(&restarted).await, 101);
        restarted.shutdown().await.unwrap();
        wait_for_problem(&restore("z:1", &kept).await, "to move from x:1").await;
    });
}

#[test]
fn renamed_group_does_not_start() {
    in_virtual_time(async {
        let disk = SimDisk::new(1);
        start("a:1", &disk).await.shutdown().await.unwrap();
        let renamed = || builder("h", "a:1", &disk).seeds(SEEDS);
        let error = renamed().start_app(Counter::default()).await.unwrap_err().to_string();
        assert!(error.contains("/data holds the group g, and not h"), "{error}");
        drop(renamed().shared_data_dir("/data").start_app(Counter::default()).await.unwrap());
    });
}

/// Starts the member that creates the group alone, on an empty disk.
async fn start_founder(seed: u64) -> Member {
    let builder = builder("g", "a:1", &SimDisk::new(seed)).initial_conf("a:1");
    builder.start_app(Counter::default()).await.unwrap()
}

/// Creates a group, stops it, and returns the disks of all members but the founder.
async fn grow_and_stop() -> [SimDisk; 2] {
    let (members, [_, disks @ ..]) = create().await;
    for member in &members {
        assert_eq!(read(member).await, 100);
    }
    for member in members {
        member.shutdown().await.unwrap();
    }
    disks
}

#[test]
fn founder_adds_voters_only_after_it_has_got_seeds() {
    in_virtual_time(async {
        let disk = SimDisk::new(1);
        let start_alone = || builder("g", "a:1", &disk).initial_conf("a:1");
        let founder = start_alone().start_app(Counter::default()).await.unwrap();
        founder.handle().propose(100).await.unwrap();
        let second = start("b:1", &SimDisk::new(2)).await;
        let error = founder.node().add_peer("b:1".parse().unwrap()).await.unwrap_err();
        assert_rejected(&error, RaftError::EINVAL, "restart it with `seeds`");

        founder.shutdown().await.unwrap();
        let founder = start("a:1", &disk).await;
        assert_eq!(read(&second).await, 100);
        founder.shutdown().await.unwrap();
        let founder = start_alone().start_app(Counter::default()).await.unwrap();
        assert_eq!(read(&founder).await, 100);
        assert!(founder.node().report().membership_warning.unwrap().contains("second group"));
    });
}

async fn start_others(disks: &[SimDisk; 2]) -> [Member; 2] {
    let start = |address, disk| builder("g", address, disk).start_app(Counter::default());
    [start("b:1", &disks[0]).await.unwrap(), start("c:1", &disks[1]).await.unwrap()]
}

#[test]
fn wiped_founder_is_repaired() {
    in_virtual_time(async {
        let others = start_others(&grow_and_stop().await).await;
        assert_eq!(others[0].handle().propose(1).await.unwrap(), 101);
        // The leader retries less often meanwhile.
        sleep_ms(15_000).await;
        assert_eq!(read(&start_founder(4).await).await, 101);
    });
}

#[test]
fn second_group_of_wiped_founder_stops_serving() {
    in_virtual_time(async {
        let disks = grow_and_stop().await;
        let founder = start_founder(4).await;
        assert_eq!(read(&founder).await, 0);

        let _others = start_others(&disks).await;
        wait_until(|| !founder.node().report().is_ready()).await;
        for _ in 0..5 {
            let error = founder.handle().propose(1).await.unwrap_err();
            assert!(
                error.is_rejected()
                    && error.to_string().contains("tasks/divergence.md#split-brain"),
                "{error}"
            );
        }
    });
}
