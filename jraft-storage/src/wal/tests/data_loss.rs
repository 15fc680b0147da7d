//! Tests for the `END` file, for the repair of a corrupt log, and for corruption of entries that
//! are no longer needed.

use jraft_spi::entity::LogIndex;

use super::model::{Call, Crash, Runner};
use super::*;
use crate::Disk;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{ManualExecutor, Op, entry, new_disk, sample_size, shared, sized_entry};

const ENTRY_COUNT: u64 = 30;

fn written() -> Vec<LogEntry> {
    (1..=ENTRY_COUNT).map(|index| sized_entry(index, /* term */ 1, 1000)).collect()
}

/// Writes three segments, with one entry per batch. Entries 12 and 23 start a segment.
fn write_log(disk: &SimDisk) -> (Log, ManualExecutor) {
    let mut log = open(disk).unwrap();
    let executor = ManualExecutor::default();
    log.engine.preallocate_on(executor.env());
    for entry in written() {
        log.storage.append(&[entry]).unwrap();
        log.sync().unwrap();
    }
    (log, executor)
}

fn closed_log() -> SimDisk {
    let disk = new_disk();
    write_log(&disk).0.engine.close().unwrap();
    disk.crash(Crash::LoseUnsynced)
}

/// Returns the segment and the offset of the payload of entry `index`.
fn locate(disk: &SimDisk, index: u64) -> (PathBuf, u64) {
    // A record has its index and term at offset 16, and its payload at offset 32.
    let id = [index.to_le_bytes(), 1_u64.to_le_bytes()].concat();
    let needle = [&id[..], &written()[index as usize - 1].data[..8]].concat();
    let find = |path: PathBuf| {
        let offset = disk.bytes(&path).windows(needle.len()).position(|bytes| bytes == needle)?;
        Some((path, offset as u64 + 16))
    };
    segments(disk).into_iter().find_map(find).unwrap()
}

fn flip_entry(disk: &SimDisk, index: u64) {
    let (path, offset) = locate(disk, index);
    disk.flip_bit(&path, offset + 100, /* bit */ 0);
}

/// Opens the log of a node whose newest snapshot ends at `snapshot_index`.
fn open_with_snapshot(disk: &SimDisk, snapshot_index: u64) -> Log {
    let options = WalOptions { segment_bytes: SMALL_SEGMENT, ..WalOptions::default() };
    let (disk, paths) = (shared(disk.clone()), (dir(), end_file()));
    let mut engine =
        WalEngine::open_with(disk, paths, options, LogIndex(snapshot_index), null_logger())
            .unwrap();
    let opened = engine.open(&"g".parse().unwrap()).unwrap();
    Log { engine, storage: opened.storage, reader: opened.reader, recovered: opened.recovered }
}

/// Asserts that `log` reports a data loss and has exactly the entries up to `last`.
fn assert_lost_after(log: &Log, last: usize) {
    assert!(log.recovered.data_loss.is_some(), "{:?}", log.recovered);
    assert_eq!(log.all_entries(), written()[..last]);
}

/// Asserts that `log` reports no data loss and has exactly the entries from `first` on.
fn assert_intact_from(log: &Log, first: usize) {
    assert_eq!(log.recovered.data_loss, None);
    assert_eq!(log.all_entries(), written()[first - 1..]);
}

fn set_aside_files(disk: &SimDisk) -> Vec<PathBuf> {
    let is_set_aside = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "corrupt");
    disk.paths().into_iter().filter(is_set_aside).collect()
}

#[test]
fn deleted_newest_segment_is_data_loss_even_right_after_crash() {
    let disk = new_disk();
    let _stalled_timer = write_log(&disk);
    let disk = disk.crash(Crash::LoseUnsynced);
    disk.remove_file(&segment(3));
    assert_lost_after(&open(&disk).unwrap(), 22);
}

