//! Segment files that are made and taken back on a lane, beside the writes.

use std::sync::mpsc;
use std::time::Duration;

use jraft_spi::entity::LogIndex;

use super::model::Crash;
use super::*;
use crate::sim_disk::{Verdict, When};
use crate::testing::{Lanes, Op, entry, new_disk, sized};

/// Four pieces.
const LARGE: u64 = 1 << 20;

fn open_large(disk: &SimDisk) -> (Log, Lanes) {
    let mut log = open_at(Arc::new(disk.clone()), &dir(), LARGE).unwrap();
    let lanes = Lanes::default();
    log.engine.prepare_on(lanes.env());
    (log, lanes)
}

fn add(log: &mut Log, index: u64, bytes: usize) {
    log.storage.append(&[sized(index, 1, bytes)]).unwrap();
    log.sync().unwrap();
}

/// Whether a call to the disk makes a file, or changes one that is not in use.
fn is_for_later(op: &Op) -> bool {
    match op {
        Op::Write(path, ..) | Op::Sync(path) | Op::Create(path) => !is_segment(path),
        Op::Rename(..) | Op::Remove(_) | Op::SyncDir(_) | Op::SetLen(..) => true,
        _ => false,
    }
}

#[test]
fn the_writer_only_writes_and_syncs_while_the_lane_keeps_up() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    for index in 1..=100 {
        let before = disk.ops().len();
        add(&mut log, index, 75 << 10);
        if index % 20 == 0 {
            log.storage.truncate_prefix(LogIndex(index - 3)).unwrap();
            log.sync().unwrap();
        }
        let ops = disk.ops().split_off(before);
        assert!(!ops.iter().any(is_for_later), "at {index}: {ops:?}");
        lanes.finish();
    }
    assert!(segments(&disk).contains(&segment(8)));
}

#[test]
fn the_writer_fills_no_file_while_there_is_a_spare_even_if_the_lane_does_nothing() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    (1..=60).for_each(|index| add(&mut log, index, 75 << 10));
    log.storage.truncate_prefix(LogIndex(60)).unwrap();
    log.sync().unwrap();
    lanes.finish();
    lanes.kill();
    let before = disk.ops().len();
    (61..=90).for_each(|index| add(&mut log, index, 75 << 10));
    let ops = disk.ops().split_off(before);
    let is_fill = |op: &&Op| {
        matches!(op, Op::Create(_))
            || matches!(op, Op::Write(path, _, length) if !is_segment(path) && *length > 64)
    };
    assert_eq!(ops.iter().filter(is_fill).count(), 0, "{ops:?}");
    assert!(ops.iter().filter(|op| matches!(op, Op::Rename(..))).count() == 1, "{ops:?}");
}

#[test]
fn a_log_that_takes_little_takes_little_room() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    lanes.finish();
    (1..=100).for_each(|index| add(&mut log, index, 100));
    lanes.finish();
    assert_eq!(disk.paths(), [segment(1)]);
    (101..=110).for_each(|index| add(&mut log, index, 50 << 10));
    lanes.finish();
    assert_eq!(disk.paths().len(), 5, "much is written: {:?}", disk.paths());
}

/// Writes from another thread, as the lane of the log does. Fails if that has to wait for this one.
fn write_meanwhile(mut log: Log, next: u64) -> Log {
    let (sender, written) = mpsc::channel();
    std::thread::scope(|threads| {
        threads.spawn(move || {
            add(&mut log, next, 100);
            sender.send(log).expect("the test waits");
        });
        written.recv_timeout(Duration::from_secs(20)).expect("the write waits for a file")
    })
}

#[test]
fn a_write_does_not_wait_for_a_file_that_is_made_or_taken_back_and_the_lane_makes_way() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    (1..=9).for_each(|index| add(&mut log, index, 75 << 10));
    let (shared, count) = (Arc::new(parking_lot::Mutex::new(Some(log))), Arc::default());
    let (log, met) = (Arc::clone(&shared), Arc::<parking_lot::Mutex<u64>>::clone(&count));
    disk.set_hook(Some(Arc::new(move |op: &Op, when| {
        if when == When::Before && is_for_later(op) {
            let mut met = met.lock();
            *met += 1;
            let taken = log.lock().take().expect("one call at a time");
            *log.lock() = Some(write_meanwhile(taken, 9 + *met));
        }
        Verdict::Go
    })));
    lanes.finish();
    disk.set_hook(None);
    let met = *count.lock();
    assert!(met > 20, "{met} calls to the disk");
    assert!(lanes.paused() > Duration::ZERO);
    let log = shared.lock().take().unwrap();
    assert_eq!(read(&*log.reader, 10, 1000).len() as u64, met);
}

