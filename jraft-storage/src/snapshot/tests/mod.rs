//! Tests for snapshot storage, on the real disk and the simulated one.

#[path = "../../../../jraft-core/spi/tests/contract/snapshot.rs"]
mod contract;
mod corruption;
mod crash;
mod files;
mod full_disk;
mod sofajraft;

use std::cell::RefCell;
use std::path::Path;

use contract::{draft, files, open_and_verify, save, table};

use super::*;
use crate::RealDisk;
use crate::testing::{Crash, SimDisk, new_disk, null_logger};

const ROOT: &str = "/data/snapshot";

fn storage_on(disk: &SimDisk) -> FileSnapshotStorage {
    storage_retaining(disk, 1)
}

fn storage_retaining(disk: &SimDisk, max_snapshots: usize) -> FileSnapshotStorage {
    FileSnapshotStorage::new(Arc::new(disk.clone()), ROOT, max_snapshots, null_logger())
}

/// Returns a disk with snapshots at `indexes`.
fn disk_with_snapshots(indexes: &[u64], max_snapshots: usize) -> SimDisk {
    let disk = new_disk();
    let mut storage = storage_retaining(&disk, max_snapshots);
    storage.open().unwrap();
    for index in indexes {
        let is_from_leader = false;
        save(&mut storage, *index, is_from_leader).unwrap();
    }
    disk
}

/// Each case of the contract is a test that every `SnapshotStorage` must pass. Its argument is a
/// function that creates the storage, always on the same directory.
#[test]
fn satisfies_contract_on_real_disk() {
    for case in contract::CASES {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk::new()));
        let root = dir.path().join("new/snapshot");
        case(&|| Box::new(FileSnapshotStorage::new(disk.clone(), &root, 1, null_logger())));
    }
}

#[test]
fn satisfies_contract_on_simulated_disk() {
    for (case, max_snapshots) in contract::CASES.into_iter().flat_map(|case| [(case, 1), (case, 2)])
    {
        let disk = RefCell::new(new_disk());
        case(&|| {
            let next = disk.borrow().crash(Crash::LoseUnsynced);
            disk.replace(next);
            Box::new(storage_retaining(&disk.borrow(), max_snapshots))
        });
    }
}

#[test]
#[ignore = "takes half a minute"]
fn exhaustive_crashes() {
    crate::testing::run_exhaustively(&[
        crash::crash_during_save_leaves_old_or_new_snapshot,
        crash::install_marker_is_durable_before_publish,
        crash::crash_while_clearing_install_marker_keeps_snapshot,
        crash::crash_during_cleanup_keeps_newest_snapshot,
        crash::crash_during_quarantine_keeps_intact_snapshot,
    ]);
}
