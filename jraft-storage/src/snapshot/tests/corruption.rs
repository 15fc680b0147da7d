//! Tests for corrupt snapshots. Recovery quarantines a corrupt snapshot by renaming its directory
//! to `damaged_INDEX`.
//!
//! `open_and_verify` returns the index of the newest usable snapshot, and whether that snapshot
//! came from the leader and is not yet fully installed. A snapshot's *table* is its metadata and
//! file list, stored in `__raft_snapshot_meta`.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_test_support::files::with_slashes;

use super::contract::{FROM_LEADER, NO_INSTALL_PENDING, TAKEN_LOCALLY};
use super::*;
use crate::proto_file;
use crate::testing::capturing_logger;

type Corruption = fn(&SimDisk, &Path);

/// Pairs of the expected error text and a function that corrupts a snapshot directory.
const CORRUPTIONS: &[(&str, Corruption)] = &[
    ("data: checksum mismatch", |disk, dir| {
        disk.flip_bit(&dir.join("data"), /* byte */ 1234, /* bit */ 3)
    }),
    ("data: size mismatch: expected 3000 bytes, found 2999", |disk, dir| {
        disk.truncate(&dir.join("data"), 2999)
    }),
    ("empty: size mismatch: expected 0 bytes, found 1", |disk, dir| {
        disk.extend_zeros(&dir.join("empty"), 1)
    }),
    ("a/b/more: file is missing", |disk, dir| disk.remove_file(&dir.join("a/b/more"))),
    ("meta: file is missing", |disk, dir| disk.remove_file(&dir.join("__raft_snapshot_meta"))),
    ("meta: truncated name", |disk, dir| disk.truncate(&dir.join("__raft_snapshot_meta"), 0)),
    ("meta: truncated message", |disk, dir| disk.truncate(&dir.join("__raft_snapshot_meta"), 60)),
    ("meta: truncated name", |disk, dir| {
        // The first four bytes hold the length of the protobuf message's name. Set it to 2^31 - 1.
        disk.edit(&dir.join("__raft_snapshot_meta"), |bytes| {
            bytes[..4].copy_from_slice(&i32::MAX.to_be_bytes())
        });
    }),
    ("meta: invalid message length -2147483648", |disk, dir| {
        // The message's length follows the name's length (4 bytes) and the name (25 bytes).
        disk.edit(&dir.join("__raft_snapshot_meta"), |bytes| {
            bytes[29..33].copy_from_slice(&i32::MIN.to_be_bytes())
        });
    }),
    ("meta: table is too large: 2147483648 bytes", |disk, dir| {
        disk.open(&dir.join("__raft_snapshot_meta")).unwrap().set_len(1 << 31).unwrap();
    }),
    ("meta: checksum mismatch", |disk, dir| {
        // Change the address of a member.
        disk.edit(&dir.join("__raft_snapshot_meta"), |bytes| {
            let colon = bytes.iter().rposition(|&byte| byte == b':').unwrap();
            bytes[colon + 1] ^= 2;
        });
    }),
    ("meta: expected snapshot index 20, found 7", |disk, dir| put_table(disk, dir, &table(7))),
    ("\"../x\": has a . or .. component", |disk, dir| {
        let mut invalid_table = table(20);
        invalid_table.files[0].name = "../x".into();
        put_table(disk, dir, &invalid_table);
    }),
];

fn put_table(disk: &SimDisk, dir: &Path, table: &SnapshotTable) {
    let bytes = proto_file::encode("jraft.LocalSnapshotPbMeta", &table.encode());
    disk.put_file(&dir.join("__raft_snapshot_meta"), &bytes);
}

fn dir(index: u64) -> PathBuf {
    Path::new(ROOT).join(format!("snapshot_{index}"))
}

#[test]
fn quarantines_corrupt_snapshot_and_uses_older_one() {
    for (expected, corrupt) in CORRUPTIONS {
        let disk = disk_with_snapshots(&[10, 20]);
        corrupt(&disk, &dir(20));
        let names = disk.list(&dir(20)).unwrap();
        assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, NO_INSTALL_PENDING), "{expected}");
        assert_eq!(disk.list(Path::new(ROOT)).unwrap(), ["damaged_20", "snapshot_10"]);
        assert_eq!(disk.list(&Path::new(ROOT).join("damaged_20")).unwrap(), names);
        // The node replays its log, and saves a new snapshot at the same index. A later snapshot is
        // then corrupted as well.
        let mut storage = storage_on(&disk);
        storage.open().unwrap();
        let _readers = [20, 30].map(|index| save(&mut storage, index, TAKEN_LOCALLY).unwrap());
        corrupt(&disk, &dir(30));
        assert_eq!(open_and_verify(&mut storage_on(&disk)), (20, NO_INSTALL_PENDING), "{expected}");
        assert_eq!(disk.list(Path::new(ROOT)).unwrap(), ["damaged_30", "snapshot_20"]);
    }
}

