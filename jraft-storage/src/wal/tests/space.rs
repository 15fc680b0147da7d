//! Tests that groups that never compact do not keep segments in use, and that old entries are
//! verified.

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::OpenedLog;

use super::model::Crash;
use super::*;
use crate::testing::{new_disk, sized_entry};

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
    let options = WalOptions { segment_bytes: SEGMENT_BYTES, target_bytes: 0 };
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

/// The bound is three times the live bytes and four segments, plus two files that hold nothing yet:
/// the segment that was just started, and the prepared one.
#[test]
fn disk_use_is_bounded_with_silent_groups() {
    for large_group_entries in [0, 1500] {
        let mut workload = Workload::new(100);
        workload.append(1, large_group_entries);
        for round in 0..2000 {
            // Each quiet group writes two entries, in different segments, and then stays silent.
            if round % 10 == 0 {
                workload.append(2 + round / 10 % 98, 1);
            }
            workload.run_busy_round();
            let (used, live) = (workload.disk_bytes(), workload.live_bytes());
            // In segments this small, the header page and the reserve take a tenth of the space.
            let bound = 3 * live * 10 / 9 + 6 * SEGMENT_BYTES;
            assert!(used <= bound, "round {round}: {used} for {live}");
        }
        let usage = workload.engine.usage();
        assert_eq!(usage.disk_bytes, workload.disk_bytes());
        let live = workload.live_bytes();
        assert!((live..live + live / 20).contains(&usage.live_bytes), "{usage:?}, {live}");
        workload.assert_quiet_groups_are_intact();
    }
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
    (0..10).for_each(|_| drop(workload.engine.maintain().unwrap()));
    assert!(workload.disk_bytes() <= 4 * SEGMENT_BYTES, "{:?}", workload.disk.paths());
    let op_count = workload.disk.ops().len();
    (0..10).for_each(|_| drop(workload.engine.maintain().unwrap()));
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
fn corrupt_entry_of_open_group_is_reported_and_not_copied() {
    let mut workload = Workload::fragmented();
    flip_entry_of(&workload.disk, /* group number */ 2, /* index */ 3);
    let mut maintain = || workload.engine.maintain().unwrap();
    assert_eq!((0..5).flat_map(|_| maintain()).collect::<Vec<_>>(), [(group("g1"), LogIndex(3))]);
    assert_eq!(workload.copied_entries(), 2);
    workload.logs[1].0.storage.truncate_prefix(LogIndex(4)).unwrap();
    (0..10).for_each(|_| assert_eq!(workload.engine.maintain().unwrap(), []));
    assert!(workload.disk_bytes() <= 4 * SEGMENT_BYTES, "{:?}", workload.disk.paths());
    workload.engine.close().unwrap();
    let (log, entries) = open_and_read(&mut new_engine(&workload.disk), "g1").unwrap();
    assert_eq!((log.recovered.data_loss, entries.len()), (None, 9));
}

#[test]
fn corrupt_entry_of_closed_group_is_data_loss() {
    let mut workload = Workload::fragmented();
    workload.logs.pop();
    flip_entry_of(&workload.disk, /* group number */ 2, /* index */ 3);
    (0..10).for_each(|_| assert_eq!(workload.engine.maintain().unwrap(), []));
    assert!(segments(&workload.disk).len() <= 4, "{:?}", workload.disk.paths());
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

#[test]
fn keeps_segment_with_index_of_live_segment() {
    let mut workload = Workload::new(2);
    workload.append(1, 1);
    (0..70).for_each(|_| workload.run_busy_round());
    let segments = segments(&workload.disk);
    assert!(segments[..2] == [segment(1), segment(2)] && segments[2] > segment(3), "{segments:?}");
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
