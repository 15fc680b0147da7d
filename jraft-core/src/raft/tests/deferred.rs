//! Deferred responses: a response is sent only when the term, vote and entries that it depends on
//! are durable.

use jraft_spi::{LogId, LogIndex, NodeOptions, RaftError, Status, Term};

use super::disk::{Image, voted};
use super::messages::append;
use super::support::{Group, at, data, log};
use crate::node_status::Role;
use crate::raft::state::ids::WriteId;
use crate::raft::state::replication::after_persist::MAX_DEFERRED;

/// Returns a follower in term 1 with a slow disk, whose log entries have the given `terms`.
fn follower(terms: &[u64]) -> Group {
    let image = Image { meta: voted(1, None), log: log(terms) };
    let mut group = Group::from(NodeOptions::default(), vec![image], "a:1,b:1,c:1");
    group.slow(0);
    group
}

const YES: Option<(u64, bool, Option<u64>)> = Some((1, true, None));

#[test]
fn entries_are_acknowledged_only_when_durable() {
    let mut group = follower(&[]);
    let mut response = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 0));
    assert_eq!(response.accepted(), None);
    assert!(group.write(0));
    assert_eq!(response.accepted(), None, "written but not synced");
    assert!(group.sync(0));
    assert_eq!(response.accepted(), YES);
}

#[test]
fn responses_in_new_term_wait_for_term_to_persist() {
    let mut group = follower(&[1]);
    let mut raising = group.heartbeat(1, 0, 4);
    let mut heartbeat = group.heartbeat(1, 0, 4);
    let mut known = group.append(append((1, 0), 4, LogId::NONE, &[data(1, 1)], 0));
    let all = [raising.accepted(), heartbeat.accepted(), known.accepted()];
    assert_eq!(all, [None; 3]);
    assert!(group.save(0));
    assert_eq!(raising.accepted(), Some((4, true, Some(1))));
    assert_eq!(heartbeat.accepted(), Some((4, true, Some(1))));
    assert_eq!(known.accepted(), Some((4, true, None)));
}

#[test]
fn duplicate_append_waits_for_original_write() {
    let mut group = follower(&[]);
    let request = append((1, 0), 1, LogId::NONE, &[data(1, 1), data(2, 1)], 0);
    let (mut original, mut again) = (group.append(request.clone()), group.append(request));
    let mut part = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 0));
    let mut heartbeat = group.append(append((1, 0), 1, at(2, 1), &[], 0));
    assert_eq!(
        heartbeat.accepted(),
        Some((1, true, Some(2))),
        "a heartbeat acknowledges no entries"
    );
    assert_eq!([original.accepted(), again.accepted(), part.accepted()], [None; 3]);
    group.quick(0);
    assert_eq!([original.accepted(), again.accepted(), part.accepted()], [YES; 3]);
}

#[test]
fn deferred_acknowledgement_becomes_rejection_in_higher_term() {
    let mut group = follower(&[]);
    let mut old = group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 1));
    let mut new = group.append(append((2, 0), 3, LogId::NONE, &[data(1, 3)], 0));
    group.write(0);
    group.sync(0);
    assert_eq!(old.accepted(), Some((3, false, None)), "the entries were overwritten");
    assert_eq!((new.accepted(), group.state(0).committed()), (None, LogIndex::ZERO));
    group.quick(0);
    assert_eq!(new.accepted(), Some((3, true, None)));
    assert_eq!(group.disk(0).durable.log, [data(1, 3)]);
}

#[test]
fn entries_are_written_after_their_term() {
    let mut group = follower(&[1]);
    group.append(append((1, 0), 6, at(1, 1), &[data(2, 6)], 0));
    assert!(!group.write(0) && !group.sync(0), "the term is not durable");
    group.save(0);
    assert!(group.write(0) && group.sync(0));
    // No crash leaves an entry with a term above the persisted term, so the node can restart.
    for (reached, with_save) in [(0, false), (0, true), (1, true)] {
        let mut group = follower(&[1]);
        group.append(append((1, 0), 6, at(1, 1), &[data(2, 6)], 0));
        if reached > 0 {
            group.save(0);
            group.write(0);
        }
        group.crash(0, reached, with_save);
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
    let mut new = group.append(append((2, 0), 2, at(1, 1), &[data(2, 2), data(3, 2)], 0));
    group.write(0);
    group.sync(0);
    assert_eq!(
        group.state(0).log.durable(),
        LogIndex(1),
        "the synced entries are no longer in the log"
    );
    group.save(0);
    group.write(0);
    group.sync(0);
    assert_eq!(group.state(0).log.durable(), LogIndex(1), "only the truncation is durable");
    assert_eq!(new.accepted(), None);
    group.write(0);
    group.sync(0);
    assert_eq!(
        (group.state(0).log.durable(), new.accepted()),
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
    group.slow(0);
    let task = group.propose(0, 1);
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
    assert!(responses[0].get().unwrap().is_err(), "the oldest response fails");
    assert!(responses[1].get().is_none());
    group.save(0);
    let completed = responses[1..].iter_mut().filter_map(|response| response.accepted());
    assert_eq!(completed.filter(|&(term, success, _)| success && term == 2).count(), MAX_DEFERRED);
}

#[test]
fn shutdown_fails_deferred_responses() {
    let mut group = follower(&[]);
    let mut vote = group.vote(1, 0, 2, LogId::NONE);
    group.act(0, |state, step| state.on_shutdown(step));
    assert!(vote.get().unwrap().is_err());
    assert_eq!(group.state(0).persist.writes.held(), 0);
    assert_eq!(group.state(0).term(), Term(2));
}
