//! Tests for the order in which snapshot files are written, and for their retention and removal.
//!
//! A *draft* is a snapshot that is still being written, in the directory `temp` or, if it is a
//! download, in `fetched`. `resume(files)` returns the draft for a download. If an earlier attempt
//! has already fetched some of `files`, the draft still contains them. `seal` writes the draft's
//! file table and fsyncs all its files, and `publish` renames the draft into place.
//!
//! `save` and `publish` take a boolean that is `true` for a snapshot installed from the leader. The
//! marker file `installing` persists that flag. `open_and_verify` returns the newest snapshot's
//! index and this flag.
//!
//! A test snapshot is identified by its last log index: `files(20)` and `table(20)` are the files
//! and the file table of the snapshot that ends at entry 20. `disk_with_snapshots` takes such
//! indexes.
//!
//! `Crash::LoseUnsynced` is a power loss that drops all unsynced changes.

use std::io::{ErrorKind, Write as _};

use jraft_spi::snapshot::{FileChecksum, SnapshotFile, sha256};
use jraft_test_support::files::with_slashes;

use super::*;
use crate::sim_disk::HookAction;
use crate::testing::Op;

/// Lists the snapshot directory.
fn names(disk: &SimDisk) -> Vec<String> {
    let names = disk.list(Path::new(ROOT)).unwrap().into_iter();
    names.map(|name| name.into_string().unwrap()).collect()
}

#[test]
fn snapshot_is_durable_before_rename() {
    let disk = disk_with_snapshots(&[10]);
    let op_count = disk.ops().len();
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    save(&mut storage, 20, true).unwrap();
    let ops = disk.ops().split_off(op_count);
    let position = |expected_op: Op| ops.iter().position(|op| *op == expected_op).unwrap();
    let path = |name: &str| Path::new(ROOT).join(name);
    let rename_position = position(Op::Rename(path("temp"), path("snapshot_20")));
    let steps = [
        position(Op::Sync(path("temp/a/b/more"))),
        position(Op::Sync(path("temp/__raft_snapshot_meta"))),
        position(Op::SyncDir(path("temp/a/b"))),
        position(Op::SyncDir(path("temp/a"))),
        position(Op::SyncDir(path("temp"))),
        position(Op::Rename(path("installing.tmp"), path("installing"))),
        rename_position,
        position(Op::Remove(path("snapshot_10/data"))),
    ];
    assert!(steps.is_sorted(), "{steps:?}: {ops:?}");
    assert_eq!(
        (&ops[rename_position - 1], &ops[rename_position + 1]),
        (&Op::SyncDir(ROOT.into()), &Op::SyncDir(ROOT.into()))
    );
    // `oldest_unsynced_op_under` returns `u64::MAX` if every operation is durable.
    assert_eq!(
        (names(&disk), disk.oldest_unsynced_op_under(Path::new("/"))),
        (vec!["installing".into(), "snapshot_20".into()], u64::MAX)
    );
}

#[test]
fn retains_newest_and_open_snapshots() {
    let disk = disk_with_snapshots(&[20, 30]);
    let mut storage = storage_on(&disk);
    let open_snapshot = storage.open().unwrap().newest.unwrap();
    for index in [40, 50, 60] {
        save(&mut storage, index, false).unwrap();
    }
    assert_eq!(names(&disk), ["snapshot_30", "snapshot_60"]);
    contract::assert_snapshot(&*open_snapshot, 30);
    drop(open_snapshot);
    // `prune` deletes obsolete snapshots. Its callback could throttle the deletion.
    storage.prune(&|_| Ok(())).unwrap();
    assert_eq!(names(&disk), ["snapshot_60"]);
}

#[test]
fn open_removes_draft_and_keeps_unknown_files() {
    let disk = disk_with_snapshots(&[10]);
    let unknown_files = [
        "snapshot_007/x",
        "snapshot_+8/x",
        "snapshot_x/x",
        "snapshot_99999999999999999999/x",
        "notes",
    ];
    for name in ["temp/half/written", "temp/__raft_snapshot_meta"].iter().chain(&unknown_files) {
        let path = Path::new(ROOT).join(name);
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        disk.put_file(&path, b"?");
    }
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, false));
    assert_eq!(names(&disk).len(), 1 + unknown_files.len(), "{:?}", names(&disk));
    assert!(!disk.exists(&Path::new(ROOT).join("temp")).unwrap());
}

#[test]
fn removes_abandoned_draft() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    drop(draft(&mut storage, 20).unwrap());
    assert_eq!(names(&disk), ["snapshot_10"]);
    // A draft that is older than the newest snapshot is rejected, and is removed too.
    let draft = draft(&mut storage, 5).unwrap();
    storage.publish(draft, false).map(drop).unwrap_err();
    assert_eq!(names(&disk), ["snapshot_10"]);
}

