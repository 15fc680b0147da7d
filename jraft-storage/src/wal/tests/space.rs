//! Tests that groups that never compact do not keep segments in use, and that old entries are
//! verified.

use jraft_spi::storage::{OpenedLog, ReadLimit};
use jraft_spi::{GroupId, LogIndex};

use super::super::pool::MAX_SET_ASIDE;
use super::model::Crash;
use super::*;
use crate::testing::{Op, new_disk, sized_entry};

const SEGMENT_BYTES: u64 = 128 << 10;
const ENTRY_BYTES: usize = 1000;

/// A log with one busy group, which keeps 20 entries, and groups that never compact.
struct Workload {
    disk: SimDisk,
    engine: DataDirEngine,
    /// Each log with its last index. The busy group is the first.
    logs: Vec<(OpenedLog, u64)>,
}

fn new_engine(disk: &SimDisk) -> DataDirEngine {
    let options = WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() };
    DataDirEngine::new(shared(disk.clone()), &dir(), options, null_logger())
}

/// Returns an entry whose payload also depends on its group.
fn entry_of(group: usize, index: u64) -> LogEntry {
    sized_entry(index, /* term */ 1 + group as u64, ENTRY_BYTES)
}

impl Workload {
    fn new(groups: usize) -> Self {
        let disk = new_disk();
        let mut engine = new_engine(&disk);
        let mut open = |number| (engine.open(&group(&format!("g{number}"))).unwrap(), 0);
        let logs = (0..groups).map(&mut open).collect();
        Self { disk, engine, logs }
    }

    fn append(&mut self, group: usize, count: u64) {
        let (log, last) = &mut self.logs[group];
        let entries: Vec<_> = (*last + 1..=*last + count).map(|i| entry_of(group, i)).collect();
        log.storage.append(&entries).unwrap();
        *last += count;
    }

    /// Appends an entry. Returns `false` if the disk is full.
    fn try_append(&mut self, group: usize) -> bool {
        let (log, last) = &mut self.logs[group];
        let is_appended = log.storage.append(&[entry_of(group, *last + 1)]).is_ok();
        *last += u64::from(is_appended);
        is_appended
    }

    fn run_busy_round(&mut self) {
        self.append(0, 10);
        let (log, last) = &mut self.logs[0];
        log.storage.truncate_prefix(LogIndex(last.saturating_sub(19))).unwrap();
        sync(&mut self.engine).unwrap();
    }

    /// Returns the size of the payloads that have not been compacted.
    fn live_bytes(&self) -> u64 {
        (20 + self.logs[1..].iter().map(|(_, last)| last).sum::<u64>()) * ENTRY_BYTES as u64
    }

    fn disk_bytes(&self) -> u64 {
        let files = self.disk.files().into_iter();
        files.filter(|(path, _)| path.starts_with("/data/log")).map(|(_, bytes)| bytes).sum()
    }

    fn maintain(&mut self, seconds: usize) -> Vec<(GroupId, LogIndex)> {
        (0..seconds).flat_map(|_| self.engine.maintain().unwrap()).collect()
    }

    /// Asserts that all files take at most three times the live bytes plus five segments.
    #[track_caller]
    fn assert_disk_use_is_bounded(&self) {
        let (used, live) = (self.disk_bytes(), self.live_bytes());
        assert!(used <= 3 * live + 5 * SEGMENT_BYTES, "{used} bytes for {live} live bytes");
    }

    fn copied_entries(&self) -> u32 {
        let records = stored_records(&self.disk).into_iter().map(|record| record.header);
        records.filter(|header| header.kind == Kind::Copy).map(|header| header.count).sum()
    }

    fn assert_quiet_groups_are_intact(&self) {
        let mut reopened = new_engine(&self.disk.fork().crash(Crash::LoseUnsynced));
        for (number, (log, last)) in self.logs.iter().enumerate().skip(1) {
            let expected: Vec<_> = (1..=*last).map(|index| entry_of(number, index)).collect();
            assert!(read(&*log.reader, 1, usize::MAX) == expected, "group {number}");
            let log = reopened.open(&group(&format!("g{number}"))).unwrap();
            assert!(read(&*log.reader, 1, usize::MAX) == expected, "group {number}");
        }
    }

