//! Tests of the in-memory log: appends, compaction and snapshot installs.

use jraft_spi::LogEntry;

use super::*;

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry::data(LogId::new(LogIndex(index), Term(term)), vec![1].into())
}

/// Returns a configuration entry with the given log ID and comma-separated voters.
fn conf((index, term): (u64, u64), peers: &str) -> ConfigurationEntry {
    let id = LogId::new(LogIndex(index), Term(term));
    ConfigurationEntry::new(id, peers.parse().unwrap(), Default::default())
}

/// Returns a durable log whose six entries have the terms 1, 1, 2, 2, 3, 3, with commit index 4.
/// Entry 3 is a configuration entry.
fn log() -> Log {
    let mut log = Log::new(&Recovered::empty(), &ConfigurationEntry::default());
    let mut entries: Vec<_> =
        (1..).zip([1, 1, 2, 2, 3, 3]).map(|(index, term)| entry(index, term)).collect();
    entries[2] = LogEntry::configuration(entries[2].id, conf((3, 2), "a:1,b:1").to_peers());
    for entry in entries {
        log.append(EntrySlice::new(EntryBatch::new(vec![entry])));
    }
    log.take_unwritten();
    log.record_write(WriteId(1), LogIndex(6));
    log.on_durable(WriteId(1));
    log.commit(LogIndex(4));
    log
}

#[test]
fn compaction_retains_last_compacted_term_and_configuration() {
    let mut log = log();
    log.compact(LogIndex(3));
    assert_eq!((log.first(), log.last()), (LogIndex(4), LogId::new(LogIndex(6), Term(3))));
    assert_eq!([2, 3, 4].map(|i| log.term_at(LogIndex(i))), [None, Some(Term(2)), Some(Term(2))]);
    assert_eq!(log.last_conf(), &conf((3, 2), "a:1,b:1"));
    assert_eq!(log.first_in_memory(), LogIndex(4));
    log.truncate_suffix(LogIndex(4));
    log.append(EntrySlice::new(EntryBatch::new(vec![entry(5, 4)])));
    assert_eq!(
        log.last_conf(),
        &conf((3, 2), "a:1,b:1"),
        "truncation must keep a compacted configuration"
    );
}

#[test]
#[should_panic(expected = "compacted entries must be committed")]
fn panics_on_compacting_uncommitted_entries() {
    log().compact(LogIndex(5));
}

#[test]
fn install_retains_suffix_of_matching_log() {
    let mut log = log();
    let is_suffix_retained =
        log.install_snapshot(LogId::new(LogIndex(5), Term(3)), conf((3, 2), "a:1"));
    assert!(is_suffix_retained);
    assert_eq!(
        (log.first(), log.last().index, log.committed()),
        (LogIndex(6), LogIndex(6), LogIndex(5))
    );
    assert_eq!(log.durable(), LogIndex(6));
}

#[test]
fn install_resets_conflicting_or_short_log() {
    for snapshot_last in [LogId::new(LogIndex(5), Term(4)), LogId::new(LogIndex(9), Term(4))] {
        let mut log = log();
        let is_suffix_retained = log.install_snapshot(snapshot_last, conf((8, 4), "a:1"));
        assert!(!is_suffix_retained, "{snapshot_last}");
        assert_eq!(
            (log.last(), log.committed(), log.durable()),
            (snapshot_last, snapshot_last.index, snapshot_last.index)
        );
        assert_eq!(log.term_at(snapshot_last.index), Some(Term(4)));
        assert_eq!((log.bytes_in_memory(), log.last_conf()), (0, &conf((8, 4), "a:1")));
        let next = snapshot_last.index.0 + 1;
        log.append(EntrySlice::new(EntryBatch::new(vec![entry(next, 4)])));
        assert_eq!(log.take_unwritten().len(), 1);
    }
}

fn append(log: &mut Log, indexes: std::ops::RangeInclusive<u64>, term: u64) {
    let entries = indexes.map(|index| entry(index, term)).collect();
    log.append(EntrySlice::new(EntryBatch::new(entries)));
}

/// Returns the indexes of the entries in memory.
fn in_memory(log: &Log) -> Vec<u64> {
    let slices = log.slices(LogIndex(1), log.last().index);
    slices.iter().flat_map(EntrySlice::entries).map(|entry| entry.id.index.0).collect()
}

// SOFAJRaft: LogManagerTest.testEmptyState, LogManagerTest.testAppendOneEntry,
// LogManagerTest.testAppendEntries
#[test]
fn appends_to_empty_log() {
    let mut log = Log::new(&Recovered::empty(), &ConfigurationEntry::default());
    assert_eq!((log.first(), log.last(), log.durable()), (LogIndex(1), LogId::NONE, LogIndex(0)));
    assert_eq!((log.term_at(LogIndex(1)), in_memory(&log)), (None, vec![]));
    append(&mut log, 1..=1, 1);
    assert_eq!((log.first(), log.last()), (LogIndex(1), entry(1, 1).id));
    append(&mut log, 2..=10, 1);
    assert_eq!((log.last(), in_memory(&log)), (entry(10, 1).id, (1..=10).collect()));
    log.record_write(WriteId(1), LogIndex(10));
    assert_eq!(log.durable(), LogIndex(0));
    log.on_durable(WriteId(1));
    assert_eq!(log.durable(), LogIndex(10));
}

// SOFAJRaft: LogManagerTest.testGetConfiguration, LogManagerTest.testCheckAndSetConfiguration
#[test]
fn finds_configuration_by_index() {
    let mut log = log();
    let first = conf((3, 2), "a:1,b:1");
    assert_eq!(log.conf_at(LogIndex(2)), &ConfigurationEntry::default());
    assert_eq!(log.last_conf(), &first);
    let joint = ConfigurationEntry { old_conf: first.conf.clone(), ..conf((7, 3), "a:1,c:1") };
    let entry = LogEntry::configuration(joint.id, joint.to_peers());
    log.append(EntrySlice::new(EntryBatch::new(vec![entry])));
    assert_eq!((log.conf_at(LogIndex(6)), log.conf_at(LogIndex(7))), (&first, &joint));
    assert_eq!(log.last_conf(), &joint);
}

/// Entries that replace a discarded suffix must stay in memory until their own write is durable,
/// even if the write of the discarded entries completes in the meantime.
#[test]
fn retains_replacement_entries_until_durable() {
    for installs_snapshot in [false, true] {
        let mut log = Log::new(&Recovered::empty(), &ConfigurationEntry::default());
        append(&mut log, 1..=10, 1);
        append(&mut log, 11..=20, 3);
        log.take_unwritten();
        log.record_write(WriteId(1), LogIndex(20));
        let new_last = entry(10, if installs_snapshot { 2 } else { 1 }).id;
        if installs_snapshot {
            assert!(!log.install_snapshot(new_last, ConfigurationEntry::default()));
        } else {
            log.truncate_suffix(new_last.index);
        }
        log.on_durable(WriteId(1));
        assert_eq!((log.last(), log.durable()), (new_last, new_last.index));

        append(&mut log, 11..=12, 2);
        log.record_write(WriteId(2), LogIndex(12));
        log.commit(LogIndex(12));
        log.evict_from_memory(LogIndex(12));
        assert_eq!(in_memory(&log), [11, 12]);
        log.on_durable(WriteId(2));
        log.evict_from_memory(LogIndex(12));
        assert_eq!(in_memory(&log), Vec::<u64>::new());
    }
}
