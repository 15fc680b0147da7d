//! Tests that a crash at any disk operation leaves either the old or the new snapshot intact.

use super::*;
use crate::testing::sample_size;

/// Returns the kinds of crash to test: a killed process, a power loss that drops all unsynced
/// changes, and several power losses that drop a random subset of them.
fn crashes() -> impl Iterator<Item = Crash> {
    [Crash::Kill, Crash::LoseUnsynced]
        .into_iter()
        .chain((0..sample_size(12) as u64).map(Crash::Tear))
}

/// The index of the recovered snapshot (0 if there is none), and whether its install marker is set.
/// The marker means that the snapshot came from the leader, and that the node may still have to
/// reset its log to the snapshot's index.
type RecoveredSnapshot = (u64, bool);

const MARKED: bool = true;
const UNMARKED: bool = false;

/// A workload to run on the opened storage until the disk fails.
type Workload<'a> = &'a dyn Fn(&mut FileSnapshotStorage) -> Result<(), StorageError>;

/// Runs `workload` repeatedly on copies of `disk`, and crashes each run one disk operation later
/// than the previous run. `check` receives the recovered snapshot, and a flag that is set if
/// `workload` completed before the crash.
fn crash_at_each_operation(
    disk: &SimDisk,
    workload: Workload<'_>,
    check: impl Fn(RecoveredSnapshot, bool),
) {
    let mut op_count = 0;
    loop {
        let outcomes = crashes().map(|mode| crash_at(&disk.fork(), op_count, mode, workload));
        let outcomes: Vec<_> = outcomes.collect();
        outcomes.iter().for_each(|(snapshot, completed)| check(*snapshot, *completed));
        let (_, workload_completed) = outcomes[0];
        if workload_completed {
            break;
        }
        op_count += 1;
    }
    assert!(op_count > 3, "the workload must perform over 3 operations, got {op_count}");
}

/// Runs `workload`, crashes after `op_count` disk operations, and recovers. Returns the recovered
/// snapshot, and whether `workload` completed before the crash.
fn crash_at(
    disk: &SimDisk,
    op_count: usize,
    mode: Crash,
    workload: Workload<'_>,
) -> (RecoveredSnapshot, bool) {
    let mut storage = storage_on(disk);
    disk.fail_after(op_count, /* filter */ |_| true);
    let completed = storage.open().map(drop).and_then(|()| workload(&mut storage)).is_ok();
    let disk = disk.crash(mode);
    let recovered_snapshot = open_and_verify(&mut storage_on(&disk));
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut storage = storage_on(&disk);
    assert_eq!(
        open_and_verify(&mut storage),
        recovered_snapshot,
        "the snapshot recovered after operation {op_count} ({mode:?}) must be durable"
    );
    // The recovered storage must accept a new snapshot.
    save(&mut storage, /* index */ 99, UNMARKED).unwrap();
    assert_eq!(open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))), (99, UNMARKED));
    (recovered_snapshot, completed)
}

#[test]
pub(super) fn crash_during_save_leaves_old_or_new_snapshot() {
    for old_indexes in [&[][..], &[10], &[5, 10]] {
        let newest = old_indexes.last().copied().unwrap_or(0);
        crash_at_each_operation(
            &disk_with_snapshots(old_indexes),
            &|storage| save(storage, 20, UNMARKED).map(drop),
            |snapshot, completed| {
                assert!(
                    snapshot == (20, UNMARKED) || (snapshot == (newest, UNMARKED) && !completed),
                    "{snapshot:?}"
                );
            },
        );
    }
}

#[test]
pub(super) fn install_marker_is_durable_before_publish() {
    crash_at_each_operation(
        &disk_with_snapshots(&[10]),
        &|storage| save(storage, 20, MARKED).map(drop),
        |snapshot, completed| {
            assert!(
                snapshot == (20, MARKED) || (snapshot == (10, UNMARKED) && !completed),
                "{snapshot:?}"
            )
        },
    );
}

#[test]
pub(super) fn crash_while_clearing_install_marker_keeps_snapshot() {
    let disk = disk_with_snapshots(&[10]);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    save(&mut storage, 20, MARKED).unwrap();
    crash_at_each_operation(
        &disk,
        &FileSnapshotStorage::finish_install,
        |(index, is_marked), completed| assert!(index == 20 && !(is_marked && completed)),
    );
}

#[test]
pub(super) fn crash_during_cleanup_keeps_newest_snapshot() {
    // The older snapshots have no readers, so they are removed.
    crash_at_each_operation(
        &disk_with_snapshots(&[5, 10, 20]),
        &|storage| storage.prune(/* on_freed */ &|_| Ok(())),
        |snapshot, _| assert_eq!(snapshot, (20, UNMARKED)),
    );
}

#[test]
pub(super) fn crash_during_quarantine_keeps_intact_snapshot() {
    // Corrupt the two newest snapshots, so that the storage quarantines them.
    let disk = disk_with_snapshots(&[5, 10, 20, 30]);
    for index in [20, 30] {
        disk.flip_bit(
            &Path::new(ROOT).join(format!("snapshot_{index}/data")),
            /* byte */ 2999,
            /* bit */ 0,
        );
    }
    crash_at_each_operation(
        &disk,
        &|storage| storage.prune(/* on_freed */ &|_| Ok(())),
        |snapshot, _| assert_eq!(snapshot, (10, UNMARKED)),
    );
}
