//! Tests for snapshot storage, on the real disk and the simulated one.

mod corruption;
mod crash;
mod files;
mod full_disk;
mod sofajraft;

use std::cell::RefCell;
use std::path::Path;

use jraft_test_support::snapshot_contract::{
    self as contract, draft, files, open_and_verify, save, table,
};

use super::*;
use crate::RealDisk;
use crate::testing::{Crash, SimDisk, new_disk, null_logger};

const ROOT: &str = "/data/snapshot";

fn storage_on(disk: &SimDisk) -> FileSnapshotStorage {
    FileSnapshotStorage::new(Arc::new(disk.clone()), ROOT, null_logger())
}

/// Returns a disk with snapshots at `indexes`, as a crash leaves it while they all have readers.
fn disk_with_snapshots(indexes: &[u64]) -> SimDisk {
    let disk = new_disk();
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    let save_at = |index: &u64| save(&mut storage, *index, /* is_from_leader */ false).unwrap();
    let _readers: Vec<_> = indexes.iter().map(save_at).collect();
    disk
}

/// Each case of the contract is a test that every `SnapshotStorage` must pass. Its argument is a
/// function that creates the storage, always on the same directory.
#[test]
fn satisfies_contract_on_real_disk() {
    for case in contract::CASES {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk::new()));
        let root = dir.path().join("new/snapshot");
        case(&|| Box::new(FileSnapshotStorage::new(disk.clone(), &root, null_logger())));
    }
}

#[test]
fn satisfies_contract_on_simulated_disk() {
    for case in contract::CASES {
        let disk = RefCell::new(new_disk());
        case(&|| {
            let next = disk.borrow().crash(Crash::LoseUnsynced);
            disk.replace(next);
            Box::new(storage_on(&disk.borrow()))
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
