//! Runs `jraft-admin` against one group.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use jraft_core::{App, AppHandle, ApplyContext, ApplyError, RaftGroupService, StoredApp, block_on};
use jraft_db::rows::{Rows, Transaction};
use jraft_test_support::files::{member_dir, utf16_with_bom};
use jraft_test_support::process;
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::programs::free_addresses;
use jraft_tests::until;
use jraft_tests::world::World;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::admin_command;

/// A `jraft-admin` invocation for the group `unit`.
struct Admin {
    peers: String,
}

impl Admin {
    /// Runs a command and returns its exit code, standard output and standard error.
    fn run(&self, command: &[&str]) -> (i32, String, String) {
        let mut admin = admin_command();
        let output = process::run(admin.args([&self.peers, "--group", "unit"]).args(command));
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim_end().to_owned();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    /// Runs a command that must succeed, and returns its output lines.
    fn run_ok(&self, command: &[&str]) -> Vec<String> {
        let (exit, out, err) = self.run(command);
        assert_eq!((exit, &err[..]), (0, ""), "{command:?}");
        out.lines().map(str::to_owned).collect()
    }

    /// Runs a membership change and returns the new voters. Also checks that standard error shows
    /// the member list to use when members are started from now on.
    fn change_members(&self, command: &[&str]) -> Vec<String> {
        let (exit, out, err) = self.run(command);
        let voters: Vec<String> = out.lines().map(str::to_owned).collect();
        let list = format!("The voters are {}.", voters.join(","));
        assert!(exit == 0 && err.contains(&list) && err.lines().count() == 1, "{command:?}: {err}");
        voters
    }

    /// Runs a command with `--json` and returns its exit code and the parsed output.
    fn json(&self, command: &[&str]) -> (i32, Value) {
        let (exit, out, err) = self.run(&[command, &["--json"]].concat());
        assert_eq!(err, "", "{command:?}");
        (exit, serde_json::from_str(&out).unwrap())
    }
}

/// Starts a node that waits to be added to a group.
fn start_new_node(world: &World, me: &str, dir: &tempfile::TempDir) -> RaftGroupService {
    cluster::start(
        world,
        "unit",
        me,
        /* peers */ "",
        &dir.path().join("new"),
        &cluster::options(1000),
    )
    .unwrap()
    .0
}

#[test]
fn commands_change_members_and_leadership() {
    let mut cluster = TestCluster::start("unit", &cluster::options(/* election_timeout_ms */ 1000));
    cluster.commit_value(1);
    let peers = [0, 1, 2].map(|index| cluster.address(index).to_owned());
    let admin = Admin { peers: peers.join(",") };
    let leader = cluster.address(cluster.await_leader()).to_owned();
    assert_eq!(admin.run_ok(&["leader"]), [&leader[..]]);
    assert_eq!(admin.run_ok(&["peers"]), peers);
    assert_eq!(admin.json(&["peers", "--alive"]), (0, json!({ "peers": peers })));
    assert!(admin.run_ok(&["learners"]).is_empty());

    let (dir, [new]) = (tempfile::tempdir().unwrap(), free_addresses());
    let service = start_new_node(cluster.world(), &new, &dir);
    let (exit, out, _) = Admin { peers: new.clone() }.run(&["reset-peers", &new, "--yes"]);
    assert!(exit == 1 && out.contains("no surviving voter has data"), "{out}");
    let (exit, _, err) = admin.run(&["replace", &new, &peers[0]]);
    assert!(exit == 1 && err.contains("name it first"), "the arguments are swapped: {err}");
    assert_eq!(admin.run_ok(&["add-learner", &new]), [&new[..]]);
    cluster
        .world()
        .until("the learner is alive", || admin.run_ok(&["learners", "--alive"]) == [&new[..]]);
    assert!(admin.run_ok(&["remove-learner", &new]).is_empty());
    assert_eq!(admin.run_ok(&["add-learner", &new]), [&new[..]]);
    let four_voters = [&peers[..], std::slice::from_ref(&new)].concat();
    for _ in 0..2 {
        assert_eq!(admin.change_members(&["promote", &new]), four_voters);
    }
    assert_eq!(admin.change_members(&["remove", &new]), peers);
    assert_eq!(admin.change_members(&["add", &new]), four_voters);
    assert_eq!(admin.change_members(&["change", &admin.peers]), peers);
    let (exit, _, err) = admin.run(&["change", &leader]);
    assert!(exit == 1 && err.contains("lowers its failure tolerance from 1 to 0"), "{err}");
    let (exit, _, err) = admin.run(&["replace", &peers[0], &peers[1]]);
    assert!(exit == 1 && err.contains("is already a voter"), "{err}");
    assert_eq!(admin.run_ok(&["peers"]), peers);

    // Replace one of the original members with the new one. The second run checks that the command
    // is idempotent.
    let old = cluster.await_leader();
    let others = || peers.iter().filter(|peer| *peer != cluster.address(old)).cloned();
    let new_voters: Vec<String> = others().chain([new.clone()]).collect();
    for _ in 0..2 {
        assert_eq!(admin.change_members(&["replace", cluster.address(old), &new]), new_voters);
    }
    let admin = Admin { peers: new_voters.join(",") };
    assert_eq!(admin.run_ok(&["transfer", &new]), [&new[..]]);
    assert!(service.node().is_leader());
    // The target `best` selects the most up-to-date follower.
    assert_ne!(admin.run_ok(&["transfer", "best"]), [&new[..]]);
    assert_eq!(
        admin.json(&["rebalance"]).1["leaders"]["unit"],
        admin.json(&["leader"]).1["leader"]
    );
    // The last entries of the new leader may still be in flight.
    let status =
        cluster.world().until_some("all members are healthy and have the same log", || {
            let (exit, status) = admin.json(&["status"]);
            let last = json!(service.node().status().last_log.index.0);
            let rows = status["groups"][0]["members"].as_array().unwrap();
            (exit == 0 && rows.iter().all(|row| row["last_log"]["index"] == last)).then_some(status)
        });
    let rows = status["groups"][0]["members"].as_array().unwrap();
    assert_eq!(rows.len(), 3, "{status}");
    assert!(
        rows.iter().all(|row| row["role"] != "unreachable" && row["kind"] == "voter"),
        "{status}"
    );
    block_on(service.shutdown()).unwrap();
    cluster.shutdown();
}

#[test]
fn status_reports_halted_state_machines() {
    let cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    // The state machines halt on this command, because it does not decode as a number.
    let command = cluster.node(cluster.await_leader()).propose::<usize>(vec![7]);
    block_on(command).unwrap_err();
    let all_halted = || cluster.status().iter().all(|status| status.halted.is_some());
    until("all state machines have halted", Duration::from_secs(60), all_halted);
    let halt_index = cluster.status()[0].applied.0 + 1;
    let (exit, status, _) = admin.run(&["status"]);
    let expected = format!("the state machine has halted at entry {halt_index}: ");
    assert_eq!((exit, status.matches(&expected).count()), (1, 1), "{status}");
    let (_, status) = admin.json(&["status"]);
    let rows = status["groups"][0]["members"].as_array().unwrap();
    assert!(
        rows.iter().all(|row| row["halted_at"] == halt_index && row["unhealthy"] == true),
        "{status}"
    );
    cluster.shutdown();
}

#[test]
fn promotion_of_halted_learner_changes_nothing() {
    let cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    let (dir, [new]) = (tempfile::tempdir().unwrap(), free_addresses());
    let learner = start_new_node(cluster.world(), &new, &dir);
    admin.run_ok(&["add-learner", &new]);
    block_on(cluster.node(cluster.await_leader()).propose::<usize>(vec![7])).unwrap_err();
    let has_halted = || learner.node().status().halted.is_some();
    until("the learner has halted", Duration::from_secs(60), has_halted);

    let (exit, _, error) = admin.run(&["promote", &new]);
    assert!(exit == 1 && error.contains("cannot vote yet"), "{error}");
    assert_eq!(admin.run_ok(&["learners"]), [&new[..]]);
    block_on(learner.shutdown()).unwrap();
    cluster.shutdown();
}

/// A replicated number with the given application version.
#[derive(Default, Serialize, Deserialize)]
struct Number<const VERSION: u32>(u64);

impl<const VERSION: u32> App for Number<VERSION> {
    type Command = u64;
    type Reply = u64;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, delta: u64) -> u64 {
        self.0 += delta;
        self.0
    }
}

