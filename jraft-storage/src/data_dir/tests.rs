//! Tests for the data directory's lock, ID and validation.

use std::process::Command;

use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::DATA_LOSS_REMEDY;
use jraft_test_support::files::with_slashes;
use jraft_test_support::process::Process;

use super::*;
use crate::RealDisk;
use crate::testing::{
    Crash, Log, Op, SMALL_SEGMENT, SimDisk, engine, engine_at, entries, group, new_disk,
    null_logger, open, shared, sync,
};

fn open_real(path: &Path) -> Result<Log, StorageError> {
    Log::open(engine_at(Arc::new(RealDisk::new()), path, SMALL_SEGMENT))
}

#[test]
fn reopen_preserves_incarnation_log_and_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/data");
    let mut old = open_real(&path).unwrap();
    assert_eq!(old.storage.load_meta().unwrap(), None);
    old.storage.save_meta(b"term 3").unwrap();
    old.storage.append(&entries(1..=9, /* term */ 3)).unwrap();
    old.engine.close().unwrap();
    let log = open_real(&path).unwrap();
    assert_eq!(log.recovered.incarnation, old.recovered.incarnation);
    assert_eq!(log.storage.load_meta().unwrap(), Some("term 3".into()));
    assert_eq!(log.all_entries(), entries(1..=9, 3));
    let mut snapshots = log.engine.dir().snapshots(&group("g"), null_logger());
    assert!(snapshots.open().unwrap().newest.is_none());
    assert_eq!(RealDisk::new().list(&path).unwrap(), ["END", "FORMAT", "GROUPS", "LOCK", "log"]);
}

#[test]
fn emptied_directory_gets_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let incarnation = || {
        let mut log = open_real(dir.path()).unwrap();
        log.sync().unwrap();
        log.recovered.incarnation
    };
    let old = incarnation();
    assert_eq!(incarnation(), old);
    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    std::fs::remove_file(dir.path().join("FORMAT")).unwrap();
    assert!(open_real(dir.path()).is_err(), "the remaining files show that groups were lost");
    std::fs::remove_dir_all(dir.path()).unwrap();
    assert_ne!(incarnation(), old);
}

#[test]
fn lock_excludes_same_process() {
    let dir = tempfile::tempdir().unwrap();
    let first = open_real(dir.path()).unwrap();
    let error = open_real(dir.path()).err().unwrap();
    let StorageError::Locked { path, holder } = &error else { panic!("{error}") };
    assert_eq!(path, dir.path());
    assert!(holder.starts_with("process ") && holder.contains("wait for `shutdown`"), "{holder}");
    let handle = first.engine.dir();
    drop(first);
    drop(open_real(dir.path()).unwrap());
    assert_eq!(handle.snapshot_dir(&group("g")), None);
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
    let _log = open_real(Path::new(&path)).unwrap();
    println!("locked");
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

#[test]
fn lock_excludes_other_process_until_holder_exits() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "data_dir::tests::child_process_holds_lock", "--nocapture"]);
    let mut child = Process::start(command.env(CHILD_DIR, dir.path()));
    child.wait_for_line(|line| line.contains("locked"));
    let error = open_real(dir.path()).err().unwrap().to_string();
    assert!(error.contains(&format!("process {}", child.id())), "{error}");
    child.kill();
    drop(open_real(dir.path()).unwrap());
}

#[test]
fn engine_holds_lock_while_open() {
    let disk = new_disk();
    let group = "g".parse().unwrap();
    let (mut first, mut second) = (engine(&disk), engine(&disk));
    sync(&mut first).unwrap();
    assert!(disk.paths().is_empty(), "no files may be created before a group is opened");
    first.open(&group).unwrap().storage.append(&entries(1..=3, 1)).unwrap();
    sync(&mut first).unwrap();
    let error = second.open(&group).err().unwrap();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    first.close().unwrap();
    assert_eq!(second.open(&group).unwrap().recovered.last.0, 3);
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
fn rejects_directory_without_log_on_every_start() {
    let disk = new_disk();
    open(&disk).unwrap().sync().unwrap();
    disk.remove_file(Path::new("/data/log/00000000000000000001.wal"));
    for _ in 0..3 {
        let error = open(&disk).err().expect("open must fail").to_string();
        assert!(with_slashes(&error).contains("no usable log found in /data/log"), "{error}");
        assert!(error.contains("not mounted") && error.contains(DATA_LOSS_REMEDY), "{error}");
        disk.create_dir_all(Path::new("/data/log/lost+found")).unwrap();
    }
    disk.remove_file(Path::new("/data/GROUPS"));
    let error = open(&disk).err().expect("open must fail").to_string();
    assert!(with_slashes(&error).contains("no usable log found in /data/log"), "{error}");
}

#[test]
fn recovers_from_crash_during_first_start_and_vote() {
    let start_and_vote = |disk: &SimDisk| -> Result<(), StorageError> {
        let mut log = open(disk)?;
        log.storage.save_meta(b"term 1")?;
        log.storage.append(&entries(1..=3, 1))?;
        log.sync()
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
            let log = open(&disk).unwrap_or_else(|error| panic!("{op_count} {crash:?}: {error}"));
            assert_eq!(log.recovered.data_loss, None, "{op_count} {crash:?}");
        }
        if completed {
            break;
        }
        op_count += 1;
    }
    assert!(op_count > 25, "the workload must perform over 25 operations, got {op_count}");
}

