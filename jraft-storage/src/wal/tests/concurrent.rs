//! Tests for reads that run concurrently with appends, truncation and segment recycling.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::scope;

use jraft_spi::LogIndex;
use jraft_spi::storage::ReadLimit;

use super::*;
use crate::testing::{new_disk, sized_entry};

#[test]
fn concurrent_readers_see_exactly_appended_entries() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn crate::Disk> = Arc::new(crate::RealDisk::new());
    let mut log = open_at(disk, dir.path(), /* segment_bytes */ 64 * 1024).unwrap();
    let reader = Arc::clone(&log.reader);
    let (first, last, is_finished) = (AtomicU64::new(1), AtomicU64::new(0), AtomicBool::new(false));
    scope(|threads| {
        for thread in 0..3 {
            let (reader, first, last, is_finished) = (&reader, &first, &last, &is_finished);
            threads.spawn(move || {
                let mut rounds = 0;
                while !is_finished.load(Ordering::Acquire) || rounds < 100 {
                    rounds += 1;
                    let end = last.load(Ordering::Acquire);
                    let from = (end + 1).saturating_sub(1 + (rounds * 7 + thread) % 400).max(1);
                    let mut out = Vec::new();
                    let limit = ReadLimit { entries: 100, bytes: 20_000 };
                    reader.read(LogIndex(from), limit, &mut out).unwrap();
                    for (index, entry) in (from..).zip(&out) {
                        assert_eq!(*entry, sized_entry(index, /* term */ 1, payload_size(index)));
                    }
                    if out.is_empty() {
                        let first_index = first.load(Ordering::Acquire);
                        assert!(
                            from < first_index || from > end,
                            "entry {from} must be readable, because the log holds \
                             {first_index} to {end}"
                        );
                    }
                }
            });
        }
        let mut next = 1;
        for round in 0..400 {
            let batch: Vec<LogEntry> =
                (next..next + 25).map(|index| sized_entry(index, 1, payload_size(index))).collect();
            next += 25;
            log.storage.append(&batch).unwrap();
            last.store(next - 1, Ordering::Release);
            if round % 10 == 9 {
                first.store(next - 200, Ordering::Release);
                log.storage.truncate_prefix(LogIndex(next - 200)).unwrap();
            }
            if round % 3 == 0 {
                log.sync().unwrap();
            }
        }
        is_finished.store(true, Ordering::Release);
    });
}

/// The segment is recycled after the reader has located its entries, but before it reads them.
#[test]
fn truncation_during_read_is_not_corruption() {
    for reset in [false, true] {
        let disk = new_disk();
        let mut log = open(&disk).unwrap();
        for index in 1..=9 {
            log.storage.append(&[sized_entry(index, /* term */ 1, /* length */ 3000)]).unwrap();
            log.sync().unwrap();
        }
        let reader = Arc::clone(&log.reader);
        let first_new_index = if reset { 1 } else { 10 };
        disk.on_next_read(move || {
            if reset {
                log.storage.reset(LogIndex(1)).unwrap();
            } else {
                log.storage.truncate_prefix(LogIndex(10)).unwrap();
            }
            log.sync().unwrap();
            // Equal sizes put the new entries at the offsets of the old ones.
            for index in first_new_index..first_new_index + 12 {
                log.storage.append(&[sized_entry(index, /* term */ 2, /* length */ 3000)]).unwrap();
                log.sync().unwrap();
            }
        });
        let mut out = Vec::new();
        let limit = ReadLimit { entries: 3, bytes: usize::MAX };
        reader.read(LogIndex(1), limit, &mut out).unwrap();
        let new_entries: Vec<LogEntry> = (1..=3).map(|index| sized_entry(index, 2, 3000)).collect();
        assert_eq!(out, if reset { new_entries } else { Vec::new() });
    }
}

fn payload_size(index: u64) -> usize {
    20 + (index % 11) as usize * 60
}
