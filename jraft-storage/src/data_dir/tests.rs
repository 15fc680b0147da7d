//! Tests for the data directory's lock, ID and validation.

use std::process::{Command, Stdio};

use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::{RaftMeta, SyncCallback};

use super::*;
use crate::RealDisk;
use crate::testing::{
    Crash, NodeStorage, Op, SimDisk, entries, new_disk, null_logger, read, shared, sync,
};

#[test]
fn reopen_preserves_id_log_and_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/data");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let id = {
        let mut node = NodeStorage::open_at(Arc::clone(&disk), &path).unwrap();
        assert_eq!(node.meta.load().unwrap(), None);
        let meta = RaftMeta::new(3.into(), None);
        node.meta.save(&meta, SyncCallback::new(|result| result.unwrap()));
        node.log.storage.append(&entries(1..=9, /* term */ 3)).unwrap();
        sync(&mut node.engine).unwrap();
        node.engine.close().unwrap();
        node.dir.id()
    };
    let mut node = NodeStorage::open_at(Arc::clone(&disk), &path).unwrap();
    assert_eq!(node.dir.id(), id);
    assert_eq!(node.meta.load().unwrap().unwrap().term.0, 3);
    // Read at most 99 entries, starting at index 1.
    assert_eq!(read(&*node.log.reader, 1, 99), entries(1..=9, 3));
    let group = "g".parse().unwrap();
    let max_snapshots = 1;
    let mut snapshots = DataDir::snapshots(disk, &path, &group, max_snapshots, null_logger());
    assert!(snapshots.open().unwrap().newest.is_none());
    for name in ["LOCK", "FORMAT", "log", "raft_meta/raft_meta", "snapshot"] {
        assert!(path.join(name).exists(), "{name}");
    }
}

/// Simulates a lost volume, or an operator who deletes the files named in a startup error.
#[test]
fn generates_new_id_after_losing_log_and_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let id = || NodeStorage::open_at(Arc::clone(&disk), dir.path()).unwrap().dir.id();
    let old_id = id();
    assert_eq!(id(), old_id);
    for name in ["log", "raft_meta", "snapshot"] {
        drop(std::fs::remove_dir_all(dir.path().join(name)));
    }
    assert_ne!(id(), old_id, "data loss must change the directory's ID");
}

#[test]
fn lock_excludes_same_process() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let first = DataDir::open(Arc::clone(&disk), dir.path()).unwrap();
    let error = DataDir::open(Arc::clone(&disk), dir.path()).err().unwrap();
    let StorageError::Locked { path, holder } = &error else { panic!("{error}") };
    assert_eq!(path, dir.path());
    assert!(holder.starts_with("process ") && holder.contains("wait for `shutdown`"), "{holder}");
    drop(first);
    drop(DataDir::open(disk, dir.path()).unwrap());
}

/// The environment variable that holds the path of the directory for the child process to lock.
const CHILD_DIR: &str = "JRAFT_TEST_LOCKED_DIR";

/// A helper, not a test: takes the lock, prints "locked" and waits to be killed.
///
/// `lock_excludes_other_process_until_holder_exits` runs this function in a child process. In a
/// normal test run, this function does nothing.
#[test]
fn child_process_holds_lock() {
    let Some(path) = std::env::var_os(CHILD_DIR) else { return };
    let _dir = DataDir::open(Arc::new(RealDisk::new()), PathBuf::from(path)).unwrap();
    println!("locked");
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

#[test]
fn lock_excludes_other_process_until_holder_exits() {
    use std::io::BufRead;
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "data_dir::tests::child_process_holds_lock", "--nocapture"])
        .env(CHILD_DIR, dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = std::io::BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.map_while(Result::ok).any(|line| line.contains("locked")));
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let error = DataDir::open(Arc::clone(&disk), dir.path()).err().unwrap().to_string();
    assert!(error.contains(&format!("process {}", child.id())), "{error}");
    child.kill().unwrap();
    child.wait().unwrap();
    drop(DataDir::open(disk, dir.path()).unwrap());
}