#[test]
fn status_shows_versions_and_whether_rollback_is_possible() {
    let world = World::with_tcp();
    let [old, new] = world.addresses();
    let admin = Admin { peers: format!("{old},{new}") };
    let dir = tempfile::tempdir().unwrap();
    let builder = |me: &str, data: &str| {
        let builder = RaftGroupService::builder("unit", me).initial_conf(&*admin.peers);
        builder.data_dir(dir.path().join(data)).runtime(&world.runtime().build().unwrap())
    };
    let first = block_on(builder(&old, "old").start_app(Number::<1>(0))).unwrap();
    let second = block_on(builder(&new, "new").start_app(Number::<2>(0))).unwrap();
    block_on(first.node().wait_for_leader(Duration::from_secs(30))).unwrap();
    let (_, status, _) = admin.run(&["status"]);
    let line = |me: &str| status.lines().find(|line| line.starts_with(me)).unwrap().to_owned();
    assert!(line(&old).ends_with(" 1"), "{status}");
    assert!(line(&new).ends_with(" 2"), "{status}");
    let pending = "App version 1 is active. A rollback from version 2 is still possible.";
    assert!(status.contains(pending), "{status}");

    block_on(first.shutdown()).unwrap();
    world.until("the port is closed", || TcpStream::connect(&old).is_err());
    let first = block_on(builder(&old, "old").start_app(Number::<2>(0))).unwrap();
    let (_, status, _) = admin.run(&["status", "--wait=120"]);
    let done = "App version 2 is active. A rollback to an earlier version is no longer possible.";
    assert!(status.contains(done), "{status}");
    block_on(first.shutdown()).unwrap();
    block_on(second.shutdown()).unwrap();
}

