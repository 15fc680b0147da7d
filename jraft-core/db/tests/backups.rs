//! Streams to peers and backups, and backups of stopped members.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_core::backup::{self, BackupError, BackupKind, Target};
use jraft_core::internal::{Part, RaftGroupBuilderExt, StoppedDirectory, TargetExt};
use jraft_core::memory::Network;
use jraft_core::{Runtime, block_on};
use jraft_test_support::files::copy_dir;

use crate::groups::{runtime, single};
use crate::notes::{
    Cluster, Command, Faulty, Notes, NotesInMemory, ORIGINAL, Table, add, on_each_table, put,
};
use crate::support::{MIB, assert_contains, used_bytes, wait_until};

on_each_table!(
    repair_needs_no_copy_on_either_side_and_repeats_failed_import,
    backup_needs_no_copy_and_keeps_request_ids,
    backup_without_quorum_takes_newest_running_copy,
    restore_is_repeated_after_damaged_backup_or_failed_import,
    backup_of_stopped_member_has_writes_that_only_its_log_has,
    backup_of_stopped_member_has_writes_that_only_its_database_has,
    backup_of_stopped_member_refuses_database_from_before_restore,
);

/// More than the buffers of a stream hold.
pub(crate) const LARGE_BYTES: usize = 9 << 20;

fn admin() -> Runtime {
    runtime(&Network::new(), /* is_low_on_space */ false)
}

fn back_up(cluster: &Cluster) -> PathBuf {
    let dir = cluster.data_dir(9);
    let runtime = runtime(&cluster.network, /* is_low_on_space */ false);
    let target = block_on(Target::create(&runtime, &dir)).unwrap();
    block_on(target.download_group(&"g".parse().unwrap(), &cluster.conf.parse().unwrap())).unwrap();
    assert_contains(verify(&dir).unwrap_err(), "is not a complete backup");
    block_on(target.complete()).unwrap();
    dir
}

pub(crate) fn back_up_stopped(data_dirs: &[PathBuf], dir: &Path) -> Result<(), BackupError> {
    let open = |path: &PathBuf| StoppedDirectory::open(path, jraft_db::open_stopped);
    let mut directories: Vec<_> = data_dirs.iter().map(open).collect::<Result<_, _>>()?;
    let part = Part { group: "g".parse().unwrap(), subdir: None };
    let replica = StoppedDirectory::newest_replica(&mut directories, &part.group)?;
    let target = block_on(Target::create(&admin(), dir))?;
    block_on(target.copy(replica, &part))?;
    block_on(target.complete())
}

fn verify(dir: &Path) -> Result<u64, BackupError> {
    block_on(backup::verify(&admin(), dir, Arc::new(|_| {}))).map(|table| table.bytes())
}

pub(crate) fn restore<S: Table, const VERSION: u32>(backup: &Path) -> Cluster {
    let mut cluster = Cluster::stopped("a:1");
    cluster.start_with::<S, VERSION, ORIGINAL>(0, cluster.builder(0).recover_from(backup));
    cluster
}

#[track_caller]
pub(crate) fn assert_has_no_copy(cluster: &Cluster, i: usize) {
    assert!(used_bytes(&cluster.data_dir(i).join("snapshot")) < MIB);
    wait_until(|| cluster.member(i).node().report().transfers.is_empty());
}

fn repair_needs_no_copy_on_either_side_and_repeats_failed_import<S: Table>() {
    let mut cluster = Cluster::of_three::<Faulty<S>>();
    cluster.make_leader(0);
    cluster.member(0).propose(Command::Fill(LARGE_BYTES)).unwrap();
    let contents = cluster.contents();
    cluster.stop(&[2]);
    // A voter that has lost its log gets a snapshot, whether or not the leader has compacted.
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();

    let fault = cluster.inject(2, "import");
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[2]);
    wait_until(|| !fault.exists() && cluster.member(2).node().report().is_ready());
    assert!(cluster.contents() == contents);
    (0..3).for_each(|i| assert_has_no_copy(&cluster, i));
}

fn backup_needs_no_copy_and_keeps_request_ids<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(Command::Fill(LARGE_BYTES)).unwrap();
    let id = cluster.member(0).new_request_id();
    let reply = cluster.member(0).propose_once(id, add("once")).unwrap();
    let backup = back_up(&cluster);
    assert!(verify(&backup).unwrap() > LARGE_BYTES as u64);
    assert_has_no_copy(&cluster, 0);
    assert_contains(block_on(Target::create(&admin(), &backup)).unwrap_err(), "is not empty");
    let inside = block_on(Target::create(&admin(), cluster.data_dir(0).join("log/backup")));
    assert_contains(inside.unwrap_err(), "is within a data directory");
    let machine = tempfile::tempdir().unwrap();
    fs::write(machine.path().join(jraft_core::internal::MACHINE_FILE), "{}").unwrap();
    let inside = block_on(Target::create(&admin(), machine.path().join("backup")));
    assert_contains(inside.unwrap_err(), "is within a data directory");

    let restored = restore::<S, 1>(&backup);
    assert_has_no_copy(&restored, 0);
    assert!(restored.contents() == cluster.contents());
    assert_eq!(restored.member(0).propose_once(id, add("once")).unwrap(), reply);
}

