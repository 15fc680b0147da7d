//! Handling of vote, pre-vote and TimeoutNow requests: which are granted, and when the response is
//! sent.
//!
//! The request helpers, such as `group.vote(from, to, term, ..)`, take node numbers and then a
//! term. `at(index, term)` is a log ID, and `data(index, term)` is a log entry.
//!
//! `vote_result()` and `timeout_now_result()` return the response as `(term, accepted)`, and
//! `append_result()` as `(term, success, last log index)`. They return `None` while there is no
//! response.

use jraft_spi::message::RaftRequest;
use jraft_spi::{LogId, NodeOptions, RaftError, Status};

use super::disk::{DiskImage, meta_with_vote};
use super::messages::{append, vote_request};
use super::support::{Group, at, data, log, peer};
use crate::effect::TimerKind;
use crate::node_status::Role;
use crate::reason::Reason;

// The expected results for `check_vote`.
const GRANTED: bool = true;
const REJECTED: bool = false;

/// Returns a group of three in which only node 0 runs. That node has the given `term` and `vote`,
/// and one log entry for each of `terms`.
fn voter(term: u64, vote: Option<usize>, terms: &[u64]) -> Group {
    let meta = meta_with_vote(term, vote.map(peer).as_ref());
    let image = DiskImage::new(meta, log(terms));
    Group::from_images(NodeOptions::default(), vec![image], "a:1,b:1,c:1")
}

/// Requests node 0's vote for candidate `from`, whose log ends at `last`. Asserts the response, and
/// the persisted term and vote.
#[track_caller]
fn check_vote(group: &mut Group, from: usize, term: u64, last: LogId, granted: bool) {
    let response = group.vote(from, 0, term, last).vote_result();
    let current = group.state(0).term().0;
    assert_eq!(response, Some((current, granted)), "{from} in {term} with {last}");
    let meta = &group.disk(0).durable.meta;
    assert_eq!(meta.term.0, current, "the term must be persisted");
    if granted {
        assert_eq!(meta.voted_for, Some(peer(from)), "the vote must be persisted");
    }
}

#[test]
fn grants_one_vote_per_term() {
    let mut group = voter(4, None, &[]);
    check_vote(&mut group, 1, 4, LogId::NONE, GRANTED);
    check_vote(&mut group, 2, 4, LogId::NONE, REJECTED);
    check_vote(&mut group, 2, 3, LogId::NONE, REJECTED);
    assert_eq!(group.state(0).term().0, 4);
    let mut group = voter(4, None, &[]);
    group.heartbeat(2, 0, 6).append_result();
    check_vote(&mut group, 1, 6, LogId::NONE, GRANTED);
}

#[test]
fn rejects_vote_for_stale_log() {
    for (last, granted) in [
        (at(2, 2), false),
        (at(3, 2), true),
        (at(4, 2), true),
        (at(1, 3), true),
        (at(9, 1), false),
        (LogId::NONE, false),
    ] {
        check_vote(&mut voter(5, None, &[1, 2, 2]), 1, 6, last, granted);
        check_vote(&mut voter(5, None, &[1, 2, 2]), 1, 5, last, granted);
    }
}

/// The second request may be from another incarnation of the candidate.
#[test]
fn does_not_repeat_vote_for_same_address() {
    let mut group = voter(5, None, &[1, 2, 2]);
    check_vote(&mut group, 1, 5, at(3, 2), GRANTED);
    check_vote(&mut group, 1, 5, at(3, 2), REJECTED);
    assert_eq!(group.disk(0).durable.meta.voted_for, Some(peer(1)));
}

#[test]
fn adopts_higher_term_before_deciding_vote() {
    let mut group = voter(2, Some(2), &[1, 2]);
    check_vote(&mut group, 1, 7, at(2, 2), GRANTED);
    let mut group = voter(2, Some(2), &[1, 2]);
    check_vote(&mut group, 1, 7, at(1, 1), REJECTED);
    assert_eq!(group.disk(0).durable.meta, meta_with_vote(7, None));
}

