//! Groups in which a database has a bad page.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use jraft_core::admin::{CliService, explain};
use jraft_core::backup::{BackupError, Target};
use jraft_core::status::ProblemKind;
use jraft_core::{Error, RaftError, Rejection, block_on};
use jraft_db::sqlite::Sqlite;
use jraft_test_support::logs::Messages;

use crate::backups::back_up_stopped;
use crate::damage;
use crate::groups::runtime;
use crate::notes::{Cluster, Contents, ORIGINAL, Table, add, on_each_table, put};
use crate::support::{assert_contains, wait_until};

/// No two of their values share a page, with each other or with the keys of other tests.
const KEYS: [&str; 3] = ["k1", "k3", "k5"];

on_each_table!(
    read_on_follower_fails_and_it_is_repaired,
    follower_that_halts_at_bad_page_is_repaired,
    leader_rejects_command_hands_over_and_is_repaired,
    member_that_cannot_open_its_database_is_repaired,
    check_finds_bad_page_in_cold_data,
    members_that_are_all_corrupt_serve_other_pages,
    group_of_one_serves_other_pages,
);

fn value_of(key: &str) -> String {
    format!("value of {key}{}", " ".repeat(3000))
}

/// Writes the [`KEYS`], stops all members so that those are in their files, and returns the data.
fn fill_and_stop(cluster: &mut Cluster) -> Contents {
    for key in (0..7).map(|number| format!("k{number}")) {
        cluster.member(0).propose(put(&key, value_of(&key))).unwrap();
    }
    let contents = cluster.contents();
    cluster.stop(&[0, 1, 2]);
    contents
}

fn file_of(cluster: &Cluster, i: usize) -> PathBuf {
    let files = ["database/groups/g/state.sqlite", "database/shared/rows.redb"];
    files.map(|file| cluster.data_dir(i).join(file)).into_iter().find(|file| file.exists()).unwrap()
}

/// The rows store may have older copies of the page too.
fn corrupt(cluster: &Cluster, i: usize, key: &str) {
    let value = format!("value of {key}");
    damage::edit(&file_of(cluster, i), |bytes| {
        while let Some(at) = bytes.windows(value.len()).position(|text| text == value.as_bytes()) {
            bytes[at] ^= 1;
        }
    });
}

/// Returns a group that member 0 leads, and in which member `i` has a bad page at `KEYS[0]`.
fn with_corrupt<S: Table>(i: usize) -> (Cluster, Contents) {
    let mut cluster = Cluster::of_three::<S>();
    let contents = fill_and_stop(&mut cluster);
    corrupt(&cluster, i, KEYS[0]);
    cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2]);
    cluster.make_leader(0);
    (cluster, contents)
}

fn is_corrupt(cluster: &Cluster, i: usize) -> bool {
    let report = cluster.member(i).node().report();
    report.faults_of(ProblemKind::Database).any(|fault| fault.detail.contains("is corrupt"))
}

/// Waits until member `i` has loaded a snapshot, and then writes through it.
fn await_repair(cluster: &Cluster, i: usize) {
    let member = cluster.member(i);
    wait_until(|| member.node().metrics().log.snapshot_install_ms.is_some());
    wait_until(|| member.node().report().is_ready() && !is_corrupt(cluster, i));
    member.propose(put(KEYS[2], value_of(KEYS[2]))).unwrap();
}

#[track_caller]
fn assert_bad_page(rejection: Rejection) {
    assert!(matches!(rejection, Rejection::Failed(_)), "{rejection:?}");
    assert_contains(rejection, "wrong checksum");
}

#[track_caller]
fn assert_rejected_for_bad_page(result: Result<u64, Error>) {
    let Err(Error::Rejected(rejection)) = result else { panic!("{result:?}") };
    assert_bad_page(rejection);
}

fn read_on_follower_fails_and_it_is_repaired<S: Table>() {
    let (cluster, contents) = with_corrupt::<S>(1);
    assert_bad_page(cluster.member(1).get(KEYS[0]).unwrap_err());
    await_repair(&cluster, 1);
    assert_eq!(cluster.contents(), contents);
}

fn follower_that_halts_at_bad_page_is_repaired<S: Table>() {
    let (cluster, mut contents) = with_corrupt::<S>(1);
    cluster.member(0).propose(put(KEYS[0], "new")).unwrap();
    await_repair(&cluster, 1);
    contents.insert(KEYS[0].to_owned(), "new".to_owned());
    assert_eq!(cluster.contents(), contents);
}

fn leader_rejects_command_hands_over_and_is_repaired<S: Table>() {
    let (cluster, contents) = with_corrupt::<S>(0);
    let id = cluster.member(1).new_request_id();
    let propose = || cluster.member(1).propose_once(id, add(KEYS[0]));
    match propose() {
        rejected @ Err(Error::Rejected(_)) => assert_rejected_for_bad_page(rejected),
        // The handover was faster than the rejection, so the next leader has got the command.
        result => assert_contains(result.unwrap_err(), "k1 exists"),
    }
    await_repair(&cluster, 0);
    assert!(!cluster.member(0).node().is_leader());
    let records: Vec<_> = (0..3).flat_map(|i| cluster.member(i).node().recorder()).collect();
    assert_contains(&explain(&records).last().unwrap().text, "its database is corrupt");
    // The rejection was not stored as the reply.
    assert_contains(propose().unwrap_err(), "k1 exists");
    assert_eq!(cluster.contents(), contents);
}