#[test]
fn init_creates_group_once_and_status_names_lost_voter() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let addresses: [String; 3] = world.addresses();
    let start = |me: &String| {
        let builder = RaftGroupService::builder("unit", &**me).seeds(addresses[..2].join(","));
        let builder = builder.data_dir(member_dir(dir.path(), me));
        let builder = builder.listen(me.replace("localhost", "127.0.0.1"));
        block_on(builder.runtime(&world.runtime().build().unwrap()).start_app(Number::<1>(0)))
    };
    let mut members: Vec<_> = addresses.iter().map(|me| start(me).unwrap()).collect();
    let admin = Admin { peers: addresses.join(",") };
    let (exit, status, _) = admin.run(&["status"]);
    assert!(exit == 1 && status.contains("jraft-admin init"), "{status}");

    let created = process::run(admin_command().args([&addresses[0], "init"]));
    let out = String::from_utf8_lossy(&created.stdout);
    assert!(created.status.success() && out.starts_with("created the group unit"), "{out}");
    let (exit, status, _) = admin.run(&["status", "--wait=120"]);
    assert!(exit == 0 && status.contains("3 of 3 members"), "{status}");
    let (exit, _, error) = admin.run(&["init"]);
    assert!(exit == 1 && error.contains("the group exists"), "{error}");

    block_on(members.pop().unwrap().shutdown()).unwrap();
    let advice = "If its data is lost, start a new member, and `remove` the old one.";
    world.until("the status names the command", || admin.run(&["status"]).1.contains(advice));

    // With an empty directory and another name for its address, it would be listed twice.
    let renamed = start(&addresses[2].replace("127.0.0.1", "localhost")).unwrap();
    let error = block_on(renamed.stopped()).to_string();
    assert!(error.contains(&format!("lists this process as {}", addresses[2])), "{error}");
}