#[test]
fn zeroed_last_block_is_data_loss_after_close() {
    let disk = closed_log();
    let (path, offset) = locate(&disk, ENTRY_COUNT);
    disk.edit(&path, |bytes| bytes[offset as usize / 4096 * 4096..].fill(0));
    let log = open(&disk).unwrap();
    assert!(log.recovered.last.0 < ENTRY_COUNT);
    assert_lost_after(&log, log.recovered.last.0 as usize);
}

#[test]
fn flip_in_last_entry_is_data_loss_once_timer_has_run() {
    let disk = new_disk();
    let (_log, executor) = write_log(&disk);
    let before_timer = disk.fork();
    flip_entry(&before_timer, ENTRY_COUNT);
    assert_eq!(open(&before_timer).unwrap().recovered.data_loss, None, "looks like a torn write");
    executor.run_to_completion();
    let disk = disk.crash(Crash::LoseUnsynced);
    flip_entry(&disk, ENTRY_COUNT);
    // Either slot of `END` suffices.
    for slot_offset in [0, 4096] {
        let disk = disk.fork();
        disk.flip_bit(&end_file(), slot_offset + 30, /* bit */ 0);
        assert_lost_after(&open(&disk).unwrap(), 29);
    }
}

#[test]
fn end_never_names_unsynced_writes() {
    let disk = new_disk();
    let (mut log, executor) = write_log(&disk);
    log.storage.append(&[entry(ENTRY_COUNT + 1, 1)]).unwrap();
    log.engine.flush().unwrap();
    executor.run_to_completion();
    assert_intact_from(&open(&disk.crash(Crash::LoseUnsynced)).unwrap(), 1);
}

#[test]
fn missing_or_corrupt_end_is_data_loss() {
    let damages: [fn(&SimDisk); 3] = [
        |disk| disk.remove_file(&end_file()),
        |disk| disk.truncate(&end_file(), 100),
        |disk| disk.edit(&end_file(), |bytes| bytes.fill(0)),
    ];
    for damage in damages {
        let disk = closed_log();
        damage(&disk);
        for _ in 0..2 {
            let log = open(&disk).unwrap();
            assert_lost_after(&log, 30);
            assert!(log.recovered.data_loss.unwrap().starts_with("/data/log/END is "));
        }
    }
}

#[test]
fn log_from_before_end_existed_opens_and_is_protected_afterwards() {
    let original = closed_log();
    remove_end_as_in_earlier_version(&original);
    for (op_count, seed) in (0..16).flat_map(|ops| (0..4).map(move |seed| (ops, seed))) {
        let disk = original.fork();
        disk.fail_after(op_count, |_| true);
        drop(open(&disk));
        let disk = disk.crash(Crash::Tear(seed));
        assert_intact_from(&open(&disk).unwrap(), 1);
        disk.remove_file(&end_file());
        assert_lost_after(&open(&disk).unwrap(), 30);
    }
}

#[test]
fn loss_is_reported_until_cleared() {
    let mut disk = closed_log();
    flip_entry(&disk, 15);
    let reason = open(&disk).unwrap().recovered.data_loss;
    for crash in [Crash::Kill, Crash::LoseUnsynced] {
        disk = disk.crash(crash);
        let mut log = open(&disk).unwrap();
        assert_lost_after(&log, 14);
        drop(log.storage);
        assert_eq!(log.engine.open(&"g".parse().unwrap()).unwrap().recovered.data_loss, reason);
        log.engine.close().unwrap();
    }
    let mut log = open(&disk).unwrap();
    log.storage.clear_data_loss().unwrap();
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut log = open(&disk).unwrap();
    log.storage.append(&written()[14..]).unwrap();
    log.sync().unwrap();
    assert_intact_from(&open(&disk.crash(Crash::LoseUnsynced)).unwrap(), 1);
}

#[test]
fn keeps_only_files_of_last_repair() {
    let disk = closed_log();
    flip_entry(&disk, 15);
    let damaged = [segment(2), segment(3)].map(|path| disk.bytes(&path));
    open(&disk).unwrap().storage.clear_data_loss().unwrap();
    let contents =
        || set_aside_files(&disk).iter().map(|path| disk.bytes(path)).collect::<Vec<_>>();
    assert_eq!(contents(), damaged);
    flip_entry(&disk, 13);
    let damaged = [disk.bytes(&segment(2))];
    assert_lost_after(&open(&disk).unwrap(), 12);
    assert_eq!(contents(), damaged);
}

