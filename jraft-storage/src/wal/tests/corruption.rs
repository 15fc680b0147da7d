//! Tests that corrupt bytes are either reported as a data loss or discarded as a torn tail, and
//! never returned as an entry.
//!
//! Each batch header stores a *watermark*: the position up to which the log had been fsynced when
//! that batch was written. Damage before a watermark or before the position in `END` is corruption,
//! and any other damage is a torn tail. The timer that updates `END` does not run in these tests.
//!
//! The tests edit raw bytes (see `FORMAT.md`). A segment has a 64-byte header, and its first batch
//! starts at offset 4096. A batch has a 48-byte header that starts with `JRAFTBAT`.

use super::super::format::crc32;
use super::model::{Call, Crash, Runner, configuration};
use super::*;
use crate::Disk;
use crate::testing::{capturing_logger, entries, entry, new_disk, sample_size, sized_entry};

/// The minimum segment size: the header page and one data page.
const TINY_SEGMENT: u64 = 8 * 1024;

fn tiny_engine(disk: &SimDisk) -> DataDirEngine {
    engine_at(shared(disk.clone()), &dir(), TINY_SEGMENT)
}

fn open(disk: &SimDisk) -> Result<Log, StorageError> {
    Log::open(tiny_engine(disk))
}

/// Returns every offset in the segment header, evenly spaced offsets within the batches, and every
/// 97th offset of the whole file. `sample_size(n)` is `n` in an exhaustive test run, and about a
/// sixth of `n` otherwise.
fn offsets_to_corrupt(disk: &SimDisk, path: &Path) -> Vec<usize> {
    let bytes = disk.bytes(path);
    let end = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    let step = 64 / sample_size(64);
    (0..bytes.len())
        .filter(|offset| {
            *offset < 64
                || (4096..end + 50).contains(offset) && offset % step == 0
                || offset % 97 == 0
        })
        .collect()
}

/// Writes a log with three segments, and does not close it. Returns the disk, the entries, and the
/// last index covered by a watermark. The last batch is fsynced, but no watermark covers it,
/// because no batch follows it.
fn crashed_log() -> (SimDisk, Vec<LogEntry>, u64) {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let mut written = entries(1..=3, 1);
    written.push(configuration(4, 1));
    // The arguments of `sized_entry` are the index, the term and the payload size.
    written.push(sized_entry(5, 1, 2700));
    written.push(sized_entry(6, 2, 2700));
    written.push(sized_entry(7, 2, 900));
    written.push(entry(8, 2));
    for batch in [0..3, 3..6, 6..7, 7..8] {
        log.storage.append(&written[batch]).unwrap();
        log.sync().unwrap();
    }
    assert!(disk.paths().contains(&segment(3)));
    (disk, written, 7)
}

fn closed_log() -> (SimDisk, Vec<LogEntry>) {
    let (disk, mut written, _) = crashed_log();
    let disk = disk.crash(Crash::Kill);
    let mut log = open(&disk).unwrap();
    assert_eq!(log.all_entries(), written);
    written.push(entry(9, 3));
    log.storage.append(&written[8..]).unwrap();
    log.engine.close().unwrap();
    (disk.crash(Crash::LoseUnsynced), written)
}

fn is_corrupt(error: &StorageError) -> bool {
    matches!(error, StorageError::Corrupt { .. })
}

/// Opens and reads the log, and returns the data loss that it must report.
fn data_loss(disk: &SimDisk) -> String {
    let (log, _) = open_and_read(&mut tiny_engine(disk), "g").unwrap();
    log.recovered.data_loss.expect("a data loss must be reported")
}

/// Applies `change` to the file `path` on a copy of `disk`, and opens the log. It must contain a
/// prefix of `written`, and report a data loss if that has fewer than `min_entries` entries.
/// Returns whether it opened without a data loss.
fn opens_after_change(
    disk: &SimDisk,
    path: &Path,
    written: &[LogEntry],
    min_entries: u64,
    change: &dyn Fn(&mut Vec<u8>),
) -> bool {
    let disk = disk.fork();
    disk.edit(path, change);
    let (log, recovered) = open_and_read(&mut tiny_engine(&disk), "g").unwrap();
    assert_eq!(recovered, written[..recovered.len()]);
    let is_intact = log.recovered.data_loss.is_none();
    assert!(
        !is_intact || recovered.len() as u64 >= min_entries,
        "recovered {} entries, expected at least {min_entries}",
        recovered.len()
    );
    is_intact
}