/// Starts a member of the group `peers` in `dir`, from `backup` if there is one.
fn start_number_member(
    world: &World,
    (me, peers): (&str, &str),
    dir: &Path,
    backup: Option<&Path>,
) -> RaftGroupService<AppHandle<Number<1>>> {
    world.until("the port is closed", || TcpStream::connect(me).is_err());
    let mut builder = RaftGroupService::builder("unit", me).initial_conf(peers).data_dir(dir);
    if let Some(backup) = backup {
        builder = builder.recover_from(backup);
    }
    let builder = builder.options(cluster::options(/* election_timeout_ms */ 300));
    block_on(builder.runtime(&world.runtime().build().unwrap()).start_app(Number(0))).unwrap()
}

#[test]
fn snapshot_fails_if_it_may_lack_acknowledged_writes() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let [voter, learner] = world.addresses();
    let admin = Admin { peers: format!("{voter},{learner}/learner") };
    let start = |me: &str| {
        start_number_member(&world, (me, &admin.peers), &member_dir(dir.path(), me), None)
    };
    let (leader, member) = (start(&voter), start(&learner));
    block_on(member.handle().propose(1)).unwrap();
    admin.run_ok(&["snapshot", &learner]);
    block_on(member.shutdown()).unwrap();
    block_on(leader.handle().propose(1)).unwrap();
    block_on(leader.shutdown()).unwrap();
    let member = start(&learner);
    let (exit, out, _) = admin.run(&["snapshot", &learner]);
    assert!(exit == 1 && out.contains("may lack acknowledged writes"), "{exit} {out}");
    block_on(member.shutdown()).unwrap();
}

/// An application with a database.
struct Keys;

impl StoredApp for Keys {
    type Store = Rows;
    type Command = String;
    type Reply = ();

    fn apply(&self, db: &Transaction, _: &ApplyContext, key: String) -> Result<(), ApplyError> {
        db.put(key, "");
        Ok(())
    }
}

#[test]
fn snapshot_of_database_saves_checkpoint_and_points_to_backup() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let [me] = world.addresses();
    let builder = RaftGroupService::builder("unit", &*me).initial_conf(&*me).data_dir(dir.path());
    let builder = builder.runtime(&world.runtime().build().unwrap());
    let member = block_on(builder.start_stored(Keys)).unwrap();
    block_on(member.handle().propose("key".to_owned())).unwrap();

    let (exit, out, _) = Admin { peers: me }.run(&["snapshot"]);
    assert!(exit == 1 && out.contains("use `jraft-admin backup DIR`"), "{exit} {out}");
    let status = member.node().status();
    assert_eq!(status.snapshot, status.last_log);
    block_on(member.shutdown()).unwrap();
}

#[test]
fn status_fails_for_old_disk_after_restore() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let [voter, learner] = world.addresses();
    let admin = Admin { peers: format!("{voter},{learner}/learner") };
    let start = |me: &str, name: &str, backup: Option<&Path>| {
        start_number_member(&world, (me, &admin.peers), &dir.path().join(name), backup)
    };
    let (leader, member) = (start(&voter, "lost", None), start(&learner, "old", None));
    block_on(member.handle().propose(1)).unwrap();
    let index = block_on(leader.node().snapshot()).unwrap().index;
    block_on(member.handle().propose(1)).unwrap();
    // The leader's response can arrive before the entry does.
    block_on(member.handle().read(|_| ())).unwrap();
    block_on(member.node().snapshot()).unwrap();
    block_on(member.shutdown()).unwrap();
    block_on(leader.shutdown()).unwrap();
    let backup = dir.path().join(format!("lost/snapshot/1-unit/snapshot_{index}"));
    let (leader, member) = (start(&voter, "new", Some(&backup)), start(&learner, "old", None));
    world.until("the leader is rejected", || member.node().status().no_leader.is_some());
    let (exit, out, _) = admin.run(&["status"]);
    assert!(exit == 1 && out.contains("discard its data for this group"), "{exit} {out}");
    block_on(member.shutdown()).unwrap();
    block_on(leader.shutdown()).unwrap();
}