#[test]
fn seal_rejects_size_mismatch_and_invalid_name() {
    let disk = disk_with_snapshots(&[]);
    let mut storage = storage_on(&disk);
    let mut draft = storage.create().unwrap();
    for (name, _) in files(20) {
        draft.create(name).unwrap().write_all(b"x").unwrap();
    }
    let error = with_slashes(draft.seal(&table(20)).unwrap_err());
    assert!(error.contains("temp/data: expected 3000 bytes, found 1"), "{error}");
    let mut invalid_table = table(20);
    invalid_table.files[0].name = "../data".into();
    let error = storage.create().unwrap().seal(&invalid_table).unwrap_err().to_string();
    assert!(error.contains("\"../data\": has a . or .. component"), "{error}");
}

/// A failed fsync may drop the dirty pages, so a second fsync can succeed although the data is
/// lost. The draft must therefore stay unusable.
#[test]
fn never_publishes_draft_after_failed_fsync() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let mut draft = storage.create().unwrap();
    for (name, bytes) in files(20) {
        draft.create(name).unwrap().write_all(&bytes).unwrap();
    }
    // The next fsync fails and drops the dirty pages.
    disk.fail_next_sync_and_drop_pages();
    draft.seal(&table(20)).unwrap_err();
    let error = draft.seal(&table(20)).unwrap_err().to_string();
    assert!(error.contains("create a new draft"), "{error}");
    storage.publish(draft, false).map(drop).unwrap_err();
    save(&mut storage, 20, false).unwrap();
    assert_eq!(open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))), (20, false));
}

/// If the directory fsync after the rename fails, a power loss could undo the rename, so the older
/// snapshot is still needed.
#[test]
fn keeps_old_snapshot_if_directory_fsync_fails() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let (draft, hook_disk) = (draft(&mut storage, 20).unwrap(), disk.clone());
    disk.set_hook(Some(Arc::new(move |op, _| {
        let renamed = hook_disk.exists(&Path::new(ROOT).join("snapshot_20")).unwrap();
        let should_fail = renamed && matches!(op, Op::SyncDir(_));
        if should_fail { HookAction::Fail(ErrorKind::Other) } else { HookAction::Proceed }
    })));
    storage.publish(draft, false).map(drop).unwrap_err();
    disk.set_hook(None);
    storage.prune(&|_| Ok(())).unwrap();
    assert_eq!(names(&disk), ["snapshot_10", "snapshot_20"]);
    save(&mut storage, 20, false).unwrap();
    assert_eq!(names(&disk), ["snapshot_20"]);
    assert_eq!(open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))), (20, false));
}

/// The marker of a failed installation must not apply to a later local snapshot at the same index.
#[test]
fn local_snapshot_clears_stale_install_marker() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let draft = draft(&mut storage, 20).unwrap();
    // Fail the first rename of `temp`, and every operation after it.
    disk.fail_after(0, |op| matches!(op, Op::Rename(from, _) if from.ends_with("temp")));
    storage.publish(draft, true).map(drop).unwrap_err();
    // Continue on a copy of the disk, which has the same content but no injected fault.
    let disk = disk.fork();
    assert!(names(&disk).contains(&"installing".to_owned()));
    let mut storage = storage_on(&disk);
    // Do not call `open`: this simulates a process that keeps running after the failed
    // installation.
    save(&mut storage, 20, false).unwrap();
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (20, false));
}

#[test]
fn state_machine_can_write_draft_directory_directly() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage =
        FileSnapshotStorage::new(Arc::new(RealDisk::new()), dir.path(), null_logger());
    storage.open().unwrap();
    let mut draft = storage.create().unwrap();
    for (name, bytes) in files(20) {
        let path = draft.dir().unwrap().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    // Removing the snapshot must not follow this symbolic link.
    let link_target = tempfile::tempdir().unwrap();
    std::fs::write(link_target.path().join("keep"), "").unwrap();
    #[cfg(unix)] // Windows needs a privilege for symbolic links.
    jraft_test_support::files::symlink(link_target.path(), draft.dir().unwrap().join("link"));
    draft.seal(&table(20)).unwrap();
    let snapshot = storage.publish(draft, false).unwrap();
    assert_eq!(snapshot.dir().unwrap(), dir.path().join("snapshot_20"));
    assert_eq!(std::fs::read(snapshot.dir().unwrap().join("data")).unwrap(), files(20)[0].1);
    assert_eq!(open_and_verify(&mut storage), (20, false));
    drop(snapshot);
    save(&mut storage, 30, false).unwrap();
    assert!(!dir.path().join("snapshot_20").exists() && link_target.path().join("keep").exists());
    assert!(storage_on(&new_disk()).create().unwrap().dir().is_none());
}