#[test]
pub(super) fn bit_flip_is_corruption_or_torn_tail() {
    let (disk, written, min_entries) = crashed_log();
    let (mut rejected, mut opened) = (0, 0);
    for path in segments(&disk) {
        for offset in offsets_to_corrupt(&disk, &path) {
            let flip = |bytes: &mut Vec<u8>| bytes[offset] ^= 1 << (offset % 8);
            *(if opens_after_change(&disk, &path, &written, min_entries, &flip) {
                &mut opened
            } else {
                &mut rejected
            }) += 1;
        }
    }
    let has_both_outcomes = rejected > sample_size(6_000) && opened > sample_size(200);
    assert!(has_both_outcomes, "{rejected} rejected, {opened} opened");
}

#[test]
pub(super) fn bit_flip_after_close_never_drops_last_batch() {
    let (disk, written) = closed_log();
    for path in segments(&disk) {
        for offset in offsets_to_corrupt(&disk, &path) {
            // Without a data loss, the log must have all 9 entries.
            opens_after_change(&disk, &path, &written, 9, &|bytes| bytes[offset] ^= 0x80);
        }
    }
}

#[test]
pub(super) fn zeroed_suffix_is_corruption_or_torn_tail() {
    // Zeroing can erase the watermarks that would reveal the damage. `END` has reached the first
    // batch of the last segment (entry 7) after the crash, and the last entry after the close.
    let (crashed, written, _) = crashed_log();
    let (closed, closed_entries) = closed_log();
    for (disk, written, min_entries) in [(&crashed, &written, 7), (&closed, &closed_entries, 9)] {
        for path in segments(disk) {
            for offset in offsets_to_corrupt(disk, &path) {
                let zero = |bytes: &mut Vec<u8>| bytes[offset..].fill(0);
                opens_after_change(disk, &path, written, min_entries, &zero);
            }
        }
    }
}

/// A crash cannot truncate a file, so not even the last batch may be dropped silently.
#[test]
pub(super) fn truncated_segment_is_intact_or_data_loss() {
    let (disk, written, _) = crashed_log();
    for path in segments(&disk) {
        for offset in offsets_to_corrupt(&disk, &path) {
            opens_after_change(&disk, &path, &written, 8, &|bytes| bytes.truncate(offset));
        }
    }
    let mut end = disk.bytes(&segment(3)).iter().rposition(|&byte| byte != 0).unwrap() as u64;
    end += 100;
    assert!(end < TINY_SEGMENT);
    disk.truncate(&segment(3), end);
    assert_eq!(open(&disk).unwrap().recovered.data_loss, None, "only zeros were removed");
    assert_eq!(disk.bytes(&segment(3)).len() as u64, TINY_SEGMENT);
}

#[test]
fn ignores_duplicated_tail() {
    let (disk, written, _) = crashed_log();
    for path in segments(&disk) {
        for length in [8, 48, 100, 512, 1000, 4096] {
            let size = disk.bytes(&path).len();
            // Duplicate the tail past the end of the file, then past the end of the data.
            assert!(opens_after_change(&disk, &path, &written, 8, &|bytes| bytes
                .extend_from_within(size - length..)));
            let end = disk.bytes(&path).iter().rposition(|&byte| byte != 0).unwrap() + 1;
            let end = end.next_multiple_of(8);
            if end + length <= size && length <= end {
                // The last entry may be lost here, so `min_entries` is 7 instead of 8.
                opens_after_change(&disk, &path, &written, 7, &|bytes| {
                    bytes.copy_within(end - length..end, end)
                });
            }
        }
    }
}

#[test]
fn zeroed_or_misdirected_sector_is_corruption_or_torn_tail() {
    let (disk, written, _) = crashed_log();
    for path in segments(&disk) {
        for offset in (0..disk.bytes(&path).len() - 512).step_by(512) {
            // One sector can hold two batches. Damage to it then also destroys the second batch's
            // watermark, but `END` still covers the first one.
            opens_after_change(&disk, &path, &written, 7, &|bytes| {
                bytes[offset..offset + 512].fill(0)
            });
            let from = (offset + 4096) % (TINY_SEGMENT as usize - 512);
            opens_after_change(&disk, &path, &written, 7, &|bytes| {
                bytes.copy_within(from..from + 512, offset)
            });
        }
    }
}