#[test]
fn status_waits_until_the_group_is_healthy() {
    let world = World::with_tcp();
    let dir = tempfile::tempdir().unwrap();
    let [address] = world.addresses();
    let admin = Admin { peers: address.clone() };
    assert_eq!(admin.run(&["status", "--wait=1"]).0, 1, "the wait must expire");

    let mut command = admin_command();
    command.args([&address, "status", "--wait=120"]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut status = command.spawn().unwrap();
    let mut messages = BufReader::new(status.stderr.take().unwrap()).lines();
    assert!(messages.next().unwrap().unwrap().starts_with("waiting"));
    let member = start_number_member(&world, (&address, &address), dir.path(), None);
    assert!(status.wait().unwrap().success());

    // As in `jraft-admin status | head -1`.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert!(command.stdout(writer).output().unwrap().status.success());
    block_on(member.shutdown()).unwrap();
}

#[test]
fn failed_commands_report_reason_and_exit_code() {
    let mut options = cluster::options(1000);
    options.snapshot_interval_secs = 0;
    let mut cluster = TestCluster::start("unit", &options);
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    let [unused] = free_addresses();
    for arguments in [&["leader", "x"][..], &["add", "nonsense"], &[], &["peers", "--wait", "0"]] {
        assert_eq!(admin.run(arguments).0, 2, "{arguments:?}");
    }
    let missing_files = ["leader", "--cert", "none", "--key", "none", "--ca", "none"];
    assert_eq!(admin.json(&missing_files).1["outcome"], "rejected");
    let (exit, out, err) = admin.run(&["remove", &unused]);
    assert_eq!((exit, &out[..]), (1, ""));
    assert_eq!(err, format!("rejected: {unused} not found in current configuration (EINVAL)"));
    let (exit, rejection) = admin.json(&["replace", &unused, "127.0.0.1:1"]);
    assert_eq!(
        (exit, &rejection["outcome"], &rejection["code"]),
        (1, &json!("rejected"), &json!("EINVAL"))
    );
    assert_eq!(admin.json(&["add", &unused]).1["code"], "ECATCHUP");
    assert!(admin.run(&["promote", &unused]).2.contains("is not a learner of unit: use `add`"));
    assert!(
        admin.run(&["remove-learner", cluster.address(0)]).2.contains("is a voter: use `remove`")
    );
    assert!(admin.run(&["remove-learner", &unused]).2.contains("is not a learner of unit"));
    admin.run_ok(&["add-learner", &unused]);
    assert!(
        admin.run(&["promote", &unused]).2.contains("must be running and following the leader")
    );
    assert!(admin.run(&["replace", cluster.address(2), &unused]).2.contains("must be running"));
    admin.run_ok(&["remove-learner", &unused]);
    // The state machine does not support snapshots.
    assert_eq!(admin.run(&["snapshot", cluster.address(0)]).0, 1);
    // The new voter is not running, so the change is still waiting for it when `--wait` expires.
    let (exit, _, err) = admin.run(&["add", &unused, "--wait", "1"]);
    assert!(exit == 3 && err.starts_with("outcome unknown: "), "{exit} {err}");

    // Two members are permanently lost. `reset-peers` lets the third continue alone, but only if
    // the operator confirms and the group has no leader.
    let survivor = cluster.address(0).to_owned();
    let survivor_admin = Admin { peers: survivor.clone() };
    let (exit, _, err) = survivor_admin.run(&["reset-peers", &survivor, "--yes"]);
    let leader = cluster.address(cluster.await_leader());
    assert_eq!(exit, 1);
    assert_eq!(err, format!("rejected: the group has a leader, {leader}: use `change` (EINVAL)"));
    cluster.lose_quorum(0);
    let (exit, status, _) = admin.run(&["status"]);
    assert_eq!((exit, &admin.json(&["status"]).1["groups"][0]["leader"]), (1, &Value::Null));
    for part in
        ["No leader. 1 of 3 members reachable", "  voter  unreachable", "  voter  no leader"]
    {
        assert!(status.contains(part), "{part} is not in:\n{status}");
    }
    assert_eq!(
        survivor_admin.run(&["status"]).1.matches("  voter  ").count(),
        3,
        "the status must list all known members"
    );
    let reset = ["reset-peers", &survivor];
    let (exit, _, err) = admin.run(&reset);
    assert!(exit == 1 && err.contains("will split in two"), "{err}");
    assert!(err.contains("Run it again and type yes, or add --yes"), "{err}");
    assert_eq!(cluster.node(0).status().conf.peers().len(), 3);
    assert_eq!(admin.run(&[&reset[..], &["--yes"]].concat()).0, 0);
    assert!(cluster.node(0).is_leader());
    assert_eq!(admin.run_ok(&["peers"]), [&survivor[..]]);
    // Repeating the command succeeds without confirmation, because it changes nothing.
    admin.run_ok(&reset);
    cluster.shutdown();
}

#[test]
fn misspelled_group_name_is_reported() {
    let cluster = TestCluster::start("units", &cluster::options(1000));
    let admin = Admin { peers: cluster.address(0).to_owned() };
    let (exit, out, _) = admin.run(&["status"]);
    assert!(exit == 1 && out.starts_with("Unavailable. No node of group unit found"), "{out}");
    assert!(out.contains("this server hosts group units"), "{out}");
    cluster.shutdown();
}

#[test]
fn distinguishes_groups_with_same_name() {
    let clusters = [(); 2].map(|()| TestCluster::start("unit", &cluster::options(1000)));
    let peers = clusters.each_ref().map(|cluster| {
        cluster.await_leader();
        [0, 1, 2].map(|index| cluster.address(index).to_owned())
    });
    let (exit, status, _) = Admin { peers: peers.concat().join(",") }.run(&["status"]);
    assert_eq!(exit, 1, "{status}");
    assert_eq!(status.matches("  leader  ").count(), 2, "{status}");
    assert_eq!(status.matches("another group with the same name").count(), 3, "{status}");
    let (exit, out, _) = Admin { peers: peers.concat().join(",") }.run(&["why"]);
    assert_eq!((exit, out.matches(": it belongs to another group").count()), (1, 3), "{out}");
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    for command in [
        &["remove", &peers[0][2]][..],
        &["transfer", "best"],
        &["check-hash"],
        &["backup", backup.to_str().unwrap()],
        &["sql", "--write", "DELETE FROM notes"],
    ] {
        let (exit, out, err) = Admin { peers: peers.concat().join(",") }.run(command);
        let text = out + &err;
        assert!(exit == 1 && text.contains("belong to different groups"), "{command:?}: {text}");
    }

    // Add a learner whose address belongs to a leaderless node of the other group.
    let [cluster, mut other] = clusters;
    other.lose_quorum(0);
    let (admin, foreign) = (Admin { peers: peers[0].join(",") }, &peers[1][0]);
    assert_eq!(admin.run_ok(&["add-learner", foreign]), [&foreign[..]]);
    let (exit, status) = admin.json(&["status"]);
    assert_eq!(
        (exit, &status["groups"][0]["members"][3]["peer"]),
        (1, &json!(foreign)),
        "{status}"
    );
    assert_eq!(status["groups"][0]["members"][3]["kind"], "other_group", "{status}");
    [cluster, other].into_iter().for_each(TestCluster::shutdown);
}

/// A node is in the same state if its addition was interrupted before it had caught up.
#[test]
fn adds_node_whose_log_ends_before_recovery() {
    let mut cluster = TestCluster::start("unit", &cluster::options(1000));
    let removed = cluster.await_leader();
    let removed_address = cluster.address(removed).to_owned();
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index)).join(",") };
    admin.change_members(&["remove", &removed_address]);
    cluster.world().until("the removed node to step down", || !cluster.node(removed).is_leader());

    let survivor = cluster.await_leader();
    cluster.stop((0..3).find(|index| ![removed, survivor].contains(index)).unwrap());
    let has_no_leader = || cluster.node(survivor).status().leader.is_none();
    cluster.world().until("the loss of the quorum", has_no_leader);
    let (exit, out, err) = admin.run(&["reset-peers", cluster.address(survivor), "--yes"]);
    assert_eq!(exit, 0, "{out}{err}");
    admin.change_members(&["add", &removed_address]);
    cluster.shutdown();
}

