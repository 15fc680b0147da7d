//! Tests for a full copy-on-write file system, on which every write fails, even an overwrite.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_spi::LogIndex;

use super::*;
use crate::Disk;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Crash, Op, entries, entry, new_disk, sized_entry};

/// Makes each write stop after `bytes`, as on a full disk.
fn fill(disk: &SimDisk, bytes: usize) {
    disk.set_hook(Some(Arc::new(move |op: &Op, phase| match (op, phase) {
        (Op::Write(..), HookPhase::Before) => HookAction::ShortWrite(bytes),
        _ => HookAction::Proceed,
    })));
}

/// Returns a log with the durable entries 1 to 3.
fn log_with_entries(disk: &SimDisk) -> Log {
    let mut log = open(disk).unwrap();
    log.storage.append(&entries(1..=3, 1)).unwrap();
    log.sync().unwrap();
    log
}

#[track_caller]
fn assert_full<T: std::fmt::Debug>(result: Result<T, StorageError>) {
    assert!(result.as_ref().is_err_and(StorageError::is_full), "{result:?}");
}

#[track_caller]
fn assert_durable_entries(disk: &SimDisk, expected: &[LogEntry]) {
    let log = open(&disk.fork().crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((&log.all_entries()[..], log.recovered.data_loss), (expected, None));
}

#[test]
fn copy_on_write_files_are_replaced_instead_of_recycled() {
    let disk = new_disk();
    let mut log = log_with_entries(&disk);
    disk.convert_to_btrfs();
    let is_copy_on_write = |path: &PathBuf| disk.open(path).unwrap().is_copy_on_write();
    assert!(log_files(&disk).iter().all(is_copy_on_write));
    for index in 4..=30 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
        log.storage.truncate_prefix(LogIndex(index)).unwrap();
        log.sync().unwrap();
    }
    assert!(!log_files(&disk).iter().any(is_copy_on_write));
}

#[test]
fn rejected_batch_is_written_once_there_is_space() {
    for (written_bytes, last) in [(0, 6), (60, 4)] {
        let disk = new_disk();
        let mut log = log_with_entries(&disk);
        fill(&disk, written_bytes);
        for index in 4..=last {
            log.storage.append(&[entry(index, 1)]).unwrap();
            assert_full(log.sync());
            assert_full(log.engine.flush());
            log.engine.maintain().unwrap();
            assert_eq!(read(&*log.reader, 1, 9), entries(1..=index, 1));
        }
        assert!(log.engine.can_retry_full_sync() && !log.engine.usage().is_low_on_space);
        assert_durable_entries(&disk, &entries(1..=3, 1));

        disk.set_hook(None);
        log.engine.maintain().unwrap();
        assert_durable_entries(&disk, &entries(1..=last, 1));
    }
}

#[test]
fn log_resumes_after_disk_was_full_at_any_write() {
    let written: Vec<_> = (1..=16).map(|index| sized_entry(index, 1, 3000)).collect();
    for first_rejected in 0.. {
        let disk = new_disk();
        let mut log = open(&disk).unwrap();
        let count = Arc::new(parking_lot::Mutex::new(0));
        let hook_count = Arc::clone(&count);
        disk.set_hook(Some(Arc::new(move |op: &Op, phase| {
            let (Op::Write(..), HookPhase::Before) = (op, phase) else {
                return HookAction::Proceed;
            };
            let mut count = hook_count.lock();
            *count += 1;
            let is_full = (first_rejected + 1..first_rejected + 4).contains(&*count);
            if is_full { HookAction::ShortWrite(50) } else { HookAction::Proceed }
        })));
        for (index, entry) in (1_u64..).zip(written.chunks(1)) {
            retry(|| log.storage.append(entry));
            retry(|| log.storage.truncate_prefix(LogIndex(index.saturating_sub(3))));
            retry(|| log.engine.flush());
            if index % 2 == 0 {
                retry(|| log.sync());
            }
        }
        assert_durable_entries(&disk, &written[12..]);
        if *count.lock() <= first_rejected {
            assert!(first_rejected > 20, "{first_rejected}");
            return;
        }
    }
}

#[track_caller]
fn retry(mut call: impl FnMut() -> Result<(), StorageError>) {
    for _ in 0..3 {
        match call() {
            Ok(()) => return,
            result => assert_full(result),
        }
    }
    call().unwrap();
}