#[test]
fn data_loss_names_missing_swapped_or_corrupt_file() {
    let (disk, _, _) = crashed_log();
    let assert_lost = |change: &dyn Fn(&SimDisk), expected: &str| {
        let disk = disk.fork();
        change(&disk);
        let text = data_loss(&disk);
        assert!(text.contains(expected), "{text}");
    };
    assert_lost(&|disk| disk.remove(&segment(3)).unwrap(), "03.wal is missing");
    assert_lost(
        &|disk| disk.remove(&segment(2)).unwrap(),
        "02.wal is corrupt at entry 6: the file",
    );
    assert_lost(
        &|disk| disk.remove(&segment(1)).unwrap(),
        "01.wal is corrupt at entry 1: the file",
    );
    assert_lost(
        &|disk| disk.put_file(&segment(3), &disk.bytes(&segment(2))),
        "03.wal is corrupt: expected segment 3, but the header has 2",
    );
    assert_lost(
        &|disk| drop(disk.create(&segment(3)).unwrap()),
        "03.wal is corrupt: file is short",
    );
    assert_lost(&|disk| disk.edit(&segment(3), |bytes| bytes[8] = 9), "header checksum mismatch");
    assert_lost(&|disk| disk.edit(&segment(3), |bytes| bytes[0] = 9), "not a log segment");
    assert_lost(&|disk| disk.flip_bit(&segment(3), 4200, 0), "its first batch is invalid");
    assert_lost(&|disk| flip_entry_of(disk, 1, 6), "02.wal is corrupt at entry 6: record checksum");
    assert_lost(&|disk| flip_entry_of(disk, 1, 7), "03.wal is corrupt at entry 7: record checksum");
    let batch = record_of(&disk, 1, 7).batch;
    assert_lost(
        &|disk| flip_header_of(disk, 1, 7),
        &format!("03.wal is corrupt at byte {batch}: "),
    );
}

#[test]
fn rejects_unknown_file_and_newer_segment() {
    let (disk, _, _) = crashed_log();
    disk.put_file(&dir().join("log/strange"), b"");
    assert!(open(&disk).err().unwrap().to_string().contains("unexpected file"));
    disk.remove_file(&dir().join("log/strange"));
    disk.edit(&segment(1), |bytes| {
        bytes[8] = 9;
        let checksum = crc32(0, &bytes[..60]);
        bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
    });
    assert!(open(&disk).err().unwrap().to_string().contains("data directory has format 9"));
}

/// The log directory may be the root of a dedicated file system, which contains `lost+found`.
#[test]
fn ignores_lost_and_found() {
    let (disk, written, _) = crashed_log();
    disk.create_dir_all(&dir().join("log/lost+found")).unwrap();
    assert_eq!(open(&disk).unwrap().all_entries(), written);
}

#[test]
fn ignores_batch_or_record_from_other_checksum_chain() {
    let append = |disk: &SimDisk, log: &mut Log, index, term| {
        log.storage.append(&[entry(index, term)]).unwrap();
        log.sync().unwrap();
        disk.bytes(&segment(1)).iter().rposition(|&byte| byte != 0).unwrap() + 1
    };
    // Two versions of one file with the same offsets: terms 1, 1, 1 and terms 1, 2, 2.
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    append(&disk, &mut log, 1, 1);
    let forked_disk = disk.fork();
    let mut forked_log = open(&forked_disk).unwrap();
    let batch_offset = append(&disk, &mut log, 2, 1).next_multiple_of(8);
    let end = append(&disk, &mut log, 3, 1);
    append(&forked_disk, &mut forked_log, 2, 2);
    append(&forked_disk, &mut forked_log, 3, 2);
    // Replace the third batch of the first version, or only its record, with that of the second.
    let stale = forked_disk.bytes(&segment(1));
    assert!(stale[batch_offset..].starts_with(b"JRAFTBAT"));
    for start in [batch_offset, batch_offset + BATCH_HEADER_BYTES] {
        let disk = disk.fork();
        disk.edit(&segment(1), |bytes| bytes[start..end].copy_from_slice(&stale[start..end]));
        assert_eq!(open(&disk).unwrap().all_entries(), entries(1..=2, 1));
    }
}