#[test]
fn engine_holds_lock_while_open() {
    let disk = new_disk();
    let new_engine = || {
        DataDirEngine::new(
            shared(disk.clone()),
            Path::new("/data"),
            WalOptions::default(),
            null_logger(),
        )
    };
    let group = "g".parse().unwrap();
    let (mut first, mut second) = (new_engine(), new_engine());
    sync(&mut first).unwrap();
    assert!(disk.paths().is_empty(), "no files may be created before a group is opened");
    first.open(&group).unwrap().storage.append(&entries(1..=3, 1)).unwrap();
    sync(&mut first).unwrap();
    let error = second.open(&group).err().unwrap();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    first.close().unwrap();
    assert_eq!(second.open(&group).unwrap().recovered.last.0, 3);
}

/// Persists Raft metadata with the given term.
fn save_term(node: &mut NodeStorage, term: u64) -> Result<(), StorageError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    node.meta.load()?;
    let meta = RaftMeta::new(term.into(), None);
    node.meta.save(&meta, SyncCallback::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap()
}

/// Returns a disk that completes `op_count` operations, and fails all later ones.
fn disk_failing_after(op_count: usize) -> SimDisk {
    let disk = new_disk();
    disk.fail_after(op_count, |_| true);
    disk
}

/// A voter that lost its log must not start, because it could vote for a candidate that lacks
/// entries which the voter has acknowledged.
#[test]
fn rejects_metadata_without_log_on_every_start() {
    let disk = new_disk();
    let mut node = NodeStorage::open(&disk).unwrap();
    save_term(&mut node, 3).unwrap();
    drop(node);
    // A node that has voted but has no entries can restart.
    drop(NodeStorage::open(&disk).unwrap());
    disk.remove_file(Path::new("/data/log/00000000000000000001.wal"));
    disk.create_dir_all(Path::new("/data/log/lost+found")).unwrap();
    for _ in 0..3 {
        let error = NodeStorage::open(&disk).err().expect("open must fail").to_string();
        assert!(error.contains("no log found in /data/log, but /data/raft_meta/"), "{error}");
        assert!(error.contains("not mounted") && error.contains(DATA_LOSS_REMEDY), "{error}");
    }
}

#[test]
fn recovers_from_crash_during_first_start_and_vote() {
    let start_and_vote = |disk: &SimDisk| -> Result<(), StorageError> {
        let mut node = NodeStorage::open(disk)?;
        save_term(&mut node, 1)?;
        node.log.storage.append(&entries(1..=3, 1))?;
        sync(&mut node.engine)
    };
    let mut op_count = 0;
    loop {
        // `Tear(seed)` is a power loss that keeps a random subset of the unsynced changes.
        let crashes = (0..8).map(Crash::Tear).chain([Crash::Kill, Crash::LoseUnsynced]);
        let mut completed = true;
        for crash in crashes {
            let disk = disk_failing_after(op_count);
            completed &= start_and_vote(&disk).is_ok();
            let disk = disk.crash(crash);
            NodeStorage::open(&disk)
                .map(drop)
                .unwrap_or_else(|error| panic!("{op_count} {crash:?}: {error}"));
        }
        if completed {
            break;
        }
        op_count += 1;
    }
    assert!(op_count > 25, "the workload must perform over 25 operations, got {op_count}");
}

#[test]
fn recovers_from_crash_during_directory_creation() {
    for (op_count, seed) in (0..40).flat_map(|op_count| (0..6).map(move |seed| (op_count, seed))) {
        let disk = disk_failing_after(op_count);
        let _ = NodeStorage::open(&disk);
        let disk = disk.crash(Crash::Tear(seed));
        let node =
            NodeStorage::open(&disk).unwrap_or_else(|error| panic!("{op_count} {seed}: {error}"));
        assert!(node.engine.is_new());
    }
}