fn backup_without_quorum_takes_newest_running_copy<S: Table>() {
    let mut cluster = Cluster::stopped("a:1,b:1,c:1,d:1");
    cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2, 3]);
    cluster.member(0).propose(add("on all")).unwrap();
    cluster.contents();
    let description = block_on(backup::describe(&admin(), back_up(&cluster))).unwrap().unwrap();
    assert_eq!((description.kind, description.app_version), (BackupKind::OneInstant, Some(1)));
    assert!(description.taken_at.starts_with("20"), "{description}");

    cluster.stop(&[0]);
    cluster.member(1).propose(add("not on the first")).unwrap();
    let contents = cluster.contents();
    cluster.stop(&[1, 2, 3]);
    cluster.start::<S, 1, ORIGINAL>(&[0, 1]);

    let dir = cluster.data_dir(8);
    let runtime = runtime(&cluster.network, /* is_low_on_space */ false);
    let target = block_on(Target::create(&runtime, &dir)).unwrap().allow_without_quorum();
    block_on(target.download_group(&"g".parse().unwrap(), &cluster.conf.parse().unwrap())).unwrap();
    block_on(target.complete()).unwrap();
    let description = block_on(backup::describe(&admin(), &dir)).unwrap().unwrap();
    assert_contains(description, "without a quorum of g");
    assert_eq!(restore::<S, 1>(&dir).contents(), contents);
}

#[cfg(unix)] // Windows has no file modes.
on_each_table!(only_the_owner_can_access_data_and_backups);

#[cfg(unix)]
fn only_the_owner_can_access_data_and_backups<S: Table>() {
    use std::os::unix::fs::PermissionsExt;

    let cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(add("secret")).unwrap();
    block_on(cluster.member(0).node().snapshot()).unwrap();
    let mut paths = vec![cluster.data_dir(0), back_up(&cluster)];
    while let Some(path) = paths.pop() {
        // The member may have deleted a temporary file meanwhile.
        let mode = path.metadata().map_or(0, |metadata| metadata.permissions().mode());
        assert_eq!(mode & 0o077, 0, "{}", path.display());
        paths.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
    }
}

fn restore_is_repeated_after_damaged_backup_or_failed_import<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(put("key", "value")).unwrap();
    let backup = back_up(&cluster);
    let intact = fs::read(backup.join("database")).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.windows(9).rposition(|bytes| bytes == b"release 0").unwrap()] ^= 1;

    let mut restored = Cluster::stopped("a:1");
    let failure = |builder: jraft_core::RaftGroupBuilder| {
        block_on(builder.start_stored(Notes::<S>::default())).map(drop).unwrap_err()
    };
    fs::write(backup.join("database"), &damaged).unwrap();
    assert_contains(verify(&backup).unwrap_err(), "database: the file is corrupt");
    assert_contains(failure(restored.builder(0).recover_from(&backup)), "checksum mismatch");

    fs::write(backup.join("database"), intact).unwrap();
    let builder = restored.builder(0).recover_from(&backup);
    let builder = builder.recover_database_from(async { Ok(std::io::Cursor::new(damaged)) });
    assert_contains(failure(builder), "is not the one with which the restore began");
    assert_contains(failure(restored.builder(0)), "start again with `recover_from`");

    restored.start_with::<S, 1, ORIGINAL>(0, restored.builder(0).recover_from(&backup));
    restored.start::<S, 1, ORIGINAL>(&[0]);
    assert_eq!(restored.contents(), cluster.contents());
}

/// Builds what a crash leaves: a checkpoint, a database that is ahead of it, and a longer log.
fn backup_of_stopped_member_has_writes_that_only_its_log_has<S: Table>() {
    let mut cluster = Cluster::of_one::<S>();
    let [data_dir, old, backup] = [0, 8, 9].map(|i| cluster.data_dir(i));
    let dirs = [data_dir.clone()];
    cluster.member(0).propose(add("in checkpoint")).unwrap();
    assert_contains(back_up_stopped(&dirs, &backup).unwrap_err(), "is in use");
    cluster.stop(&[0]);
    copy_dir(&data_dir, &old);

    cluster.start::<S, 2, ORIGINAL>(&[0]);
    wait_until(|| cluster.member(0).version() == 2);
    let id = cluster.member(0).new_request_id();
    let reply = cluster.member(0).propose_once(id, add("in database")).unwrap();
    cluster.stop(&[0]);
    copy_dir(&data_dir.join("database"), &old.join("database"));

    cluster.start::<S, 2, ORIGINAL>(&[0]);
    cluster.member(0).propose(add("in log")).unwrap();
    let contents = cluster.contents();
    cluster.stop(&[0]);
    copy_dir(&old.join("database"), &data_dir.join("database"));
    assert_contains(back_up_stopped(&dirs, &backup).unwrap_err(), "database is lost or incomplete");
    copy_dir(&old.join("snapshot"), &data_dir.join("snapshot"));

    back_up_stopped(&[old, data_dir], &backup).unwrap();
    let mut restored = restore::<S, 2>(&backup);
    assert_eq!(restored.member(0).version(), 2);
    assert_eq!(restored.member(0).propose_once(id, add("in database")).unwrap(), reply);
    restored.start::<S, 2, ORIGINAL>(&[0]);
    assert_eq!(restored.contents(), contents);

    let mut corrected = Cluster::stopped("a:1");
    let wrong_method =
        corrected.builder(0).recover_from(&backup).start_app(NotesInMemory::default());
    assert_contains(block_on(wrong_method).map(drop).unwrap_err(), "start it with `start_stored`");
    corrected.start_with::<S, 2, ORIGINAL>(0, corrected.builder(0).recover_from(&backup));
    assert_eq!(corrected.contents(), contents);

    cluster.start::<S, 2, ORIGINAL>(&[0]);
    assert_eq!(cluster.contents(), contents, "the backup must leave the directory usable");
}

