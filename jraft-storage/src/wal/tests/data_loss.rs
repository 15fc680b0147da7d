//! Tests for the `END` file, for the repair of a corrupt log, and for corruption of entries that
//! are no longer needed.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_test_support::files::with_slashes;

use super::model::{Crash, configuration};
use super::*;
use crate::Disk;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Op, entry, new_disk, sample_size, sized_entry};

const ENTRY_COUNT: u64 = 30;

fn written() -> Vec<LogEntry> {
    (1..=ENTRY_COUNT).map(|index| sized_entry(index, /* term */ 1, 1000)).collect()
}

/// Writes three segments, with one entry per batch. Entries 11 and 21 start a segment.
fn write_log(disk: &SimDisk) -> (Log, ManualExecutor) {
    let (mut log, executor) = open_with_worker(disk, SMALL_SEGMENT);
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

/// Returns the segment and the offset of the record of entry `index`.
fn locate(disk: &SimDisk, index: u64) -> (PathBuf, u64) {
    let record = record_of(disk, /* group number */ 1, index);
    (record.path, record.bytes.start as u64)
}

fn flip_entry(disk: &SimDisk, index: u64) {
    flip_entry_of(disk, /* group number */ 1, index);
}

fn flip_header(disk: &SimDisk, index: u64) {
    flip_header_of(disk, /* group number */ 1, index);
}

/// Opens the log and reads it, so that corruption in any segment is found and repaired.
fn open(disk: &SimDisk) -> Result<Log, StorageError> {
    let mut engine = engine(disk);
    open_and_read(&mut engine, "g")?;
    sync(&mut engine)?;
    Log::open(engine)
}

/// Opens the log of a node whose newest snapshot ends at `snapshot_index`.
fn open_with_snapshot(disk: &SimDisk, snapshot_index: u64) -> Log {
    let snapshot = dir().join(format!("snapshot/1-g/snapshot_{snapshot_index}"));
    disk.create_dir_all(&snapshot).unwrap();
    let log = open(disk).unwrap();
    disk.remove_dir(&snapshot).unwrap();
    log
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
    assert_lost_after(&open(&disk).unwrap(), 20);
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
            assert!(with_slashes(log.recovered.data_loss.unwrap()).starts_with("/data/END is "));
        }
    }
}

#[test]
fn loss_is_reported_until_cleared() {
    // The corruption is in an old segment or in the newest one.
    for (index, flip) in
        [(15, flip_entry as fn(&SimDisk, u64)), (25, flip_entry), (25, flip_header)]
    {
        let mut disk = closed_log();
        flip(&disk, index as u64);
        let reason = open(&disk).unwrap().recovered.data_loss;
        for crash in [Crash::Kill, Crash::LoseUnsynced] {
            disk = disk.crash(crash);
            let mut log = open(&disk).unwrap();
            assert_lost_after(&log, index - 1);
            assert_eq!(log.recovered.data_loss, reason);
            log.engine.close().unwrap();
        }
        let mut log = open(&disk).unwrap();
        log.storage.clear_data_loss().unwrap();
        log.storage.append(&written()[index - 1..]).unwrap();
        log.sync().unwrap();
        assert_intact_from(&open(&disk.crash(Crash::LoseUnsynced)).unwrap(), 1);
    }
}

#[test]
fn keeps_only_files_of_last_repair() {
    let disk = closed_log();
    let contents =
        || set_aside_files(&disk).iter().map(|path| disk.bytes(path)).collect::<Vec<_>>();
    disk.flip_bit(&segment(3), /* byte */ 4200, /* bit */ 0);
    let damaged = [segment(2), segment(3)].map(|path| disk.bytes(&path));
    open(&disk).unwrap().engine.close().unwrap();
    assert_eq!(contents(), damaged);
    flip_header(&disk, 13);
    // Segment 3 is now a new, empty one, which is not set aside.
    let damaged = [disk.bytes(&segment(2))];
    assert_lost_after(&open(&disk).unwrap(), 12);
    assert_eq!(contents(), damaged);
}

/// With a single voter, these segments hold the only copy of the truncated entries.
#[test]
fn sets_aside_old_segments_with_truncated_entries() {
    let disk = closed_log();
    flip_entry(&disk, 5);
    let damaged = disk.bytes(&segment(1));
    let mut log = open(&disk).unwrap();
    log.storage.reset(100.into()).unwrap();
    log.sync().unwrap();
    assert_eq!(disk.bytes(&segment(1).with_extension("wal.corrupt")), damaged);
}

