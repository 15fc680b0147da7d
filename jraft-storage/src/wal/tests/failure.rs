//! Tests that the log stays failed after an I/O error, and that it rejects invalid calls.
//!
//! The second argument of `entry`, `entries` and `sized_entry` is the term. The first argument of
//! `fail_after` is the number of matching operations that still succeed.

use jraft_spi::entity::LogIndex;

use super::super::engine::validate_options;
use super::model::Crash;
use super::*;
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
fn segment_cleanup_failure_fails_only_later_calls() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=8 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
    }
    log.storage.truncate_prefix(LogIndex(8)).unwrap();
    // After its fsync, `log.sync()` recycles or deletes the compacted segments. Make that step
    // fail.
    disk.fail_after(0, |op| matches!(op, Op::Rename(..) | Op::Remove(_)));
    log.sync().unwrap();
    assert_all_calls_fail(&mut log);
}

// SOFAJRaft: BaseLogStorageTest.testAddOneEntryState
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
        let mut options = jraft_spi::option::NodeOptions::default();
        let option_result = options.set("raft.wal_segment_bytes", &bytes.to_string());
        let wal_result =
            validate_options(WalOptions { segment_bytes: bytes, ..WalOptions::default() });
        assert_eq!(option_result.is_ok(), (min..=max).contains(&bytes), "{bytes}");
        assert_eq!(wal_result.is_ok(), option_result.is_ok(), "{bytes}");
    }
}