#[test]
fn read_never_returns_corrupt_entry() {
    let (disk, written, _) = crashed_log();
    let segment_len = disk.bytes(&segment(1)).len();
    for offset in (4096..segment_len).step_by(7) {
        let disk = disk.fork();
        let log = open(&disk).unwrap();
        disk.edit(&segment(1), |bytes| bytes[offset] ^= 4);
        for (index, expected) in (1..).zip(&written) {
            let mut out = Vec::new();
            let limit = jraft_spi::storage::ReadLimit { entries: 1, bytes: 0 };
            match log.reader.read(jraft_spi::LogIndex(index), limit, &mut out) {
                Ok(()) => assert_eq!(out, std::slice::from_ref(expected)),
                Err(error) => assert!(is_corrupt(&error), "{error}"),
            }
        }
    }
}

// SOFAJRaft: SegmentFileTest.testRecoverFromInvalidData
#[test]
fn appends_after_torn_batch() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.append(&entries(1..=2, 1)).unwrap();
    log.sync().unwrap();
    log.storage.append(&[sized_entry(3, 1, 2000)]).unwrap();
    // Fail the next fsync.
    disk.fail_after(0, |op| matches!(op, crate::testing::Op::Sync(_)));
    log.sync().unwrap_err();
    // Depending on the seed, the unsynced batch is torn or survives intact.
    let (mut saw_torn, mut saw_intact) = (false, false);
    for seed in 0..64 {
        let disk = disk.fork().crash(Crash::Tear(seed));
        let mut log = open(&disk).unwrap();
        let last_index = log.recovered.last.0;
        saw_torn |= last_index == 2;
        saw_intact |= last_index == 3;
        log.storage.append(&[entry(last_index + 1, 2)]).unwrap();
        log.sync().unwrap();
        let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
        assert_eq!(log.all_entries()[last_index as usize], entry(last_index + 1, 2));
    }
    assert_eq!((saw_torn, saw_intact), (true, true));
}

// SOFAJRaft: SegmentFileTest.testRecoverFromDirtyMagic
#[test]
fn bad_magic_drops_only_last_batch() {
    let (disk, written, _) = crashed_log();
    let bytes = disk.bytes(&segment(3));
    let is_batch = |offset: &usize| bytes[*offset..].starts_with(b"JRAFTBAT");
    let last = (4096..bytes.len()).step_by(8).rfind(is_batch).unwrap();
    disk.edit(&segment(3), |bytes| bytes[last] = 0);
    assert_eq!(open(&disk).unwrap().all_entries(), written[..7]);
}

#[test]
fn torn_tail_is_zeroed_and_logged_once() {
    let (disk, _, _) = crashed_log();
    let (path, page) = (segment(3), 4096);
    let end = disk.bytes(&path).iter().rposition(|&byte| byte != 0).unwrap() + 1;
    // Tear the last record. Its entire batch must be zeroed.
    disk.edit(&path, |bytes| bytes[end - 10] ^= 1);
    let mut lines = [Vec::new(), Vec::new()];
    for lines in &mut lines {
        let (log, captured) = capturing_logger();
        let options = WalOptions { segment_bytes: TINY_SEGMENT, ..WalOptions::default() };
        DataDirEngine::new(shared(disk.clone()), &dir(), options, log).groups().unwrap();
        lines.extend(captured.lock().iter().filter(|line| line.contains("torn tail")).cloned());
    }
    assert_eq!(lines[0].len(), 1, "{lines:?}");
    let offset: usize =
        lines[0][0].split("offset=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
    assert!(offset > page && offset < end, "{offset}");
    assert!(lines[0][0].contains(&format!("bytes={}", end - offset)), "{lines:?}");
    assert!(disk.bytes(&path)[offset..].iter().all(|&byte| byte == 0));
    assert_eq!(lines[1], Vec::<String>::new(), "the second recovery must find no torn tail");
}

#[test]
fn recovery_rewrites_pages_dropped_by_failed_fsync() {
    // After a failed fsync, the kernel may mark the unwritten pages as clean ("fsyncgate"). A
    // restarted process can read them from the page cache, but a later fsync does not persist them.
    let mut runner = Runner::new();
    // `Call::Append` takes the number of entries and the payload size of each.
    runner.run(&[Call::Append(2, 0), Call::Sync, Call::Append(2, 0)]).unwrap();
    runner.disk.fail_next_sync_and_drop_pages();
    assert!(runner.run(&[Call::Sync]).is_err());
    runner.crash(Crash::Kill).unwrap();
    assert_eq!(runner.current()[&group("g")].entries.len(), 4);
    // The model now requires these entries, because recovered entries must be durable.
    runner.crash(Crash::LoseUnsynced).unwrap();
}