#[test]
fn quarantines_newest_corrupt_snapshot_and_deletes_older_corrupt_ones() {
    let disk = disk_with_snapshots(&[10, 20, 30, 40]);
    for index in [20, 30, 40] {
        disk.truncate(&dir(index).join("data"), 0);
    }
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, NO_INSTALL_PENDING));
    assert_eq!(disk.list(Path::new(ROOT)).unwrap(), ["damaged_40", "snapshot_10"]);
}

#[test]
fn opens_without_snapshot_and_logs_reason_if_all_are_corrupt() {
    for (expected, corrupt) in CORRUPTIONS {
        let disk = disk_with_snapshots(&[10, 20]);
        disk.truncate(&dir(10).join("data"), 5);
        corrupt(&disk, &dir(20));
        let (log, lines) = capturing_logger();
        let mut storage = FileSnapshotStorage::new(Arc::new(disk.clone()), ROOT, log);
        assert!(storage.open().unwrap().newest.is_none());
        let text = lines.lock().concat();
        assert!(
            text.contains(expected) && with_slashes(&text).contains("/snapshot/snapshot_20"),
            "{text}"
        );
        assert_eq!(disk.list(Path::new(ROOT)).unwrap(), ["damaged_20"]);
        save(&mut storage, 20, FROM_LEADER).unwrap();
    }
}

/// The install marker is the file `installing`. It holds the index of a snapshot that was received
/// from the leader. Such a snapshot may be ahead of the local log.
#[test]
fn install_marker_applies_only_to_its_index() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    let _reader = storage.open().unwrap();
    save(&mut storage, 20, FROM_LEADER).unwrap();
    disk.flip_bit(&dir(20).join("data"), /* byte */ 0, /* bit */ 0);
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, NO_INSTALL_PENDING));
    let marker = Path::new(ROOT).join("installing");
    assert!(!disk.exists(&marker).unwrap());
    for text in [&b""[..], b"ten", b"\xff", b"-1", b"11\n"] {
        disk.put_file(&marker, text);
        assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, NO_INSTALL_PENDING));
        assert!(!disk.exists(&marker).unwrap());
    }
}

#[test]
fn keeps_snapshot_after_transient_read_error() {
    let disk = disk_with_snapshots(&[10, 20]);
    let has_failed = AtomicBool::new(false);
    disk.set_read_fault(Some(Arc::new(move |path, _, _| {
        let fails = path.ends_with("snapshot_20/data") && !has_failed.swap(true, Ordering::Relaxed);
        fails.then_some(ErrorKind::Other)
    })));
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (20, NO_INSTALL_PENDING));
}

/// A read error, as from a bad sector, counts as corruption. In contrast, a file that cannot be
/// opened may be intact, so its snapshot is not quarantined.
#[test]
#[cfg_attr(windows, ignore = "Windows needs a privilege for symbolic links")]
fn quarantines_on_read_error_but_not_on_open_error() {
    let disk = disk_with_snapshots(&[10, 20]);
    disk.set_read_fault(Some(Arc::new(|path, _, _| {
        path.ends_with("snapshot_20/data").then_some(ErrorKind::Other)
    })));
    assert_eq!(
        open_and_verify(&mut storage_on(&disk.fork())),
        (20, NO_INSTALL_PENDING),
        "the snapshot must be intact without the read fault"
    );
    assert_eq!(open_and_verify(&mut storage_on(&disk)), (10, NO_INSTALL_PENDING));
    let dir = tempfile::tempdir().unwrap();
    let real_storage =
        || FileSnapshotStorage::new(Arc::new(RealDisk::new()), dir.path(), null_logger());
    let mut storage = real_storage();
    storage.open().unwrap();
    let _readers = [10, 20].map(|index| save(&mut storage, index, TAKEN_LOCALLY).unwrap());
    // A symbolic link to itself cannot be opened, even by root.
    let path = dir.path().join("snapshot_20/data");
    std::fs::remove_file(&path).unwrap();
    jraft_test_support::files::symlink(&path, &path);
    let error = real_storage().open().map(drop).unwrap_err().to_string();
    assert!(error.contains("open ") && error.contains("snapshot_20/data"), "{error}");
    assert!(dir.path().join("snapshot_20").exists() && dir.path().join("snapshot_10").exists());
}
