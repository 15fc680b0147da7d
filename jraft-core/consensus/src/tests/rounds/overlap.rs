//! Rounds that start before the earlier ones are committed.

use super::*;
use crate::log::EntrySlice;

/// Returns a group whose rounds take 30 ms to commit.
fn distant_group() -> Group {
    let mut group = stored_group();
    for sequence in 0..2 {
        submit(&mut group, (1, sequence), &["earlier"]);
        append_round(&mut group, &["EARLIER"]);
        group.advance_ms(30);
        group.settle();
    }
    group
}

#[track_caller]
fn append_round(group: &mut Group, payloads: &[&'static str]) {
    let round = start_of_round(group);
    assert_eq!(round.payloads.len(), payloads.len());
    finish(group, &round, payloads);
}

#[test]
fn round_starts_early_once_it_is_worth_repeating_the_uncommitted_entries() {
    let mut group = distant_group();
    submit(&mut group, (2, 0), &["a", "b", "c", "d"]);
    append_round(&mut group, &["A", "B", "C", "D"]);
    submit(&mut group, (2, 1), &["e"]);
    assert_no_round(&group);

    submit(&mut group, (2, 2), &["f"]);
    let round = start_of_round(&mut group);
    let entries = round.uncommitted.iter().flat_map(EntrySlice::entries);
    assert_eq!(entries.map(|entry| entry.data.clone()).collect::<Vec<_>>(), ["A", "B", "C", "D"]);
    assert_eq!(round.committed, group.state(0).committed());

    // A commit during the evaluation does not change its base.
    group.settle();
    finish(&mut group, &round, &["E", "F"]);
    assert_eq!(appended(&group)[6..], ["E", "F"]);
}

#[test]
fn control_entry_overlaps_neither_earlier_nor_later_round() {
    let mut group = distant_group();
    submit(&mut group, (2, 0), &["a"]);
    submit(&mut group, (2, 1), &["b"]);
    propose_tick(&mut group);
    append_round(&mut group, &["A"]);
    append_round(&mut group, &["B"]);
    assert_no_round(&group);

    group.advance_ms(30);
    group.settle();
    append_round(&mut group, &["TICK"]);
    submit(&mut group, (2, 2), &["c"]);
    assert_no_round(&group);
    group.settle();
    assert!(start_of_round(&mut group).uncommitted.is_empty());
}

#[test]
fn entry_from_outside_a_round_must_commit_first() {
    let mut group = distant_group();
    group.act(0, |state, step| state.append_no_op(step));
    submit(&mut group, (2, 0), &["a"]);
    assert_no_round(&group);
}

#[test]
fn expensive_round_is_not_repeated() {
    let mut group = distant_group();
    submit(&mut group, (2, 0), &["slow"]);
    group.advance_ms(40);
    append_round(&mut group, &["SLOW"]);
    submit(&mut group, (2, 1), &["a"]);
    assert_no_round(&group);
}
