//! Tests for a full disk, and for resuming once space is available.
//!
//! `Crash::LoseUnsynced` is a power loss that drops all unsynced changes. `read(reader, 1, 99)`
//! reads up to 99 entries, starting at index 1. `sized_entry` takes an index, a term and a payload
//! size.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::LogIndex;
use jraft_spi::storage::OpenedLog;
use jraft_test_support::files::with_slashes;

use super::model::{Call, Crash, Runner};
use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Op, new_disk, null_logger, sized_entry};

/// Appends and syncs entries of 900 bytes until an append fails.
fn fill_up(log: &mut Log, written: &mut Vec<LogEntry>) -> StorageError {
    loop {
        let entry = sized_entry(written.len() as u64 + 1, 1, 900);
        if let Err(error) = log.storage.append(std::slice::from_ref(&entry)) {
            return error;
        }
        written.push(entry);
        log.sync().unwrap();
    }
}

#[test]
fn full_disk_blocks_appends_until_space_is_freed() {
    let (disk, mut written) = (new_disk(), Vec::new());
    let mut log = open(&disk).unwrap();
    log.sync().unwrap();
    let used_bytes = used_bytes(&disk);
    disk.set_capacity(Some(used_bytes + SMALL_SEGMENT / 2));
    let error = fill_up(&mut log, &mut written);
    assert!(error.is_full(), "{error}");
    let text = with_slashes(&error);
    assert!(text.contains("no space left for /data/log") && text.contains("free some"), "{text}");
    assert!(text.contains(&format!("the next log segment needs {SMALL_SEGMENT} bytes")), "{text}");
    assert_eq!(written.len(), 11, "the entries must fill one segment");
    let bytes_after: u64 = disk.files().iter().map(|(_, length)| length).sum();
    assert_eq!(bytes_after, used_bytes, "a failed preallocation must release its space");
    for _ in 0..3 {
        assert!(fill_up(&mut log, &mut written).is_full());
        log.sync().unwrap();
        assert_eq!(read(&*log.reader, 1, 99), written);
    }
    let copy = disk.fork();
    assert_eq!(open(&copy).unwrap().all_entries(), written, "the log must open on a full disk");
    disk.set_capacity(Some(used_bytes + 2 * SMALL_SEGMENT));
    let old_len = written.len();
    assert!(fill_up(&mut log, &mut written).is_full());
    assert!(written.len() > 2 * old_len);
    assert_eq!(open(&disk.crash(Crash::LoseUnsynced)).unwrap().all_entries(), written);
}

#[test]
fn log_is_low_on_space_before_it_is_full() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.sync().unwrap();
    disk.set_capacity(Some(used_bytes(&disk) + SMALL_SEGMENT / 2));
    let mut last = 0;
    while !log.engine.usage().is_low_on_space {
        last += 1;
        log.storage.append(&[sized_entry(last, 1, 300)]).unwrap();
        log.sync().unwrap();
    }
    assert!(last * 300 > SMALL_SEGMENT / 3, "only {last} entries fit");

    // A restart finds the same state, and has room for an election.
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut log = open(&disk).unwrap();
    log.storage.save_meta(b"vote").unwrap();
    log.sync().unwrap();
    log.storage.append(&[sized_entry(last + 1, 2, 100)]).unwrap();
    log.sync().unwrap();
    assert!(log.engine.usage().is_low_on_space);

    disk.set_capacity(None);
    log.engine.maintain().unwrap();
    assert!(!log.engine.usage().is_low_on_space);
}

