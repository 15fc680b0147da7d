//! Tests of the record of a disk.

use crate::checks::support::{FakeDisk, entries, mark, peer};

use super::*;

fn record() -> (Record, FakeDisk) {
    let disk = FakeDisk::default();
    (Record::new(disk.clone()), disk)
}

fn terms(record: &mut Record) -> Vec<u64> {
    record.durable_log().marks.iter().map(|mark| mark.id.term.0).collect()
}

fn found(marks: &[Mark]) -> DiskLog {
    DiskLog::new(LogIndex(1), marks.to_vec())
}

#[test]
fn where_nobody_loses_power_what_is_flushed_is_safe() {
    let (mut record, disk) = record();
    disk.set(0);
    record.log_appends(&entries(0, &[1, 1]));
    record.log_flushed(5, &Ok(()));
    assert!(terms(&mut record).is_empty(), "power may fail");
    record.kills_only();
    record.log_flushed(5, &Ok(()));
    assert_eq!(terms(&mut record), [1, 1]);
    record.log_appends(&entries(2, &[1]));
    assert_eq!(terms(&mut record), [1, 1]);
}

#[test]
fn an_entry_is_durable_when_its_last_operation_is_synced() {
    let (mut record, disk) = record();
    disk.set(5);
    record.log_appends(&entries(0, &[1, 1]));
    record.log_synced(5, &Ok(()));
    assert!(terms(&mut record).is_empty());
    disk.set(6);
    assert_eq!(terms(&mut record), [1, 1]);
    assert_eq!(record.durable_term(LogIndex(3)), None);
    assert_eq!(record.durable_term(LogIndex(0)), Some(Term::ZERO));
}

#[test]
fn what_a_change_on_its_way_may_take_is_not_durable() {
    let (mut record, disk) = record();
    record.log_appends(&entries(0, &[1, 1, 1]));
    record.log_synced(1, &Ok(()));
    record.log_truncates(LogIndex(1));
    record.log_appends(&entries(1, &[2]));
    assert_eq!(terms(&mut record), [1]);
    disk.set(0);
    record.log_opened(&found(&[mark(1, 1, "x"), mark(2, 2, "x")]), 7);
    assert!(!record.torn());
    assert_eq!(terms(&mut record), [1]);
    disk.set(u64::MAX);
    assert_eq!(terms(&mut record), [1, 2]);
}

#[test]
fn a_torn_end_is_no_trouble_and_a_hole_is() {
    let (mut record, disk) = record();
    record.log_appends(&entries(0, &[1]));
    record.log_synced(1, &Ok(()));
    disk.set(2);
    record.log_appends(&entries(1, &[1, 1]));
    record.log_opened(&found(&[mark(1, 1, "x"), mark(2, 1, "x")]), 2);
    assert!(record.torn() && record.take_trouble().is_none());
    record.log_opened(&found(&[]), 3);
    assert!(record.take_trouble().unwrap().starts_with("I-15: "));
}

#[test]
fn a_crash_may_undo_that_a_log_was_compacted_or_began_anew() {
    for (change, first) in
        [(Record::log_compacts as fn(&mut Record, LogIndex), 2), (Record::log_resets, 9)]
    {
        let (mut record, disk) = record();
        record.log_appends(&entries(0, &[1, 1]));
        record.log_synced(1, &Ok(()));
        disk.set(2);
        change(&mut record, LogIndex(first));
        record.log_synced(2, &Ok(()));
        assert_eq!(record.durable_log().first, LogIndex(first));
        record.log_opened(&found(&[mark(1, 1, "x"), mark(2, 1, "x")]), 3);
        assert!(record.torn() && record.take_trouble().is_none());
        disk.set(u64::MAX);
        change(&mut record, LogIndex(first));
        record.log_synced(4, &Ok(()));
        record.log_opened(&found(&[mark(1, 1, "x"), mark(2, 1, "x")]), 5);
        assert!(record.take_trouble().unwrap().starts_with("I-15: "));
    }
}

#[test]
fn a_snapshot_holds_what_comes_before_its_end() {
    let (mut record, disk) = record();
    let end = |index| LogId::new(LogIndex(index), Term(1));
    disk.set(3);
    record.snapshot_sealed(end(4));
    record.snapshot_published(3);
    assert_eq!((record.durable_snapshot(), record.durable_last()), (LogId::NONE, LogIndex(0)));
    record.snapshot_opened(end(4), 3);
    assert!(record.take_trouble().is_none());
    disk.set(4);
    assert_eq!((record.durable_snapshot(), record.durable_last()), (end(4), LogIndex(4)));
    assert_eq!(record.durable_term(LogIndex(4)), Some(Term(1)));
    record.snapshot_opened(LogId::NONE, 5);
    assert!(record.take_trouble().unwrap().starts_with("I-15: "));
}

#[test]
fn votes_stay_known_when_a_newer_term_takes_their_place() {
    let (mut record, disk) = record();
    let meta = |term, vote: Option<usize>| RaftMeta::new(Term(term), vote.map(peer));
    record.meta_saving(&meta(3, Some(1)));
    assert!(!record.was_durable(Term(3), &peer(1)));
    record.meta_saved(1, &Ok(()));
    assert!(record.was_durable(Term(3), &peer(1)));
    disk.set(2);
    record.meta_saving(&meta(4, None));
    record.meta_saved(2, &Ok(()));
    assert_eq!(record.durable_meta_term(), Term(3));
    disk.set(u64::MAX);
    assert_eq!(record.durable_meta(), meta(4, None));
    assert!(record.was_durable(Term(3), &peer(1)) && !record.was_durable(Term(3), &peer(2)));
}

#[test]
fn members_are_part_of_a_mark() {
    let of = |node| {
        let peers = jraft_core::members::Configuration::new(vec![peer(node)], Vec::new());
        let conf =
            jraft_core::members::ConfigurationEntry::new(LogId::NONE, peers, Default::default());
        Mark::of(&LogEntry::configuration(LogId::NONE, conf.to_peers()))
    };
    assert_eq!(of(1), of(1));
    assert_ne!(of(1), of(2));
}