#[test]
fn fsyncs_parent_of_each_new_directory() {
    let disk = new_disk();
    engine_at(shared(disk.clone()), Path::new("/a/b/data"), SMALL_SEGMENT).groups().unwrap();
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
    let open = |disk: &SimDisk| {
        let mut log =
            Log::open(engine_at(shared(disk.clone()), Path::new("/a/b/data"), SMALL_SEGMENT))?;
        log.sync().map(|()| log.recovered.incarnation)
    };
    for op_count in 0..50 {
        let disk = disk_failing_after(op_count);
        let _ = open(&disk);
        let disk = disk.crash(Crash::Kill);
        let incarnation = open(&disk).unwrap();
        assert_eq!(open(&disk.crash(Crash::LoseUnsynced)).unwrap(), incarnation, "{op_count}");
    }
}

#[test]
fn rejects_invalid_format_file_without_changing_anything() {
    let assert_rejected = |text: &str, expected: &str| {
        let disk = new_disk();
        drop(open(&disk).unwrap());
        disk.edit(Path::new("/data/FORMAT"), |bytes| *bytes = text.as_bytes().to_vec());
        let op_count = disk.ops().len();
        let error = open(&disk).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(disk.ops()[op_count..].iter().all(|op| matches!(op, Op::SyncDir(_))));
    };
    assert_rejected("", "unsupported format");
    assert_rejected("jraft data directory, format 9, number 0000000000000001\n", "format 9");
    // The ID must have exactly 16 digits. The next two cases have 15 and 17.
    assert_rejected("jraft data directory, format 3, number 000000000000001\n", "unsupported");
    assert_rejected("jraft data directory, format 3, number 00000000000000001\n", "unsupported");
    // This file is well-formed, but its ID is not that of this directory.
    assert_rejected(
        "jraft data directory, format 3, number 0000000000000001\n",
        "another data directory",
    );
    let disk = new_disk();
    drop(open(&disk).unwrap());
    Disk::remove(&disk, Path::new("/data/FORMAT")).unwrap();
    let error = open(&disk).err().unwrap().to_string();
    assert!(error.contains("FORMAT is missing") && error.contains(DATA_LOSS_REMEDY), "{error}");
}

/// A temporary-file cleaner may remove the entire directory or only its older files.
#[test]
#[cfg_attr(windows, ignore = "Windows may keep a directory while its files are open")]
fn detects_files_removed_while_in_use() {
    for name in ["", "LOCK", "FORMAT", "log"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let mut log = open_real(&path).unwrap();
        log.engine.check_files().unwrap();
        let removed = path.join(name);
        drop(std::fs::remove_file(&removed).or_else(|_| std::fs::remove_dir_all(&removed)));
        let error = log.engine.check_files().unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("was removed or moved"), "{error}");
    }
}

/// The same happens if a volume is mounted over the directory. Both directories have all files.
#[test]
#[cfg_attr(windows, ignore = "Windows may keep a directory while its files are open")]
fn detects_directory_replaced_by_another_one() {
    let dir = tempfile::tempdir().unwrap();
    let [path, volume, hidden] = ["data", "volume", "hidden"].map(|name| dir.path().join(name));
    drop(open_real(&volume).unwrap());
    let mut log = open_real(&path).unwrap();
    std::fs::rename(&path, hidden).unwrap();
    std::fs::rename(volume, &path).unwrap();
    let error = log.engine.check_files().unwrap_err().to_string();
    assert!(error.contains("LOCK was removed or moved"), "{error}");
}

#[test]
#[cfg_attr(windows, ignore = "Windows may keep a directory while its files are open")]
fn detects_directory_recreated_at_same_path() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let mut old_log = open_real(&path).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
    open_real(&path).unwrap().engine.check_files().unwrap();
    old_log.engine.check_files().unwrap_err();
}