#[test]
fn status_reports_unhealthy_member() {
    let mut cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    until("the group is healthy", Duration::from_secs(60), || admin.run(&["status"]).0 == 0);
    let stopped = (cluster.await_leader() + 1) % 3;
    cluster.stop(stopped);
    let (exit, status, _) = admin.run(&["status"]);
    let expected = format!("At risk       {} is down", cluster.address(stopped));
    assert!(exit == 1 && status.lines().nth(2) == Some(&expected), "{exit}: {status}");
    assert!(status.contains("Start it") && !status.contains("not covered"), "{status}");
    cluster.shutdown();
}

/// Simulates a hung member: the kernel accepts connections, but nothing responds.
fn hang(cluster: &mut TestCluster, index: usize) -> TcpListener {
    cluster.stop(index);
    TcpListener::bind(cluster.address(index)).unwrap()
}

/// Checks only the results. `hung_members_delay_admin_client_only_briefly` in `cluster.rs` checks
/// on virtual time how long these operations take.
#[test]
fn commands_tolerate_and_report_hung_members() {
    let mut cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    let first = hang(&mut cluster, 0);
    let leader = cluster.address(cluster.await_leader()).to_owned();
    for command in [&["leader"][..], &["peers"], &["transfer", &leader]] {
        assert_eq!(admin.run(command).0, 0, "{command:?}");
    }
    let (exit, status, _) = admin.run(&["status"]);
    let expected = format!("{}  voter  unreachable", cluster.address(0));
    assert!(exit == 1 && status.contains(&expected), "{status}");

    let second = hang(&mut cluster, 1);
    until("the leader steps down", Duration::from_secs(60), || cluster.leader().is_none());
    let (exit, status, _) = admin.run(&["status"]);
    assert!(exit == 1 && status.matches("  voter  unreachable").count() == 2, "{status}");
    let (exit, _, err) = admin.run(&["leader"]);
    for index in [0, 1] {
        let expected = format!("{} did not respond", cluster.address(index));
        assert!(exit == 1 && err.contains(&expected), "{err}");
    }
    drop((first, second));
    cluster.shutdown();
}

