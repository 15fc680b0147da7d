//! Tests that a crash at any disk operation leaves either the old or the new snapshot intact.

use super::*;
use crate::testing::sample_size;

/// Returns a kill, a total power loss, and several partial power losses.
fn crashes() -> impl Iterator<Item = Crash> {
    [Crash::Kill, Crash::Lose].into_iter().chain((0..sample_size(12) as u64).map(Crash::Tear))
}

/// A workload to run on the opened storage until the disk fails.
type Work<'a> = &'a dyn Fn(&mut FileSnapshotStorage) -> Result<(), StorageError>;

/// Crashes a copy of `disk` at each operation in turn. `check` receives the recovered snapshot
/// (index, installed) and whether `work` completed.
fn crash_everywhere(disk: &SimDisk, work: Work<'_>, check: impl Fn((u64, bool), bool)) {
    for max_snapshots in 1..3 {
        let mut at = 0;
        loop {
            let ends = crashes().map(|mode| crash_at(&disk.fork(), max_snapshots, at, mode, work));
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
    max_snapshots: usize,
    at: usize,
    mode: Crash,
    work: Work<'_>,
) -> ((u64, bool), bool) {
    let mut storage = storage_retaining(disk, max_snapshots);
    disk.fail(at, |_| true);
    let done = storage.open().map(drop).and_then(|()| work(&mut storage)).is_ok();
    let disk = disk.crash(mode);
    let first = found(&mut storage_retaining(&disk, max_snapshots));
    let disk = disk.crash(Crash::Lose);
    let mut storage = storage_retaining(&disk, max_snapshots);
    assert_eq!(
        found(&mut storage),
        first,
        "the snapshot recovered after operation {at} ({mode:?}) was not durable"
    );
    save(&mut storage, 99, false).unwrap();
    assert_eq!(found(&mut storage_on(&disk.crash(Crash::Lose))), (99, false));
    (first, done)
}

#[test]
pub(super) fn crash_during_save_leaves_old_or_new_snapshot() {
    for old in [&[][..], &[10], &[5, 10]] {
        let newest = old.last().copied().unwrap_or(0);
        crash_everywhere(
            &disk_with(old, 2),
            &|storage| save(storage, 20, false).map(drop),
            |found, done| {
                assert!(found == (20, false) || (found == (newest, false) && !done), "{found:?}");
            },
        );
    }
}

#[test]
pub(super) fn install_marker_is_durable_before_publish() {
    crash_everywhere(
        &disk_with(&[10], 1),
        &|storage| save(storage, 20, true).map(drop),
        |found, done| assert!(found == (20, true) || (found == (10, false) && !done), "{found:?}"),
    );
}

#[test]
pub(super) fn crash_while_clearing_install_marker_keeps_snapshot() {
    let disk = disk_with(&[10], 1);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    save(&mut storage, 20, true).unwrap();
    crash_everywhere(&disk, &FileSnapshotStorage::finish_install, |(index, installed), done| {
        assert!(index == 20 && !(installed && done))
    });
}

#[test]
pub(super) fn crash_during_cleanup_keeps_newest_snapshot() {
    // Opening the storage removes all but the newest snapshot.
    crash_everywhere(
        &disk_with(&[5, 10, 20], 3),
        &|storage| storage.prune(&|_| Ok(())),
        |found, _| assert_eq!(found, (20, false)),
    );
}

#[test]
pub(super) fn crash_during_quarantine_keeps_intact_snapshot() {
    let disk = disk_with(&[5, 10, 20, 30], 4);
    for index in [20, 30] {
        disk.flip_bit(&Path::new(ROOT).join(format!("snapshot_{index}/data")), 2999, 0);
    }
    crash_everywhere(&disk, &|storage| storage.prune(&|_| Ok(())), |found, _| {
        assert_eq!(found, (10, false))
    });
}
