//! Tests that the log stays failed after an I/O error, and that it rejects invalid calls.
//!
//! The second argument of `entry`, `entries` and `sized_entry` is the term. The first argument of
//! `fail_after` is the number of matching operations that still succeed.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::LogIndex;

use super::super::engine::validate_options;
use super::model::Crash;
use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Op, entries, entry, new_disk, sized_entry};

fn is_sync(op: &Op) -> bool {
    matches!(op, Op::Sync(_))
}

fn is_write(op: &Op) -> bool {
    matches!(op, Op::Write(..))
}

fn assert_all_calls_fail(log: &mut Log) {
    let next = LogIndex(1000);
    let mut out = Vec::new();
    let limit = jraft_spi::storage::ReadLimit { entries: 1, bytes: 1 };
    for result in [
        log.storage.append(&[entry(1000, 1)]),
        log.storage.truncate_prefix(next),
        log.storage.truncate_suffix(LogIndex(1)),
        log.storage.reset(next),
        log.sync(),
        log.storage.save_meta(b"meta"),
        log.storage.clear_data_loss(),
        log.engine.open(&group("h")).map(drop),
        log.engine.remove(&group("h")),
        log.engine.maintain().map(drop),
        log.engine.close(),
        log.reader.read(LogIndex(1), limit, &mut out),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("injected"), "{error}");
    }
}

#[derive(Clone, Copy)]
enum Fault {
    /// The first operation that matches the filter fails, and so does every operation after it.
    FailFrom(fn(&Op) -> bool),
    /// One fsync fails and discards the unsynced data, as on Linux. A retry would succeed.
    OneFsyncDropsPages,
}

/// Injects `fault` so that `log.sync()` fails, and asserts that all later calls fail too.
fn assert_failure_is_permanent(fault: Fault) {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=3, 1)).unwrap();
    log.sync().unwrap();
    log.storage.append(&entries(4..=6, 1)).unwrap();
    match fault {
        Fault::FailFrom(filter) => disk.fail_after(0, filter),
        Fault::OneFsyncDropsPages => disk.fail_next_sync_and_drop_pages(),
    }
    let error = log.sync().unwrap_err().to_string();
    assert!(error.contains("injected") && error.contains("00001.wal"), "{error}");
    let op_count = disk.ops().len();
    assert_eq!(log.engine.sync_count(), 1);
    assert_all_calls_fail(&mut log);
    assert_eq!(disk.ops().len(), op_count, "a failed log must not access the disk");
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!(log.all_entries(), entries(1..=3, 1));
}

#[test]
fn failed_fsync_is_permanent() {
    assert_failure_is_permanent(Fault::FailFrom(is_sync));
}

#[test]
fn failed_fsync_is_not_retried() {
    assert_failure_is_permanent(Fault::OneFsyncDropsPages);
}

#[test]
fn failed_write_is_permanent() {
    assert_failure_is_permanent(Fault::FailFrom(is_write));
}

#[test]
fn any_other_failed_operation_is_retried() {
    // At the second phase, the operation fails although it has taken effect.
    for phase in [HookPhase::Before, HookPhase::After] {
        let op_count =
            (0..).take_while(|&op_index| writes_despite_failure(op_index, phase)).count();
        assert!(op_count > 40, "{op_count}");
    }
}

/// Writes and compacts several segments, while three consecutive operations from `op_index` on
/// fail, except for writes and fsyncs of segments. Returns whether any has failed.
fn writes_despite_failure(op_index: usize, phase: HookPhase) -> bool {
    let disk = new_disk();
    let (mut log, executor) = open_with_worker(&disk, SMALL_SEGMENT);
    let count = Arc::new(AtomicUsize::new(0));
    let hook_count = Arc::clone(&count);
    disk.set_hook(Some(Arc::new(move |op: &Op, current_phase| {
        let is_log = matches!(op, Op::Write(path, ..) | Op::Sync(path) if is_segment(path));
        let fails = !is_log
            && current_phase == phase
            && (op_index..op_index + 3).contains(&hook_count.fetch_add(1, Ordering::Relaxed));
        if fails { HookAction::Fail(ErrorKind::OutOfMemory) } else { HookAction::Proceed }
    })));
    let written: Vec<_> = (1..=20).map(|index| sized_entry(index, 1, 3000)).collect();
    for (index, entry) in (1_u64..).zip(written.chunks(1)) {
        let mut errors = (0..4).map_while(|_| log.storage.append(entry).err());
        assert!(errors.all(|error| error.is_full()), "{op_index} {phase:?}");
        log.storage.truncate_prefix(LogIndex(index.saturating_sub(4))).unwrap();
        log.sync().unwrap();
        if index % 5 < 3 {
            executor.run_to_completion();
        }
    }
    disk.set_hook(None);
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((log.all_entries(), log.recovered.data_loss), (written[15..].to_vec(), None));
    count.load(Ordering::Relaxed) > op_index
}

#[test]
fn rejected_call_leaves_log_unchanged() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=3, 1)).unwrap();
    let assert_rejected = |result: Result<(), StorageError>, expected: &str| {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    };
    assert_rejected(log.storage.append(&[entry(5, 1)]), "expected index 4, got 5");
    assert_rejected(log.storage.append(&[entry(4, 1), entry(6, 1)]), "expected index 5, got 6");
    assert_rejected(log.storage.append(&[entry(3, 1)]), "expected index 4, got 3");
    assert_rejected(log.storage.reset(LogIndex(0)), "cannot reset");
    assert_rejected(log.storage.save_meta(&[]), "expected 1 to 65536 bytes, got 0");
    assert_rejected(log.engine.open(&group("g")).map(drop), "already open");
    assert_rejected(log.engine.remove(&group("g")), "already open");
    log.storage.append(&[entry(4, 1)]).unwrap();
    log.sync().unwrap();
    assert_eq!(read(&*log.reader, /* from */ 1, /* count */ 9), entries(1..=4, 1));
    log.storage.reset(LogIndex(50)).unwrap();
    assert_rejected(log.storage.append(&[entry(0, 1)]), "expected index 50, got 0");
}

#[test]
fn rejects_append_after_close() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=3, 1)).unwrap();
    log.engine.close().unwrap();
    assert!(log.storage.append(&[entry(4, 1)]).unwrap_err().to_string().contains("closed"));
    assert_eq!(open(&disk).unwrap().all_entries(), entries(1..=3, 1));
}

#[test]
fn rejects_segment_size_out_of_range() {
    for (bytes, is_valid) in
        [(0, false), (4096, false), (8192, true), (10_000, true), (1 << 40, false)]
    {
        let disk = shared(new_disk());
        assert_eq!(open_at(disk, &dir(), bytes).is_ok(), is_valid, "{bytes}");
    }
}

#[test]
fn node_option_and_wal_accept_same_segment_sizes() {
    let (min, max) = (8192, 1_u64 << 31);
    for bytes in [4096, min - 1, min, 64 << 20, max, max + 1, 1 << 40] {
        let mut options = jraft_spi::NodeOptions::default();
        let option_result = options.set("runtime.wal_segment_bytes", &bytes.to_string());
        let wal_result =
            validate_options(WalOptions { segment_bytes: bytes, ..WalOptions::default() });
        assert_eq!(option_result.is_ok(), (min..=max).contains(&bytes), "{bytes}");
        assert_eq!(wal_result.is_ok(), option_result.is_ok(), "{bytes}");
    }
}
