//! The directory: its lock, its identity, what is refused.

use std::process::{Command, Stdio};

use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::{Durable, RaftMeta, RaftMetaStorage};

use super::*;
use crate::RealDisk;
use crate::testing::{Crash, Op, Opened, SimDisk, entries, new_disk, read, shared, silent, sync};

#[test]
fn a_directory_keeps_its_identity_log_metadata_and_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/data");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let identity = {
        let mut opened = Opened::at(Arc::clone(&disk), &path).unwrap();
        assert_eq!(opened.meta.load().unwrap(), None);
        let meta = RaftMeta::new(3.into(), None);
        opened.meta.save(&meta, Durable::new(|end| end.unwrap()));
        opened.log.storage.append(&entries(1..=9, 3)).unwrap();
        sync(&mut opened.engine).unwrap();
        opened.engine.close().unwrap();
        opened.dir.identity()
    };
    let mut opened = Opened::at(Arc::clone(&disk), &path).unwrap();
    assert_eq!(opened.dir.identity(), identity);
    assert_eq!(opened.meta.load().unwrap().unwrap().term.0, 3);
    assert_eq!(read(&*opened.log.reader, 1, 99), entries(1..=9, 3));
    let group = "g".parse().unwrap();
    let mut snapshots = DataDir::snapshots(disk, &path, &group, 1, silent());
    assert!(snapshots.open().unwrap().newest.is_none());
    for name in ["LOCK", "FORMAT", "log", "raft_meta/raft_meta", "snapshot"] {
        assert!(path.join(name).exists(), "{name}");
    }
}

/// A lost volume, or somebody who deletes what a start complains about.
#[test]
fn a_directory_that_lost_its_log_and_its_metadata_is_another_one() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let identity = || Opened::at(Arc::clone(&disk), dir.path()).unwrap().dir.identity();
    let before = identity();
    assert_eq!(identity(), before);
    for name in ["log", "raft_meta", "snapshot"] {
        drop(std::fs::remove_dir_all(dir.path().join(name)));
    }
    assert_ne!(identity(), before, "it has forgotten what it promised");
}

