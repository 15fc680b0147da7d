//! Deferred responses: a response is sent only when the term, vote and entries that it depends on
//! are durable.
//!
//! Requests are built with `append((from, to), term, prev_log, entries, commit_index)`,
//! `heartbeat(from, to, term)` and `vote(from, to, term, last_log)`. An entry is built with
//! `data(index, term)`, and a log ID with `at(index, term)`. `append_result` returns
//! `(term, success, last index)`, or `None` while the response is deferred. `group.act(node, ..)`
//! runs a handler on that node.

use jraft_spi::{LogId, LogIndex, NodeOptions, RaftError, Status, Term};

use super::disk::{DiskImage, meta_with_vote};
use super::messages::append;
use super::support::{Group, at, data, log};
use crate::ids::WriteId;
use crate::node_status::Role;
use crate::replication::deferred::MAX_DEFERRED;

/// Returns a group in which only node 0 runs, as a follower in term 1 with a paused disk. Its log
/// entries have the given `terms`.
fn follower(terms: &[u64]) -> Group {
    let image = DiskImage::new(meta_with_vote(/* term */ 1, None), log(terms));
    let mut group = Group::from_images(NodeOptions::default(), vec![image], "a:1,b:1,c:1");
    group.pause_disk(0);
    group
}

/// The `(term, success, last index)` of a response that accepts entries in term 1.
const ACCEPTED: Option<(u64, bool, Option<u64>)> = Some((1, true, None));

#[test]
fn entries_are_acknowledged_only_when_durable() {
    let mut group = follower(&[]);
    let mut response = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 0));
    assert_eq!(response.append_result(), None);
    assert!(group.write_next_log_change(0));
    assert_eq!(
        response.append_result(),
        None,
        "entries that are written but not synced must not be acknowledged"
    );
    assert!(group.sync_log(0));
    assert_eq!(response.append_result(), ACCEPTED);
}

#[test]
fn responses_in_new_term_wait_until_term_is_durable() {
    let mut group = follower(&[1]);
    let mut first_heartbeat = group.heartbeat(1, 0, 4);
    let mut heartbeat = group.heartbeat(1, 0, 4);
    let mut duplicate = group.append(append((1, 0), 4, LogId::NONE, &[data(1, 1)], 0));
    let responses =
        [first_heartbeat.append_result(), heartbeat.append_result(), duplicate.append_result()];
    assert_eq!(responses, [None; 3]);
    assert!(group.finish_meta_save(0));
    assert_eq!(first_heartbeat.append_result(), Some((4, true, Some(1))));
    assert_eq!(heartbeat.append_result(), Some((4, true, Some(1))));
    assert_eq!(duplicate.append_result(), Some((4, true, None)));
}

#[test]
fn duplicate_append_waits_for_original_write() {
    let mut group = follower(&[]);
    let request = append((1, 0), 1, LogId::NONE, &[data(1, 1), data(2, 1)], 0);
    let (mut original, mut duplicate) = (group.append(request.clone()), group.append(request));
    let mut partial_duplicate = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 0));
    let mut heartbeat = group.append(append((1, 0), 1, at(2, 1), &[], 0));
    assert_eq!(
        heartbeat.append_result(),
        Some((1, true, Some(2))),
        "a heartbeat response must not wait for entries"
    );
    assert_eq!(
        [original.append_result(), duplicate.append_result(), partial_duplicate.append_result()],
        [None; 3]
    );
    group.resume_disk(0);
    assert_eq!(
        [original.append_result(), duplicate.append_result(), partial_duplicate.append_result()],
        [ACCEPTED; 3]
    );
}

#[test]
fn deferred_acknowledgement_becomes_rejection_in_higher_term() {
    let mut group = follower(&[]);
    let mut old_response = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 1));
    let mut new_response = group.append(append((2, 0), 3, LogId::NONE, &[data(1, 3)], 0));
    group.write_next_log_change(0);
    group.sync_log(0);
    assert_eq!(
        old_response.append_result(),
        Some((3, false, None)),
        "overwritten entries must not be acknowledged"
    );
    assert_eq!((new_response.append_result(), group.state(0).committed()), (None, LogIndex::ZERO));
    group.resume_disk(0);
    assert_eq!(new_response.append_result(), Some((3, true, None)));
    assert_eq!(group.disk(0).durable.log, [data(1, 3)]);
}

