//! Tests for a full disk, and for resuming once space is available.
//!
//! `Crash::LoseUnsynced` is a power loss that drops all unsynced changes. `read(reader, 1, 99)`
//! reads up to 99 entries, starting at index 1. `sized_entry` takes an index, a term and a payload
//! size.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::model::{Call, Crash, Runner};
use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Op, new_disk, sized_entry};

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
    let used_bytes: u64 = disk.files().iter().map(|(_, length)| length).sum();
    disk.set_capacity(Some(used_bytes + SMALL_SEGMENT / 2));
    let error = fill_up(&mut log, &mut written);
    assert!(error.is_full(), "{error}");
    let text = error.to_string();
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

/// If the disk fills up during an append that spans segments, a prefix of the entries is appended.
#[test]
fn resumes_partial_append_after_full_disk() {
    for free_bytes in (0..8 * SMALL_SEGMENT).step_by(3000) {
        let disk = new_disk();
        let mut log = open(&disk).unwrap();
        let used_bytes: u64 = disk.files().iter().map(|(_, length)| length).sum();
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
