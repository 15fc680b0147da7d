//! Tests for segment preallocation, retirement (removal from the log) and recycling, for entries
//! that are larger than a segment, and for the order of disk operations.
//!
//! The *active* segment receives the appends. A *prepared* segment has been created in advance, and
//! becomes active next.
//!
//! The helpers are `entries(indexes, term)`, `sized_entry(index, term, bytes)`,
//! `read(reader, first_index, count)` and `open_at(disk, directory, segment_bytes)`.

use jraft_spi::LogIndex;
use jraft_spi::storage::SyncCallback;

use super::super::format::get_u64;
use super::model::Crash;
use super::*;
use crate::Disk;
use crate::testing::{Op, entries, entry, new_disk, sized_entry};

fn is_sync(op: &Op) -> bool {
    matches!(op, Op::Sync(_))
}

/// Returns the disk operations that `run` performs.
fn recorded_ops(disk: &SimDisk, run: impl FnOnce()) -> Vec<Op> {
    let op_count = disk.ops().len();
    run();
    disk.ops().split_off(op_count)
}

#[test]
fn sync_issues_one_write_and_one_fsync() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=1, 1)).unwrap();
    log.sync().unwrap();
    let ops = recorded_ops(&disk, || log.storage.append(&entries(2..=9, 1)).unwrap());
    assert_eq!(ops, []);
    let ops = recorded_ops(&disk, || {
        log.storage.append(&entries(10..=20, 1)).unwrap();
        log.storage.truncate_prefix(LogIndex(3)).unwrap();
        log.sync().unwrap();
    });
    assert!(
        matches!(&ops[..], [Op::Write(path, ..), Op::Sync(_)] if *path == segment(1)),
        "{ops:?}"
    );
    assert_eq!(log.engine.sync_count(), 2);
    let ops = recorded_ops(&disk, || log.sync().unwrap());
    assert_eq!(ops, [], "a sync without pending records must not access the disk");
}

#[test]
fn no_op_calls_write_nothing() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=9, 1)).unwrap();
    log.sync().unwrap();
    let ops = recorded_ops(&disk, || {
        log.storage.append(&[]).unwrap();
        log.storage.truncate_prefix(LogIndex(1)).unwrap();
        log.storage.truncate_suffix(LogIndex(9)).unwrap();
        log.storage.truncate_suffix(LogIndex(u64::MAX)).unwrap();
        log.sync().unwrap();
    });
    assert_eq!(ops, []);
}

#[test]
fn large_pending_buffer_is_written_before_sync() {
    let disk = new_disk();
    let mut log = open_at(shared(disk.clone()), &dir(), 8 << 20).unwrap();
    let batch: Vec<LogEntry> = (1..=5).map(|index| sized_entry(index, 1, 600 << 10)).collect();
    let ops = recorded_ops(&disk, || log.storage.append(&batch).unwrap());
    let writes = ops.iter().filter(|op| matches!(op, Op::Write(..))).count();
    assert_eq!((writes, ops.iter().filter(|op| is_sync(op)).count()), (2, 0), "{ops:?}");
    assert_eq!(read(&*log.reader, 1, 9), batch);
    log.sync().unwrap();
    assert_eq!(read(&*log.reader, 1, 9), batch);
}

#[test]
fn preallocates_in_small_steps_without_background_thread() {
    let disk = new_disk();
    let size = 8 << 20;
    let mut log = open_at(shared(disk.clone()), &dir(), size).unwrap();
    let mut max_spare_writes = 0;
    for index in 1..=100 {
        let ops = recorded_ops(&disk, || {
            log.storage.append(&[sized_entry(index, 1, 128 << 10)]).unwrap();
            log.sync().unwrap();
        });
        let is_spare_write = |op: &&Op| matches!(op, Op::Write(path, ..) if is_spare(path));
        max_spare_writes = max_spare_writes.max(ops.iter().filter(is_spare_write).count());
    }
    assert!(disk.paths().contains(&segment(2)));
    assert!(
        max_spare_writes <= 4,
        "expected at most 4 writes to spares per sync, got {max_spare_writes}"
    );
}