#[test]
fn spares_are_deleted_when_the_disk_nears_its_reserve() {
    let disk = new_disk();
    let min_free_disk_bytes = 100 * SMALL_SEGMENT.cast_signed();
    let options =
        WalOptions { segment_bytes: SMALL_SEGMENT, min_free_disk_bytes, ..WalOptions::default() };
    let mut engine =
        DataDirEngine::new(Arc::new(disk.clone()), Path::new("/data"), options, null_logger());
    let mut log = engine.open(&"g".parse().unwrap()).unwrap();
    let entries: Vec<_> = (1..=100).map(|index| sized_entry(index, 1, 900)).collect();
    log.storage.append(&entries).unwrap();
    engine.flush().unwrap();
    log.storage.truncate_prefix(LogIndex(100)).unwrap();
    let mut segments_after_maintenance = || {
        (0..10).for_each(|_| drop(engine.maintain().unwrap()));
        engine.usage().disk_bytes / SMALL_SEGMENT
    };
    assert!(segments_after_maintenance() >= 9);

    disk.set_capacity(Some(105 * SMALL_SEGMENT));
    assert_eq!(segments_after_maintenance(), 3);
    assert_eq!(engine.usage().max_live_bytes, Some(25 * SMALL_SEGMENT));

    disk.set_capacity(None);
    engine.maintain().unwrap();
    assert_eq!(engine.usage().max_live_bytes, None);
}

/// If the disk fills up during an append that spans segments, a prefix of the entries is appended.
#[test]
fn resumes_partial_append_after_full_disk() {
    for free_bytes in (0..8 * SMALL_SEGMENT).step_by(3000) {
        let disk = new_disk();
        let mut log = open(&disk).unwrap();
        let used_bytes = used_bytes(&disk);
        disk.set_capacity(Some(used_bytes + free_bytes));
        let sizes = [900, 9000, 9000, 50_000, 10, 9000];
        let batch: Vec<_> =
            (1..).zip(sizes).map(|(index, size)| sized_entry(index, 1, size)).collect();
        let Err(StorageError::Full { appended, .. }) = log.storage.append(&batch) else {
            assert!(free_bytes > 5 * SMALL_SEGMENT);
            continue;
        };
        assert_eq!(read(&*log.reader, 1, 99), batch[..appended], "{free_bytes} bytes free");
        disk.set_capacity(None);
        log.storage.append(&batch[appended..]).unwrap();
        log.sync().unwrap();
        assert_eq!(read(&*log.reader, 1, 99), batch);
        assert_eq!(open(&disk.crash(Crash::LoseUnsynced)).unwrap().all_entries(), batch);
    }
}

/// Gives each of `count` groups an entry, and appends to the first group until the disk is full.
/// Returns the logs and the last index of the first.
fn fill_with_groups(
    disk: &SimDisk,
    engine: &mut DataDirEngine,
    count: usize,
) -> (Vec<OpenedLog>, u64) {
    let mut logs: Vec<_> =
        (0..count).map(|number| engine.open(&group(&format!("g{number}"))).unwrap()).collect();
    logs.iter_mut().for_each(|log| log.storage.append(&[sized_entry(1, 1, 10)]).unwrap());
    disk.set_capacity(Some(used_bytes(disk)));
    let mut last = 1;
    while logs[0].storage.append(&[sized_entry(last + 1, 1, 4000)]).is_ok() {
        last += 1;
        if last % 64 == 0 {
            sync(engine).unwrap();
        }
    }
    sync(engine).unwrap();
    (logs, last)
}

fn used_bytes(disk: &SimDisk) -> u64 {
    disk.files().iter().map(|(_, length)| length).sum()
}

#[test]
fn every_group_can_compact_on_full_disk() {
    let disk = new_disk();
    let mut engine = engine_at(shared(disk.clone()), &dir(), 1 << 20);
    for mut log in fill_with_groups(&disk, &mut engine, 2000).0 {
        log.storage.truncate_prefix(LogIndex(2)).unwrap();
        engine.flush().unwrap();
    }
}

#[test]
fn records_data_loss_of_many_groups_on_full_disk() {
    let disk = new_disk();
    let mut engine = engine_at(shared(disk.clone()), &dir(), 8 << 20);
    let (mut logs, last) = fill_with_groups(&disk, &mut engine, 1000);
    logs[0].storage.truncate_suffix(LogIndex(last - 1)).unwrap();
    engine.close().unwrap();
    let record = stored_records(&disk).pop().unwrap();
    disk.flip_bit(&record.path, record.bytes.start as u64, /* bit */ 0);
    let log = engine.open(&group("g999")).unwrap();
    assert!(log.recovered.data_loss.is_some());
}