#[test]
fn vote_request_of_same_term_causes_no_step_down() {
    let mut group = Group::new(3);
    group.advance_ms(2000);
    group.cut_links = vec![(1, 0), (2, 0)];
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert_eq!(group.state(0).role(), Role::Candidate);
    check_vote(&mut group, 1, 1, at(9, 1), REJECTED);
    assert_eq!(group.state(0).role(), Role::Candidate);
    let mut group = Group::new(3);
    group.elect(0);
    check_vote(&mut group, 1, 1, at(9, 1), REJECTED);
    assert_eq!(group.state(0).role(), Role::Leader);
}

// SOFAJRaft: VotePersistenceBugTest.testVoteNotGrantedWhenSetVotedForFails
#[test]
fn grants_no_vote_if_persisting_fails() {
    let mut group = voter(2, None, &[]);
    group.pause_disk(0);
    let mut response = group.vote(1, 0, 3, LogId::NONE);
    let error = Status::new(RaftError::EIO, "no space");
    group.act(0, |state, step| state.on_error(&error, step));
    assert!(response.get().unwrap().is_err(), "the deferred grant must fail");
    group.finish_meta_save(0);
    assert_eq!(group.state(0).role(), Role::Error);
    for term in [3, 9] {
        assert!(group.vote(1, 0, term, LogId::NONE).get().unwrap().is_err());
        assert!(group.heartbeat(1, 0, term).get().unwrap().is_err());
    }
}

// SOFAJRaft: VotePersistenceBugTest.testVoteRejectedAfterNormalRestart
#[test]
fn vote_survives_restart() {
    let mut group = voter(1, None, &[]);
    check_vote(&mut group, 1, 100, LogId::NONE, GRANTED);
    group.restart(0);
    check_vote(&mut group, 2, 100, LogId::NONE, REJECTED);
    check_vote(&mut group, 1, 100, LogId::NONE, REJECTED);
}

#[test]
fn own_vote_survives_crash_right_after_save() {
    let mut group = voter(1, None, &[1]);
    group.pause_disk(0);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.crash_keeping(0, /* surviving_writes */ 0, /* keeps_meta */ true);
    group.start(0);
    group.resume_disk(0);
    check_vote(&mut group, 1, 2, at(9, 1), REJECTED);
    assert_eq!(group.state(0).role(), Role::Follower);
    // The next campaign uses a new term.
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert_eq!(group.state(0).term().0, 3);
}

#[test]
fn vote_is_granted_once_it_is_persisted() {
    let mut group = voter(1, None, &[]);
    group.pause_disk(0);
    let mut first = group.vote(1, 0, 2, LogId::NONE);
    let mut duplicate = group.vote(1, 0, 2, LogId::NONE);
    let mut other = group.vote(2, 0, 2, LogId::NONE);
    assert_eq!((first.vote_result(), duplicate.vote_result()), (None, Some((2, false))));
    assert_eq!(other.vote_result(), Some((2, false)));
    group.resume_disk(0);
    assert_eq!(first.vote_result(), Some((2, true)));
}

#[test]
fn higher_term_cancels_deferred_grant() {
    let mut group = voter(1, None, &[]);
    group.pause_disk(0);
    let mut old_vote = group.vote(1, 0, 2, LogId::NONE);
    let mut new_vote = group.vote(2, 0, 3, LogId::NONE);
    group.finish_meta_save(0);
    assert_eq!(old_vote.vote_result(), Some((3, false)));
    assert_eq!(new_vote.vote_result(), None);
    group.finish_meta_save(0);
    assert_eq!(new_vote.vote_result(), Some((3, true)));
    assert_eq!(group.disk(0).durable.meta, meta_with_vote(3, Some(&peer(2))));
}