#[test]
fn a_second_engine_of_this_process_is_kept_out() {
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

const CHILD_DIR: &str = "JRAFT_TEST_LOCKED_DIR";

/// Run by the test below in a process of its own: it takes the lock, says so, and waits to be killed. Else it does nothing.
#[test]
fn child_that_holds_the_lock() {
    let Some(path) = std::env::var_os(CHILD_DIR) else { return };
    let _dir = DataDir::open(Arc::new(RealDisk::new()), PathBuf::from(path)).unwrap();
    println!("locked");
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

#[test]
fn a_second_process_is_kept_out_until_the_first_one_dies() {
    use std::io::BufRead;
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "data_dir::tests::child_that_holds_the_lock", "--nocapture"])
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

/// The directory is locked from the first group on to the end, and free afterwards.
#[test]
fn an_engine_holds_the_directory_while_it_is_open() {
    let disk = new_disk();
    let new = || {
        DataDirEngine::new(
            shared(disk.clone()),
            Path::new("/data"),
            WalOptions::default(),
            silent(),
        )
    };
    let group = "g".parse().unwrap();
    let (mut first, mut second) = (new(), new());
    sync(&mut first).unwrap();
    assert!(disk.paths().is_empty(), "nothing is made before it is needed");
    first.open(&group).unwrap().storage.append(&entries(1..=3, 1)).unwrap();
    sync(&mut first).unwrap();
    let error = second.open(&group).err().unwrap();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    first.close().unwrap();
    assert_eq!(second.open(&group).unwrap().recovered.last.0, 3);
}

fn save(opened: &mut Opened, term: u64) -> Result<(), StorageError> {
    let (tell, told) = std::sync::mpsc::channel();
    opened.meta.load()?;
    let meta = RaftMeta::new(term.into(), None);
    opened.meta.save(&meta, Durable::new(move |end| tell.send(end).unwrap()));
    told.recv().unwrap()
}

/// A voter that lost its log would vote for candidates that lack entries which it has acknowledged.
#[test]
fn metadata_without_a_log_is_refused_again_and_again() {
    let disk = new_disk();
    let mut opened = Opened::on(&disk).unwrap();
    save(&mut opened, 3).unwrap();
    drop(opened);
    // It has voted, and never got an entry.
    drop(Opened::on(&disk).unwrap());
    disk.remove_file(Path::new("/data/log/00000000000000000001.wal"));
    disk.create_dir_all(Path::new("/data/log/lost+found")).unwrap();
    for _ in 0..3 {
        let error = Opened::on(&disk).err().expect("refused").to_string();
        assert!(error.contains("/data/log holds no log, but /data/raft_meta/"), "{error}");
        assert!(error.contains("not mounted") && error.contains(DATA_LOSS_REMEDY), "{error}");
    }
}

#[test]
fn a_crash_at_any_point_of_a_first_start_and_a_first_vote_is_no_obstacle() {
    let first = |disk: &SimDisk| -> Result<(), StorageError> {
        let mut opened = Opened::on(disk)?;
        save(&mut opened, 1)?;
        opened.log.storage.append(&entries(1..=3, 1))?;
        sync(&mut opened.engine)
    };
    let mut at = 0;
    loop {
        let crashes = (0..8).map(Crash::Tear).chain([Crash::Kill, Crash::Lose]);
        let mut done = true;
        for how in crashes {
            let disk = new_disk();
            disk.fail(at, |_| true);
            done &= first(&disk).is_ok();
            let disk = disk.crash(how);
            Opened::on(&disk).map(drop).unwrap_or_else(|error| panic!("{at} {how:?}: {error}"));
        }
        if done {
            break;
        }
        at += 1;
    }
    assert!(at > 25, "{at} calls");
}

#[test]
fn a_crash_while_the_directory_is_made_is_no_obstacle() {
    for (at, seed) in (0..40).flat_map(|at| (0..6).map(move |seed| (at, seed))) {
        let disk = new_disk();
        disk.fail(at, |_| true);
        let _ = Opened::on(&disk);
        let disk = disk.crash(Crash::Tear(seed));
        let opened = Opened::on(&disk).unwrap_or_else(|error| panic!("{at} {seed}: {error}"));
        assert!(opened.engine.is_new());
    }
}

#[test]
fn the_names_of_all_new_directories_are_durable() {
    let disk = new_disk();
    drop(DataDir::open(shared(disk.clone()), "/a/b/data").unwrap());
    let sync = |dir: &str| Op::SyncDir(dir.into());
    let make = |dir: &str| Op::MakeDir(dir.into());
    let expected = [
        sync("/"),
        make("/a"),
        sync("/"),
        make("/a/b"),
        sync("/a"),
        make("/a/b/data"),
        sync("/a/b"),
    ];
    assert_eq!(disk.ops()[..expected.len()], expected);
    assert_eq!(disk.unsynced_floor(Path::new("/")), u64::MAX);
}

/// Killed while the directories are made; the next process finds them, and keeps something in them.
#[test]
fn directories_that_a_killed_process_made_become_durable() {
    let path = "/a/b/data";
    for at in 0..40 {
        let disk = new_disk();
        disk.fail(at, |_| true);
        let _ = DataDir::open(shared(disk.clone()), path);
        let disk = disk.crash(Crash::Kill);
        let identity = Opened::at(shared(disk.clone()), Path::new(path)).unwrap().dir.identity();
        let disk = disk.crash(Crash::Lose);
        assert_eq!(DataDir::open(shared(disk), path).unwrap().identity(), identity, "{at}");
    }
}

#[test]
fn a_directory_of_another_format_is_refused() {
    let refuse = |text: &str, part: &str| {
        let disk = new_disk();
        drop(Opened::on(&disk).unwrap());
        disk.edit(Path::new("/data/FORMAT"), |bytes| *bytes = text.as_bytes().to_vec());
        let error = Opened::on(&disk).err().unwrap().to_string();
        assert!(error.contains(part), "{error}");
    };
    refuse("", "this program knows");
    refuse("jraft data directory, format 2, number 0000000000000001\n", "format 2");
    refuse("jraft data directory, format 1, number 000000000000001\n", "this program knows");
    refuse("jraft data directory, format 1, number 00000000000000001\n", "this program knows");
    refuse("jraft data directory, format 1, number 0000000000000001\n", "another data directory");
    let disk = new_disk();
    drop(Opened::on(&disk).unwrap());
    Disk::remove(&disk, Path::new("/data/FORMAT")).unwrap();
    let error = Opened::on(&disk).err().unwrap().to_string();
    assert!(error.contains("FORMAT is missing") && error.contains(DATA_LOSS_REMEDY), "{error}");
}

/// A cleaner of temporary files takes all of them, or the old ones.
#[test]
fn files_that_are_removed_while_they_are_in_use_are_missed() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    for name in ["", "LOCK", "FORMAT", "log", "raft_meta"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let mut engine =
            DataDirEngine::new(Arc::clone(&disk), &path, WalOptions::default(), silent());
        engine.check_files().unwrap();
        let group = "g".parse().unwrap();
        let _log = engine.open(&group).unwrap();
        let mut meta = DataDir::meta(Arc::clone(&disk), &path, &group);
        assert_eq!(meta.load().unwrap(), None);
        engine.check_files().unwrap();
        meta.save(&RaftMeta::default(), Durable::new(|end| end.unwrap()));
        engine.check_files().unwrap();
        let gone = path.join(name);
        drop(std::fs::remove_file(&gone).or_else(|_| std::fs::remove_dir_all(&gone)));
        let error = engine.check_files().unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("was removed or moved"), "{error}");
    }
}

#[test]
fn a_new_directory_of_the_same_name_is_not_the_old_one() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let mut old = Opened::at(Arc::clone(&disk), &path).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
    let mut new = Opened::at(disk, &path).unwrap();
    new.dir.check_files().unwrap();
    old.dir.check_files().unwrap_err();
}
