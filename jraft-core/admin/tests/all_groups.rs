//! Runs `jraft-admin` against processes with several groups.

use jraft_core::{NodeOptions, RaftGroupService, Runtime, block_on};
use jraft_test_support::process;
use jraft_tests::cluster;
use jraft_tests::world::World;
use serde_json::Value;
use tempfile::TempDir;

use crate::admin_command;

/// The first has the name of a command.
const GROUPS: [&str; 6] = ["groups", "g1", "g2", "g3", "g4", "g5"];

/// A runtime with all groups in one data directory.
struct Process {
    runtime: Runtime,
    services: Vec<RaftGroupService>,
    dir: TempDir,
}

impl Process {
    fn start(world: &World, me: &str, peers: &str, groups: &[&str]) -> Self {
        let mut process = Self::without_groups(world, tempfile::tempdir().unwrap());
        let options = cluster::options(/* election_timeout_ms */ 1000);
        groups.iter().for_each(|group| process.add(world, group, me, peers, &options));
        process
    }

    fn without_groups(world: &World, dir: TempDir) -> Self {
        Self { runtime: world.runtime().build().unwrap(), services: Vec::new(), dir }
    }

    fn add(&mut self, world: &World, group: &str, me: &str, peers: &str, options: &NodeOptions) {
        let path = self.dir.path();
        let started = cluster::start_on(world, &self.runtime, group, (me, peers), path, options);
        self.services.push(started.unwrap().0);
    }

    fn stop(self) {
        block_on(self.runtime.shutdown()).unwrap();
    }
}

