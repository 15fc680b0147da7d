//! Tests that a full disk leaves the old snapshot intact, and that saving works again once space is
//! available.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::Op;

/// The `is_from_leader` flag of a snapshot that was taken locally, and not received from the
/// leader.
const NOT_INSTALLED: bool = false;

/// Saves a snapshot while disk operation number `op_index` fails with a disk-full error, and checks
/// what can be recovered. Returns `false` if the save finished before reaching that operation.
fn run_with_full_disk(op_index: usize, is_from_leader: bool) -> bool {
    let disk = disk_with_snapshots(/* indexes */ &[10]);
    let mut storage = storage_on(&disk);
    let old_snapshot = storage.open().unwrap().newest.unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let hook_count = Arc::clone(&count);
    disk.set_hook(Some(Arc::new(move |_: &Op, phase| {
        let should_fail =
            phase == HookPhase::Before && hook_count.fetch_add(1, Ordering::Relaxed) == op_index;
        if should_fail { HookAction::Fail(ErrorKind::StorageFull) } else { HookAction::Proceed }
    })));
    let is_saved = save(&mut storage, 20, is_from_leader).is_ok();
    disk.set_hook(None);
    contract::assert_snapshot(&*old_snapshot, 10);
    // `open_and_verify` returns the newest snapshot's index and its `is_install_pending` flag.
    let (newest, _) = open_and_verify(&mut storage_on(&disk.fork().crash(Crash::LoseUnsynced)));
    assert!(
        newest == 20 || (newest == 10 && !is_saved),
        "full disk at operation {op_index}: recovered snapshot {newest}"
    );
    save(&mut storage, 30, NOT_INSTALLED)
        .unwrap_or_else(|error| panic!("after a full disk at {op_index}: {error}"));
    assert_eq!(
        open_and_verify(&mut storage_on(&disk.crash(Crash::LoseUnsynced))),
        (30, NOT_INSTALLED)
    );
    count.load(Ordering::Relaxed) > op_index
}

#[test]
fn full_disk_at_any_operation_keeps_old_snapshot() {
    let mut op_count = 0;
    while run_with_full_disk(op_count, /* is_from_leader */ op_count % 2 == 0) {
        op_count += 1;
    }
    assert!(op_count > 20, "a save must perform over 20 operations, got {op_count}");
}

#[test]
fn failed_save_frees_its_space() {
    let disk = disk_with_snapshots(/* indexes */ &[10]);
    let used_bytes = |disk: &SimDisk| disk.files().iter().map(|(_, length)| length).sum::<u64>();
    let initial_bytes = used_bytes(&disk);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    for free_bytes in (0..initial_bytes).step_by(100) {
        disk.set_capacity(Some(initial_bytes + free_bytes));
        let error = save(&mut storage, 20, NOT_INSTALLED).map(drop).unwrap_err();
        assert!(error.to_string().contains("injected"), "{error}");
        // The snapshot's data files take 3002 bytes. If they fit, the save fails afterwards, when
        // `seal` writes the `SnapshotTable`. Only that failure is reported as `StorageError::Full`.
        assert_eq!(error.is_full(), free_bytes > 3002, "{error}");
        assert_eq!(used_bytes(&disk), initial_bytes);
        assert_eq!(open_and_verify(&mut storage_on(&disk.fork())), (10, NOT_INSTALLED));
    }
    disk.set_capacity(Some(2 * initial_bytes + 100));
    save(&mut storage, 20, NOT_INSTALLED).unwrap();
}
