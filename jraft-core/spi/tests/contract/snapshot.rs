//! Contract tests for `SnapshotStorage`. The tests of each implementation include this file.

use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;

use jraft_spi::snapshot::{
    FileChecksum, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
    TABLE_NAME, sha256,
};
use jraft_spi::storage::StorageError;
use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, Term};

/// Creates the storage as a restarted process would, over the same data.
pub(crate) type Start<'a> = &'a dyn Fn() -> Box<dyn SnapshotStorage>;

/// The cases that every implementation must pass. Each starts with empty storage.
pub(crate) const CASES: [fn(Start<'_>); 9] = [
    published_snapshot_becomes_newest,
    a_draft_reads_what_it_wrote,
    draft_rejects_invalid_names,
    only_sealed_drafts_are_published,
    a_new_draft_replaces_an_older_one,
    installed_flag_persists_until_finish_install,
    an_older_snapshot_is_not_published,
    held_snapshot_is_not_pruned,
    reads_only_files_in_the_table,
];

/// Returns the file names and contents of the test snapshot at `index`.
pub(crate) fn files(index: u64) -> [(&'static str, Vec<u8>); 3] {
    [("data", vec![index as u8; 3000]), ("a/b/more", index.to_string().into()), ("empty", vec![])]
}

/// Returns the table of the test snapshot at `index`.
pub(crate) fn table(index: u64) -> SnapshotTable {
    let id = LogId::new(LogIndex(index), Term(index / 10 + 1));
    let conf = "a:1,b:1,c:1".parse().unwrap();
    let last = ConfigurationEntry::new(id, conf, Configuration::default());
    let file = |(name, bytes): (&str, Vec<u8>)| {
        let content = Some(FileChecksum::from_reader(&*bytes).unwrap());
        let sha256 = sha256(|to| to.write_all(&bytes)).ok();
        SnapshotFile { name: name.into(), size_and_crc: content, sha256, ..SnapshotFile::default() }
    };
    SnapshotTable { last, files: files(index).map(file).into() }
}

/// Writes and seals a draft.
pub(crate) fn draft(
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

/// Writes and publishes a snapshot.
pub(crate) fn save(
    storage: &mut dyn SnapshotStorage,
    index: u64,
    installed: bool,
) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
    let draft = draft(storage, index)?;
    storage.publish(draft, installed)
}

/// Asserts that `snapshot` is the complete test snapshot at `index`.
pub(crate) fn assert_is(snapshot: &dyn SnapshotFiles, index: u64) {
    assert_eq!(*snapshot.table(), table(index));
    for (name, bytes) in files(index) {
        let mut found = vec![0; bytes.len() + 1];
        assert_eq!(snapshot.read_at(name, 0, &mut found).unwrap(), bytes.len());
        assert_eq!(found[..bytes.len()], bytes);
    }
}

/// Opens the storage and verifies its newest snapshot. Returns the snapshot's index (0 if there is
/// none) and the `installed` flag.
pub(crate) fn found(storage: &mut dyn SnapshotStorage) -> (u64, bool) {
    let opened = storage.open().unwrap();
    let index = opened.newest.map_or(0, |newest| {
        let index = newest.table().last.id.index.0;
        assert_is(&*newest, index);
        index
    });
    (index, opened.installed)
}

/// Creates and opens the storage.
fn opened(start: Start<'_>) -> Box<dyn SnapshotStorage> {
    let mut storage = start();
    storage.open().unwrap();
    storage
}

fn published_snapshot_becomes_newest(start: Start<'_>) {
    assert_eq!(found(&mut *start()), (0, false));
    for index in [5, 20, 100] {
        let mut storage = opened(start);
        storage.prune(&|_| Ok(())).unwrap();
        assert_is(&*save(&mut *storage, index, false).unwrap(), index);
        assert_eq!(found(&mut *start()), (index, false));
    }
    let mut storage = opened(start);
    save(&mut *storage, 101, false).unwrap();
    save(&mut *storage, 102, false).unwrap();
    storage.prune(&|_| Ok(())).unwrap();
    assert_eq!(found(&mut *start()), (102, false));
}

fn kind<T>(result: io::Result<T>) -> ErrorKind {
    result.map(drop).unwrap_err().kind()
}

fn a_draft_reads_what_it_wrote(start: Start<'_>) {
    let mut draft = opened(start).create().unwrap();
    let mut file = draft.create("a/b").unwrap();
    file.write_all(b"one ").unwrap();
    file.write_all(b"two").unwrap();
    for _ in 0..2 {
        assert_eq!(io::read_to_string(draft.read("a/b").unwrap()).unwrap(), "one two");
    }
    assert_eq!(kind(draft.read("a/c")), ErrorKind::NotFound);
}

fn draft_rejects_invalid_names(start: Start<'_>) {
    let mut draft = opened(start).create().unwrap();
    draft.create("a/b").unwrap();
    assert_eq!(kind(draft.create("a/b")), ErrorKind::AlreadyExists);
    for name in ["../x", "/x", "", "a/../b", "a//b", TABLE_NAME] {
        assert_eq!(kind(draft.create(name)), ErrorKind::InvalidInput, "{name}");
    }
    assert!(draft.create("a/b/c").is_err(), "a/b is a file");
    assert!(draft.create("a").is_err(), "a is a directory");
}

fn only_sealed_drafts_are_published(start: Start<'_>) {
    let mut storage = opened(start);
    save(&mut *storage, 5, false).unwrap();
    let draft = storage.create().unwrap();
    assert!(storage.publish(draft, false).is_err());
    let mut draft = storage.create().unwrap();
    draft.create("data").unwrap();
    assert!(draft.seal(&table(9)).is_err(), "files are missing");
    assert!(storage.publish(draft, false).is_err());
    assert_eq!(found(&mut *start()), (5, false));
}

fn a_new_draft_replaces_an_older_one(start: Start<'_>) {
    let mut storage = opened(start);
    let older = draft(&mut *storage, 5).unwrap();
    let mut newer = storage.create().unwrap();
    assert_eq!(kind(newer.read("data")), ErrorKind::NotFound);
    newer.create("data").unwrap().write_all(b"x").unwrap();
    drop(older);
    assert_eq!(io::read_to_string(newer.read("data").unwrap()).unwrap(), "x");
    assert!(storage.publish(newer, false).is_err(), "only the older one was sealed");
    assert_eq!(found(&mut *start()), (0, false));
}

fn installed_flag_persists_until_finish_install(start: Start<'_>) {
    let mut storage = opened(start);
    save(&mut *storage, 5, true).unwrap();
    assert_eq!(found(&mut *start()), (5, true));
    let mut storage = opened(start);
    storage.finish_install().unwrap();
    storage.finish_install().unwrap();
    assert_eq!(found(&mut *start()), (5, false));
    let mut storage = opened(start);
    save(&mut *storage, 6, true).unwrap();
    save(&mut *storage, 7, false).unwrap();
    assert_eq!(found(&mut *start()), (7, false), "the newest snapshot was saved locally");
}

fn an_older_snapshot_is_not_published(start: Start<'_>) {
    let mut storage = opened(start);
    save(&mut *storage, 5, false).unwrap();
    for index in [4, 5] {
        let error = save(&mut *storage, index, true).map(drop).unwrap_err().to_string();
        assert!(error.contains(&format!("ends at entry {index}")), "{error}");
    }
    assert_eq!(found(&mut *start()), (5, false));
}

fn held_snapshot_is_not_pruned(start: Start<'_>) {
    let mut storage = opened(start);
    let held = [5, 6, 7].map(|index| save(&mut *storage, index, false).unwrap());
    storage.prune(&|_| Ok(())).unwrap();
    for (index, snapshot) in (5..).zip(held) {
        assert_is(&*snapshot, index);
    }
    storage.prune(&|_| Ok(())).unwrap();
    assert_eq!(found(&mut *start()), (7, false));
}

fn reads_only_files_in_the_table(start: Start<'_>) {
    let snapshot = save(&mut *opened(start), 42, false).unwrap();
    let mut into = [0; 10];
    assert_eq!(snapshot.read_at("a/b/more", 1, &mut into).unwrap(), 1);
    assert_eq!(into[..2], *b"2\0");
    assert_eq!(snapshot.read_at("data", 2995, &mut into).unwrap(), 5);
    for at in [3000, 1 << 40, u64::MAX] {
        assert_eq!(snapshot.read_at("data", at, &mut into).unwrap(), 0);
    }
    for name in ["a", "missing", "../42", TABLE_NAME] {
        assert_eq!(kind(snapshot.read_at(name, 0, &mut into)), ErrorKind::NotFound, "{name}");
    }
}