/// Opens a log that keeps at most five segment files, unless its live entries need more:
/// `target_bytes` is the size of two segments, and the engine allows three files beyond the target.
fn open_with_small_target(disk: &SimDisk) -> Log {
    let options = WalOptions {
        segment_bytes: SMALL_SEGMENT,
        target_bytes: 2 * SMALL_SEGMENT,
        ..WalOptions::default()
    };
    open_with(disk, options).unwrap()
}

#[test]
fn recycles_segments_within_target_size() {
    let disk = new_disk();
    let mut log = open_with_small_target(&disk);
    let creates_spare = |op: &&Op| matches!(op, Op::Create(path) if is_spare(path));
    let created_files = || disk.ops().iter().filter(creates_spare).count();
    let mut initial_files = 0;
    for index in 1..=200 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
        if index % 6 == 0 {
            log.storage.truncate_prefix(LogIndex(index - 2)).unwrap();
        }
        log.sync().unwrap();
        assert!(log_files(&disk).len() <= 5, "{:?}", disk.paths());
        if index == 30 {
            initial_files = created_files();
        }
    }
    assert_eq!((initial_files, created_files()), (5, 5), "five files must suffice for 50 segments");
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((log.recovered.first.0, log.recovered.last.0), (196, 200));
    assert_eq!(log.all_entries().len(), 5);
}

#[test]
fn shrinks_to_target_size_after_compaction() {
    let disk = new_disk();
    let mut log = open_with_small_target(&disk);
    for index in 1..=60 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
    }
    log.sync().unwrap();
    log.storage.truncate_prefix(LogIndex(61)).unwrap();
    let mut files = Vec::new();
    for _ in 0..10 {
        log.sync().unwrap();
        files.push(log_files(&disk).len());
    }
    // Files are removed a few at a time, to bound the delay of the next sync.
    assert!(files.windows(2).all(|pair| pair[0].saturating_sub(pair[1]) <= 4), "{files:?}");
    let paths = log_files(&disk);
    assert_eq!(
        (paths.len(), segments(&disk).len()),
        (5, 3),
        "expected the previous, the active and a prepared segment: {paths:?}"
    );
    let copy = disk.fork();
    drop(open(&copy).unwrap());
    assert_eq!(log_files(&copy).len(), 5, "spares must survive a restart: {:?}", copy.paths());
    drop(log);
    // Reopening with a lower target size removes spares.
    let options =
        WalOptions { segment_bytes: SMALL_SEGMENT, target_bytes: 0, ..WalOptions::default() };
    let log = open_with(&disk, options).unwrap();
    assert_eq!((log.recovered.first.0, log.recovered.last.0), (61, 60));
    assert_eq!(log_files(&disk).len(), 3, "{:?}", disk.paths());
}

#[test]
fn retires_segment_only_after_truncation_is_durable() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=8 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
        log.sync().unwrap();
    }
    let ops = recorded_ops(&disk, || log.storage.truncate_prefix(LogIndex(8)).unwrap());
    assert_eq!(ops, []);
    let ops = recorded_ops(&disk, || log.sync().unwrap());
    let retirement =
        ops.iter().position(|op| matches!(op, Op::Rename(..) | Op::Remove(_))).unwrap();
    assert!(matches!(&ops[..2], [Op::Write(..), Op::Sync(path)] if *path >= segment(2)), "{ops:?}");
    assert!(retirement >= 2 && matches!(ops[retirement + 1], Op::SyncDir(_)), "{ops:?}");
}

#[test]
fn first_index_survives_crash_after_compaction() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=8 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
    }
    log.storage.truncate_prefix(LogIndex(6)).unwrap();
    // Fail the next rename, which would retire a segment, and all operations after it.
    disk.fail_after(0, |op| matches!(op, Op::Rename(..)));
    log.sync().unwrap();
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((log.recovered.first.0, log.recovered.last.0), (6, 8));
}

#[test]
fn oversized_entry_gets_dedicated_segment() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let written = [
        entry(1, 1),
        sized_entry(2, 1, 100_000),
        sized_entry(3, 1, 50),
        sized_entry(4, 1, 300_000),
        entry(5, 1),
    ];
    log.storage.append(&written[..3]).unwrap();
    assert_eq!(read(&*log.reader, 1, 9), written[..3]);
    log.sync().unwrap();
    log.storage.append(&written[3..]).unwrap();
    log.sync().unwrap();
    assert_eq!(read(&*log.reader, 1, 9), written);
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut log = open(&disk).unwrap();
    assert_eq!(log.all_entries(), written);
    // Oversized segments are removed, not recycled.
    log.storage.truncate_prefix(LogIndex(6)).unwrap();
    for index in 6..15 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
    }
    log.storage.truncate_prefix(LogIndex(14)).unwrap();
    log.sync().unwrap();
    log.sync().unwrap();
    for path in disk.paths() {
        assert!(disk.bytes(&path).len() as u64 <= SMALL_SEGMENT, "{}", path.display());
    }
}