#[test]
fn admin_tool_explains_leader_changes() {
    let mut cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",") };
    let old = cluster.await_leader();
    admin.run_ok(&["transfer", "best"]);
    let (exit, report) = admin.json(&["why"]);
    assert_eq!((exit, &report["changes"][0]["code"]), (0, &json!("transfer")), "{report}");
    let (exit, text, _) = admin.run(&["why", "--since", "1h"]);
    assert!(exit == 0 && text.contains("127.0.0.1 requested a leadership transfer to"), "{text}");
    assert!(text.contains("What to do: see `transfer` in docs/tasks/leader-changes.md"), "{text}");

    // Read the records from a file whose last line is truncated, as after a power failure.
    let (_, timeline) = admin.json(&["why", "--timeline"]);
    let lines: Vec<String> =
        timeline["records"].as_array().unwrap().iter().map(Value::to_string).collect();
    let (_, latest) = admin.json(&["why", "--timeline", "--since", "1ms"]);
    assert!(latest["records"].as_array().unwrap().len() < lines.len(), "{latest}");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.jsonl");
    let run_why = |text: &str| {
        std::fs::write(&file, utf16_with_bom(&text.replace('\n', "\r\n"))).unwrap();
        admin.run(&["why", "--file", file.to_str().unwrap()])
    };
    let (exit, text, _) = run_why(&format!("{}\n\n{}", lines.join("\n"), &lines[0][..20]));
    assert!(
        exit == 0 && text.contains("leadership transfer to") && text.contains("1 lines skipped"),
        "{text}"
    );
    let follows = |leader: &str, term: u64| {
        let fact = json!({ "kind": "follows", "leader": leader, "term": term });
        json!({ "at": term * 1000, "by": "a:1", "text": "it follows", "fact": fact }).to_string()
    };
    let (exit, text, _) = run_why(&format!("{}\n{}\n", follows("b:1", 1), follows("c:1", 2)));
    assert!(exit == 3 && text.contains("the cause is unknown; b:1 provided no records"), "{text}");
    assert_eq!(run_why("").0, 1);

    // The successor knows the reason for the transfer, even after the old leader has stopped.
    cluster.stop(old);
    let (exit, text, _) = admin.run(&["why"]);
    assert!(exit == 1 && text.contains("it was asked to transfer leadership to"), "{text}");
    assert!(text.contains(&format!("no records from {}", cluster.address(old))), "{text}");
    assert_eq!(admin.run(&["why", "--timeline"]).0, 1);
    cluster.shutdown();
}

