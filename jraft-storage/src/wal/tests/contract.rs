//! Tests the `LogEngine` contract on the real disk and the simulated one.
//!
//! The helpers are `entry(index, term)`, `configuration(index, term)`, `entries(indexes, term)`,
//! `sized_entry(index, term, bytes)` and `read(reader, first_index, max_count)`.

use std::sync::Arc;

use jraft_spi::storage::{LogEngine, OpenedLog, ReadLimit};
use jraft_spi::{GroupId, LogIndex};

use super::model::configuration;
use crate::testing::{
    Crash, SMALL_SEGMENT, SimDisk, engine, engine_at, entries, entry, new_disk, read, sized_entry,
    sync,
};

/// The storage under test.
trait Backend {
    /// Opens an engine on the existing files.
    fn open(&self) -> Box<dyn LogEngine>;
    /// Simulates a power loss. Returns `false` if this backend cannot.
    fn crash(&mut self) -> bool;
}

struct TestLog {
    engine: Box<dyn LogEngine>,
    log: OpenedLog,
}

impl TestLog {
    fn open_on(backend: &dyn Backend) -> Self {
        let mut engine = backend.open();
        let log = engine.open(&group()).expect("the group must open");
        Self { engine, log }
    }

    fn sync(&mut self) {
        sync(&mut *self.engine).expect("the sync must succeed");
    }

    fn index_range(&self) -> (u64, u64) {
        (self.log.recovered.first.0, self.log.recovered.last.0)
    }
}

fn group() -> GroupId {
    "g".parse().expect("the group name must be valid")
}

fn run_contract(new_backend: &dyn Fn() -> Box<dyn Backend>) {
    type Case = (&'static str, fn(&mut dyn Backend));
    let cases: &[Case] = &[
        ("empty log", new_log_is_empty),
        ("configurations", recovers_configuration_entries),
        ("many entries", recovers_many_entries),
        ("reset", reset_discards_all_entries),
        ("large entries", recovers_many_large_entries),
        ("reopen group", reopens_group_on_same_engine),
        ("truncate prefix", truncates_log_prefix),
        ("truncate suffix", truncates_log_suffix),
        ("read limits", read_respects_limits),
        ("read unsynced", unsynced_entries_are_readable),
        ("crash", synced_entries_survive_crash),
        ("operation order", preserves_order_of_appends_and_truncations),
    ];
    for (name, case) in cases {
        println!("{name}");
        case(&mut *new_backend());
    }
}

// SOFAJRaft: BaseLogStorageTest.testEmptyState
fn new_log_is_empty(backend: &mut dyn Backend) {
    let test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (1, 0));
    assert!(read(&*test_log.log.reader, 100, 1).is_empty());
    assert!(read(&*test_log.log.reader, 0, 1).is_empty());
}

// SOFAJRaft: BaseLogStorageTest.testLoadWithConfigManager
fn recovers_configuration_entries(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    let written = [configuration(99, 1), configuration(100, 1), entry(101, 2)];
    test_log.log.storage.append(&written).unwrap();
    test_log.sync();
    test_log.engine.close().unwrap();
    drop(test_log);
    let test_log = TestLog::open_on(backend);
    let confs = &test_log.log.recovered.configurations;
    assert_eq!(
        confs.iter().map(|conf| conf.id).collect::<Vec<_>>(),
        [written[0].id, written[1].id]
    );
    assert_eq!(read(&*test_log.log.reader, 99, 9), written);
    // `terms` lists the first index of each term, and that term.
    assert_eq!(test_log.log.recovered.terms, [(99.into(), 1.into()), (101.into(), 2.into())]);
}

// SOFAJRaft: BaseLogStorageTest.testAddManyEntries
fn recovers_many_entries(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    for chunk in entries(1..=1000, 1).chunks(10) {
        test_log.log.storage.append(chunk).unwrap();
    }
    test_log.sync();
    test_log.engine.close().unwrap();
    drop(test_log);
    let test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (1, 1000));
    assert_eq!(read(&*test_log.log.reader, 1, 5000), entries(1..=1000, 1));
}

// SOFAJRaft: BaseLogStorageTest.testAppendManyLargeEntries
fn recovers_many_large_entries(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    let written: Vec<_> = (1..=200).map(|index| sized_entry(index, 1, 16 << 10)).collect();
    for batch in written.chunks(100) {
        test_log.log.storage.append(batch).unwrap();
        test_log.sync();
    }
    assert!(read(&*test_log.log.reader, 1, 200) == written);
    test_log.engine.close().unwrap();
    drop(test_log);
    assert!(read(&*TestLog::open_on(backend).log.reader, 1, 200) == written);
}

