//! Tests that a crash at any disk operation leaves either the old or the new snapshot intact.

use super::*;
use crate::testing::sample_size;

/// Returns the kinds of crash to test: a killed process, a power loss that drops all unsynced
/// changes, and several power losses that drop a random subset of them.
fn crashes() -> impl Iterator<Item = Crash> {
    [Crash::Kill, Crash::LoseUnsynced].into_iter().chain((0..sample_size(12) as u64).map(Crash::Tear))
}

/// A workload to run on the opened storage until the disk fails.
type Workload<'a> = &'a dyn Fn(&mut FileSnapshotStorage) -> Result<(), StorageError>;

/// Runs `workload` repeatedly on copies of `disk`, and crashes each run one disk operation later
/// than the previous run. `check` receives the recovered snapshot, as its index and whether its
/// install marker is set, and whether `workload` completed before the crash.
fn crash_at_each_operation(
    disk: &SimDisk,
    workload: Workload<'_>,
    check: impl Fn((u64, bool), bool),
) {
    for max_snapshots in 1..3 {
        let mut op_count = 0;
        loop {
            let outcomes = crashes()
                .map(|mode| crash_at(&disk.fork(), max_snapshots, op_count, mode, workload));
            let outcomes: Vec<_> = outcomes.collect();
            outcomes.iter().for_each(|(snapshot, completed)| check(*snapshot, *completed));
            if outcomes[0].1 {
                break;
            }
            op_count += 1;
        }
        assert!(op_count > 3, "the workload must perform over 3 operations, got {op_count}");
    }
}

/// Runs `workload`, crashes after `op_count` disk operations, and recovers. Returns the arguments
/// for the `check` of [`crash_at_each_operation`].
fn crash_at(
    disk: &SimDisk,
    max_snapshots: usize,
    op_count: usize,
    mode: Crash,
    workload: Workload<'_>,
) -> ((u64, bool), bool) {
    let mut storage = storage_retaining(disk, max_snapshots);
    disk.fail_after(op_count, |_| true);
    let completed = storage.open().map(drop).and_then(|()| workload(&mut storage)).is_ok();
    let disk = disk.crash(mode);
    let recovered_snapshot = open_and_verify(&mut storage_retaining(&disk, max_snapshots));
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut storage = storage_retaining(&disk, max_snapshots);
    assert_eq!(
        open_and_verify(&mut storage),
        recovered_snapshot,
        "the snapshot recovered after operation {op_count} ({mode:?}) must be durable"
    );
    // The recovered storage must accept a new snapshot.
    save(&mut storage, 99, false).unwrap();
    assert_eq!(open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))), (99, false));
    (recovered_snapshot, completed)
}

#[test]
pub(super) fn crash_during_save_leaves_old_or_new_snapshot() {
    for old_indexes in [&[][..], &[10], &[5, 10]] {
        let newest = old_indexes.last().copied().unwrap_or(0);
        crash_at_each_operation(
            &disk_with_snapshots(old_indexes, 2),
            &|storage| save(storage, 20, false).map(drop),
            |snapshot, completed| {
                assert!(
                    snapshot == (20, false) || (snapshot == (newest, false) && !completed),
                    "{snapshot:?}"
                );
            },
        );
    }
}

#[test]
pub(super) fn install_marker_is_durable_before_publish() {
    crash_at_each_operation(
        &disk_with_snapshots(&[10], 1),
        &|storage| save(storage, 20, true).map(drop),
        |snapshot, completed| {
            assert!(
                snapshot == (20, true) || (snapshot == (10, false) && !completed),
                "{snapshot:?}"
            )
        },
    );
}

#[test]
pub(super) fn crash_while_clearing_install_marker_keeps_snapshot() {
    let disk = disk_with_snapshots(&[10], 1);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    save(&mut storage, 20, true).unwrap();
    crash_at_each_operation(
        &disk,
        &FileSnapshotStorage::finish_install,
        |(index, installed), completed| assert!(index == 20 && !(installed && completed)),
    );
}

#[test]
pub(super) fn crash_during_cleanup_keeps_newest_snapshot() {
    // The disk holds more snapshots than the storage is configured to retain, so the oldest ones
    // are removed.
    crash_at_each_operation(
        &disk_with_snapshots(&[5, 10, 20], 3),
        &|storage| storage.prune(&|_| Ok(())),
        |snapshot, _| assert_eq!(snapshot, (20, false)),
    );
}

#[test]
pub(super) fn crash_during_quarantine_keeps_intact_snapshot() {
    let disk = disk_with_snapshots(&[5, 10, 20, 30], 4);
    for index in [20, 30] {
        disk.flip_bit(&Path::new(ROOT).join(format!("snapshot_{index}/data")), 2999, 0);
    }
    crash_at_each_operation(&disk, &|storage| storage.prune(&|_| Ok(())), |snapshot, _| {
        assert_eq!(snapshot, (10, false))
    });
}
