//! Tests for renaming and removing directories.
//!
//! `path(name)` is `/d/name`. `oldest_unsynced_op` returns `u64::MAX` if all operations are
//! durable.

use std::collections::BTreeSet;

use jraft_test_support::files::with_slashes;

use super::*;

/// Returns a disk with a durable directory that contains two files.
fn disk_with_dir(name: &str) -> SimDisk {
    let disk = SimDisk::new(1);
    disk.create_dir_all(&path(name)).unwrap();
    for file_name in ["f", "g"] {
        create_durable_file(&disk, &format!("{name}/{file_name}"), file_name.as_bytes());
    }
    path(name).ancestors().for_each(|dir| disk.sync_dir(dir).unwrap());
    assert_eq!(oldest_unsynced_op(&disk), u64::MAX);
    disk
}

/// Simulates many power losses (`Crash::Tear`), each of which keeps a random subset of the unsynced
/// changes. Returns each distinct list of files that remained, with paths relative to `/d`.
fn power_loss_outcomes(disk: &SimDisk) -> BTreeSet<Vec<String>> {
    let relative_name =
        |(path, _): (PathBuf, u64)| with_slashes(path.display())["/d/".len()..].to_owned();
    let files_after_power_loss = |seed| {
        disk.fork().crash(Crash::Tear(seed)).files().into_iter().map(relative_name).collect()
    };
    (0..300).map(files_after_power_loss).collect()
}

fn file_lists(lists: &[&[&str]]) -> BTreeSet<Vec<String>> {
    lists.iter().map(|names| names.iter().map(ToString::to_string).collect()).collect()
}

#[test]
fn directory_rename_is_atomic_under_power_loss() {
    let disk = disk_with_dir("a");
    disk.rename(&path("a"), &path("b")).unwrap();
    assert_eq!(
        (disk.bytes(&path("b/f")), disk.exists(&path("a")).unwrap()),
        (b"f".to_vec(), false)
    );
    assert_eq!(oldest_unsynced_op(&disk), disk.last_op_number());
    assert_eq!(disk.oldest_unsynced_op_under(&path("a")), disk.last_op_number());
    assert_eq!(power_loss_outcomes(&disk), file_lists(&[&["a/f", "a/g"], &["b/f", "b/g"]]));
    // A file that is created after the rename, and whose directory is then fsynced, survives under
    // whichever name the directory has after the power loss.
    disk.create(&path("b/h")).unwrap();
    disk.sync_dir(&path("b")).unwrap();
    assert_eq!(
        power_loss_outcomes(&disk),
        file_lists(&[&["a/f", "a/g", "a/h"], &["b/f", "b/g", "b/h"]])
    );
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        (power_loss_outcomes(&disk), oldest_unsynced_op(&disk)),
        (file_lists(&[&["b/f", "b/g", "b/h"]]), u64::MAX)
    );
}

#[test]
fn renames_unsynced_directory() {
    let disk = SimDisk::new(1);
    create_durable_file(&disk, "x", b"");
    disk.create_dir_all(&path("a/sub")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk.create(&path("a/sub/f")).unwrap();
    disk.sync_dir(&path("a/sub")).unwrap();
    disk.rename(&path("a"), &path("b")).unwrap();
    assert!(disk.is_dir(&path("b/sub")).unwrap());
    assert_eq!(
        power_loss_outcomes(&disk),
        file_lists(&[&["x"], &["a/sub/f", "x"], &["b/sub/f", "x"]])
    );
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        power_loss_outcomes(&disk),
        file_lists(&[&["x"], &["b/sub/f", "x"]]),
        "`sub` must not be durable before its parent is fsynced"
    );
    disk.sync_dir(&path("b")).unwrap();
    assert_eq!(
        (power_loss_outcomes(&disk), oldest_unsynced_op(&disk)),
        (file_lists(&[&["b/sub/f", "x"]]), u64::MAX)
    );
}

