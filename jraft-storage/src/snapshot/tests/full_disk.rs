//! Tests that a full disk leaves the old snapshot intact, and that saving works again once space is
//! available.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::sim_disk::{HookAction, When};
use crate::testing::Op;

/// Fails disk operation number `at` with a full disk. Returns whether that operation was reached.
fn full_at(at: usize, installed: bool) -> bool {
    let disk = disk_with(&[10], 1);
    let mut storage = storage_on(&disk);
    let held = storage.open().unwrap().newest.unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    disk.set_hook(Some(Arc::new(move |_: &Op, when| {
        let hit = when == When::Before && counted.fetch_add(1, Ordering::Relaxed) == at;
        if hit { HookAction::Fail(ErrorKind::StorageFull) } else { HookAction::Proceed }
    })));
    let saved = save(&mut storage, 20, installed).is_ok();
    disk.set_hook(None);
    contract::assert_is(&*held, 10);
    let (newest, _) = found(&mut storage_on(&disk.fork().crash(Crash::Lose)));
    assert!(newest == 20 || (newest == 10 && !saved), "call {at}: {newest}");
    save(&mut storage, 30, false)
        .unwrap_or_else(|error| panic!("after a full disk at {at}: {error}"));
    assert_eq!(found(&mut storage_on(&disk.crash(Crash::Lose))), (30, false));
    count.load(Ordering::Relaxed) > at
}

#[test]
fn full_disk_at_any_operation_keeps_old_snapshot() {
    let mut at = 0;
    while full_at(at, at % 2 == 0) {
        at += 1;
    }
    assert!(at > 20, "{at} calls");
}

#[test]
fn failed_draft_frees_its_space() {
    let disk = disk_with(&[10], 1);
    let used = |disk: &SimDisk| disk.files().iter().map(|(_, length)| length).sum::<u64>();
    let before = used(&disk);
    let mut storage = storage_on(&disk);
    storage.open().unwrap();
    for free_bytes in (0..before).step_by(100) {
        disk.set_capacity(Some(before + free_bytes));
        let error = save(&mut storage, 20, false).map(drop).unwrap_err();
        assert!(error.to_string().contains("injected"), "{error}");
        // The files take 3002 bytes. Only the table, written by `seal`, yields `Full`.
        assert_eq!(error.is_full(), free_bytes > 3002, "{error}");
        assert_eq!(used(&disk), before);
        assert_eq!(found(&mut storage_on(&disk.fork())), (10, false));
    }
    disk.set_capacity(Some(2 * before + 100));
    save(&mut storage, 20, false).unwrap();
}
