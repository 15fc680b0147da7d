//! Helpers for the tests of stores.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use jraft_core::internal::platform::allocated_bytes;
use jraft_core::store::{Call, CallKind, Location, Recording, Store};
use tempfile::TempDir;

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) fn location(dir: &TempDir) -> Location {
    Location::new(dir.path(), "g".parse().unwrap())
}

pub(crate) fn create<S: Store>() -> (TempDir, S) {
    let dir = tempfile::tempdir().unwrap();
    let store = S::open(&location(&dir)).unwrap();
    (dir, store)
}

/// Runs `write` as a command, and commits its transaction without a replay.
pub(crate) fn commit<S: Store>(store: &S, write: impl FnOnce(&S::Transaction)) {
    let transaction = store.begin().unwrap();
    record_writes(store, &transaction, write);
    store.commit(transaction, b"header").unwrap();
}

/// Runs `write` as a command, which must succeed, and returns its writes.
pub(crate) fn record_writes<S: Store>(
    store: &S,
    transaction: &S::Transaction,
    write: impl FnOnce(&S::Transaction),
) -> Vec<u8> {
    let mut write = Some(write);
    let recording = store.record(transaction, &Call::new(CallKind::Command), &mut || {
        write.take().unwrap()(transaction);
        Ok(())
    });
    match recording.unwrap() {
        Recording::Writes(writes) => writes,
        failure => panic!("{failure:?}"),
    }
}

#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, part: &str) {
    assert!(text.to_string().contains(part), "expected {part:?} in {:?}", text.to_string());
}

pub(crate) fn used_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| used_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| allocated_bytes(&file)),
    }
}
