//! Tests for simulated crashes, and for disk and file handles that a crashed process still holds.
//!
//! `path("f")` is `/d/f`: the tests keep their files in the directory `/d`. The argument of
//! `SimDisk::new` is a random seed, and `disk.fork()` returns an independent copy of the disk,
//! including its unsynced changes. `Crash::Tear(seed)` is a power loss that keeps a random subset
//! of those changes.

use std::collections::BTreeSet;

use jraft_spi::storage::StorageError;

use super::*;

#[test]
fn unsynced_writes_survive_kill_but_not_power_loss() {
    let disk = SimDisk::new(1);
    let handle = create_durable_file(&disk, "f", b"one");
    handle.write_at(0, b"two").unwrap();
    disk.create(&path("g")).unwrap();
    let disk = disk.crash(Crash::Kill);
    assert_eq!(disk.bytes(&path("f")), b"two");
    // Creating "f" took operations 1 to 4, so the oldest unsynced operation is number 5, the write
    // of "two". `u64::MAX` means that nothing is unsynced.
    assert_eq!((disk.files().len(), oldest_unsynced_op(&disk)), (2, 5));
    let disk = disk.crash(Crash::LoseUnsynced);
    assert_eq!(disk.bytes(&path("f")), b"one");
    assert_eq!((disk.files().len(), oldest_unsynced_op(&disk)), (1, u64::MAX));
}

#[test]
fn torn_write_keeps_any_subset_of_sectors() {
    let disk = SimDisk::new(1);
    let handle = create_durable_file(&disk, "f", &[1; 1000]);
    // The write starts and ends inside a sector, and touches four sectors.
    handle.write_at(400, &[2; 1500]).unwrap();
    let mut outcomes = BTreeSet::new();
    for seed in 0..600 {
        let content = disk.fork().crash(Crash::Tear(seed)).bytes(&path("f"));
        let survived = [400, 512, 1024, 1536].map(|offset| content.get(offset) == Some(&2));
        let ends = [400, 512, 1024, 1536, 1900];
        for (i, survived) in survived.into_iter().enumerate() {
            let end = ends[i + 1].min(content.len());
            let new_bytes =
                content[ends[i].min(end)..end].iter().filter(|&&byte| byte == 2).count();
            assert_eq!(
                new_bytes,
                if survived { end - ends[i] } else { 0 },
                "a sector must be written completely or not at all"
            );
        }
        assert!(content[..400].iter().all(|&byte| byte == 1) && content.len() >= 1000);
        outcomes.insert(survived);
    }
    // All 2^4 subsets of the four sectors occur.
    assert_eq!(outcomes.len(), 16);
    let content_after_tear = |seed| disk.fork().crash(Crash::Tear(seed)).bytes(&path("f"));
    assert!((0..20).all(|seed| content_after_tear(seed) == content_after_tear(seed)));
}