#[test]
fn operator_can_undo_repair_after_finding_misplaced_segment() {
    for sequence in 1..=3 {
        let disk = closed_log();
        let misplaced = disk.bytes(&segment(sequence));
        disk.remove_file(&segment(sequence));
        open(&disk).unwrap().storage.clear_data_loss().unwrap();
        for path in set_aside_files(&disk) {
            disk.rename(&path, &path.with_extension("")).unwrap();
        }
        disk.put_file(&segment(sequence), &misplaced);
        assert_intact_from(&open(&disk).unwrap(), 1);
    }
}

#[test]
pub(super) fn crash_during_repair_keeps_loss_and_prefix() {
    type Damage = fn(&SimDisk);
    let cases: [(Damage, usize); 5] = [
        (|disk| flip_entry(disk, 1), 0),
        (|disk| flip_entry(disk, 15), 14),
        (|disk| disk.remove_file(&segment(2)), 11),
        (|disk| disk.flip_bit(&segment(3), /* byte */ 20, /* bit */ 0), 22),
        (|disk| disk.truncate(&segment(3), locate(disk, 25).1), 24),
    ];
    for (damage, last) in cases {
        let damaged = closed_log();
        damage(&damaged);
        let repaired = damaged.fork();
        drop(open(&repaired).unwrap());
        for op_count in 0.. {
            let mut is_complete = false;
            let tears = (0..sample_size(12)).map(|i| Crash::Tear((op_count * 12 + i) as u64));
            for crash in tears.chain([Crash::Kill, Crash::LoseUnsynced]) {
                let disk = damaged.fork();
                disk.fail_after(op_count, |_| true);
                is_complete = open(&disk).is_ok();
                let disk = disk.crash(crash);
                assert_lost_after(&open(&disk).unwrap(), last);
                for path in set_aside_files(&repaired) {
                    assert!(disk.bytes(&path) == repaired.bytes(&path), "{op_count} {crash:?}");
                }
                assert_lost_after(&open(&disk.crash(Crash::LoseUnsynced)).unwrap(), last);
            }
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn repairs_log_on_full_disk() {
    let disk = closed_log();
    flip_entry(&disk, 25);
    disk.set_capacity(Some(disk.files().iter().map(|(_, length)| length).sum()));
    let mut log = open(&disk).unwrap();
    assert_lost_after(&log, 24);
    assert_eq!(set_aside_files(&disk), [] as [PathBuf; 0], "there is no space for a copy");
    log.storage.clear_data_loss().unwrap();
    log.storage.append(&written()[24..]).unwrap();
    log.engine.close().unwrap();
    assert_intact_from(&open(&disk).unwrap(), 1);
}

/// On a copy-on-write file system, even overwriting `END` needs free space.
#[test]
fn end_catches_up_after_full_disk() {
    let disk = new_disk();
    let (mut log, executor) = write_log(&disk);
    disk.set_hook(Some(Arc::new(|op: &Op, phase| match op {
        Op::Write(path, ..) if *path == end_file() && phase == HookPhase::Before => {
            HookAction::ShortWrite(30)
        }
        _ => HookAction::Proceed,
    })));
    (0..20).for_each(|_| assert!(executor.poll_once()));
    log.sync().unwrap();
    assert_intact_from(&open(&disk.fork()).unwrap(), 1);
    disk.set_hook(None);
    executor.run_to_completion();
    flip_entry(&disk, ENTRY_COUNT);
    assert_lost_after(&open(&disk.fork()).unwrap(), 29);
}

#[test]
fn corrupt_entry_is_harmless_exactly_if_snapshot_covers_it() {
    let original = closed_log();
    for index in [1, 2, 11, 12, 22, 29] {
        let disk = original.fork();
        flip_entry(&disk, index);
        assert_lost_after(&open_with_snapshot(&disk.fork(), index - 1), index as usize - 1);
        assert_intact_from(&open_with_snapshot(&disk, index), index as usize + 1);
        // The entries have been removed durably, so the snapshot no longer matters.
        let disk = disk.crash(Crash::LoseUnsynced);
        let mut log = open(&disk).unwrap();
        assert_intact_from(&log, index as usize + 1);
        log.storage.append(&[sized_entry(31, 1, 9000), sized_entry(32, 1, 9000)]).unwrap();
        log.engine.close().unwrap();
        let log = open(&disk).unwrap();
        assert_eq!(log.all_entries().len() as u64, 32 - index);
        assert_eq!(log.recovered.data_loss, None);
    }
}

#[test]
fn lost_segment_is_harmless_if_snapshot_covers_it() {
    for (sequence, first) in [(1, 12), (2, 23)] {
        let (deleted, zeroed) = (closed_log(), closed_log());
        deleted.remove_file(&segment(sequence));
        zeroed.edit(&segment(sequence), |bytes| bytes.fill(0));
        for disk in [deleted, zeroed] {
            assert_intact_from(&open_with_snapshot(&disk, 25), first);
            assert_intact_from(&open(&disk).unwrap(), first);
        }
    }
}

/// Nothing shows that the corrupt batch held no entry after the snapshot.
#[test]
fn corrupt_last_batch_is_data_loss_despite_snapshot() {
    let disk = closed_log();
    flip_entry(&disk, ENTRY_COUNT);
    assert_lost_after(&open_with_snapshot(&disk, ENTRY_COUNT), 29);
}

#[test]
fn keeps_entries_between_harmless_corruption_and_loss() {
    let disk = closed_log();
    flip_entry(&disk, 5);
    flip_entry(&disk, 25);
    let log = open_with_snapshot(&disk, 10);
    assert!(log.recovered.data_loss.as_ref().unwrap().contains("at entry 25"));
    assert_eq!(log.all_entries(), written()[5..24]);
}

#[test]
fn corrupt_prepared_segment_is_harmless() {
    let disk = new_disk();
    let (mut log, executor) = write_log(&disk);
    executor.run_to_completion();
    log.engine.close().unwrap();
    disk.truncate(&segment(4), 10);
    assert_intact_from(&open(&disk).unwrap(), 1);
    assert!(!disk.exists(&segment(4)).unwrap());
}

/// The corrupt batch may hold a truncation or a reset, on which the later batches depend.
#[test]
fn log_without_reported_loss_is_exact_despite_corrupt_control_records() {
    use Call::{Append, Reopen, Reset, TruncatePrefix, TruncateSuffix};
    let calls = [
        Append(6, 50),
        TruncateSuffix(3),
        Append(2, 50),
        Reset(4),
        Append(5, 50),
        TruncatePrefix(2),
        Append(2, 50),
        TruncateSuffix(4),
        Append(3, 50),
        TruncateSuffix(1),
        Append(1, 50),
    ];
    let (mut runner, mut harmless) = (Runner::new(), 0);
    for call in calls {
        runner.run(&[call, Reopen]).unwrap();
        let expected = open(&runner.disk.fork()).unwrap();
        let (first, last) = (expected.recovered.first.0, expected.recovered.last.0);
        let bytes = runner.disk.bytes(&segment(1));
        for batch in (0..bytes.len()).filter(|&at| bytes[at..].starts_with(b"JRAFTGRP")) {
            for snapshot_index in [first - 1, last] {
                let disk = runner.disk.fork();
                disk.flip_bit(&segment(1), batch as u64 + 60, /* bit */ 0);
                let log = open_with_snapshot(&disk, snapshot_index);
                if log.recovered.data_loss.is_none() {
                    let from = log.recovered.first.0;
                    assert!((first..=snapshot_index + 1).contains(&from), "{:?}", log.recovered);
                    assert_eq!(log.recovered.last.0, last);
                    assert_eq!(log.all_entries(), read(&*expected.reader, from, usize::MAX));
                    harmless += 1;
                }
            }
        }
    }
    assert!(harmless > 50, "{harmless}");
}
