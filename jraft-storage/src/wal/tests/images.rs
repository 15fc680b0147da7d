//! Checks every *crash image* of a workload with three groups: at each fsync, every subset of the
//! unsynced sectors and directory changes may be what a power loss leaves.
//!
//! Each image is opened, compared with the model, written to, and opened again. Also corrupts each
//! record of the same workload.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use super::model::{Call, Crash, Runner, recovered_state};
use super::*;
use crate::sim_disk::{HookAction, HookPhase, Op, SECTOR};

/// Returns a workload in which one group compacts often, one never does, and one is removed and
/// created again. Three rounds fill a segment.
fn script(rounds: usize) -> Vec<Call> {
    use Call::*;
    let mut script = vec![Select("quiet"), Elect, AppendConfiguration, Sync];
    for round in 0..rounds {
        script.extend([Select("busy"), Retain(1), Append(2, 1500 + round * 37 % 300)]);
        script.extend(match round % 8 {
            0 => vec![Elect, Append(1, 0)],
            1 | 5 => vec![Select("quiet"), Append(1, 40), Retain(12)],
            2 => vec![TruncateSuffix(1), Append(1, 300)],
            3 => vec![Select("temporary"), Elect, Append(3, 100)],
            4 => vec![Select("temporary"), Reset(2), Append(1, 0)],
            6 => vec![Maintain, Select("quiet"), TruncateSuffix(1), Append(1, 40)],
            _ => vec![Select("temporary"), Remove],
        });
        script.push(Sync);
    }
    script
}

/// Runs `run`, and returns a copy of the disk from just before each fsync.
fn disks_before_fsyncs(disk: &SimDisk, run: impl FnOnce()) -> Vec<SimDisk> {
    let copies = Arc::new(Mutex::new(Vec::new()));
    let (hook_copies, hook_disk) = (Arc::clone(&copies), disk.clone());
    disk.set_hook(Some(Arc::new(move |op: &Op, phase| {
        if phase == HookPhase::Before && matches!(op, Op::Sync(_) | Op::SyncDir(_)) {
            hook_copies.lock().push(hook_disk.fork());
        }
        HookAction::Proceed
    })));
    run();
    disk.set_hook(None);
    std::mem::take(&mut *copies.lock())
}

/// Returns the results of a power loss: all of them if there are at most `max_changes` unsynced
/// changes, and otherwise a sample of 8.
fn crash_images(disk: &SimDisk, max_changes: u32) -> impl Iterator<Item = SimDisk> {
    let mut changes = 0;
    disk.fork_after_power_loss(&mut || {
        changes += 1;
        true
    });
    let mut random = Xoshiro256PlusPlus::seed_from_u64(disk.last_op_number());
    let subsets: Vec<u64> = if changes <= max_changes {
        (0..1 << changes).collect()
    } else {
        [0, u64::MAX].into_iter().chain((0..6).map(|_| random.next_u64())).collect()
    };
    subsets.into_iter().map(move |mut subset| {
        disk.fork_after_power_loss(&mut || {
            subset = subset.rotate_right(1);
            subset >> 63 == 1
        })
    })
}

fn check_image(model: &Runner, image: SimDisk) {
    let mut runner = model.fork(image);
    runner.run(&[Call::Select("busy"), Call::Append(1, 0), Call::Sync]).unwrap();
    runner.crash(Crash::LoseUnsynced).unwrap();
}