/// An interrupted download leaves its files for the next attempt.
#[test]
fn resume_keeps_only_intact_files_of_requested_snapshot() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let mut draft = storage.resume(&[]).unwrap();
    for (name, bytes) in files(20) {
        draft.create(name).unwrap().write_all(&bytes).unwrap();
    }
    // Add files that the snapshot does not list. Creating `empty/not` fails, because `empty` is a
    // file.
    for name in ["other", "a/c/other", "empty/not"] {
        drop(draft.create(name).map(|mut file| file.write_all(b"?")));
    }
    drop(draft);
    let download_dir = Path::new(ROOT).join("fetched");
    disk.put_file(&download_dir.join("a/b/more"), b"damaged");
    let disk = disk.crash(Crash::Kill);
    let mut storage = storage_on(&disk);
    assert_eq!(open_and_verify(&mut storage), (10, false));
    let mut draft = storage.resume(&table(20).files).unwrap();
    // Of the snapshot's files (`data`, `a/b/more` and `empty`), only the undamaged ones remain.
    assert_eq!(disk.list(&download_dir).unwrap(), ["data", "empty"]);
    let (name, bytes) = &files(20)[1];
    draft.create(name).unwrap().write_all(bytes).unwrap();
    draft.seal(&table(20)).unwrap();
    storage.publish(draft, true).unwrap();
    assert_eq!(
        open_and_verify(&mut storage_on(&disk.fork().crash(Crash::LoseUnsynced))),
        (20, true)
    );
    // Saving a local snapshot removes the partial download to free its space.
    drop(storage.resume(&[]).unwrap());
    save(&mut storage, 30, false).unwrap();
    assert_eq!(names(&disk), ["installing", "snapshot_30"]);
}

/// A matching size and CRC-32 are not enough to reuse a downloaded file. To construct a collision,
/// this test relies on the fact that all files that end with their own CRC-32 have the same CRC-32.
#[test]
fn resume_discards_file_with_crc_collision() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let append_crc = |text: &[u8]| {
        let sum = FileChecksum::from_reader(text).unwrap().1;
        [text, &sum.to_le_bytes()].concat()
    };
    let (old, new) = (append_crc(b"old"), append_crc(b"new"));
    let size_and_crc = Some(FileChecksum::from_reader(&*new).unwrap());
    assert_eq!(size_and_crc, Some(FileChecksum::from_reader(&*old).unwrap()));
    let mut draft = storage.resume(&[]).unwrap();
    draft.create("data").unwrap().write_all(&old).unwrap();
    drop(draft);
    let sha256 = sha256(|writer| writer.write_all(&new)).ok();
    let file =
        SnapshotFile { name: "data".into(), size_and_crc, sha256, ..SnapshotFile::default() };
    let draft = storage.resume(&[file]).unwrap();
    draft.read("data").map(drop).unwrap_err();
}

/// Needs a real file system that permits non-UTF-8 names.
#[cfg(target_os = "linux")]
#[test]
fn non_utf8_file_name_fails_only_that_snapshot() {
    use std::os::unix::ffi::OsStrExt;
    let dir = tempfile::tempdir().unwrap();
    let mut storage =
        FileSnapshotStorage::new(Arc::new(RealDisk::new()), dir.path(), null_logger());
    storage.open().unwrap();
    let create_non_utf8_file = |draft: &Path| {
        std::fs::create_dir_all(draft.join("below")).unwrap();
        let name = std::ffi::OsStr::from_bytes(b"caf\xe9");
        std::fs::write(draft.join("below").join(name), "?").unwrap();
    };
    let mut draft = storage.create().unwrap();
    create_non_utf8_file(draft.dir().unwrap());
    let error = draft.seal(&SnapshotTable { files: vec![], ..table(10) }).unwrap_err().to_string();
    assert!(error.contains(r"below/caf\xE9") && error.contains("is not UTF-8"), "{error}");
    drop(draft);
    save(&mut storage, 20, false).unwrap();
    // Simulate a process that was killed before it could clean up.
    create_non_utf8_file(&dir.path().join("temp"));
    assert_eq!(open_and_verify(&mut storage), (20, false));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// Simulates a state machine that hard-links all files of its last snapshot into the next one.
#[test]
fn seal_does_not_overwrite_hard_linked_table() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(RealDisk::new());
    let mut storage = FileSnapshotStorage::new(disk, dir.path(), null_logger());
    storage.open().unwrap();
    let old_snapshot = save(&mut storage, 10, false).unwrap();
    let table = old_snapshot.dir().unwrap().join(jraft_spi::snapshot::TABLE_NAME);
    let original_bytes = std::fs::read(&table).unwrap();
    let mut draft = storage.create().unwrap();
    std::fs::hard_link(&table, draft.dir().unwrap().join(jraft_spi::snapshot::TABLE_NAME)).unwrap();
    for (name, bytes) in files(20) {
        draft.create(name).unwrap().write_all(&bytes).unwrap();
    }
    draft.seal(&contract::table(20)).unwrap();
    assert_eq!(std::fs::read(&table).unwrap(), original_bytes);
}

#[test]
fn resumed_download_is_durable_after_failed_fsync() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let mut download = || {
        let mut draft = storage.resume(&table(20).files).unwrap();
        for (name, bytes) in files(20) {
            if draft.read(name).is_err() {
                draft.create(name).unwrap().write_all(&bytes).unwrap();
            }
        }
        draft
    };
    let mut first = download();
    disk.fail_next_sync_and_drop_pages();
    first.seal(&table(20)).unwrap_err();
    drop(first);
    let mut second = download();
    second.seal(&table(20)).unwrap();
    storage.publish(second, /* is_from_leader */ true).unwrap();
    assert_eq!(open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))), (20, true));
}