#[test]
fn torn_crash_keeps_any_subset_of_metadata_changes() {
    let disk = SimDisk::new(1);
    let handle = create_durable_file(&disk, "f", &[1; 1000]);
    create_durable_file(&disk, "g", b"");
    handle.set_len(10).unwrap();
    disk.rename(&path("g"), &path("h")).unwrap();
    disk.create_dir_all(Path::new("/d")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk.create_dir_all(&path("sub")).unwrap();
    let mut outcomes = BTreeSet::new();
    for seed in 0..300 {
        let disk = disk.fork().crash(Crash::Tear(seed));
        let length = disk.bytes(&path("f")).len();
        let (has_old_name, has_new_name) =
            (disk.exists(&path("g")).unwrap(), disk.exists(&path("h")).unwrap());
        assert!(has_old_name != has_new_name && (length == 10 || length == 1000));
        outcomes.insert((length, has_new_name, disk.exists(&path("sub")).unwrap()));
    }
    // The truncation, the rename and the new directory survive independently: 2^3 outcomes.
    assert_eq!(outcomes.len(), 8);
}

/// The old file's content ("leftover") must never appear under the new file's final name ("x"), no
/// matter which changes to the directory are lost.
#[test]
fn recreated_file_is_distinct_from_old_file() {
    let disk = SimDisk::new(1);
    create_durable_file(&disk, "tmp", b"leftover");
    let handle = disk.create(&path("tmp")).unwrap();
    handle.write_at(0, b"new").unwrap();
    handle.sync_data().unwrap();
    disk.rename(&path("tmp"), &path("x")).unwrap();
    for seed in 0..50 {
        let disk = disk.fork().crash(Crash::Tear(seed));
        for (name, _) in disk.files() {
            let allowed_contents: &[&[u8]] =
                if name == path("x") { &[b"new"] } else { &[b"leftover", b"new"] };
            assert!(allowed_contents.contains(&&disk.bytes(&name)[..]), "{name:?}");
        }
    }
}

#[test]
fn file_has_one_name_after_lost_renames() {
    let disk = SimDisk::new(1);
    create_durable_file(&disk, "a", b"one");
    disk.rename(&path("a"), &path("b")).unwrap();
    disk.rename(&path("b"), &path("c")).unwrap();
    let file_lists = (0..50).map(|seed| disk.fork().crash(Crash::Tear(seed)).files());
    let outcomes: BTreeSet<_> = file_lists.collect();
    // `files` lists the path and the length of each file.
    let only_file = |name| vec![(path(name), 3)];
    assert_eq!(outcomes, BTreeSet::from([only_file("a"), only_file("b"), only_file("c")]));
}

#[test]
fn losing_directory_loses_its_contents() {
    let disk = SimDisk::new(1);
    disk.create_dir_all(&path("sub")).unwrap();
    create_durable_file(&disk, "sub/f", b"one").sync_data().unwrap();
    disk.sync_dir(&path("sub")).unwrap();
    // `durable_content` returns what the file would contain after a power loss.
    assert_eq!(durable_content(&disk, "sub/f"), None);
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        durable_content(&disk, "sub/f"),
        None,
        "the file must be lost until the parent's entry is durable"
    );
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(durable_content(&disk, "sub/f").unwrap(), b"one");
}

#[test]
fn rejects_and_counts_operations_of_dead_process() {
    let dead_disk = SimDisk::new(1);
    let handle = create_durable_file(&dead_disk, "f", b"one");
    let id = dead_disk.unique_id();
    let disk = dead_disk.crash(Crash::Kill);
    let (last_op_number, content) = (disk.last_op_number(), disk.bytes(&path("f")));
    let changes = [
        dead_disk.create(&path("g")).err(),
        dead_disk.rename(&path("f"), &path("g")).err(),
        dead_disk.remove(&path("f")).err(),
        dead_disk.create_dir_all(&path("sub")).err(),
        dead_disk.sync_dir(&path("")).err(),
        handle.write_at(0, b"two").err(),
        handle.set_len(0).err(),
        handle.sync_data().err(),
    ];
    let is_rejected =
        |error: &Option<io::Error>| error.as_ref().unwrap().to_string().contains("dead");
    assert!(changes.iter().all(is_rejected));
    let rejected_ops_after_crash = disk.rejected_ops_after_crash();
    assert_eq!(rejected_ops_after_crash, changes.len() as u64);
    let reads = [
        dead_disk.open(&path("f")).err(),
        dead_disk.list(&path("")).err(),
        dead_disk.exists(&path("f")).err(),
        handle.size().err(),
        handle.read_at(0, &mut [0; 3]).err(),
    ];
    assert!(reads.iter().all(is_rejected));
    assert!(dead_disk.lock(&path("LOCK")).err().unwrap().to_string().contains("dead"));
    assert_eq!(dead_disk.unique_id(), id, "a dead process must not advance the ID generator");
    drop(handle);
    assert_eq!(
        (disk.rejected_ops_after_crash(), disk.last_op_number()),
        (rejected_ops_after_crash, last_op_number)
    );
    assert_eq!(disk.bytes(&path("f")), content);
}

#[test]
fn crash_releases_lock_and_dropping_stale_guard_has_no_effect() {
    let disk = SimDisk::new(1);
    let lock = path("LOCK");
    let first = disk.lock(&lock).unwrap();
    let StorageError::Locked { path, .. } = disk.lock(&lock).err().unwrap() else { panic!() };
    assert_eq!(path, Path::new("/d"));
    let next = disk.crash(Crash::Kill);
    let second = next.lock(&lock).unwrap();
    drop(first);
    assert!(next.lock(&lock).is_err(), "a stale guard must not release the new process's lock");
    drop(second);
    drop(next.lock(&lock).unwrap());
    assert_eq!(next.rejected_ops_after_crash(), 0);
}
