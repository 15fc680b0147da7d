//! Tests with snapshots written by SOFAJRaft, from `tests/vectors`.

use super::*;

/// Copies the snapshot at `index` from `tests/vectors` to a temporary directory.
fn copy_sofajraft_snapshot(index: u64) -> tempfile::TempDir {
    let from =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/vectors/snapshot_{index}"));
    let dir = tempfile::tempdir().unwrap();
    let to = dir.path().join(format!("snapshot_{index}"));
    std::fs::create_dir_all(to.join("dir")).unwrap();
    for name in ["__raft_snapshot_meta", "data", "dir/more", "empty"] {
        if from.join(name).exists() {
            std::fs::copy(from.join(name), to.join(name)).unwrap();
        }
    }
    dir
}

fn storage(dir: &tempfile::TempDir) -> FileSnapshotStorage {
    FileSnapshotStorage::new(Arc::new(RealDisk::new()), dir.path(), null_logger())
}

fn read_file(snapshot: &dyn SnapshotFiles, name: &str) -> Vec<u8> {
    // Larger than any file in the test vectors.
    let mut buf = vec![0; 99];
    let len = snapshot.read_at(name, 0, &mut buf).unwrap();
    buf.truncate(len);
    buf
}

#[test]
fn opens_sofajraft_snapshot_with_all_fields() {
    let dir = copy_sofajraft_snapshot(300);
    let snapshot = storage(&dir).open().unwrap().newest.unwrap();
    let last = &snapshot.table().last;
    assert_eq!((last.id.index, last.id.term), (LogIndex(300), jraft_spi::Term(7)));
    let conf = "127.0.0.1:8081,127.0.0.1:8082::100,127.0.0.1:8083:1,127.0.0.1:8085/learner";
    assert_eq!(last.conf, conf.parse().unwrap());
    assert_eq!(
        last.old_conf,
        "127.0.0.1:8081,127.0.0.1:8084,127.0.0.1:8086/learner".parse().unwrap()
    );
    let data = snapshot.table().find("data").unwrap();
    assert_eq!((data.size_and_crc, data.meta.checksum.as_deref()), (None, Some("1f2e")));
    assert_eq!(data.meta.user_meta.as_deref(), Some(&b"um"[..]));
    let content = ["data", "dir/more", "empty"].map(|name| read_file(&*snapshot, name));
    assert_eq!(content, [b"12 345".to_vec(), vec![1, 2, 3], vec![]]);
}

#[test]
fn saves_snapshot_after_sofajraft_snapshot() {
    let dir = copy_sofajraft_snapshot(9);
    let mut storage = storage(&dir);
    let snapshot = storage.open().unwrap().newest.unwrap();
    assert_eq!(read_file(&*snapshot, "dir/more").len(), 40);
    drop(snapshot);
    let (index, is_installed) = (20, false);
    save(&mut storage, index, is_installed).unwrap();
    assert_eq!(open_and_verify(&mut self::storage(&dir)), (index, is_installed));
}

#[test]
fn restore_from_sofajraft_snapshot_adds_checksums() {
    let (backup, dir) = (copy_sofajraft_snapshot(300), tempfile::tempdir().unwrap());
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let (group, members) = ("g".parse().unwrap(), "a:1".parse().unwrap());
    let from = backup.path().join("snapshot_300");
    let engine = crate::testing::engine_at(disk, dir.path(), crate::testing::SMALL_SEGMENT);
    engine.dir().recover(&group, &members, &from, /* omitted */ None).unwrap();
    let mut storage = engine.dir().snapshots(&group, null_logger());
    assert!(storage.open().unwrap().newest.is_some());
    std::fs::write(dir.path().join("snapshot/1-g/snapshot_300/data"), "12 346").unwrap();
    assert!(storage.open().unwrap().newest.is_none());
}

#[test]
fn detects_missing_file_in_sofajraft_snapshot() {
    let dir = copy_sofajraft_snapshot(300);
    std::fs::write(dir.path().join("snapshot_300/data"), "another length").unwrap();
    assert!(
        storage(&dir).open().is_ok(),
        "a size change must go undetected, because SOFAJRaft records no sizes"
    );
    std::fs::remove_file(dir.path().join("snapshot_300/empty")).unwrap();
    assert!(storage(&dir).open().unwrap().newest.is_none());
    assert!(dir.path().join("damaged_300").exists());
}