#[test]
fn the_lane_takes_larger_pieces_when_the_next_segment_would_be_late() {
    let disk = new_disk();
    let mut log = open_at(Arc::new(disk.clone()), &dir(), 8 << 20).unwrap();
    let lanes = Lanes::default();
    log.engine.prepare_on(lanes.env());
    let filled_by_one_piece = |disk: &SimDisk| -> usize {
        let before = disk.ops().len();
        lanes.go_on();
        let ops = disk.ops().split_off(before);
        let filled = ops.iter().filter_map(|op| match op {
            Op::Write(path, _, length) if !is_segment(path) => Some(*length),
            _ => None,
        });
        filled.sum()
    };
    (1..=3).for_each(|index| add(&mut log, index, 1 << 20));
    assert_eq!(filled_by_one_piece(&disk), 256 << 10);
    (4..=7).for_each(|index| add(&mut log, index, 1 << 20));
    assert_eq!(filled_by_one_piece(&disk), 4 << 20);
}

#[test]
fn a_lane_pauses_only_while_entries_come_in() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    (1..=9).for_each(|index| add(&mut log, index, 75 << 10));
    lanes.finish();
    assert_eq!(lanes.paused(), Duration::ZERO);
}

#[test]
fn a_crash_while_a_file_is_filled_leaves_nothing_of_it() {
    for pieces in 1..=4 {
        for how in [Crash::Kill, Crash::Lose, Crash::Tear(pieces)] {
            let disk = new_disk();
            let (mut log, lanes) = open_large(&disk);
            (1..=2).for_each(|index| add(&mut log, index, 75 << 10));
            (0..pieces).for_each(|_| assert!(lanes.go_on()));
            let is_whole = pieces == 4;
            let spares: Vec<_> =
                disk.files().into_iter().filter(|(path, _)| !is_segment(path)).collect();
            assert_eq!(spares.len(), 1);
            assert_eq!(spares[0].1 == LARGE, is_whole, "{spares:?}");
            lanes.kill();
            drop(log);
            let disk = disk.crash(how);
            let (mut log, lanes) = open_large(&disk);
            let left = disk.files();
            assert!(left.iter().all(|(_, length)| *length == LARGE), "{how:?}, {pieces}: {left:?}");
            assert_eq!(log.all().len(), 2);
            (3..=16).for_each(|index| add(&mut log, index, 75 << 10));
            lanes.finish();
            assert_eq!(read(&*log.reader, 1, 99).len(), 16);
        }
    }
}

#[test]
fn after_the_engine_was_dropped_its_lane_changes_nothing() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    (1..=9).for_each(|index| add(&mut log, index, 75 << 10));
    assert!(lanes.go_on());
    drop(log);
    let before = disk.ops().len();
    lanes.finish();
    assert_eq!(disk.ops().len(), before, "the directory may belong to another engine");
}

#[test]
fn an_error_of_the_lane_ends_the_log_and_a_full_disk_does_not() {
    let disk = new_disk();
    let (mut log, lanes) = open_large(&disk);
    (1..=9).for_each(|index| add(&mut log, index, 75 << 10));
    let used: u64 = disk.files().iter().map(|(_, length)| length).sum();
    disk.set_capacity(Some(used + LARGE / 2));
    lanes.finish();
    let left: u64 = disk.files().iter().map(|(_, length)| length).sum();
    assert_eq!(left, used, "term and vote may need the room");
    add(&mut log, 10, 75 << 10);
    disk.set_capacity(None);
    (11..=20).for_each(|index| add(&mut log, index, 75 << 10));
    disk.fail(0, |op| matches!(op, Op::Write(..)));
    lanes.finish();
    let error = log.storage.append(&[entry(21, 1)]).unwrap_err().to_string();
    assert!(error.contains("told to fail"), "{error}");
}