/// The loss is at the end of a segment, and the states of the groups do not fit behind it.
#[test]
fn repair_prefers_next_segment_to_copy_of_corrupt_one() {
    const SEGMENT_BYTES: u64 = 256 << 10;
    for is_prepared in [false, true] {
        let disk = new_disk();
        let mut engine = engine_at(shared(disk.clone()), &dir(), SEGMENT_BYTES);
        let (mut logs, last) = fill_with_groups(&disk, &mut engine, 150);
        logs[0].storage.truncate_suffix(LogIndex(last - 1)).unwrap();
        engine.close().unwrap();
        disk.set_capacity(Some(used_bytes(&disk) + SEGMENT_BYTES + 4096));
        if is_prepared {
            engine.groups().unwrap();
            engine.maintain().unwrap();
            engine.close().unwrap();
            assert_eq!(segments(&disk).len(), 2);
        }
        let record = stored_records(&disk).pop().unwrap();
        disk.flip_bit(&record.path, record.bytes.start as u64, /* bit */ 0);
        assert!(engine.open(&group("g1")).unwrap().recovered.data_loss.is_some());
    }
}

/// Returns the calls that the test makes. `Append` takes the number of entries and the size of
/// each. The truncations take the number of entries to remove.
fn script() -> Vec<Call> {
    use Call::*;
    vec![
        Append(3, 900),
        Sync,
        Append(6, 3000),
        Sync,
        TruncateSuffix(2),
        Append(1, 30_000),
        Sync,
        TruncatePrefix(5),
        Sync,
        Sync,
        Append(9, 3000),
        Sync,
        TruncatePrefix(9),
        Sync,
        Append(9, 2000),
        Sync,
        TruncateSuffix(1),
        Append(9, 2000),
        Sync,
        // Segment maintenance may fail after the previous sync. This extra sync reports that error.
        Sync,
    ]
}

/// Runs [`script`] and makes disk operation number `op_index` fail because the disk is full, or
/// because a quota is exceeded if `is_quota_error` is set. Returns whether that operation was
/// reached, and whether the script completed.
fn run_with_full_disk(op_index: usize, is_quota_error: bool) -> (bool, bool) {
    let mut runner = Runner::new();
    runner.open().unwrap();
    let disk = runner.disk.clone();
    let count = Arc::new(AtomicUsize::new(0));
    let hook_count = Arc::clone(&count);
    let kind = if is_quota_error { ErrorKind::QuotaExceeded } else { ErrorKind::StorageFull };
    disk.set_hook(Some(Arc::new(move |_: &Op, phase| {
        let should_fail =
            phase == HookPhase::Before && hook_count.fetch_add(1, Ordering::Relaxed) == op_index;
        if should_fail { HookAction::Fail(kind) } else { HookAction::Proceed }
    })));
    let result = runner.run(&script());
    disk.set_hook(None);
    if result.is_ok() {
        runner.assert_matches_model();
    }
    runner.crash(Crash::LoseUnsynced).unwrap();
    (count.load(Ordering::Relaxed) > op_index, result.is_ok())
}

/// After the failed operation, the log either continues without losing an entry, or returns an
/// error and still recovers everything that was synced.
#[test]
fn full_disk_at_any_operation_loses_no_synced_entries() {
    let (mut op_count, mut completed_runs) = (0, 0);
    loop {
        let (was_reached, completed) = run_with_full_disk(op_count, op_count % 2 == 0);
        if !was_reached {
            break;
        }
        completed_runs += usize::from(completed);
        op_count += 1;
    }
    assert!(
        op_count > 60 && completed_runs > op_count / 3,
        "only {completed_runs} of {op_count} runs completed"
    );
}
