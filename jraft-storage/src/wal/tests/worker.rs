//! Tests for the file worker, which preallocates and recycles segments concurrently with writes. A
//! *spare* is a file that is kept to become a future segment. To *fill* it is to write zeros to it.

use std::sync::mpsc;
use std::time::Duration;

use jraft_spi::LogIndex;

use super::model::Crash;
use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Op, new_disk, sized_entry};

/// A segment size that the file worker fills in four steps of 256 KiB.
const LARGE_SEGMENT_BYTES: u64 = 1 << 20;

fn open_with_large_segments(disk: &SimDisk) -> (Log, ManualExecutor) {
    open_with_worker(disk, LARGE_SEGMENT_BYTES)
}

fn append_and_sync(log: &mut Log, index: u64, bytes: usize) {
    log.storage.append(&[sized_entry(index, /* term */ 1, bytes)]).unwrap();
    log.sync().unwrap();
}

/// Returns whether `op` creates, prepares or retires a file, rather than appending to a segment or
/// updating `END`.
fn is_file_management(op: &Op) -> bool {
    match op {
        Op::Write(path, ..) | Op::Sync(path) | Op::Create(path) => is_spare(path),
        Op::Rename(..) | Op::Remove(_) | Op::SyncDir(_) | Op::SetLen(..) => true,
        _ => false,
    }
}

#[test]
fn appends_do_no_file_management_while_worker_keeps_up() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    log.sync().unwrap();
    for index in 1..=100 {
        let op_count = disk.ops().len();
        append_and_sync(&mut log, index, 75 << 10);
        if index % 20 == 0 {
            log.storage.truncate_prefix(LogIndex(index - 3)).unwrap();
            log.sync().unwrap();
        }
        let ops = disk.ops().split_off(op_count);
        assert!(!ops.iter().any(is_file_management), "at {index}: {ops:?}");
        executor.run_to_completion();
    }
    assert!(segments(&disk).contains(&segment(/* sequence */ 8)));
}

#[test]
fn writer_uses_spare_when_worker_is_stalled() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    (1..=60).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    log.storage.truncate_prefix(LogIndex(60)).unwrap();
    log.sync().unwrap();
    executor.run_to_completion();
    executor.kill();
    let op_count = disk.ops().len();
    (61..=90).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    let ops = disk.ops().split_off(op_count);
    // Ignore writes of up to 64 bytes to a spare: they write its segment header and do not fill it.
    let is_fill = |op: &&Op| {
        matches!(op, Op::Create(_))
            || matches!(op, Op::Write(path, _, length) if is_spare(path) && *length > 64)
    };
    assert_eq!(ops.iter().filter(is_fill).count(), 0, "{ops:?}");
    assert!(ops.iter().any(|op| matches!(op, Op::Rename(_, to) if is_segment(to))), "{ops:?}");
}

#[test]
fn preallocation_grows_with_write_volume() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    executor.run_to_completion();
    (1..=100).for_each(|index| append_and_sync(&mut log, index, 100));
    executor.run_to_completion();
    assert_eq!(log_files(&disk), [segment(1)]);
    (101..=110).for_each(|index| append_and_sync(&mut log, index, 50 << 10));
    executor.run_to_completion();
    assert_eq!(
        log_files(&disk).len(),
        5,
        "a busy log must preallocate segments: {:?}",
        disk.paths()
    );
}

/// Appends the entry with index `next` on a second thread, which stands in for a node's log worker.
/// This function is called in the middle of a file worker operation, and panics if that operation
/// blocks the append.
fn write_concurrently(mut log: Log, next: u64) -> Log {
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|threads| {
        threads.spawn(move || {
            append_and_sync(&mut log, next, 100);
            sender.send(log).expect("receiver is alive");
        });
        receiver
            .recv_timeout(Duration::from_secs(20))
            .expect("the file worker must not block the write")
    })
}