#[test]
fn stalled_disk_defers_only_responses_that_need_durability() {
    let mut group = voter(1, None, &[]);
    group.pause_disk(0);
    let mut vote = group.vote(1, 0, 2, LogId::NONE);
    let mut entries =
        group.append(append((2, 0), 3, LogId::NONE, &[data(1, 3)], /* committed */ 0));
    let mut heartbeat = group.heartbeat(2, 0, 3);
    assert!(vote.get().is_none() && entries.get().is_none() && heartbeat.get().is_none());
    assert_eq!(
        group.pre_vote(1, 0, 9, at(9, 9)).vote_result(),
        Some((3, false)),
        "a rejection must not be deferred"
    );
    assert_eq!(
        group.vote(1, 0, 2, at(9, 1)).vote_result(),
        Some((3, false)),
        "a rejection must not be deferred"
    );
    assert_eq!(
        group.append(append((1, 0), 2, LogId::NONE, &[], /* committed */ 0)).append_result(),
        Some((3, false, None))
    );
    assert_eq!(group.timeout_now(1, 0, 2).timeout_now_result(), Some((3, false)));
    assert_eq!(group.state(0).term().0, 3, "both terms must be adopted immediately");
    group.resume_disk(0);
    assert_eq!(vote.vote_result(), Some((3, false)));
    assert_eq!(entries.append_result(), Some((3, true, None)));
    assert_eq!(heartbeat.append_result(), Some((3, true, Some(1))));
}

#[test]
fn granting_vote_resets_election_timer() {
    let mut group = voter(1, None, &[]);
    group.advance_ms(999);
    check_vote(&mut group, 1, 2, LogId::NONE, GRANTED);
    let deadline = group.members[0].timers[&TimerKind::Election];
    assert!(deadline.since(group.now).as_millis() >= 1000, "the timer must restart");
    group.advance_ms(999);
    group.fire(0, TimerKind::Election);
    assert!(group.net.is_empty(), "a timeout that was queued before the grant must be ignored");
    check_vote(&mut group, 2, 2, LogId::NONE, REJECTED);
}

#[test]
fn rejecting_vote_does_not_reset_election_timer() {
    let mut group = voter(5, None, &[1, 2]);
    let original_timers = group.members[0].timers.clone();
    group.advance_ms(500);
    check_vote(&mut group, 1, 5, at(1, 1), REJECTED);
    check_vote(&mut group, 1, 4, at(9, 4), REJECTED);
    assert_eq!(group.members[0].timers, original_timers);
}

#[test]
fn pre_vote_changes_no_state() {
    let mut group = voter(5, Some(2), &[1, 2]);
    group.advance_ms(2000);
    // Despite the test's name, a node remembers two facts from pre-vote requests: that it has seen
    // a candidate with a non-empty log, and that it has seen one with a stale log. Send a request
    // of each kind before capturing the state.
    group.pre_vote(1, 0, 6, at(1, 2));
    group.pre_vote(1, 0, 6, at(2, 2));
    let (original_state, timers) =
        (format!("{:?}", group.state(0)), group.members[0].timers.clone());
    let granted_at = group.now;
    for (from, term, last, granted) in [
        (1, 6, at(2, 2), true),
        (1, 60, at(1, 3), true),
        (1, 5, at(2, 2), true),
        (1, 4, at(2, 2), false),
        (1, 6, at(1, 2), false),
        (1, 6, at(9, 1), false),
    ] {
        let response = group.pre_vote(from, 0, term, last).vote_result();
        assert_eq!(response, Some((5, granted)), "{from} in {term} with {last}");
    }
    // Granting a pre-vote also sets `pre_vote_grant`, which briefly postpones the node's own
    // campaign. Restore that field to its captured value before comparing.
    group.members[0].state.as_mut().unwrap().election.pre_vote_grant.grant(&peer(1), granted_at);
    assert_eq!(format!("{:?}", group.state(0)), original_state);
    assert_eq!(group.members[0].timers, timers);
    // No save of the term or vote is queued.
    assert!(!group.disk(0).is_next_write_meta());
}

