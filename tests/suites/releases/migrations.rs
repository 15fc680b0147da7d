//! When the log records a new protocol version, and what a power loss leaves of that migration.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use jraft_core::RaftGroupService;
use jraft_core::backup::{Description, describe};
use jraft_core::internal::PROTOCOL_VERSION;
use jraft_db::sqlite::rusqlite::{Connection, OpenFlags};
use jraft_test_support::files::copy_dir;
use jraft_tests::world::World;

use super::case::{Case, Cases, UPGRADE_TIME, back_up_group};
use super::subject::apps::VERSION;
use super::subject::deployment::{Deployment, runtime_options};
use super::subject::sqlite::InSqlite;

/// Returns the protocol version in the backup of a group, from the file of the library state.
fn protocol_version_in(backup: &Path) -> u32 {
    u32::from_be_bytes(fs::read(backup.join("jraft.app")).unwrap()[13..17].try_into().unwrap())
}

fn description_of(case: &Case, backup: &Path) -> Description {
    case.world.block_on(async {
        match case.deployment.groups() {
            [] => case.admin().verify_backup(backup).await.unwrap().description,
            [group, ..] => describe(&case.runtime(), backup.join(group)).await.unwrap().unwrap(),
        }
    })
}

#[test]
fn protocol_version_rises_only_once_all_members_run() {
    for (deployment, part) in [
        (Deployment::App, "app"),
        (Deployment::Sqlite, "sqlite"),
        (Deployment::RowsCluster, "shard-1"),
    ] {
        let mut case = Cases::unpack("00c3e06d", deployment).get("stopped");
        for (members, expected) in [(&[0, 1][..], 1), (&[2], PROTOCOL_VERSION)] {
            case.start(members).unwrap();
            case.world.wait(UPGRADE_TIME);
            let backup = case.back_up();
            assert_eq!(protocol_version_in(&backup.path().join(part)), expected, "{part}");
            assert_eq!(description_of(&case, backup.path()).protocol_version, Some(expected));
        }
    }
}

#[test]
fn protocol_version_waits_while_application_can_be_rolled_back() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let runtime = world.runtime().build().unwrap();
    let [me] = world.addresses();
    let limit = Arc::new(AtomicU32::new(1));
    let shared_limit = Arc::clone(&limit);
    let builder = RaftGroupService::builder("sqlite", me.as_str())
        .runtime(&runtime)
        .initial_conf(me.as_str())
        .data_dir(dir.path().join("data"))
        .version_limit(move || shared_limit.load(Ordering::Relaxed));
    let _service = world.block_on(builder.start_stored(InSqlite)).unwrap();

    for (app_version, expected) in [(1, 1), (VERSION, PROTOCOL_VERSION)] {
        limit.store(app_version, Ordering::Relaxed);
        world.wait(UPGRADE_TIME);
        let backup = dir.path().join(app_version.to_string());
        world.block_on(back_up_group(&runtime, "sqlite", &me, &backup));
        assert_eq!(protocol_version_in(&backup), expected);
    }
}

const FRAME_BYTES: usize = 24 + 4096;

fn database_file(member: usize, suffix: &str) -> String {
    format!("data/{member}/database/groups/sqlite/state.sqlite{suffix}")
}

fn read_all(case: &Case, suffix: &str) -> [Vec<u8>; 3] {
    [0, 1, 2].map(|member| fs::read(case.path(database_file(member, suffix))).unwrap())
}

fn recorded_extensions(case: &Case, member: usize) -> i64 {
    let file = case.path(database_file(member, ""));
    let db = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    db.query_row("SELECT count(*) FROM jraft_extensions", [], |row| row.get(0)).unwrap()
}

/// Returns whether the pages of each member's file have room for a checksum.
fn have_checksums(case: &Case) -> [bool; 3] {
    read_all(case, "").map(|file| file[20] != 0)
}

fn assert_starts_and_migrates(case: &mut Case) {
    case.start(&[0, 1, 2]).unwrap();
    case.verify();
    case.world.wait(UPGRADE_TIME);
    case.stop();
    assert_eq!(have_checksums(case), [true; 3]);
    assert_eq!([0, 1, 2].map(|member| recorded_extensions(case, member)), [3; 3]);
}

/// The conversion builds a copy, empties the old write-ahead log, deletes it, and renames the copy.
#[test]
fn power_loss_during_conversion_loses_nothing() {
    let cases = Cases::unpack("a44bd61a", Deployment::Sqlite);
    let mut converted = cases.get("killed");
    assert_starts_and_migrates(&mut converted);

    let mut case = cases.get("killed");
    let path = |member, suffix| case.path(database_file(member, suffix));
    for (member, copy) in read_all(&converted, "").iter().enumerate() {
        let len = if member == 0 { copy.len() / 2 } else { copy.len() };
        fs::write(path(member, "-import"), &copy[..len]).unwrap();
    }
    for member in [1, 2] {
        let db = Connection::open(path(member, "")).unwrap();
        db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        db.close().unwrap();
    }
    fs::write(path(1, "-wal"), []).unwrap();
    assert!(!path(2, "-wal").exists());
    assert_starts_and_migrates(&mut case);
}

/// The new protocol version records the SQL functions. That only appends to SQLite's write-ahead
/// log, without an fsync, so a power loss can leave any prefix of that. The crash tests of
/// `jraft-storage` cover the Raft log.
#[test]
fn power_loss_during_migration_of_first_sqlite_tables_loses_nothing() {
    let cases = Cases::unpack("a44bd61a", Deployment::Sqlite);
    let mut migrated = cases.get("killed");
    migrated.start(&[0, 1, 2]).unwrap();
    let converted_files = read_all(&migrated, "");
    migrated.world.wait(UPGRADE_TIME);
    let logs = read_all(&migrated, "-wal");
    assert!(read_all(&migrated, "") == converted_files);

    let log_bytes = logs.iter().map(Vec::len).max().unwrap();
    assert!(log_bytes >= 4 * FRAME_BYTES);
    for surviving_bytes in (0..=log_bytes).step_by(FRAME_BYTES / 2) {
        let mut case = cases.get("killed");
        fs::remove_dir_all(case.path("data")).unwrap();
        copy_dir(&migrated.path("data"), &case.path("data"));
        for (member, log) in logs.iter().enumerate() {
            let len = log.len().min(surviving_bytes);
            fs::write(case.path(database_file(member, "-wal")), &log[..len]).unwrap();
        }
        assert_starts_and_migrates(&mut case);
    }
}

#[test]
fn database_without_room_for_conversion_serves_and_is_converted_later() {
    let mut case = Cases::unpack("00c3e06d", Deployment::Sqlite).get("killed");
    case.options.min_free_disk_bytes = 1 << 60;
    case.start(&[0, 1, 2]).unwrap();
    case.verify_members();
    case.world.wait(UPGRADE_TIME);
    let problems = case.database_problems();
    let is_expected = |problem: &String| {
        problem.contains("the database is unprotected") && problem.contains("a copy needs")
    };
    assert!(problems.len() == 3 && problems.iter().all(is_expected), "{problems:?}");
    case.stop();
    assert_eq!(have_checksums(&case), [false; 3]);

    case.options = runtime_options();
    assert_starts_and_migrates(&mut case);
}