#[test]
fn oversized_entry_skips_prepared_segment() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let mut written = Vec::new();
    while !disk.paths().contains(&segment(2)) {
        written.push(sized_entry(written.len() as u64 + 1, 1, 900));
        log.storage.append(&written[written.len() - 1..]).unwrap();
        log.sync().unwrap();
    }
    written.push(sized_entry(written.len() as u64 + 1, 1, 100_000));
    log.storage.append(&written[written.len() - 1..]).unwrap();
    log.sync().unwrap();
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!(log.all_entries(), written);
}

/// Returns whether a segment still contains a batch from an earlier use of its file.
///
/// Each batch header contains the position up to which the log was durable when the batch was
/// written. For a batch written since the file was recycled, that position is in the same segment
/// or the previous one. For a stale batch, it is in an older segment.
fn has_stale_batch(disk: &SimDisk) -> bool {
    segments(disk).iter().any(|path| {
        let bytes = disk.bytes(path);
        // Batches follow the 4096-byte segment header, are aligned to 8 bytes, and start with the
        // magic `JRAFTBAT`. The field offsets are those of `SegmentHeader::sequence` (16) and
        // `BatchHeader::durable` (24).
        let sequence = get_u64(&bytes, 16);
        (4096..bytes.len()).step_by(8).any(|offset| {
            bytes[offset..].starts_with(b"JRAFTBAT") && get_u64(&bytes, offset + 24) + 1 < sequence
        })
    })
}

#[test]
fn recycled_segment_never_exposes_stale_records() {
    // All entries have the same size, so new records land at the offsets of old ones. Five entries
    // fill a segment.
    let append_and_compact = |log: &mut Log, index, term| {
        let entry = sized_entry(index, term, 2000);
        log.storage.append(std::slice::from_ref(&entry)).unwrap();
        log.storage.truncate_prefix(LogIndex(index)).unwrap();
        log.sync().unwrap();
        [entry]
    };
    let mut disk = new_disk();
    let mut log = open(&disk).unwrap();
    // The first segments are new files. Fill them, so that every round below writes to a recycled
    // file.
    for index in 1..=20 {
        append_and_compact(&mut log, index, 1);
    }
    for round in 1..=30 {
        let mut saw_stale_batch = false;
        for index in (16 + 5 * round..).take(5) {
            let expected = append_and_compact(&mut log, index, round);
            saw_stale_batch |= has_stale_batch(&disk);
            assert_eq!(read(&*log.reader, index, 99), expected, "round {round}");
            assert_eq!(open(&disk.fork()).unwrap().all_entries(), expected, "round {round}");
        }
        assert!(saw_stale_batch, "round {round} must run with stale batches on disk");
        if round % 3 == 0 {
            disk = disk.crash(Crash::Kill);
            log = open(&disk).unwrap();
        }
    }
}

#[test]
fn reused_sequence_number_gets_new_salt() {
    // The salt is a random value in the segment header, chosen whenever a segment is created.
    let salt = |disk: &SimDisk| disk.bytes(&segment(2))[32..40].to_vec();
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let mut next = 1;
    let mut fill = |log: &mut Log, disk: &SimDisk| {
        while !disk.paths().contains(&segment(2)) {
            log.storage.append(&[sized_entry(next, 1, 900)]).unwrap();
            log.sync().unwrap();
            next += 1;
        }
    };
    fill(&mut log, &disk);
    let first = salt(&disk);
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut log = open(&disk).unwrap();
    assert!(!disk.paths().contains(&segment(2)), "recovery must retire the empty segment");
    fill(&mut log, &disk);
    assert_ne!(salt(&disk), first);
}