#[test]
#[cfg(feature = "sqlite")]
fn converts_between_sqlite_file_and_backup_without_peers() {
    use jraft_db::sqlite::rusqlite::Connection;

    let dir = tempfile::tempdir().unwrap();
    let run = |command: &str| {
        let mut admin = admin_command();
        let output = process::run(admin.current_dir(dir.path()).args(command.split(' ')));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    };
    let source = Connection::open(dir.path().join("source")).unwrap();
    source.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES(42)").unwrap();

    assert_eq!(run("sqlite-to-backup source backup --app-version 3").0, 0);
    let (exit, text) = run("backup-to-sqlite backup copy");
    let created =
        text.strip_prefix("created ").unwrap().strip_suffix(" with application version 3\n");
    assert!(exit == 0 && Path::new(created.unwrap()).is_absolute(), "{text}");
    let copy = Connection::open(dir.path().join("copy")).unwrap();
    assert_eq!(copy.query_row("SELECT a FROM t", [], |row| row.get::<_, i64>(0)).unwrap(), 42);

    let (exit, text) = run("backup-to-sqlite backup copy");
    assert!(exit == 1 && text.contains("copy already exists"), "{text}");
    for command in ["sqlite-to-backup source other", "a:1 backup-to-sqlite backup other", "status"]
    {
        assert_eq!(run(command).0, 2, "{command}");
    }
}

#[test]
fn admin_tool_backs_up_state_machine_and_verifies_it() {
    let cluster = TestCluster::start("unit", &cluster::options(1000));
    let admin = Admin { peers: cluster.address(cluster.await_leader()).to_owned() };
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let verify = || process::run(admin_command().args(["verify-backup", path]));
    assert_eq!(verify().status.code(), Some(1));

    admin.run_ok(&["backup", path]);
    let verified = String::from_utf8(verify().stdout).unwrap();
    assert!(verified.starts_with("verified group unit up to entry"), "{verified}");
    let (exit, _, error) = admin.run(&["backup", path]);
    assert!(exit == 1 && error.contains("is not empty"), "{error}");
    assert!(verify().status.success());
}

#[test]
fn paths_must_be_local() {
    let dir = tempfile::tempdir().unwrap();
    for command in [
        "127.0.0.1:1 backup PATH",
        "backup out --from PATH",
        "backup out --from data --database-dir PATH",
        "verify-backup PATH",
        "127.0.0.1:1 cluster backup PATH",
        "127.0.0.1:1 cluster restore PATH",
        "cluster readdress PATH a:1=b:1",
        "why --file PATH",
    ] {
        let takes_bucket = ["backup PATH", "restore PATH"].iter().any(|end| command.ends_with(end));
        let bucket = (!takes_bucket).then_some("s3://bucket/monday");
        for path in ["gs://bucket/monday", "-"].into_iter().chain(bucket) {
            let command = command.replace("PATH", path);
            let output = process::run(admin_command().current_dir(&dir).args(command.split(' ')));
            let error = String::from_utf8(output.stderr).unwrap();
            assert!(
                !output.status.success() && error.contains("expected a local path"),
                "{command}: {error}"
            );
        }
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
}
