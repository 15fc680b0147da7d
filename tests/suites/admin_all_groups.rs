//! Runs `jraft-admin --all-groups` and `jraft-admin groups` against processes with several groups.

use std::process::{Command, Stdio};

use jraft_core::{RaftGroupService, Runtime, block_on};
use jraft_tests::cluster;
use jraft_tests::programs::admin_program;
use jraft_tests::world::World;
use serde_json::Value;
use tempfile::TempDir;

/// `jraft-admin groups PEERS` must not be mistaken for a command on the first of these.
const GROUPS: [&str; 6] = ["groups", "g1", "g2", "g3", "g4", "g5"];

/// A runtime with all groups in one data directory.
struct Process {
    runtime: Runtime,
    _services: Vec<RaftGroupService>,
    _dir: TempDir,
}

impl Process {
    fn start(world: &World, me: &str, peers: &str, groups: &[&str]) -> Self {
        let (runtime, dir) = (world.runtime().build().unwrap(), tempfile::tempdir().unwrap());
        let options = cluster::options(/* election_timeout_ms */ 1000);
        let start = |group: &&str| {
            cluster::start_on(world, &runtime, group, (me, peers), dir.path(), &options).unwrap().0
        };
        Self { _services: groups.iter().map(start).collect(), runtime, _dir: dir }
    }

    fn stop(self) {
        block_on(self.runtime.shutdown());
    }
}