    /// Leaves one entry of group 1 in each of 12 segments. They are not copied, because there is no
    /// sync after the compaction that frees the rest of these segments.
    fn fragmented() -> Self {
        let mut workload = Self::new(2);
        for _ in 0..12 {
            workload.append(1, 1);
            workload.append(0, 115);
        }
        sync(&mut workload.engine).unwrap();
        workload.logs[0].0.storage.truncate_prefix(LogIndex(12 * 115)).unwrap();
        workload
    }
}

#[test]
fn disk_use_is_bounded_with_silent_groups() {
    // The number of groups, and the entries that the first quiet group writes at the start.
    for (groups, entries) in [(3, 0), (3, 40), (3, 75), (3, 170), (100, 0), (100, 300), (100, 1500)]
    {
        let mut workload = Workload::new(groups);
        workload.append(1, entries);
        for round in 0..1200 {
            // Each other quiet group writes two entries, in different segments.
            if round % 5 == 0 && round / 5 < 2 * (groups - 2) {
                workload.append(2 + round / 5 % (groups - 2), 1);
            }
            workload.run_busy_round();
            workload.assert_disk_use_is_bounded();
        }
        let usage = workload.engine.usage();
        assert_eq!(usage.disk_bytes, workload.disk_bytes());
        let live = workload.live_bytes();
        assert!((live..live + live / 20).contains(&usage.live_bytes), "{usage:?}, {live}");
        workload.assert_quiet_groups_are_intact();
    }
}

/// The log grows to 17 segments, and is compacted every 20 seconds.
#[test]
fn spares_are_reused_by_busy_log_and_deleted_within_a_minute() {
    let mut workload = Workload::new(1);
    let mut created_files = Vec::new();
    for _ in 0..8 {
        for _ in 0..20 {
            workload.append(0, 100);
            workload.maintain(1);
        }
        workload.run_busy_round();
        let ops = workload.disk.ops();
        created_files.push(ops.iter().filter(|op| matches!(op, Op::Create(_))).count());
    }
    // Depending on its alignment, the log can span one more segment than in the first round.
    assert!(created_files[7] <= created_files[0] + 1, "{created_files:?}");
    workload.maintain(65);
    workload.assert_disk_use_is_bounded();
}

#[test]
fn removal_of_group_frees_its_space() {
    let mut workload = Workload::new(2);
    workload.append(1, 2000);
    sync(&mut workload.engine).unwrap();
    workload.logs.pop();
    workload.engine.remove(&group("g1")).unwrap();
    workload.maintain(65);
    workload.assert_disk_use_is_bounded();
}

#[test]
fn idle_copying_limits_number_of_small_reads() {
    let mut workload = Workload::new(301);
    for (log, _) in &mut workload.logs[1..] {
        log.storage.append(&[sized_entry(1, 1, 10)]).unwrap();
    }
    workload.append(0, 1000);
    sync(&mut workload.engine).unwrap();
    workload.logs[0].0.storage.truncate_prefix(LogIndex(1001)).unwrap();
    workload.maintain(1);
    assert_eq!(workload.copied_entries(), 64);
}

#[test]
fn copies_nothing_without_quiet_groups() {
    let mut workload = Workload::new(1);
    for _ in 0..150 {
        workload.run_busy_round();
        workload.engine.maintain().unwrap();
        assert_eq!(workload.copied_entries(), 0);
    }
}

#[test]
fn idle_log_frees_space_and_then_stops_writing() {
    let mut workload = Workload::fragmented();
    assert!(workload.disk_bytes() >= 12 * SEGMENT_BYTES);
    workload.maintain(65);
    assert!(workload.disk_bytes() <= 4 * SEGMENT_BYTES, "{:?}", workload.disk.paths());
    let op_count = workload.disk.ops().len();
    workload.maintain(10);
    assert_eq!(workload.disk.ops().len(), op_count);
    workload.assert_quiet_groups_are_intact();
}