fn member_that_cannot_open_its_database_is_repaired<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    let contents = fill_and_stop(&mut cluster);
    let damaged = damage::edit(&file_of(&cluster, 2), |bytes| bytes[..8192].fill(0));
    cluster.start::<S, 1, ORIGINAL>(&[2]);
    assert!(is_corrupt(&cluster, 2) && fs::read(file_of(&cluster, 2)).unwrap() == damaged);

    cluster.start::<S, 1, ORIGINAL>(&[0, 1]);
    await_repair(&cluster, 2);
    assert_eq!(cluster.contents(), contents);
}

fn check_finds_bad_page_in_cold_data<S: Table>() {
    let (cluster, contents) = with_corrupt::<S>(2);
    let cli = CliService::new(&runtime(&cluster.network, /* is_low_on_space */ false));
    let group = cluster.member(0).node().group();
    let check = block_on(cli.check_hash(group, &cluster.conf.parse().unwrap())).unwrap();
    assert!(!check.has_diverged());
    assert_contains(check, "wrong checksum");
    await_repair(&cluster, 2);
    assert_eq!(cluster.contents(), contents);
}

fn members_that_are_all_corrupt_serve_other_pages<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    fill_and_stop(&mut cluster);
    (0..3).for_each(|i| corrupt(&cluster, i, KEYS[i]));
    cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2]);
    cluster.make_leader(0);

    // The checks of the leaders find the other two.
    assert_bad_page(cluster.member(1).get(KEYS[1]).unwrap_err());
    wait_until(|| (0..3).all(|i| is_corrupt(&cluster, i)));
    std::thread::sleep(Duration::from_secs(1));
    for i in 0..3 {
        let member = cluster.member(i);
        member.propose(put("other", i)).unwrap();
        assert_eq!(member.get(KEYS[(i + 1) % 3]).unwrap(), Some(value_of(KEYS[(i + 1) % 3])));
        assert_bad_page(member.get(KEYS[i]).unwrap_err());
        assert_eq!(member.node().metrics().log.snapshot_install_ms, None);
    }
}

#[test]
fn tools_name_the_bad_page_of_a_group_of_one() {
    let mut cluster = Cluster::of_one::<Sqlite>();
    fill_and_stop(&mut cluster);
    corrupt(&cluster, 0, KEYS[0]);
    let log = Messages::default();
    cluster.start_with::<Sqlite, 1, ORIGINAL>(0, cluster.builder(0).logger(log.logger()));
    let runtime = runtime(&cluster.network, /* is_low_on_space */ false);
    let node = cluster.member(0).node();
    let (group, conf) = (node.group(), cluster.conf.parse().unwrap());

    let script = "UPDATE notes SET value = ''";
    let cli = CliService::new(&runtime);
    let error = block_on(cli.write_sql(group, &conf, script, Duration::from_secs(9))).unwrap_err();
    assert_rejected_for_bad_page(Err(error));
    log.wait_for("writes with SQL");
    assert_eq!(log.containing("writes with SQL").len(), 1, "the script was sent again");

    let dir = tempfile::tempdir().unwrap();
    let target = block_on(Target::create(&runtime, dir.path())).unwrap();
    let error = block_on(target.download_group(group, &conf)).unwrap_err();
    let BackupError::Remote(status) = error else { panic!("{error}") };
    assert!(status.is(RaftError::EIO), "{status}");
    assert_contains(status, "wrong checksum");

    cluster.stop(&[0]);
    let error = back_up_stopped(&[cluster.data_dir(0)], &cluster.data_dir(9)).unwrap_err();
    assert!(error.to_string().starts_with("page "), "{error}");
}

fn group_of_one_serves_other_pages<S: Table>() {
    let mut cluster = Cluster::of_one::<S>();
    fill_and_stop(&mut cluster);
    corrupt(&cluster, 0, KEYS[0]);
    cluster.start::<S, 1, ORIGINAL>(&[0]);

    let member = cluster.member(0);
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| member.wait_for_absence("trigger", KEYS[0]));
        // A watch that has passed its first check runs in a batch.
        std::thread::sleep(Duration::from_millis(200));
        member.propose(put("trigger", "")).unwrap();
        assert_bad_page(watch.join().unwrap().unwrap_err());
    });
    wait_until(|| is_corrupt(&cluster, 0));
    assert_rejected_for_bad_page(member.propose(put(KEYS[0], "new")));
    member.propose(put(KEYS[2], "new")).unwrap();
    assert_eq!(member.get(KEYS[2]).unwrap().unwrap(), "new");
    assert!(member.node().report().is_ready() && member.has_warning("restore a backup"));
}