/// Checks the crash images of `rounds` rounds, and those of the recovery from every 200th of them.
/// Returns how many there were.
fn check_crash_images(rounds: usize, max_changes: u32) -> usize {
    let (mut runner, mut count, mut has_copied) = (Runner::new(), 0, false);
    for call in script(rounds) {
        let (disk, before) = (runner.disk.clone(), runner.fork(runner.disk.clone()));
        let is_sync = matches!(call, Call::Sync);
        let disks = disks_before_fsyncs(&disk, || runner.run(&[call]).unwrap());
        // A sync narrows the model to one state, which applies only once the sync is complete.
        let model = if is_sync { &before } else { &runner };
        for image in disks.iter().flat_map(|disk| crash_images(disk, max_changes)) {
            count += 1;
            if count % 200 == 0 {
                let copy = image.fork();
                let disks = disks_before_fsyncs(&copy, || model.fork(copy.clone()).open().unwrap());
                let images = disks.iter().flat_map(|disk| crash_images(disk, 4));
                count += images.map(|image| check_image(model, image)).count();
            }
            check_image(model, image);
        }
        has_copied |= is_sync && stored_records(&disk).iter().any(|r| r.header.kind == Kind::Copy);
    }
    assert!(has_copied && !runner.disk.paths().contains(&segment(5)), "the workload is too short");
    count
}

#[test]
fn recovers_from_sample_of_crash_images() {
    let count = check_crash_images(/* rounds */ 40, /* max_changes */ 3);
    assert!(count > 700, "{count} images");
}

#[test]
#[ignore = "takes up to a minute"]
fn recovers_from_all_crash_images() {
    let count = check_crash_images(/* rounds */ 240, /* max_changes */ 11);
    println!("{count} images");
    assert!(count > 90_000, "{count} images");
}

/// Opens and reads all groups of a damaged copy of the runner's directory. Each must be unchanged
/// or report a data loss. Returns whether all are unchanged.
fn is_intact_after(runner: &Runner, damage: impl FnOnce(&SimDisk)) -> bool {
    let (mut original, disk) = (engine(&runner.disk.fork()), runner.disk.fork());
    damage(&disk);
    let (mut damaged, mut is_intact) = (engine(&disk), true);
    for (name, expected) in runner.current() {
        let (log, _) = open_and_read(&mut damaged, name.as_str()).unwrap();
        let actual = recovered_state(&log);
        if log.recovered.data_loss.is_some() {
            is_intact = false;
        } else {
            let incarnation = original.open(name).unwrap().recovered.incarnation;
            assert_eq!(log.recovered.incarnation, incarnation);
            assert_eq!(actual, **expected, "group {name}");
        }
    }
    assert!(!is_intact || damaged.groups().unwrap() == original.groups().unwrap());
    is_intact
}

#[test]
fn corruption_of_any_record_is_harmless_or_reported() {
    let (mut lossy_kinds, mut harmless_count) = (BTreeSet::new(), 0);
    // The lengths differ, so that each kind of record occurs in the newest segment.
    for rounds in 20..32 {
        let mut runner = Runner::new();
        runner.run(&script(rounds)).unwrap();
        runner.run(&[Call::Reopen]).unwrap();
        for StoredRecord { path, bytes, header, .. } in stored_records(&runner.disk) {
            let at = (bytes.start + rounds * 7 % bytes.len()) as u64;
            let is_intact = match rounds % 4 {
                0 => is_intact_after(&runner, |disk| disk.zero_sector(&path, at / SECTOR)),
                1 => is_intact_after(&runner, |disk| {
                    disk.copy_sector((&path, /* sector */ 9), (&path, at / SECTOR));
                }),
                _ => is_intact_after(&runner, |disk| disk.flip_bit(&path, at, /* bit */ 2)),
            };
            lossy_kinds.extend((!is_intact).then_some(header.kind as u8));
            harmless_count += usize::from(is_intact);
        }
        for path in segments(&runner.disk) {
            is_intact_after(&runner, |disk| disk.remove_file(&path));
        }
        assert!(!is_intact_after(&runner, |disk| disk.remove_file(&end_file())));
        for slot in [0, 4096] {
            assert!(is_intact_after(&runner, |disk| disk.flip_bit(&end_file(), slot + 30, 0)));
        }
    }
    assert_eq!(Vec::from_iter(lossy_kinds), [1, 2, 3, 4, 5, 6, 7, 8, 16, 17, 18]);
    assert!(harmless_count > 100, "{harmless_count}");
}