/// Only one of these entries fits in a segment, so the log stays fragmented however it is copied.
#[test]
fn idle_log_does_not_copy_copies() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=120 {
        log.storage.append(&[sized_entry(index, 1, 5600)]).unwrap();
    }
    (0..60).for_each(|_| drop(log.engine.maintain().unwrap()));
    assert!(!disk.paths().contains(&segment(1)), "the first pass must copy the entries");
    let op_count = disk.ops().len();
    (0..3).for_each(|_| drop(log.engine.maintain().unwrap()));
    assert_eq!(disk.ops().len(), op_count);
}

#[test]
fn corrupt_entry_of_open_group_is_reported_and_pins_only_its_segment() {
    let mut workload = Workload::fragmented();
    flip_entry_of(&workload.disk, /* group number */ 2, /* index */ 3);
    assert_eq!(workload.maintain(65), [(group("g1"), LogIndex(3))]);
    // That segment, its index, the two newest segments and two spares.
    assert!(workload.disk_bytes() <= 6 * SEGMENT_BYTES, "{:?}", workload.disk.paths());
    workload.logs[1].0.storage.truncate_prefix(LogIndex(4)).unwrap();
    assert_eq!(workload.maintain(10), []);
    assert!(workload.disk_bytes() <= 4 * SEGMENT_BYTES, "{:?}", workload.disk.paths());
    workload.engine.close().unwrap();
    let (log, entries) = open_and_read(&mut new_engine(&workload.disk), "g1").unwrap();
    assert_eq!((log.recovered.data_loss, entries.len()), (None, 9));
}

#[test]
fn corrupt_entry_found_by_reader_is_reported_once() {
    let mut workload = Workload::new(1);
    (0..200).for_each(|_| workload.append(0, 1));
    sync(&mut workload.engine).unwrap();
    flip_entry_of(&workload.disk, /* group number */ 1, /* index */ 100);
    let limit = ReadLimit { entries: 1, bytes: 0 };
    workload.logs[0].0.reader.read(LogIndex(100), limit, &mut Vec::new()).unwrap_err();
    assert_eq!(workload.maintain(3), [(group("g0"), LogIndex(100))]);
}

#[test]
fn corrupt_entry_of_closed_group_is_data_loss() {
    let mut workload = Workload::fragmented();
    workload.logs.pop();
    flip_entry_of(&workload.disk, /* group number */ 2, /* index */ 3);
    assert_eq!(workload.maintain(10), []);
    assert!(segments(&workload.disk).len() <= 4, "{:?}", workload.disk.paths());
    let mut set_aside = workload.disk.paths();
    set_aside.retain(|path| path.extension().is_some_and(|kind| kind == "corrupt"));
    assert_eq!(set_aside.len(), MAX_SET_ASIDE, "ten segments held truncated entries");
    let log = new_engine(&workload.disk.crash(Crash::LoseUnsynced)).open(&group("g1")).unwrap();
    assert!(log.recovered.data_loss.is_some() && log.recovered.last.0 == 2, "{:?}", log.recovered);
}

#[test]
fn scrub_finds_corrupt_entry_within_a_day() {
    let mut workload = Workload::new(3);
    (0..3).for_each(|group| (0..200).for_each(|_| workload.append(group, 1)));
    sync(&mut workload.engine).unwrap();
    flip_entry_of(&workload.disk, /* group number */ 3, /* index */ 190);
    let mut found = (0..24 * 60 * 60).map(|second| (second, workload.engine.maintain().unwrap()));
    let (second, entries) = found.find(|(_, entries)| !entries.is_empty()).unwrap();
    assert_eq!(entries, [(group("g2"), LogIndex(190))]);
    assert!(second > 12 * 60 * 60, "the scrub must be throttled, but took {second} calls");
}