/// Each generation is restored from the stopped directory of the one before.
#[test]
fn backup_of_stopped_app_needs_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut backup = None;
    for generation in 1..=4 {
        let data_dir = dir.path().join(generation.to_string());
        let mut builder = single(&data_dir);
        if let Some(backup) = &backup {
            builder = builder.recover_from(backup);
        }
        let service = block_on(builder.start_app(NotesInMemory::default())).unwrap();
        let put = |key: String| block_on(service.handle().propose(put(&key, ""))).unwrap();
        put(format!("{generation}a"));
        if generation == 3 {
            block_on(service.node().snapshot()).unwrap();
        }
        assert_eq!(put(format!("{generation}b")), 2 * generation);
        block_on(service.shutdown()).unwrap();

        let backup = backup.insert(data_dir.with_extension("backup"));
        back_up_stopped(&[data_dir], backup).unwrap();
    }
}

#[test]
fn repeated_backup_deletes_only_its_own_remains() {
    let dir = tempfile::tempdir().unwrap();
    let create = || block_on(Target::create(&admin(), dir.path()));
    let remains = create().unwrap().staging_dir().join("database");
    fs::write(&remains, "half").unwrap();
    drop(create().unwrap());
    assert!(!remains.exists());

    let other = dir.path().join("notes.txt");
    fs::write(&other, "mine").unwrap();
    assert_contains(create().unwrap_err(), "is not empty");
    assert!(other.exists());
}

fn backup_of_stopped_member_refuses_database_from_before_restore<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    let [data_dir, monday, backup] = [0, 8, 9].map(|i| cluster.data_dir(i));
    cluster.member(0).propose(add("in backup")).unwrap();
    cluster.stop(&[0]);
    back_up_stopped(std::slice::from_ref(&data_dir), &monday).unwrap();
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    cluster.member(0).propose(add("undone")).unwrap();
    cluster.stop(&[0]);

    let mut restored = restore::<S, 2>(&monday);
    restored.member(0).propose(add("after restore")).unwrap();
    restored.stop(&[0]);
    copy_dir(&data_dir.join("database"), &restored.data_dir(0).join("database"));
    let error = back_up_stopped(&[restored.data_dir(0)], &backup).unwrap_err();
    assert_contains(error, "database is lost or incomplete");
}

fn backup_of_stopped_member_has_writes_that_only_its_database_has<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    let [data_dir, old, backup] = [0, 8, 9].map(|i| cluster.data_dir(i));
    cluster.member(0).propose(add("in log")).unwrap();
    cluster.stop(&[0]);
    copy_dir(&data_dir, &old);
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    cluster.member(0).propose(add("in database")).unwrap();
    let contents = cluster.contents();
    let last = cluster.member(0).node().status().last_log;
    cluster.stop(&[0]);

    let assert_rescued = |dirs: &[PathBuf]| {
        back_up_stopped(dirs, &backup).unwrap();
        assert_eq!(restore::<S, 2>(&backup).contents(), contents);
        fs::remove_dir_all(&backup).unwrap();
    };

    for name in ["log", "snapshot"] {
        copy_dir(&old.join(name), &data_dir.join(name));
    }
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    assert_eq!(cluster.member(0).node().report().database_ahead_of_log, Some(last));
    cluster.stop(&[0]);
    assert_rescued(&[old.clone(), data_dir.clone()]);

    // This directory has recorded no loss, and would refuse to start.
    copy_dir(&data_dir.join("database"), &old.join("database"));
    assert_rescued(&[old]);

    let mut unrelated = Cluster::of_one::<S>();
    unrelated.member(0).propose(add("unrelated")).unwrap();
    unrelated.stop(&[0]);
    copy_dir(&data_dir.join("database"), &unrelated.data_dir(0).join("database"));
    let error = back_up_stopped(&[unrelated.data_dir(0)], &backup).unwrap_err();
    assert_contains(error, "database is lost or incomplete");

    // Unlike `jraft-admin`, a node cannot check the logs of the other members.
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    let node = cluster.member(0).node().clone();
    block_on(node.reset_peers(node.status().conf)).unwrap();
    wait_until(|| node.status().halted.is_some());
    cluster.stop(&[0]);
    assert_rescued(&[data_dir]);
}