/// Appends entries, adding them to `written`, until the engine has created the next segment file in
/// advance.
fn fill_until_next_segment(disk: &SimDisk, log: &mut Log, written: &mut Vec<LogEntry>) {
    let segments = || disk.paths().iter().filter(|path| is_segment(path)).count();
    let initial_count = segments();
    while segments() == initial_count {
        let entry = sized_entry(written.len() as u64 + 1, 1, 3000);
        log.storage.append(std::slice::from_ref(&entry)).unwrap();
        log.sync().unwrap();
        written.push(entry);
    }
}

#[test]
fn segment_size_can_change_between_restarts() {
    let (disk, mut written) = (new_disk(), Vec::new());
    for factor in [1, 2, 4, 1, 2] {
        let mut log = open_at(shared(disk.clone()), &dir(), factor * SMALL_SEGMENT).unwrap();
        assert_eq!(log.all_entries(), written, "segment size multiplied by {factor}");
        fill_until_next_segment(&disk, &mut log, &mut written);
    }
    assert_eq!(open(&disk).unwrap().all_entries(), written);
}

#[test]
fn tolerates_spare_with_number_of_next_segment() {
    let (disk, mut written) = (new_disk(), Vec::new());
    let mut log = open(&disk).unwrap();
    fill_until_next_segment(&disk, &mut log, &mut written);
    drop(log);
    // A power loss can leave both the next segment and a spare with the same number.
    let next = disk.paths().into_iter().filter(|path| is_segment(path)).max().unwrap();
    let bytes = disk.open(&next).unwrap().size().unwrap();
    let file = disk.create(&next.with_extension("spare")).unwrap();
    file.write_at(0, &vec![0; bytes as usize]).unwrap();
    let mut log = open(&disk).unwrap();
    for _ in 0..4 {
        fill_until_next_segment(&disk, &mut log, &mut written);
    }
    drop(log);
    assert_eq!(open(&disk).unwrap().all_entries(), written);
}

/// Recovery turns a segment into a spare. A later segment reuses its sequence number, and also
/// becomes a spare when it is retired. The two spares must have different names.
#[test]
fn retired_segment_does_not_collide_with_spare() {
    let (disk, mut written) = (new_disk(), Vec::new());
    let mut log = open(&disk).unwrap();
    for _ in 0..3 {
        fill_until_next_segment(&disk, &mut log, &mut written);
    }
    // Recovery turns the prepared segment into a spare, and a new segment reuses its number.
    let mut log = open(&disk.crash(Crash::Kill)).unwrap();
    let mut next = written.len() as u64 + 1;
    log.storage.truncate_prefix(LogIndex(next - 1)).unwrap();
    log.sync().unwrap();
    let mut append = |log: &mut Log| {
        log.storage.append(&[sized_entry(next, 1, 3000)]).unwrap();
        next += 1;
        next - 1
    };
    for _ in 0..20 {
        let last = append(&mut log);
        log.storage.truncate_prefix(LogIndex(last)).unwrap();
        log.sync().unwrap();
    }
    for _ in 0..20 {
        append(&mut log);
        log.sync().unwrap();
    }
}

/// The sync callback runs after the fsync but before segments are retired. A truncation made in the
/// callback is therefore not durable yet, and must not free a segment.
#[test]
fn persists_truncation_from_sync_callback_before_retiring() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=8 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
    }
    let mut storage = log.storage;
    log.engine.sync(SyncCallback::new(move |result| {
        result.unwrap();
        storage.truncate_prefix(LogIndex(8)).unwrap();
    }));
    assert!(disk.paths().contains(&segment(1)));
    log.engine.maintain().unwrap();
    assert!(!disk.paths().contains(&segment(1)), "maintenance must retire the segment");
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((log.recovered.first.0, log.recovered.last.0), (8, 8));
}

#[test]
fn listing_groups_keeps_spares_of_any_size() {
    let (disk, mut written) = (new_disk(), Vec::new());
    let mut log = open(&disk).unwrap();
    (0..3).for_each(|_| fill_until_next_segment(&disk, &mut log, &mut written));
    log.engine.close().unwrap();
    let file_count = log_files(&disk).len();
    let groups = DataDirEngine::stored_groups(shared(disk.clone()), &dir(), null_logger());
    assert_eq!((groups.unwrap(), log_files(&disk).len()), (vec![group("g")], file_count));
}
