//! A crash between any two calls to the disk leaves the old snapshot or the new one, whole.

use super::*;
use crate::testing::share_of;

/// Kills, power losses that take all, and such that take a part.
fn crashes() -> impl Iterator<Item = Crash> {
    [Crash::Kill, Crash::Lose].into_iter().chain((0..share_of(12) as u64).map(Crash::Tear))
}

/// What a process does with the opened storage until the disk fails.
type Work<'a> = &'a dyn Fn(&mut FileSnapshotStorage) -> Result<(), StorageError>;

/// Crashes at each call to a copy of `disk` in turn, and checks what is found; the flag tells that `work` was done.
fn crash_everywhere(disk: &SimDisk, work: Work<'_>, check: impl Fn((u64, bool), bool)) {
    for keep in 1..3 {
        let mut at = 0;
        loop {
            let ends = crashes().map(|how| crash_at(&disk.fork(), keep, at, how, work));
            let ends: Vec<_> = ends.collect();
            ends.iter().for_each(|(found, done)| check(*found, *done));
            if ends[0].1 {
                break;
            }
            at += 1;
        }
        assert!(at > 3, "{at} calls");
    }
}

fn crash_at(
    disk: &SimDisk,
    keep: usize,
    at: usize,
    how: Crash,
    work: Work<'_>,
) -> ((u64, bool), bool) {
    let mut storage = keeping(disk, keep);
    disk.fail(at, |_| true);
    let done = storage.open().map(drop).and_then(|()| work(&mut storage)).is_ok();
    let disk = disk.crash(how);
    let first = found(&mut keeping(&disk, keep));
    let disk = disk.crash(Crash::Lose);
    let mut storage = keeping(&disk, keep);
    assert_eq!(
        found(&mut storage),
        first,
        "what was found after call {at}, {how:?}, was not durable"
    );
    save(&mut storage, 99, false).unwrap();
    assert_eq!(found(&mut on(&disk.crash(Crash::Lose))), (99, false));
    (first, done)
}

#[test]
pub(super) fn a_crash_while_saving_leaves_the_old_snapshot_or_the_new_one() {
    for old in [&[][..], &[10], &[5, 10]] {
        let newest = old.last().copied().unwrap_or(0);
        crash_everywhere(
            &with(old, 2),
            &|storage| save(storage, 20, false).map(drop),
            |found, done| {
                assert!(found == (20, false) || (found == (newest, false) && !done), "{found:?}");
            },
        );
    }
}

#[test]
pub(super) fn an_installed_snapshot_is_known_as_such_from_the_moment_it_is_there() {
    crash_everywhere(
        &with(&[10], 1),
        &|storage| save(storage, 20, true).map(drop),
        |found, done| assert!(found == (20, true) || (found == (10, false) && !done), "{found:?}"),
    );
}

#[test]
pub(super) fn a_crash_while_settling_leaves_the_mark_or_removes_it() {
    let disk = with(&[10], 1);
    let mut storage = on(&disk);
    storage.open().unwrap();
    save(&mut storage, 20, true).unwrap();
    crash_everywhere(&disk, &FileSnapshotStorage::finish_install, |(index, installed), done| {
        assert!(index == 20 && !(installed && done))
    });
}

#[test]
pub(super) fn a_crash_while_old_snapshots_are_removed_harms_no_other() {
    // Opening removes all but the newest.
    crash_everywhere(&with(&[5, 10, 20], 3), &|storage| storage.prune(&|_| Ok(())), |found, _| {
        assert_eq!(found, (20, false))
    });
}

#[test]
pub(super) fn a_crash_while_a_damaged_snapshot_is_set_aside_loses_no_whole_one() {
    let disk = with(&[5, 10, 20, 30], 4);
    for index in [20, 30] {
        disk.flip_bit(&Path::new(ROOT).join(format!("snapshot_{index}/data")), 2999, 0);
    }
    crash_everywhere(&disk, &|storage| storage.prune(&|_| Ok(())), |found, _| {
        assert_eq!(found, (10, false))
    });
}