/// Runs `jraft-admin` with the words of `line`. Returns its exit code and all of its output.
fn admin(line: &str) -> (i32, String) {
    let mut command = admin_command();
    let output = process::run(command.args(line.split(' ')));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_prints(line: &str, exit_code: i32, part: &str) {
    let (exit, text) = admin(line);
    assert!(exit == exit_code && text.contains(part), "{line}: exit code {exit}\n{text}");
}

fn wait_until_healthy(world: &World, seed: &str) {
    let is_healthy = || admin(&format!("{seed} status")).0 == 0;
    world.until("all groups are healthy", is_healthy);
}

/// Returns whether all groups lack a leader. A group is reported as unavailable before that: its
/// leader steps down only an election timeout after it has lost its quorum.
fn has_no_leaders(seed: &str) -> bool {
    admin(&format!("{seed} status")).1.contains("no leader in 6 groups, such as g1")
}

/// Rebalances until each of three processes leads two groups. One pass skips the members that are
/// not ready at that moment.
fn rebalance(world: &World, seed: &str) {
    world.until("the leaders are balanced", || {
        let (exit_code, text) = admin(&format!("{seed} --all rebalance"));
        exit_code == 0 && text.matches("leads 2 of 6 groups").count() == 3
    });
}

fn start_three(world: &World) -> ([String; 3], [Process; 3]) {
    let addresses = world.addresses();
    let peers = addresses.join(",");
    let processes = addresses.each_ref().map(|me| Process::start(world, me, &peers, &GROUPS));
    wait_until_healthy(world, &addresses[0]);
    (addresses, processes)
}

#[test]
fn diagnoses_and_replaces_stopped_process_in_all_groups() {
    let world = World::with_tcp();
    let ([a, b, c], [first, second, third]) = start_three(&world);
    let all = format!("{a} --all");
    rebalance(&world, &a);
    // A new leader counts a follower only after a heartbeat has shown that it is ready.
    world.until("a failure is tolerated", || {
        matches!(admin(&format!("{all} status")), (0, text) if text.contains("tolerates 1 failure"))
    });
    assert_prints(&format!("{all} transfer best"), 2, "applies to one group");
    assert_prints(&format!("{a} groups --on 127.0.0.1:1"), 1, "is not a member of any group");
    assert_prints(&format!("{all} top"), 0, "All 6 groups are healthy. 3 of 3 processes reachable");
    assert_prints(&format!("{all} snapshot {b}"), 0, "saved a snapshot of 6 groups");
    // The state machine of these groups does not support hash checks.
    assert_prints(
        &format!("{all} check-hash"),
        1,
        "failed in 6 groups (g1, g2, g3, g4, g5, groups): ",
    );
    assert_prints(&format!("{a} replace {b} {c}"), 2, "add `--group NAME` or `--all`");
    assert_prints(&format!("{a} -g groups status"), 0, "groups: Leader is");
    assert_eq!(admin(&format!("{a} groups")).1.lines().count(), 1 + GROUPS.len());
    assert_eq!(admin(&format!("{a} groups --unhealthy")).1.lines().count(), 1);

    third.stop();
    assert_prints(&format!("{all} status"), 1, &format!("At risk       {c} is down"));
    assert_prints(
        &format!("{all} why"),
        1,
        &format!("{c} lost the leadership of 2 groups: shut_down"),
    );
    for group in GROUPS {
        assert_prints(&format!("{a},{b} -g {group} transfer {a}"), 0, &a);
    }
    assert_prints(&format!("{all} rebalance"), 1, "transferred the leadership of 3 groups\n");
    assert_prints(&format!("{all} reset-peers {a},{b} --yes"), 0, "nothing changed");
    let [d] = world.addresses();
    let (dir, options) = (tempfile::tempdir().unwrap(), cluster::options(1000));
    let fourth = Process::start(&world, &d, "", &GROUPS[2..]);
    let replace = format!("{all} replace {c} {d}");
    assert_prints(&replace, 1, "in 4 groups\nfailed in 2 groups (g1, groups): ");
    let remaining: Value =
        serde_json::from_str(&admin(&format!("{a} groups --on {c} --json")).1).unwrap();
    let start = |row: &Value| {
        let group = row["group"].as_str().unwrap();
        let path = dir.path().join(group);
        cluster::start_on(&world, &fourth.runtime, group, (&d, ""), &path, &options).unwrap()
    };
    let _services: Vec<_> = remaining["groups"].as_array().unwrap().iter().map(start).collect();
    assert_prints(&replace, 0, "in 2 groups\n");
    assert_prints(&format!("{a} -g g1 replace {c} {d}"), 0, "Nothing was changed");
    wait_until_healthy(&world, &d);
    rebalance(&world, &a);
    [first, second, fourth].into_iter().for_each(Process::stop);
    assert_prints(&format!("{all} status"), 1, "No process responds");
}

#[test]
fn group_with_conflicting_history_ids_fails_instead_of_being_skipped() {
    let world = World::with_tcp();
    let [a, b, new] = world.addresses();
    let processes = [(&a, &*a), (&b, &*b), (&new, "")]
        .map(|(me, peers)| Process::start(&world, me, peers, &["g1"]));
    [&a, &b].into_iter().for_each(|seed| wait_until_healthy(&world, seed));
    let all = format!("{a},{b} --all");
    let assert_fails = |command: &str| {
        assert_prints(&format!("{all} {command}"), 1, "belong to different groups");
    };
    ["rebalance", "check-hash"].into_iter().for_each(assert_fails);
    assert_prints(&format!("{all} status"), 1, "SPLIT BRAIN");
    assert_prints(&format!("{all} why"), 1, "belongs to another group");
    for old in [&a, &b] {
        assert_fails(&format!("replace {old} {new}"));
        assert_fails(&format!("snapshot {old}"));
        assert_fails(&format!("reset-peers {old} --yes"));
    }
    assert_prints(&format!("{all} snapshot {new}"), 1, "is not a member of any group");
    processes.into_iter().for_each(Process::stop);
}

#[test]
fn recovers_all_groups_from_two_lost_disks() {
    let world = World::with_tcp();
    let (addresses, [first, second, third]) = start_three(&world);
    let ([a, b, c], peers) = (&addresses, addresses.join(","));
    [second, third].into_iter().for_each(Process::stop);
    world.until("no group has a leader", || has_no_leaders(a));
    let status = format!("{a} status");
    let reset = format!("{a} --all reset-peers {peers} --yes");
    let wiped = [b, c].map(|me| Process::start(&world, me, &peers, &GROUPS));
    assert_prints(&status, 1, &format!("{b}, {c} have no complete copy of 6 groups, such as g1"));
    assert_prints(&reset, 0, "forced the configuration of 6 groups");
    wait_until_healthy(&world, a);
    assert_prints(&reset, 0, "nothing changed");
    wiped.into_iter().chain([first]).for_each(Process::stop);
}

/// The log on that volume has no readmission, so its node does not know that it is excluded.
#[test]
fn recovers_all_groups_although_survivor_has_returned_to_its_volume() {
    let world = World::with_tcp();
    let (addresses, [first, second, third]) = start_three(&world);
    let ([_, b, c], peers) = (&addresses, addresses.join(","));
    block_on(third.runtime.shutdown()).unwrap();
    let without_volume = Process::start(&world, c, &peers, &GROUPS);
    wait_until_healthy(&world, b);
    [first, without_volume].into_iter().for_each(Process::stop);
    world.until("no group has a leader", || has_no_leaders(b));

    let mut with_volume = Process::without_groups(&world, third.dir);
    let options = cluster::options(/* election_timeout_ms */ 1000);
    GROUPS.iter().for_each(|group| with_volume.add(&world, group, c, &peers, &options));
    let reset = format!("{b} --all reset-peers {b},{c} --yes");
    assert_prints(&reset, 0, "forced the configuration of 6 groups");
    wait_until_healthy(&world, b);
    [second, with_volume].into_iter().for_each(Process::stop);
}

#[test]
fn forces_configuration_of_all_groups_only_after_quorum_loss() {
    let world = World::with_tcp();
    let ([a, ..], [first, second, third]) = start_three(&world);
    let reset = format!("{a} --all reset-peers {a}");
    assert_prints(&format!("{reset} --yes"), 1, "is a running voter of g1");
    [second, third].into_iter().for_each(Process::stop);
    world.until("no group has a leader", || has_no_leaders(&a));
    assert_prints(&format!("{a} snapshot {a}"), 1, "may lack acknowledged writes");
    assert_prints(&reset, 1, "not confirmed");
    assert!(has_no_leaders(&a));
    assert_prints(&format!("{reset} --yes"), 0, "forced the configuration of 6 groups");
    wait_until_healthy(&world, &a);
    assert_prints(&reset, 0, "nothing changed");
    first.stop();
}

#[test]
fn recovers_group_that_lost_old_voters_of_joint_configuration() {
    let world = World::with_tcp();
    let addresses: [String; 3] = world.addresses();
    let (a, peers) = (&addresses[0], addresses.join(","));
    let [first, second, third] =
        addresses.each_ref().map(|me| Process::start(&world, me, &peers, &["g1"]));
    wait_until_healthy(&world, a);
    assert_prints(&format!("{peers} -g g1 transfer {a}"), 0, a);
    wait_until_healthy(&world, a);
    [second, third].into_iter().for_each(Process::stop);
    let node = first.services[0].node();
    block_on(node.change_peers(vec![a.parse().unwrap()])).unwrap_err();
    assert_eq!(node.status().conf.to_string(), *a, "the joint configuration must be in the log");
    assert_prints(&format!("{a} --all reset-peers {a} --yes"), 0, "of 1 group");
    assert!(node.is_leader());
    first.stop();
}

#[test]
fn reset_that_elects_no_leader_fails() {
    let world = World::with_tcp();
    let (addresses, [first, second, third]) = start_three(&world);
    let ([a, b, _], peers) = (&addresses, addresses.join(","));
    third.stop();
    // After the restart, no member campaigns for an hour.
    let survivors = [(a, first), (b, second)].map(|(me, old)| {
        block_on(old.runtime.shutdown()).unwrap();
        (me, Process::without_groups(&world, old.dir))
    });
    let survivors = survivors.map(|(me, mut process)| {
        let options = cluster::options(3_600_000);
        GROUPS.iter().for_each(|group| process.add(&world, group, me, &peers, &options));
        process
    });
    let reset = format!("reset-peers {a},{b} --yes --wait 1");
    assert_prints(&format!("{a} --all {reset}"), 1, "no leader");
    assert_prints(&format!("{a} -g g1 reset-peers {peers} --yes"), 1, "must be running");
    assert_prints(&format!("{a} -g g1 {reset}"), 3, "no leader");
    survivors.into_iter().for_each(Process::stop);
}

#[test]
fn reset_omits_no_running_voter_and_keeps_priorities() {
    let world = World::with_tcp();
    let [a, b, c, d, moved] = world.addresses();
    let (preferred, peers) = (format!("{a}::7"), format!("{a}::7,{b},{c},{d}"));
    let [first, second, third, fourth] =
        [&preferred, &b, &c, &d].map(|me| Process::start(&world, me, &peers, &["g1"]));
    wait_until_healthy(&world, &a);
    block_on(first.runtime.shutdown()).unwrap();
    // The first member misses the entry of a later leader.
    world.until("leadership moves", || admin(&format!("{b} -g g1 transfer best")).0 == 0);
    let has_entry = || second.services[0].node().status().last_log.term.0 > 1;
    world.until("the second member has a later entry", has_entry);
    [third, fourth].into_iter().for_each(Process::stop);
    let restart = |old: Process, me: &str| {
        block_on(old.runtime.shutdown()).unwrap();
        let mut process = Process::without_groups(&world, old.dir);
        process.add(&world, "g1", me, "", &cluster::options(1000));
        process
    };
    let second = restart(second, &b);
    let first = restart(first, &preferred);
    assert_prints(&format!("{a} -g g1 reset-peers {a} --yes"), 1, &format!("{b} is running"));
    let second = restart(second, &moved);
    let reset = format!("reset-peers {a},{moved} --yes");
    assert_prints(&format!("{a} --all {reset}"), 1, &format!("{moved} is running"));
    assert_prints(&format!("{a} -g g1 {reset}"), 0, "of 1 group");
    assert_prints(&format!("{a} -g g1 peers"), 0, &preferred);
    [first, second].into_iter().for_each(Process::stop);
}

/// Starts `g0` to `g7`. Group `n` is on all processes except number `n % 4`.
fn start_eight_groups_on_four(world: &World) -> ([String; 4], [Process; 4]) {
    let addresses: [String; 4] = world.addresses();
    let mut processes = addresses.each_ref().map(|me| Process::start(world, me, "", &[]));
    for number in 0..8 {
        let hosts = || (0..4).filter(|host| *host != number % 4);
        let peers = Vec::from_iter(hosts().map(|host| &*addresses[host])).join(",");
        let (group, options) = (format!("g{number}"), cluster::options(1000));
        hosts().for_each(|i| processes[i].add(world, &group, &addresses[i], &peers, &options));
    }
    wait_until_healthy(world, &addresses[0]);
    (addresses, processes)
}

#[test]
fn snapshot_covers_all_groups_or_names_the_others() {
    let world = World::with_tcp();
    let ([a, b, ..], processes) = start_eight_groups_on_four(&world);
    assert_prints(&format!("{a} snapshot {a}"), 1, "failed in 2 groups (g0, g4)");
    assert_prints(&format!("{a} snapshot {a},{b}"), 0, "a snapshot of 8 groups");
    let (exit, json) = admin(&format!("{a} snapshot --json"));
    let json: Value = serde_json::from_str(&json).unwrap();
    let saved = json["snapshots"].as_object().unwrap();
    assert_eq!((exit, saved.len()), (0, 8), "{json}");
    let nodes = processes.iter().flat_map(|process| &process.services);
    for status in nodes.map(|service| service.node().status()) {
        if saved[status.group.as_str()] == status.id.to_string() {
            assert!(status.snapshot.index.0 > 0, "{status:?}");
        }
    }
    processes.into_iter().for_each(Process::stop);
}

#[test]
fn commands_fail_if_a_process_may_host_further_groups() {
    let world = World::with_tcp();
    let [a, down] = world.addresses();
    let process = Process::start(&world, &a, &a, &["g1"]);
    wait_until_healthy(&world, &a);
    for command in ["status", "groups", "rebalance", &format!("snapshot {a}")] {
        assert_prints(&format!("{a} {command}"), 0, "");
        let note = format!("not covered: any group that only {down} hosts");
        assert_prints(&format!("{a},{down} {command}"), 1, &note);
    }
    let (_, status) = admin(&format!("{a},{down} status"));
    assert!(status.starts_with("Incomplete."), "{status}");
    let (_, json) = admin(&format!("{a},{down} status --json"));
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["verdict"], "incomplete");
    // A backup is of one group, and that one is complete.
    let dir = tempfile::tempdir().unwrap();
    let backup = format!("{a},{down} backup {}", dir.path().display());
    assert_prints(&backup, 0, &format!("not covered: any group that only {down} hosts"));
    let (_, json) = admin(&format!("{a},{down} groups --json"));
    assert!(serde_json::from_str::<Value>(&json).unwrap()["not_covered"][&down].is_string());
    process.stop();
}

#[test]
fn rebalance_names_groups_without_leader() {
    let world = World::with_tcp();
    let [a] = world.addresses();
    let mut process = Process::start(&world, &a, &a, &["g1"]);
    wait_until_healthy(&world, &a);
    process.add(&world, "g2", &a, "", &cluster::options(1000));
    assert_prints(&format!("{a} rebalance"), 1, "failed in 1 group (g2): no leader");
    process.stop();
}

#[test]
fn status_fails_until_a_group_has_started() {
    let world = World::with_tcp();
    let ([a], runtime) = (world.addresses(), world.runtime().build().unwrap());
    block_on(runtime.listen(&*a)).unwrap();
    assert_prints(&format!("{a} status"), 1, "No groups found");
    block_on(runtime.shutdown()).unwrap();
}