#[test]
fn compaction_and_removal_free_space_on_full_disk() {
    for (removes, segment_count) in [(false, 2), (false, 4), (true, 2), (true, 4)] {
        let disk = new_disk();
        let mut log = open(&disk).unwrap();
        let mut other = log.engine.open(&group("other")).unwrap();
        let used_bytes: u64 = disk.files().iter().map(|(_, length)| length).sum();
        disk.set_capacity(Some(used_bytes + (segment_count - 1) * SMALL_SEGMENT));
        let mut next = 1;
        while other.storage.append(&[sized_entry(next, 1, 0)]).is_ok() {
            next += 1;
        }
        assert!(log.storage.append(&[sized_entry(1, 1, 0)]).unwrap_err().is_full());
        assert!(log.storage.save_meta(&[1; 20]).unwrap_err().is_full());
        if removes {
            drop(other);
            log.engine.remove(&group("other")).unwrap();
        } else {
            other.storage.truncate_prefix(LogIndex(next)).unwrap();
        }
        log.storage.append(&[sized_entry(1, 1, 5000)]).unwrap();
        log.sync().unwrap();
        assert_eq!(open(&disk.crash(Crash::LoseUnsynced)).unwrap().all_entries().len(), 1);
    }
}

/// Fills a disk of 24 segments with the entries of group 0, and those of group 1, which writes
/// `first` entries at the start and `share` per hundred after that.
fn filled_disk(first: u64, share: u64) -> Workload {
    let mut workload = Workload::new(2);
    workload.disk.set_capacity(Some(24 * SEGMENT_BYTES + SEGMENT_BYTES / 2));
    workload.append(1, first);
    let mut groups = (0..).map(|count| usize::from(count % 100 < share));
    while workload.try_append(groups.next().unwrap()) {}
    sync(&mut workload.engine).unwrap();
    workload
}

#[test]
fn full_disk_accepts_writes_again_although_quiet_group_has_entries_in_every_segment() {
    for (first, share) in [(0, 2), (0, 40), (0, 70), (300, 2)] {
        for variant in 0..4 {
            let (removes, restarts) = (variant & 1 == 1, variant & 2 == 2);
            let mut workload = filled_disk(first, share);
            let (mut log, last) = workload.logs.remove(0);
            if removes {
                drop(log);
                workload.engine.remove(&group("g0")).unwrap();
            } else {
                log.storage.truncate_prefix(LogIndex(last + 1)).unwrap();
            }
            workload.engine.maintain().unwrap();
            if restarts {
                workload.engine.close().unwrap();
                workload.logs[0].0 = workload.engine.open(&group("g1")).unwrap();
            }
            // The writes never stop, and take three segments.
            let (log, last) = &mut workload.logs[0];
            let (end, mut seconds) = (*last + 350, 0);
            while *last < end {
                if log.storage.append(&[entry_of(1, *last + 1)]).is_ok() {
                    *last += 1;
                    continue;
                }
                seconds += 1;
                assert!(seconds < 5, "{first} {share} {variant}: {} are left", end - *last);
                workload.engine.maintain().unwrap();
            }
            let expected: Vec<_> = (1..=end).map(|index| entry_of(1, index)).collect();
            assert!(read(&*log.reader, 1, usize::MAX) == expected);
        }
    }
}

#[test]
fn keeps_segment_with_index_of_live_segment() {
    let mut workload = Workload::new(2);
    // These entries are in the segments 1 to 3, and are too many to be copied forward.
    workload.append(1, 330);
    (0..70).for_each(|_| workload.run_busy_round());
    let segments = segments(&workload.disk);
    assert!(segments[..4] == [1, 2, 3, 4].map(segment) && segments[4] > segment(5), "{segments:?}");
}

/// With `sync = false`, the compaction is only flushed.
#[test]
fn flushed_compaction_is_durable_before_segment_is_recycled() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=8 {
        log.storage.append(&[sized_entry(index, 1, 3000)]).unwrap();
        log.sync().unwrap();
    }
    log.storage.truncate_prefix(LogIndex(8)).unwrap();
    log.engine.flush().unwrap();
    assert!(!disk.paths().contains(&segment(1)));
    let log = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!((log.all_entries().len(), log.recovered.data_loss), (1, None));
}