/// Recovery would report a data loss once the file is the newest segment.
#[test]
fn truncated_segment_is_not_recycled() {
    let disk = closed_log();
    disk.truncate(&segment(1), SMALL_SEGMENT - 8);
    let mut log = open(&disk).unwrap();
    log.storage.reset(100.into()).unwrap();
    log.sync().unwrap();
    for (path, _) in disk.files() {
        assert_ne!(disk.bytes(&path).len() as u64, SMALL_SEGMENT - 8, "{}", path.display());
    }
}

#[test]
fn operator_can_undo_repair_after_finding_misplaced_segment() {
    let disk = closed_log();
    let misplaced = disk.bytes(&segment(3));
    disk.remove_file(&segment(3));
    assert_lost_after(&open(&disk).unwrap(), 20);
    disk.put_file(&segment(3), &misplaced);
    assert_intact_from(&open(&disk).unwrap(), 1);
}

#[test]
pub(super) fn crash_during_repair_keeps_loss_and_prefix() {
    type Damage = fn(&SimDisk);
    let cases: [(Damage, usize); 6] = [
        (|disk| flip_entry(disk, 1), 0),
        (|disk| flip_entry(disk, 25), 24),
        (|disk| flip_header(disk, 25), 24),
        (|disk| disk.remove_file(&segment(2)), 10),
        (|disk| disk.flip_bit(&segment(3), /* byte */ 20, /* bit */ 0), 20),
        (|disk| disk.truncate(&segment(3), locate(disk, 25).1), 24),
    ];
    for (damage, last) in cases {
        let damaged = closed_log();
        damage(&damaged);
        let repaired = damaged.fork();
        // Only a loss in the newest segment is repaired before any group is opened.
        engine(&repaired).groups().unwrap();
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
    flip_header(&disk, 25);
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
    executor.run_to_completion();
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
    for index in [1, 2, 10, 11, 20, 21, 25, ENTRY_COUNT] {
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
fn corrupt_configuration_in_newest_segment_is_harmless_if_snapshot_covers_it() {
    let disk = closed_log();
    let (mut log, last) = (open(&disk).unwrap(), entry(32, 1));
    log.storage.append(&[configuration(31, 1), last.clone()]).unwrap();
    log.engine.close().unwrap();
    flip_entry(&disk, 31);
    assert_lost_after(&Log::open(engine(&disk.fork())).unwrap(), 30);
    let log = open_with_snapshot(&disk, 31);
    assert_eq!((log.all_entries(), log.recovered.data_loss), (vec![last], None));
}

#[test]
fn lost_segment_is_harmless_if_snapshot_covers_it() {
    for sequence in [1, 2] {
        let (deleted, zeroed) = (closed_log(), closed_log());
        deleted.remove_file(&segment(sequence));
        zeroed.edit(&segment(sequence), |bytes| bytes.fill(0));
        for disk in [deleted, zeroed] {
            assert_intact_from(&open_with_snapshot(&disk, 25), 26);
            assert_intact_from(&open(&disk).unwrap(), 26);
        }
    }
}

/// Nothing shows that the corrupt record held no vote, and no entry after the snapshot.
#[test]
fn corrupt_header_in_newest_segment_is_data_loss_despite_snapshot() {
    let disk = closed_log();
    flip_header(&disk, ENTRY_COUNT);
    assert_lost_after(&open_with_snapshot(&disk, ENTRY_COUNT), 29);
}

/// The lost records may include the reset that made the log consistent with the snapshot.
#[test]
fn snapshot_does_not_excuse_corrupt_entries_after_loss() {
    let disk = closed_log();
    flip_entry(&disk, 5);
    flip_header(&disk, 25);
    assert_lost_after(&open_with_snapshot(&disk, 10), 4);
}

#[test]
fn rebuilds_corrupt_index_from_its_segment() {
    let disk = closed_log();
    let index = stored_records(&disk).into_iter().find(|r| r.header.kind == Kind::Index).unwrap();
    assert_eq!(index.path, segment(2));
    disk.flip_bit(&index.path, index.bytes.end as u64 - 5, /* bit */ 0);
    assert_intact_from(&Log::open(engine(&disk.fork())).unwrap(), 1);
    // If that segment is corrupt too, opening finds the loss.
    flip_entry(&disk, 5);
    assert_lost_after(&Log::open(engine(&disk)).unwrap(), 4);
}

#[test]
fn missing_or_truncated_old_segment_is_found_when_opening() {
    let damages: [fn(&SimDisk); 2] = [
        |disk| disk.remove_file(&segment(2)),
        |disk| disk.truncate(&segment(2), locate(disk, 11).1),
    ];
    for damage in damages {
        let disk = closed_log();
        damage(&disk);
        assert_lost_after(&Log::open(engine(&disk)).unwrap(), 10);
    }
}

#[test]
fn corrupt_entry_found_by_read_is_repaired_after_restart() {
    let disk = closed_log();
    flip_entry(&disk, 15);
    let log = Log::open(engine(&disk)).unwrap();
    assert_eq!(log.recovered.data_loss, None, "opening does not read old segments");
    let limit = jraft_spi::storage::ReadLimit { entries: 99, bytes: usize::MAX };
    let error = log.reader.read(1.into(), limit, &mut Vec::new()).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { index, .. } if index.0 == 15), "{error}");
    assert_lost_after(&Log::open(engine(&disk.crash(Crash::LoseUnsynced))).unwrap(), 14);
}

/// Makes the next `count` reads of the page at `page` fail as those of a bad sector do.
fn fail_reads(disk: &SimDisk, file: PathBuf, page: u64, count: usize) {
    let failed = AtomicUsize::new(0);
    disk.set_read_fault(Some(Arc::new(move |path, offset, length| {
        let is_hit = path == file && offset < page + 4096 && page < offset + length as u64;
        (is_hit && failed.fetch_add(1, Ordering::Relaxed) < count).then_some(ErrorKind::InvalidData)
    })));
}

#[test]
fn unreadable_page_is_repaired_like_corrupt_one() {
    // The page at 8192 starts within the fourth entry of its segment.
    for (file, page, last) in [(2, 8192, 13), (3, 8192, 23), (2, 0, 10), (3, 0, 20)] {
        let disk = closed_log();
        fail_reads(&disk, segment(file), page, usize::MAX);
        assert_lost_after(&open(&disk).unwrap(), last);
    }
    let disk = closed_log();
    fail_reads(&disk, end_file(), /* page */ 0, usize::MAX);
    assert_intact_from(&open(&disk).unwrap(), 1);
}

/// After a crash, neither `END` nor a later batch shows that the last batches were durable.
#[test]
fn unreadable_page_is_never_a_torn_tail() {
    for (count, is_header) in [(30, false), (21, true)] {
        let disk = new_disk();
        let (mut log, _executor) = open_with_worker(&disk, SMALL_SEGMENT);
        for entry in &written()[..count] {
            log.storage.append(std::slice::from_ref(entry)).unwrap();
            log.sync().unwrap();
        }
        let disk = disk.crash(Crash::LoseUnsynced);
        let (file, offset) = locate(&disk, count as u64);
        let page = if is_header { 0 } else { offset / 4096 * 4096 };
        fail_reads(&disk, file, page, usize::MAX);
        let loss = open(&disk).unwrap().recovered.data_loss;
        assert!(loss.as_ref().is_some_and(|loss| loss.contains("cannot be read")), "{loss:?}");
    }
}

/// Retries take seconds, in which maintenance holds the writer's lock.
#[test]
fn reads_of_segment_with_unreadable_page_are_not_retried() {
    let disk = closed_log();
    let log = Log::open(engine(&disk)).unwrap();
    let limit = jraft_spi::storage::ReadLimit { entries: 1, bytes: usize::MAX };
    for failures in [usize::MAX, 2] {
        fail_reads(&disk, segment(2), /* page */ 8192, failures);
        log.reader.read(15.into(), limit, &mut Vec::new()).unwrap_err();
    }
}

#[test]
fn transient_read_error_is_not_corruption() {
    for file in [2, 3] {
        let disk = closed_log();
        fail_reads(&disk, segment(file), /* page */ 8192, /* count */ 4);
        assert_intact_from(&Log::open(engine(&disk)).unwrap(), 1);
    }
}

#[test]
fn corrupt_prepared_segment_is_harmless() {
    let disk = new_disk();
    let (mut log, executor) = write_log(&disk);
    executor.run_to_completion();
    log.engine.close().unwrap();
    disk.truncate(&segment(4), 10);
    assert_intact_from(&Log::open(engine(&disk)).unwrap(), 1);
    assert!(!disk.exists(&segment(4)).unwrap());
}