#[test]
fn entries_are_written_only_after_term_is_durable() {
    let mut group = follower(&[1]);
    group.append(append((1, 0), 6, at(1, 1), &[data(2, 6)], 0));
    assert!(
        !group.write_next_log_change(0) && !group.sync_log(0),
        "entries must not be written before their term is durable"
    );
    group.finish_meta_save(0);
    assert!(group.write_next_log_change(0) && group.sync_log(0));
    // Wherever the node crashes, no entry on disk has a term above the persisted term, so the node
    // can restart. The first `surviving_writes` unsynced log writes survive the crash. If
    // `keeps_meta` is set, the pending write of the term and vote survives too.
    for (surviving_writes, keeps_meta) in [(0, false), (0, true), (1, true)] {
        let mut group = follower(&[1]);
        group.append(append((1, 0), 6, at(1, 1), &[data(2, 6)], 0));
        if surviving_writes > 0 {
            group.finish_meta_save(0);
            group.write_next_log_change(0);
        }
        group.crash_keeping(0, surviving_writes, keeps_meta);
        let image = group.disk(0).durable.clone();
        assert!(image.log.last().unwrap().id.term <= image.meta.term);
        group.start(0);
    }
}

#[test]
fn truncation_invalidates_writes_in_flight() {
    let mut group = follower(&[1]);
    // A new leader overwrites entries 2 and 3 while their write is in flight.
    group.append(append((1, 0), 1, at(1, 1), &[data(2, 1), data(3, 1)], 0));
    let mut new_response = group.append(append((2, 0), 2, at(1, 1), &[data(2, 2), data(3, 2)], 0));
    group.write_next_log_change(0);
    group.sync_log(0);
    assert_eq!(
        group.state(0).log.durable(),
        LogIndex(1),
        "truncated entries must not count as durable"
    );
    group.finish_meta_save(0);
    group.write_next_log_change(0);
    group.sync_log(0);
    assert_eq!(group.state(0).log.durable(), LogIndex(1), "only the truncation must be durable");
    assert_eq!(new_response.append_result(), None);
    group.write_next_log_change(0);
    group.sync_log(0);
    assert_eq!(
        (group.state(0).log.durable(), new_response.append_result()),
        (LogIndex(3), Some((2, true, None)))
    );
    // The durable index now refers to the new entries.
    assert_eq!(group.state(0).log.last(), at(3, 2));
}

#[test]
fn storage_error_fails_deferred_responses() {
    let mut group = follower(&[]);
    let mut vote = group.vote(1, 0, 2, LogId::NONE);
    let mut entries = group.append(append((1, 0), 2, LogId::NONE, &[data(1, 2)], 1));
    let error = Status::new(RaftError::EIO, "fsync failed");
    group.act(0, |state, step| state.on_error(&error, step));
    assert!(vote.get().unwrap().is_err() && entries.get().unwrap().is_err());
    // The node stays failed even if the write completes later.
    group.act(0, |state, step| {
        state.on_durable(WriteId(2), step);
    });
    assert_eq!((group.state(0).role(), group.state(0).committed()), (Role::Error, LogIndex::ZERO));
    assert!(group.append(append((1, 0), 2, LogId::NONE, &[], 0)).get().unwrap().is_err());
}

#[test]
fn leader_acknowledges_nothing_after_disk_failure() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let task = group.propose(0, /* count */ 1);
    let error = Status::new(RaftError::EIO, "fsync failed");
    group.act(0, |state, step| state.on_error(&error, step));
    group.settle();
    group.act(0, |state, step| state.on_durable(WriteId(3), step));
    assert_eq!((group.outcome(task), group.state(0).role()), ("unknown", Role::Error));
}

#[test]
fn full_queue_fails_oldest_deferred_response() {
    let mut group = follower(&[]);
    let mut responses: Vec<_> = (0..=MAX_DEFERRED).map(|_| group.heartbeat(1, 0, 2)).collect();
    assert!(responses[0].get().unwrap().is_err(), "the oldest response must fail");
    assert!(responses[1].get().is_none());
    group.finish_meta_save(0);
    let completed = responses[1..].iter_mut().filter_map(|response| response.append_result());
    assert_eq!(completed.filter(|&(term, success, _)| success && term == 2).count(), MAX_DEFERRED);
}

#[test]
fn shutdown_fails_deferred_responses() {
    let mut group = follower(&[]);
    let mut vote = group.vote(1, 0, 2, LogId::NONE);
    group.act(0, |state, step| state.on_shutdown(step));
    assert!(vote.get().unwrap().is_err());
    assert_eq!(group.state(0).persist.writes.queue_len(), 0);
    assert_eq!(group.state(0).term(), Term(2));
}