#[test]
fn fsyncs_parent_of_each_new_directory() {
    let disk = new_disk();
    drop(DataDir::open(shared(disk.clone()), "/a/b/data").unwrap());
    let sync = |dir: &str| Op::SyncDir(dir.into());
    let mkdir = |dir: &str| Op::MakeDir(dir.into());
    let expected = [
        sync("/"),
        mkdir("/a"),
        sync("/"),
        mkdir("/a/b"),
        sync("/a"),
        mkdir("/a/b/data"),
        sync("/a/b"),
    ];
    assert_eq!(disk.ops()[..expected.len()], expected);
    // `u64::MAX` means that every operation is durable.
    assert_eq!(disk.oldest_unsynced_op_under(Path::new("/")), u64::MAX);
}

/// Directories left unsynced by a killed process must be persisted by the next process.
#[test]
fn persists_directories_created_by_killed_process() {
    let path = "/a/b/data";
    for op_count in 0..40 {
        let disk = disk_failing_after(op_count);
        let _ = DataDir::open(shared(disk.clone()), path);
        let disk = disk.crash(Crash::Kill);
        let id = NodeStorage::open_at(shared(disk.clone()), Path::new(path)).unwrap().dir.id();
        let disk = disk.crash(Crash::LoseUnsynced);
        assert_eq!(DataDir::open(shared(disk), path).unwrap().id(), id, "{op_count}");
    }
}

#[test]
fn rejects_invalid_format_file() {
    let assert_rejected = |text: &str, expected: &str| {
        let disk = new_disk();
        drop(NodeStorage::open(&disk).unwrap());
        disk.edit(Path::new("/data/FORMAT"), |bytes| *bytes = text.as_bytes().to_vec());
        let error = NodeStorage::open(&disk).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    };
    assert_rejected("", "unsupported format");
    assert_rejected("jraft data directory, format 2, number 0000000000000001\n", "format 2");
    // The ID must have exactly 16 digits. The next two cases have 15 and 17.
    assert_rejected(
        "jraft data directory, format 1, number 000000000000001\n",
        "unsupported format",
    );
    assert_rejected(
        "jraft data directory, format 1, number 00000000000000001\n",
        "unsupported format",
    );
    // This file is well-formed, but its ID is not that of this directory.
    assert_rejected(
        "jraft data directory, format 1, number 0000000000000001\n",
        "another data directory",
    );
    let disk = new_disk();
    drop(NodeStorage::open(&disk).unwrap());
    Disk::remove(&disk, Path::new("/data/FORMAT")).unwrap();
    let error = NodeStorage::open(&disk).err().unwrap().to_string();
    assert!(error.contains("FORMAT is missing") && error.contains(DATA_LOSS_REMEDY), "{error}");
}

/// A temporary-file cleaner may remove the entire directory or only its older files.
#[test]
fn detects_files_removed_while_in_use() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    for name in ["", "LOCK", "FORMAT", "log", "raft_meta"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let mut engine =
            DataDirEngine::new(Arc::clone(&disk), &path, WalOptions::default(), null_logger());
        engine.check_files().unwrap();
        let group = "g".parse().unwrap();
        let _log = engine.open(&group).unwrap();
        let mut meta = DataDir::meta(Arc::clone(&disk), &path, &group);
        assert_eq!(meta.load().unwrap(), None);
        engine.check_files().unwrap();
        meta.save(&RaftMeta::default(), SyncCallback::new(|result| result.unwrap()));
        engine.check_files().unwrap();
        let removed = path.join(name);
        drop(std::fs::remove_file(&removed).or_else(|_| std::fs::remove_dir_all(&removed)));
        let error = engine.check_files().unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("was removed or moved"), "{error}");
    }
}

#[test]
fn detects_directory_recreated_at_same_path() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let mut old_node = NodeStorage::open_at(Arc::clone(&disk), &path).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
    let mut new_node = NodeStorage::open_at(disk, &path).unwrap();
    new_node.dir.check_files().unwrap();
    old_node.dir.check_files().unwrap_err();
}