// SOFAJRaft: BaseLogStorageTest.testReset
fn reset_discards_all_entries(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    test_log.log.storage.append(&entries(1..=9, 1)).unwrap();
    test_log.log.storage.reset(LogIndex(5)).unwrap();
    for from in 1..10 {
        assert!(read(&*test_log.log.reader, from, 9).is_empty());
    }
    test_log.log.storage.append(&entries(5..=6, 2)).unwrap();
    test_log.sync();
    test_log.engine.close().unwrap();
    drop(test_log);
    let test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (5, 6));
    assert_eq!(read(&*test_log.log.reader, 5, 9), entries(5..=6, 2));
}

/// The engine stays open, as it does when a node restarts within one process.
fn reopens_group_on_same_engine(backend: &mut dyn Backend) {
    let TestLog { mut engine, mut log } = TestLog::open_on(backend);
    drop(log);
    log = engine.open(&group()).unwrap();
    assert_eq!((log.recovered.first.0, log.recovered.last.0), (1, 0));
    log.storage.append(&[configuration(1, 1), entry(2, 1)]).unwrap();
    log.storage.append(&entries(3..=500, 2)).unwrap();
    sync(&mut *engine).unwrap();
    log.storage.truncate_prefix(LogIndex(2)).unwrap();
    log.storage.truncate_suffix(LogIndex(400)).unwrap();
    log.storage.append(&[configuration(401, 3)]).unwrap();
    // No sync: the reopened group must still see these changes.
    drop(log);
    log = engine.open(&group()).unwrap();
    let recovered = log.recovered;
    assert_eq!((recovered.first.0, recovered.last.0), (2, 401));
    let terms = [(2, 1), (3, 2), (401, 3)];
    assert_eq!(recovered.terms, terms.map(|(index, term)| (index.into(), term.into())));
    assert_eq!(
        recovered.configurations.iter().map(|conf| conf.id.index.0).collect::<Vec<_>>(),
        [401]
    );
    log.storage.append(&[entry(402, 3)]).unwrap();
    sync(&mut *engine).unwrap();
    assert_eq!(read(&*log.reader, 399, 9).len(), 4);
    backend.crash();
    drop((engine, log.storage, log.reader));
    let test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (2, 402));
    assert_eq!(test_log.log.recovered.terms, recovered.terms);
}

// SOFAJRaft: BaseLogStorageTest.testTruncatePrefix
fn truncates_log_prefix(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    test_log.log.storage.append(&entries(1..=10, 1)).unwrap();
    test_log.log.storage.truncate_prefix(LogIndex(6)).unwrap();
    test_log.log.storage.truncate_prefix(LogIndex(3)).unwrap();
    assert!(read(&*test_log.log.reader, 5, 9).is_empty());
    assert_eq!(read(&*test_log.log.reader, 6, 9), entries(6..=10, 1));
    test_log.sync();
    test_log.engine.close().unwrap();
    drop(test_log);
    let mut test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (6, 10));
    assert_eq!(test_log.log.recovered.terms, [(6.into(), 1.into())]);
    // Truncating past the end empties the log, which then accepts an entry at any index.
    test_log.log.storage.truncate_prefix(LogIndex(20)).unwrap();
    assert!(read(&*test_log.log.reader, 6, 99).is_empty());
    test_log.log.storage.append(&[entry(20, 4)]).unwrap();
    assert_eq!(read(&*test_log.log.reader, 20, 9), [entry(20, 4)]);
}

// SOFAJRaft: BaseLogStorageTest.testTruncateSuffix
fn truncates_log_suffix(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    test_log.log.storage.append(&entries(1..=10, 1)).unwrap();
    test_log.log.storage.truncate_suffix(LogIndex(5)).unwrap();
    test_log.log.storage.truncate_suffix(LogIndex(7)).unwrap();
    assert_eq!(read(&*test_log.log.reader, 1, 99), entries(1..=5, 1));
    test_log.log.storage.append(&entries(6..=7, 2)).unwrap();
    test_log.sync();
    test_log.engine.close().unwrap();
    drop(test_log);
    let mut test_log = TestLog::open_on(backend);
    assert_eq!(test_log.index_range(), (1, 7));
    assert_eq!(test_log.log.recovered.terms, [(1.into(), 1.into()), (6.into(), 2.into())]);
    // Truncate the entire log.
    test_log.log.storage.truncate_suffix(LogIndex(0)).unwrap();
    assert!(read(&*test_log.log.reader, 1, 99).is_empty());
    test_log.log.storage.append(&entries(1..=2, 3)).unwrap();
    assert_eq!(read(&*test_log.log.reader, 1, 99), entries(1..=2, 3));
}