#[test]
fn worker_is_throttled_during_writes_and_never_blocks_them() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    (1..=9).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    let (shared_log, count) = (Arc::new(parking_lot::Mutex::new(Some(log))), Arc::default());
    let (log, calls) = (Arc::clone(&shared_log), Arc::<parking_lot::Mutex<u64>>::clone(&count));
    disk.set_hook(Some(Arc::new(move |op: &Op, phase| {
        if phase == HookPhase::Before && is_file_management(op) {
            let mut calls = calls.lock();
            *calls += 1;
            let writer_log = log.lock().take().expect("hook calls must not overlap");
            *log.lock() = Some(write_concurrently(writer_log, 9 + *calls));
        }
        HookAction::Proceed
    })));
    executor.run_to_completion();
    disk.set_hook(None);
    let calls = *count.lock();
    assert!(calls > 20, "the worker must perform over 20 operations, got {calls}");
    assert!(executor.sleep_time() > Duration::ZERO);
    let log = shared_log.lock().take().unwrap();
    assert_eq!(read(&*log.reader, /* from */ 10, /* count */ 1000).len() as u64, calls);
}

#[test]
fn worker_fills_larger_chunks_when_segment_is_nearly_full() {
    let disk = new_disk();
    let (mut log, executor) = open_with_worker(&disk, 8 << 20);
    let filled_by_one_step = |disk: &SimDisk| -> usize {
        let op_count = disk.ops().len();
        executor.poll_once();
        let ops = disk.ops().split_off(op_count);
        let filled = ops.iter().filter_map(|op| match op {
            Op::Write(path, _, length) if is_spare(path) => Some(*length),
            _ => None,
        });
        filled.sum()
    };
    (1..=3).for_each(|index| append_and_sync(&mut log, index, 1 << 20));
    // The worker fills 256 KiB per step at first, and 4 MiB once the active segment is nearly full.
    assert_eq!(filled_by_one_step(&disk), 256 << 10);
    (4..=7).for_each(|index| append_and_sync(&mut log, index, 1 << 20));
    assert_eq!(filled_by_one_step(&disk), 4 << 20);
}

#[test]
fn worker_is_not_throttled_while_log_is_idle() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    (1..=9).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    executor.run_to_completion();
    assert_eq!(executor.sleep_time(), Duration::ZERO);
}

#[test]
fn recovery_removes_partially_filled_spare() {
    for steps in 1..=4 {
        for mode in [Crash::Kill, Crash::LoseUnsynced, Crash::Tear(/* seed */ steps)] {
            let disk = new_disk();
            let (mut log, executor) = open_with_large_segments(&disk);
            (1..=2).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
            (0..steps).for_each(|_| assert!(executor.poll_once()));
            let is_complete = steps == 4;
            let spares: Vec<_> =
                disk.files().into_iter().filter(|(path, _)| is_spare(path)).collect();
            assert_eq!(spares.len(), 1);
            assert_eq!(spares[0].1 == LARGE_SEGMENT_BYTES, is_complete, "{spares:?}");
            executor.kill();
            drop(log);
            let disk = disk.crash(mode);
            let (mut log, executor) = open_with_large_segments(&disk);
            let mut files = disk.files();
            files.retain(|(path, _)| path.starts_with("/data/log"));
            assert!(
                files.iter().all(|(_, length)| *length == LARGE_SEGMENT_BYTES),
                "{mode:?}, {steps}: {files:?}"
            );
            assert_eq!(log.all_entries().len(), 2);
            (3..=16).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
            executor.run_to_completion();
            assert_eq!(read(&*log.reader, /* from */ 1, /* count */ 99).len(), 16);
        }
    }
}

#[test]
fn worker_stops_when_engine_is_dropped() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    (1..=9).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    assert!(executor.poll_once());
    drop(log);
    let op_count = disk.ops().len();
    executor.run_to_completion();
    assert_eq!(disk.ops().len(), op_count, "the worker must not access the disk after the drop");
}

#[test]
fn worker_leaves_no_partial_file_on_full_disk() {
    let disk = new_disk();
    let (mut log, executor) = open_with_large_segments(&disk);
    (1..=9).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
    let used_bytes: u64 = disk.files().iter().map(|(_, length)| length).sum();
    disk.set_capacity(Some(used_bytes + LARGE_SEGMENT_BYTES / 2));
    executor.run_to_completion();
    let bytes_after: u64 = disk.files().iter().map(|(_, length)| length).sum();
    assert_eq!(bytes_after, used_bytes);
    append_and_sync(&mut log, 10, 75 << 10);
    disk.set_capacity(None);
    (11..=20).for_each(|index| append_and_sync(&mut log, index, 75 << 10));
}