#[test]
fn opens_on_full_disk_and_erases_torn_tail_before_next_write() {
    let disk = new_disk();
    let mut log = log_with_entries(&disk);
    fill(&disk, 500);
    log.storage.append(&[sized_entry(4, 1, 900)]).unwrap();
    assert_full(log.sync());

    let disk = disk.crash(Crash::Kill);
    fill(&disk, 0);
    let mut log = open(&disk).unwrap();
    assert_eq!(log.all_entries(), entries(1..=3, 1));
    log.storage.append(&[entry(4, 2)]).unwrap();
    assert_full(log.sync());

    disk.set_hook(None);
    log.sync().unwrap();
    assert_durable_entries(&disk, &[entries(1..=3, 1), vec![entry(4, 2)]].concat());
    let end = record_of(&disk, /* number */ 1, /* index */ 4).bytes.end;
    assert!(disk.bytes(&segment(1))[end..].iter().all(|&byte| byte == 0));
}

#[test]
fn entries_of_failed_fsync_are_not_recovered_unless_they_are_written_again() {
    let disk = new_disk();
    let mut log = log_with_entries(&disk);
    log.storage.append(&entries(4..=6, 1)).unwrap();
    disk.fail_next_sync_and_drop_pages();
    log.sync().unwrap_err();

    let disk = disk.crash(Crash::Kill);
    assert_eq!(open(&disk.fork()).unwrap().all_entries(), entries(1..=6, 1));
    fill(&disk, 0);
    assert_eq!(open(&disk).unwrap().all_entries(), entries(1..=3, 1));
}

#[test]
fn fsync_that_fails_for_lack_of_space_is_permanent() {
    let disk = new_disk();
    let mut log = log_with_entries(&disk);
    log.storage.append(&[entry(4, 1)]).unwrap();
    disk.set_hook(Some(Arc::new(|op: &Op, _| match op {
        Op::Sync(_) => HookAction::FailAndDropPages(ErrorKind::StorageFull),
        _ => HookAction::Proceed,
    })));
    assert!(!log.sync().unwrap_err().is_full());
    disk.set_hook(None);
    assert!(!log.sync().unwrap_err().is_full());
}

/// NFS reports a failed writeback to the next write, and then not to the fsync.
#[test]
fn rejected_write_does_not_hide_loss_of_earlier_one() {
    let disk = new_disk();
    let mut log = log_with_entries(&disk);
    log.storage.append(&[entry(4, 1)]).unwrap();
    log.engine.flush().unwrap();
    disk.fail_next_sync_and_drop_pages();
    disk.open(&segment(1)).unwrap().sync_data().unwrap_err();

    fill(&disk, 0);
    log.storage.append(&[entry(5, 1)]).unwrap();
    log.sync().unwrap_err();
    disk.set_hook(None);
    let error = log.sync().unwrap_err().to_string();
    assert!(error.contains("the full disk has lost a write"), "{error}");
}

#[test]
fn only_first_open_of_stored_group_is_durable_without_sync() {
    let disk = new_disk();
    drop(log_with_entries(&disk));
    let mut engine = engine(&disk);
    let mut is_durable = |name| engine.open(&group(name)).unwrap().is_durable;
    assert_eq!(["g", "g", "new"].map(&mut is_durable), [true, false, false]);
}

#[test]
fn snapshots_outlast_removal_that_found_no_space() {
    let disk = new_disk();
    let mut engine = log_with_entries(&disk).engine;
    let snapshots = engine.dir().snapshot_dir(&group("g")).unwrap();
    crate::disk::create_dir_durable(&disk, &snapshots).unwrap();
    fill(&disk, 0);
    engine.remove(&group("g")).unwrap();
    assert_full(engine.dir().delete_removed_snapshots());
    assert_full(engine.close());
    assert!(disk.exists(&snapshots).unwrap());
    assert_durable_entries(&disk, &entries(1..=3, 1));
}

#[test]
fn opens_without_space_to_rename_prepared_segment() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let written = [sized_entry(1, 1, 6000)];
    log.storage.append(&written).unwrap();
    log.sync().unwrap();
    assert_eq!(segments(&disk).len(), 2);

    let disk = disk.crash(Crash::Kill);
    let has_failed = Arc::new(AtomicBool::new(false));
    let hook_has_failed = Arc::clone(&has_failed);
    disk.set_hook(Some(Arc::new(move |op: &Op, _| {
        let Op::Rename(..) = op else { return HookAction::Proceed };
        hook_has_failed.store(true, Ordering::Relaxed);
        HookAction::Fail(ErrorKind::StorageFull)
    })));
    assert_eq!(open(&disk).unwrap().all_entries(), written);
    assert!(has_failed.load(Ordering::Relaxed));
}
