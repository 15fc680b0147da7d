//! Contract tests for `SnapshotStorage`, which the tests of each implementation run.

use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;

use jraft_spi::snapshot::{
    FileChecksum, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
    TABLE_NAME, sha256,
};
use jraft_spi::storage::StorageError;
use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, Term};

/// Creates the storage as a restarted process would, over the same data.
pub type StorageFactory<'a> = &'a dyn Fn() -> Box<dyn SnapshotStorage>;

/// The argument `is_from_leader` of [`save`] for a snapshot that was received from the leader.
pub const FROM_LEADER: bool = true;
/// The argument `is_from_leader` of [`save`] for a node's own snapshot.
pub const TAKEN_LOCALLY: bool = false;

/// The flag that [`open_and_verify`] returns if the snapshot still awaits `finish_install`.
const INSTALL_PENDING: bool = true;
/// The flag that [`open_and_verify`] returns if no snapshot awaits `finish_install`.
pub const NO_INSTALL_PENDING: bool = false;

/// The cases that every implementation must pass. Each starts with empty storage.
pub const CASES: [fn(StorageFactory<'_>); 9] = [
    published_snapshot_becomes_newest,
    draft_reads_back_its_files,
    draft_rejects_invalid_names,
    only_sealed_drafts_are_published,
    new_draft_replaces_older_draft,
    installed_flag_persists_until_finish_install,
    older_snapshot_is_not_published,
    snapshot_in_use_is_not_pruned,
    reads_only_files_listed_in_table,
];

/// Returns the file names and contents of the test snapshot at `index`.
pub fn files(index: u64) -> [(&'static str, Vec<u8>); 3] {
    [("data", vec![index as u8; 3000]), ("a/b/more", index.to_string().into()), ("empty", vec![])]
}

/// Returns the table (the last included log entry and the list of files) of the test snapshot at
/// `index`.
pub fn table(index: u64) -> SnapshotTable {
    let id = LogId::new(LogIndex(index), Term(index / 10 + 1));
    let conf = "a:1,b:1,c:1".parse().unwrap();
    let last = ConfigurationEntry::new(id, conf, Configuration::default());
    let file = |(name, bytes): (&str, Vec<u8>)| {
        let size_and_crc = Some(FileChecksum::from_reader(&*bytes).unwrap());
        let sha256 = sha256(|writer| writer.write_all(&bytes)).ok();
        SnapshotFile { name: name.into(), size_and_crc, sha256, ..SnapshotFile::default() }
    };
    SnapshotTable { last, files: files(index).map(file).into(), group: None }
}

/// Writes and seals a draft.
pub fn draft(
    storage: &mut dyn SnapshotStorage,
    index: u64,
) -> Result<Box<dyn SnapshotDraft>, StorageError> {
    let mut draft = storage.create()?;
    for (name, bytes) in files(index) {
        let mut file = draft.create(name)?;
        bytes.chunks(1000).try_for_each(|part| file.write_all(part))?;
    }
    draft.seal(&table(index))?;
    Ok(draft)
}

/// Writes and publishes a snapshot. `is_from_leader` marks it as received from the leader.
pub fn save(
    storage: &mut dyn SnapshotStorage,
    index: u64,
    is_from_leader: bool,
) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
    let draft = draft(storage, index)?;
    storage.publish(draft, is_from_leader)
}

/// Asserts that `snapshot` is the complete test snapshot at `index`.
pub fn assert_snapshot(snapshot: &dyn SnapshotFiles, index: u64) {
    assert_eq!(*snapshot.table(), table(index));
    for (name, bytes) in files(index) {
        let mut buf = vec![0; bytes.len() + 1];
        assert_eq!(snapshot.read_at(name, 0, &mut buf).unwrap(), bytes.len());
        assert_eq!(buf[..bytes.len()], bytes);
    }
}

/// Opens the storage and verifies its newest snapshot. Returns the snapshot's index (0 if there is
/// none), and whether the snapshot was received from the leader and still awaits `finish_install`.
pub fn open_and_verify(storage: &mut dyn SnapshotStorage) -> (u64, bool) {
    let result = storage.open().unwrap();
    let index = result.newest.map_or(0, |newest| {
        let index = newest.table().last.id.index.0;
        assert_snapshot(&*newest, index);
        index
    });
    (index, result.is_install_pending)
}

/// Creates and opens the storage.
fn open_storage(restart: StorageFactory<'_>) -> Box<dyn SnapshotStorage> {
    let mut storage = restart();
    storage.open().unwrap();
    storage
}

/// Deletes the snapshots that are no longer needed. The callback, which receives the amount of
/// freed space, does nothing.
fn prune(storage: &mut dyn SnapshotStorage) {
    storage.prune(&|_| Ok(())).unwrap();
}

// SOFAJRaft: LocalSnapshotStorageTest.testGetLastSnapshotIndex
fn published_snapshot_becomes_newest(restart: StorageFactory<'_>) {
    assert_eq!(open_and_verify(&mut *restart()), (0, NO_INSTALL_PENDING));
    for index in [5, 20, 100] {
        let mut storage = open_storage(restart);
        prune(&mut *storage);
        assert_snapshot(&*save(&mut *storage, index, TAKEN_LOCALLY).unwrap(), index);
        assert_eq!(open_and_verify(&mut *restart()), (index, NO_INSTALL_PENDING));
    }
    let mut storage = open_storage(restart);
    save(&mut *storage, 101, TAKEN_LOCALLY).unwrap();
    save(&mut *storage, 102, TAKEN_LOCALLY).unwrap();
    prune(&mut *storage);
    assert_eq!(open_and_verify(&mut *restart()), (102, NO_INSTALL_PENDING));
}

fn error_kind<T>(result: io::Result<T>) -> ErrorKind {
    result.map(drop).unwrap_err().kind()
}

fn draft_reads_back_its_files(restart: StorageFactory<'_>) {
    let mut draft = open_storage(restart).create().unwrap();
    let mut file = draft.create("a/b").unwrap();
    file.write_all(b"one ").unwrap();
    file.write_all(b"two").unwrap();
    for _ in 0..2 {
        assert_eq!(io::read_to_string(draft.read("a/b").unwrap()).unwrap(), "one two");
    }
    assert_eq!(error_kind(draft.read("a/c")), ErrorKind::NotFound);
}

fn draft_rejects_invalid_names(restart: StorageFactory<'_>) {
    let mut draft = open_storage(restart).create().unwrap();
    draft.create("a/b").unwrap();
    assert_eq!(error_kind(draft.create("a/b")), ErrorKind::AlreadyExists);
    for name in ["../x", "/x", "", "a/../b", "a//b", TABLE_NAME] {
        assert_eq!(error_kind(draft.create(name)), ErrorKind::InvalidInput, "{name}");
    }
    assert!(draft.create("a/b/c").is_err(), "a file must not be usable as a directory");
    assert!(draft.create("a").is_err(), "a directory must not be usable as a file");
}

// SOFAJRaft: LocalSnapshotWriterTest.testClose
fn only_sealed_drafts_are_published(restart: StorageFactory<'_>) {
    let mut storage = open_storage(restart);
    save(&mut *storage, 5, TAKEN_LOCALLY).unwrap();
    let draft = storage.create().unwrap();
    assert!(storage.publish(draft, TAKEN_LOCALLY).is_err());
    let mut draft = storage.create().unwrap();
    draft.create("data").unwrap();
    assert!(draft.seal(&table(9)).is_err(), "sealing must fail if files are missing");
    assert!(storage.publish(draft, TAKEN_LOCALLY).is_err());
    assert_eq!(open_and_verify(&mut *restart()), (5, NO_INSTALL_PENDING));
}

fn new_draft_replaces_older_draft(restart: StorageFactory<'_>) {
    let mut storage = open_storage(restart);
    let old_draft = draft(&mut *storage, 5).unwrap();
    let mut new_draft = storage.create().unwrap();
    assert_eq!(error_kind(new_draft.read("data")), ErrorKind::NotFound);
    new_draft.create("data").unwrap().write_all(b"x").unwrap();
    drop(old_draft);
    assert_eq!(io::read_to_string(new_draft.read("data").unwrap()).unwrap(), "x");
    assert!(
        storage.publish(new_draft, TAKEN_LOCALLY).is_err(),
        "sealing the old draft must not seal the new one"
    );
    assert_eq!(open_and_verify(&mut *restart()), (0, NO_INSTALL_PENDING));
}

fn installed_flag_persists_until_finish_install(restart: StorageFactory<'_>) {
    let mut storage = open_storage(restart);
    save(&mut *storage, 5, FROM_LEADER).unwrap();
    assert_eq!(open_and_verify(&mut *restart()), (5, INSTALL_PENDING));
    let mut storage = open_storage(restart);
    storage.finish_install().unwrap();
    storage.finish_install().unwrap();
    assert_eq!(open_and_verify(&mut *restart()), (5, NO_INSTALL_PENDING));
    let mut storage = open_storage(restart);
    save(&mut *storage, 6, FROM_LEADER).unwrap();
    save(&mut *storage, 7, TAKEN_LOCALLY).unwrap();
    assert_eq!(
        open_and_verify(&mut *restart()),
        (7, NO_INSTALL_PENDING),
        "a local snapshot must clear the flag"
    );
}

fn older_snapshot_is_not_published(restart: StorageFactory<'_>) {
    let mut storage = open_storage(restart);
    save(&mut *storage, 5, TAKEN_LOCALLY).unwrap();
    for index in [4, 5] {
        let error = save(&mut *storage, index, FROM_LEADER).map(drop).unwrap_err().to_string();
        assert!(error.contains(&format!("ends at entry {index}")), "{error}");
    }
    assert_eq!(open_and_verify(&mut *restart()), (5, NO_INSTALL_PENDING));
}

// SOFAJRaft: LocalSnapshotStorageTest.testCreateOpen
fn snapshot_in_use_is_not_pruned(restart: StorageFactory<'_>) {
    let mut storage = open_storage(restart);
    let snapshots = [5, 6, 7].map(|index| save(&mut *storage, index, TAKEN_LOCALLY).unwrap());
    prune(&mut *storage);
    for (index, snapshot) in (5..).zip(snapshots) {
        assert_snapshot(&*snapshot, index);
    }
    prune(&mut *storage);
    assert_eq!(open_and_verify(&mut *restart()), (7, NO_INSTALL_PENDING));
}

fn reads_only_files_listed_in_table(restart: StorageFactory<'_>) {
    let snapshot = save(&mut *open_storage(restart), 42, TAKEN_LOCALLY).unwrap();
    let mut buf = [0; 10];
    // The file `a/b/more` contains the snapshot's index, "42".
    assert_eq!(snapshot.read_at("a/b/more", 1, &mut buf).unwrap(), 1);
    assert_eq!(buf[..2], *b"2\0");
    assert_eq!(snapshot.read_at("data", 2995, &mut buf).unwrap(), 5);
    for offset in [3000, 1 << 40, u64::MAX] {
        assert_eq!(snapshot.read_at("data", offset, &mut buf).unwrap(), 0);
    }
    for name in ["a", "missing", "../42", TABLE_NAME] {
        assert_eq!(error_kind(snapshot.read_at(name, 0, &mut buf)), ErrorKind::NotFound, "{name}");
    }
}