fn read_respects_limits(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    let written: Vec<_> = (1..=60).map(|index| sized_entry(index, 1, 100)).collect();
    test_log.log.storage.append(&written[..30]).unwrap();
    test_log.sync();
    test_log.log.storage.append(&written[30..]).unwrap();
    for from in 1..=60 {
        // Each case is the entry limit, the byte limit, and the number of 100-byte entries read.
        // A read returns at least one entry, and may exceed the byte limit with its last entry.
        for (entries, bytes, expected) in [
            (0, 0, 1),
            (1, 0, 1),
            (7, 0, 1),
            (7, 1, 1),
            (7, 100, 1),
            (7, 101, 2),
            (7, 1000, 7),
            (90, 1000, 10),
        ] {
            // Start with an unrelated entry in `out`, to check that `read` appends to it.
            let mut out = vec![entry(7, 7)];
            test_log
                .log
                .reader
                .read(LogIndex(from), ReadLimit { entries, bytes }, &mut out)
                .unwrap();
            let expected = expected.min(61 - from as usize);
            assert_eq!(out[1..], written[from as usize - 1..][..expected], "{entries} {bytes}");
        }
    }
}

fn unsynced_entries_are_readable(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    let mut written = Vec::new();
    for index in 1..=50 {
        written.push(sized_entry(index, 1, 700));
        test_log.log.storage.append(&written[written.len() - 1..]).unwrap();
        if index % 7 == 0 {
            test_log.sync();
        }
        assert_eq!(read(&*test_log.log.reader, 1, 99), written);
        assert_eq!(read(&*test_log.log.reader, index, 99), written[written.len() - 1..]);
        assert!(read(&*test_log.log.reader, index + 1, 99).is_empty());
    }
}

fn synced_entries_survive_crash(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    test_log.log.storage.append(&entries(1..=5, 1)).unwrap();
    test_log.sync();
    test_log.log.storage.append(&entries(6..=9, 1)).unwrap();
    if !backend.crash() {
        return;
    }
    drop(test_log);
    let test_log = TestLog::open_on(backend);
    let (first, last) = test_log.index_range();
    assert!(first == 1 && (5..=9).contains(&last), "{first} to {last}");
    assert_eq!(read(&*test_log.log.reader, 1, 99), entries(1..=last, 1));
}

fn preserves_order_of_appends_and_truncations(backend: &mut dyn Backend) {
    let mut test_log = TestLog::open_on(backend);
    let log = &mut test_log.log.storage;
    log.append(&entries(1..=5, 1)).unwrap();
    log.truncate_suffix(LogIndex(3)).unwrap();
    log.append(&entries(4..=6, 2)).unwrap();
    log.truncate_prefix(LogIndex(4)).unwrap();
    log.truncate_suffix(LogIndex(4)).unwrap();
    log.append(&entries(5..=5, 3)).unwrap();
    test_log.sync();
    backend.crash();
    drop(test_log);
    let test_log = TestLog::open_on(backend);
    assert_eq!(read(&*test_log.log.reader, 4, 99), [entry(4, 2), entry(5, 3)]);
    assert_eq!(test_log.index_range(), (4, 5));
}

struct Simulated(SimDisk);

impl Backend for Simulated {
    fn open(&self) -> Box<dyn LogEngine> {
        Box::new(engine(&self.0))
    }

    fn crash(&mut self) -> bool {
        self.0 = self.0.crash(Crash::LoseUnsynced);
        true
    }
}

struct Real(tempfile::TempDir);

impl Backend for Real {
    fn open(&self) -> Box<dyn LogEngine> {
        Box::new(engine_at(Arc::new(crate::RealDisk::new()), self.0.path(), SMALL_SEGMENT))
    }

    fn crash(&mut self) -> bool {
        false
    }
}

#[test]
fn satisfies_contract_on_simulated_disk() {
    run_contract(&|| Box::new(Simulated(new_disk())));
}

#[test]
fn satisfies_contract_on_real_disk() {
    run_contract(&|| {
        Box::new(Real(tempfile::tempdir().expect("the temporary directory must be created")))
    });
}