/// Runs `jraft-admin` with the words of `line`. Returns its exit code and all of its output.
fn admin(line: &str) -> (i32, String) {
    let mut command = Command::new(admin_program());
    let output = command.args(line.split(' ')).stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_prints(line: &str, exit_code: i32, part: &str) {
    let (exit, text) = admin(line);
    assert!(exit == exit_code && text.contains(part), "{line}: exit code {exit}\n{text}");
}

fn wait_until_healthy(world: &World, seed: &str) {
    let is_healthy = || admin(&format!("--all-groups {seed} status")).0 == 0;
    world.until("all groups are healthy", is_healthy);
}

fn start_three(world: &World) -> ([String; 3], [Process; 3]) {
    let addresses = world.addresses();
    let peers = addresses.join(",");
    let processes = addresses.each_ref().map(|me| Process::start(world, me, &peers, &GROUPS));
    wait_until_healthy(world, &addresses[0]);
    (addresses, processes)
}

#[test]
#[ignore = "builds jraft-admin"]
fn diagnoses_and_replaces_stopped_process_in_all_groups() {
    let world = World::with_tcp();
    let ([a, b, c], [first, second, third]) = start_three(&world);
    let all = format!("--all-groups {a}");
    assert_prints(&format!("{all} rebalance"), 0, &format!("{c} leads 2 of 6 groups"));
    assert_prints(&format!("{all} status"), 0, "tolerates 1 failure");
    assert_prints(&format!("{all} transfer best"), 2, "`transfer` applies to one group");
    assert_prints(&format!("groups {a} --on 127.0.0.1:1"), 1, "is not a member of any group");
    assert_prints(&format!("{all} top"), 0, "All 6 groups are healthy. 3 of 3 processes reachable");
    assert_prints(&format!("{all} snapshot {b}"), 0, "saved a snapshot of 6 groups");
    // The state machine of these groups does not support hash checks.
    assert_prints(&format!("{all} check-hash"), 1, "failed in 6 groups (such as g1): ");
    assert_prints("groups 127.0.0.1:1 status", 1, "`groups` was taken as a group name");
    assert_prints(&format!("groups {a} status"), 0, "groups: Leader is");
    assert_eq!(admin(&format!("groups {a}")).1.lines().count(), 1 + GROUPS.len());
    assert_eq!(admin(&format!("groups {a} --unhealthy")).1.lines().count(), 1);

    third.stop();
    assert_prints(
        &format!("{all} status"),
        1,
        &format!("6 groups (such as g1): {c} is unreachable"),
    );
    assert_prints(
        &format!("{all} why"),
        1,
        &format!("{c} lost the leadership of 2 groups: shut_down"),
    );
    assert_prints(&format!("{all} reset-peers {a},{b} --yes"), 0, "nothing changed");
    let [d] = world.addresses();
    let (dir, options) = (tempfile::tempdir().unwrap(), cluster::options(1000));
    let fourth = Process::start(&world, &d, "", &GROUPS[2..]);
    let replace = format!("{all} replace {c} {d}");
    assert_prints(&replace, 1, "in 4 groups\nfailed in 2 groups (such as g1): ");
    let remaining: Value =
        serde_json::from_str(&admin(&format!("groups {a} --on {c} --json")).1).unwrap();
    let start = |row: &Value| {
        let group = row["group"].as_str().unwrap();
        let path = dir.path().join(group);
        cluster::start_on(&world, &fourth.runtime, group, (&d, ""), &path, &options).unwrap()
    };
    let _services: Vec<_> = remaining["groups"].as_array().unwrap().iter().map(start).collect();
    assert_prints(&replace, 0, "in 2 groups\n");
    wait_until_healthy(&world, &d);
    assert_prints(&format!("{all} rebalance"), 0, &format!("{d} leads 2 of 6 groups"));
    [first, second, fourth].into_iter().for_each(Process::stop);
    assert_prints(&format!("{all} status"), 1, "No groups found");
}

#[test]
#[ignore = "builds jraft-admin"]
fn group_with_conflicting_cluster_ids_fails_instead_of_being_skipped() {
    let world = World::with_tcp();
    let [a, b, new] = world.addresses();
    let processes = [(&a, &*a), (&b, &*b), (&new, "")]
        .map(|(me, peers)| Process::start(&world, me, peers, &["g1"]));
    [&a, &b].into_iter().for_each(|seed| wait_until_healthy(&world, seed));
    let all = format!("--all-groups {a},{b}");
    let assert_fails = |command: &str| {
        assert_prints(&format!("{all} {command}"), 1, "belong to different groups");
    };
    ["status", "rebalance", "check-hash"].into_iter().for_each(assert_fails);
    for old in [&a, &b] {
        assert_fails(&format!("replace {old} {new}"));
        assert_fails(&format!("snapshot {old}"));
        assert_fails(&format!("reset-peers {old} --yes"));
    }
    assert_prints(&format!("{all} snapshot {new}"), 1, "is not a member of any group");
    processes.into_iter().for_each(Process::stop);
}

#[test]
#[ignore = "builds jraft-admin"]
fn recovers_all_groups_from_two_lost_disks() {
    let world = World::with_tcp();
    let (addresses, [first, second, third]) = start_three(&world);
    let ([a, b, c], peers) = (&addresses, addresses.join(","));
    [second, third].into_iter().for_each(Process::stop);
    let status = format!("--all-groups {a} status");
    world.until("no group has a leader", || admin(&status).1.contains("6 without a leader"));
    let reset = format!("--all-groups {a} reset-peers {peers} --yes");
    let wiped = [b, c].map(|me| Process::start(&world, me, &peers, &GROUPS));
    assert_prints(&status, 1, &format!("6 groups (such as g1): {b} has no data"));
    assert_prints(&reset, 0, "forced the configuration of 6 groups");
    wait_until_healthy(&world, a);
    assert_prints(&reset, 0, "nothing changed");
    wiped.into_iter().chain([first]).for_each(Process::stop);
}

#[test]
#[ignore = "builds jraft-admin"]
fn forces_configuration_of_all_groups_only_after_quorum_loss() {
    let world = World::with_tcp();
    let ([a, ..], [first, second, third]) = start_three(&world);
    let reset = format!("--all-groups {a} reset-peers {a}");
    assert_prints(&format!("{reset} --yes"), 1, "is a running voter of g1");
    [second, third].into_iter().for_each(Process::stop);
    let has_no_leaders =
        || admin(&format!("--all-groups {a} status")).1.contains("6 without a leader");
    world.until("no group has a leader", has_no_leaders);
    assert_prints(&format!("--all-groups {a} snapshot {a}"), 1, "may lack acknowledged writes");
    assert_prints(&reset, 1, "not confirmed");
    assert!(has_no_leaders());
    assert_prints(&format!("{reset} --yes"), 0, "forced the configuration of 6 groups");
    wait_until_healthy(&world, &a);
    assert_prints(&reset, 0, "nothing changed");
    first.stop();
}