#[test]
fn removed_directory_may_reappear_until_parent_fsync() {
    let disk = disk_with_dir("a");
    let error = disk.remove_dir(&path("a")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::DirectoryNotEmpty);
    disk.remove(&path("a/f")).unwrap();
    let first_op = disk.last_op_number();
    disk.remove(&path("a/g")).unwrap();
    disk.remove_dir(&path("a")).unwrap();
    assert!(!disk.exists(&path("a")).unwrap() && disk.list(Path::new("/d")).unwrap().is_empty());
    assert_eq!(
        (oldest_unsynced_op(&disk), disk.oldest_unsynced_op_under(&path("a"))),
        (first_op, first_op)
    );
    assert_eq!(power_loss_outcomes(&disk), file_lists(&[&[], &["a/f"], &["a/g"], &["a/f", "a/g"]]));
    // A new directory with the same name never contains files of the old one.
    disk.create_dir_all(&path("a")).unwrap();
    disk.create(&path("a/new")).unwrap();
    disk.sync_dir(&path("a")).unwrap();
    let is_mixed = |names: &Vec<String>| names.contains(&"a/new".into()) && names.len() > 1;
    assert!(!power_loss_outcomes(&disk).iter().any(is_mixed), "{:?}", power_loss_outcomes(&disk));
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        (power_loss_outcomes(&disk), oldest_unsynced_op(&disk)),
        (file_lists(&[&["a/new"]]), u64::MAX)
    );
    assert_eq!(disk.remove_dir(&path("b")).unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn tree_removal_is_durable_after_parent_fsync() {
    let disk = disk_with_dir("a/sub");
    for name in ["a/sub/f", "a/sub/g"] {
        disk.remove(&path(name)).unwrap();
    }
    disk.remove_dir(&path("a/sub")).unwrap();
    disk.remove_dir(&path("a")).unwrap();
    // Each of the two files may or may not reappear.
    assert_eq!(power_loss_outcomes(&disk).len(), 4);
    let disk = disk.crash(Crash::Kill);
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        (power_loss_outcomes(&disk), oldest_unsynced_op(&disk)),
        (file_lists(&[&[]]), u64::MAX)
    );
}

#[test]
fn reused_directory_name_does_not_mix_contents() {
    let disk = disk_with_dir("a");
    disk.rename(&path("a"), &path("b")).unwrap();
    disk.create_dir_all(&path("a")).unwrap();
    disk.create(&path("a/new")).unwrap();
    disk.sync_dir(&path("a")).unwrap();
    disk.rename(&path("a"), &path("c")).unwrap();
    let old_files = |dir: &str| vec![format!("{dir}/f"), format!("{dir}/g")];
    let old_and_new_files = |old_dir: &str, new_dir: &str| {
        let mut names = old_files(old_dir);
        names.push(format!("{new_dir}/new"));
        names.sort();
        names
    };
    let expected = [
        old_files("a"),
        old_files("b"),
        old_and_new_files("b", "a"),
        old_and_new_files("b", "c"),
        old_and_new_files("a", "c"),
    ];
    assert_eq!(power_loss_outcomes(&disk), BTreeSet::from(expected));
}

#[test]
fn directory_rename_fails_if_target_exists_or_has_another_parent() {
    let disk = disk_with_dir("a");
    disk.create_dir_all(&path("b")).unwrap();
    create_durable_file(&disk, "f", b"");
    for (to, kind) in [
        ("b", io::ErrorKind::AlreadyExists),
        ("f", io::ErrorKind::AlreadyExists),
        ("b/a", io::ErrorKind::CrossesDevices),
    ] {
        assert_eq!(disk.rename(&path("a"), &path(to)).unwrap_err().kind(), kind);
    }
    let error = disk.create_dir_all(&path("f/sub")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
    assert!(!disk.is_dir(&path("f")).unwrap() && disk.is_dir(&path("a")).unwrap());
}