#[test]
fn rejects_pre_vote_while_leader_is_alive() {
    let mut group = voter(1, None, &[]);
    group.heartbeat(2, 0, 3).append_result();
    group.advance_ms(999);
    assert_eq!(group.pre_vote(1, 0, 4, at(5, 3)).vote_result(), Some((3, false)));
    group.advance_ms(1);
    assert_eq!(group.pre_vote(1, 0, 4, at(5, 3)).vote_result(), Some((3, true)));
    let mut group = Group::new(3);
    group.elect(0);
    group.advance_ms(5000);
    assert_eq!(
        group.pre_vote(1, 0, 9, at(9, 9)).vote_result(),
        Some((1, false)),
        "a leader must reject pre-votes"
    );
}

#[test]
fn non_member_pre_vote_needs_longer_log() {
    let mut group = voter(5, None, &[1, 2]);
    group.advance_ms(2000);
    assert_eq!(group.pre_vote(4, 0, 6, at(2, 2)).vote_result(), Some((5, false)));
    assert_eq!(group.pre_vote(4, 0, 6, at(3, 2)).vote_result(), Some((5, true)));
}

#[test]
fn only_follower_of_same_term_accepts_timeout_now() {
    let mut group = voter(5, None, &[1]);
    assert_eq!(group.timeout_now(1, 0, 4).timeout_now_result(), Some((5, false)));
    assert_eq!(group.timeout_now(1, 0, 7).timeout_now_result(), Some((7, false)));
    assert_eq!(group.state(0).role(), Role::Follower);
    assert_eq!(group.timeout_now(1, 0, 7).timeout_now_result(), Some((8, true)));
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Candidate, 8));
    assert_eq!(
        group.timeout_now(1, 0, 8).timeout_now_result(),
        Some((8, false)),
        "a candidate must reject TimeoutNow"
    );
}

#[test]
fn learner_never_campaigns() {
    let mut group = Group::from_images(
        NodeOptions::default(),
        vec![DiskImage::default()],
        "b:1,c:1,a:1/learner",
    );
    assert!(group.members[0].timers.is_empty(), "a learner must have no timer");
    group.advance_ms(60_000);
    group.fire(0, TimerKind::Election);
    assert!(group.state(0).election.pre_vote.is_none());
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 0));
    group.heartbeat(1, 0, 3).append_result();
    assert_eq!(group.timeout_now(1, 0, 3).timeout_now_result(), Some((3, false)));
    assert!(group.members[0].timers.is_empty() && group.net.is_empty());
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 3));
}

/// A *bootstrap vote* is a vote for a candidate with an empty log, in a group's first election. It
/// is granted only if the candidate declares, with `needs_all_votes`, that it will not become
/// leader without the votes of all voters.
#[test]
fn bootstrap_vote_requires_unanimity() {
    let mut group = voter(0, None, &[]);
    group.advance_ms(2000);
    let request = |needs_all_votes: bool| {
        let mut request = vote_request(1, 0, 1, LogId::NONE, /* pre_vote */ false);
        let RaftRequest::RequestVote(vote) = &mut request else { unreachable!() };
        vote.needs_all_votes = needs_all_votes;
        request
    };
    assert_eq!(
        group.request(0, request(false)).vote_result(),
        Some((1, false)),
        "a candidate that does not require unanimity must be rejected"
    );
    assert_eq!(group.request(0, request(true)).vote_result(), Some((1, true)));
    // A pre-vote from a candidate with a non-empty log shows that the group already exists, so the
    // node rejects bootstrap votes for a while.
    let mut group = voter(0, None, &[]);
    group.advance_ms(2000);
    assert_eq!(group.pre_vote(2, 0, 5, at(7, 4)).vote_result(), Some((0, true)));
    assert_eq!(group.request(0, request(true)).vote_result(), Some((1, false)));
    group.advance_ms(10_000);
    assert_eq!(group.request(0, request(true)).vote_result(), Some((1, true)));
}
