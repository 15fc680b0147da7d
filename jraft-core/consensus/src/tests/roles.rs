//! Role transitions: what causes them, what they report, and which timers they leave running.
//!
//! Nodes are identified by their index. The helpers take these arguments:
//! - `group.heartbeat(from, to, term)` and `group.vote(from, to, term, last_log_id)` send a
//!   request. `append_result()` returns the response as `(term, success, last_index)`, and
//!   `vote_result()` as `(term, granted)`.
//! - `group.transfer(leader, target)` starts a leadership transfer.
//! - `at(index, term)` is a log ID.
//! - `group.take(filter)` removes packets from the network and returns them.
//! - `group.act(node, handler)` runs a handler and executes its effects, whereas `group.step`
//!   leaves the effects in the node's outbox.

use std::time::Duration;

use jraft_spi::env::{Rng, SeededRng};
use jraft_spi::message::{RaftResponse, TimeoutNowResponse};
use jraft_spi::{LogId, NodeOptions, RaftError, Status, Term};

use super::convergence::assert_timers_match_roles;
use super::disk::{DiskImage, meta_with_vote};
use super::messages::{append_response, vote_response};
use super::support::{Group, at, log, peer};
use super::transfer::is_timeout_now;
use crate::effect::{Effect, FsmNotice, TimerKind};
use crate::log_event::LogEvent;
use crate::node_status::Role;
use crate::reason::Reason;

/// Returns a group without a leader, in which each log holds one entry. A majority can therefore
/// elect a leader. With empty logs, the first election would have to be unanimous.
fn bootstrapped(size: usize) -> Group {
    Group::bootstrapped(size, NodeOptions::default())
}

fn group_with_leader() -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    group
}

fn campaign(group: &mut Group, i: usize) {
    group.act(i, |state, step| state.elect_self(Reason::TimeoutNow, step));
}

#[track_caller]
fn assert_role(group: &Group, i: usize, role: Role, term: u64) {
    assert_eq!((group.state(i).role(), group.state(i).term().0), (role, term));
    assert_timers_match_roles(group);
}

// SOFAJRaft: NodeTest.testVoteTimedoutStepDown
#[test]
fn deposed_leader_is_not_reelected_while_its_followers_are_down() {
    let mut group = group_with_leader();
    group.crash(1);
    group.crash(2);
    group.run_secs(2);
    assert_role(&group, 0, Role::Follower, 1);
    campaign(&mut group, 0);
    group.run_secs(5);
    assert_role(&group, 0, Role::Follower, 2);

    group.start(1);
    group.start(2);
    group.run_secs(10);
    assert!(group.leader().is_some());
    assert!((1..3).all(|i| group.disk(i).durable.log == group.disk(0).durable.log));
}

/// Returns how often the state machine of node `i` started and stopped following.
fn follow_counts(group: &Group, i: usize) -> (usize, usize) {
    let notices = group.members[i].notices.iter();
    let starts =
        notices.clone().filter(|notice| matches!(notice, FsmNotice::StartFollowing { .. }));
    let stops = notices.filter(|notice| matches!(notice, FsmNotice::StopFollowing { .. }));
    (starts.count(), stops.count())
}

// SOFAJRaft: NodeTest.testFollowerStartStopFollowing
#[test]
fn followers_get_one_stop_and_one_start_notice_per_leader_change() {
    let mut group = Group::new(5);
    let counts = |group: &Group| [1, 2, 3, 4].map(|i| follow_counts(group, i));
    group.elect(0);
    assert_eq!((follow_counts(&group, 0), counts(&group)), ((0, 0), [(1, 0); 4]));
    group.crash(0);
    group.elect(1);
    assert_eq!(counts(&group), [(1, 1), (2, 1), (2, 1), (2, 1)]);
    let _response = group.transfer(1, Some(2));
    group.settle();
    assert_eq!(counts(&group), [(2, 1), (2, 2), (3, 2), (3, 2)]);
}

#[test]
fn simultaneous_candidates_elect_leader_in_any_message_order() {
    for seed in 0..1000 {
        let mut next_random = SeededRng::new(seed).stream("order");
        let mut group = bootstrapped(3);
        group.jitter_seed = seed;
        group.crash(2);
        group.advance_ms(2000);
        for i in 0..2 {
            // Both nodes start an election at the same time. For even seeds they begin with a
            // pre-vote, and for odd seeds they skip it.
            if seed % 2 == 0 { group.fire(i, TimerKind::Election) } else { campaign(&mut group, i) }
        }
        let deadline = group.now + Duration::from_secs(10);
        while group.leader().is_none() {
            assert!(group.now < deadline, "seed {seed}: a leader must be elected");
            match group.net.len() {
                0 => group.fire_next_timer(),
                len => group.deliver(next_random() as usize % len),
            }
        }
    }
}

/// A model of one voter whose log ends at index 2, term 1 (Raft thesis, section 3.4).
struct Voter {
    role: Role,
    term: u64,
    vote: Option<usize>,
}

impl Voter {
    fn observe(&mut self, term: u64) {
        if term > self.term {
            *self = Self { role: Role::Follower, term, vote: None };
        }
    }

    fn request_vote(&mut self, from: usize, term: u64, last: LogId) -> bool {
        self.observe(term);
        let is_granted = term == self.term && last >= at(2, 1) && self.vote.is_none();
        if is_granted {
            self.vote = Some(from);
        }
        is_granted
    }
}

#[test]
fn role_term_and_vote_follow_sequential_model() {
    for seed in 0..100 {
        let mut next_random = SeededRng::new(seed).stream("events");
        // The node starts in term 1, has not voted, and has two entries of term 1.
        let image = DiskImage::new(meta_with_vote(1, None), log(&[1, 1]));
        let mut group = Group::from_images(NodeOptions::default(), vec![image], "a:1,b:1,c:1");
        let mut model = Voter { role: Role::Follower, term: 1, vote: None };
        for _ in 0..100 {
            let term = (model.term + next_random() % 3 - 1).max(1);
            match next_random() % 6 {
                0 => {
                    group.restart(0);
                    model.role = Role::Follower;
                }
                1 => {
                    campaign(&mut group, 0);
                    model = Voter { role: Role::Candidate, term: model.term + 1, vote: Some(0) };
                }
                2 => {
                    group.heartbeat(1, 0, term);
                    model.observe(term);
                    if term == model.term {
                        model.role = Role::Follower;
                    }
                }
                _ => {
                    let (from, last) =
                        (1 + next_random() as usize % 2, at(1 + next_random() % 3, 1));
                    let is_granted = model.request_vote(from, term, last);
                    let response = group.vote(from, 0, term, last).vote_result();
                    assert_eq!(response, Some((model.term, is_granted)), "seed {seed}");
                }
            }
            assert_role(&group, 0, model.role, model.term);
            let persisted = &group.disk(0).durable.meta;
            assert_eq!(persisted.term.0, model.term, "seed {seed}");
            assert_eq!(persisted.voted_for, model.vote.map(peer), "seed {seed}");
        }
    }
}

#[test]
fn transferring_leader_adopts_higher_term() {
    let mut group = group_with_leader();
    let _response = group.transfer(0, Some(2));
    assert_role(&group, 0, Role::Transferring, 1);
    assert_eq!(group.heartbeat(1, 0, 8).append_result(), Some((8, true, Some(1))));
    assert_role(&group, 0, Role::Follower, 8);
    assert_eq!(group.state(0).leader(), Some(&peer(1)));
    assert_eq!(group.disk(0).durable.meta.term, Term(8));
    assert_eq!(group.heartbeat(2, 0, 7).append_result(), Some((8, false, None)));
}

#[test]
fn heartbeat_of_same_term_postpones_election() {
    let mut group = group_with_leader();
    group.advance_ms(900);
    group.heartbeat(0, 1, 1);
    group.advance_ms(999);
    group.fire(1, TimerKind::Election);
    assert!(group.net.is_empty());
    group.advance_ms(1);
    group.fire(1, TimerKind::Election);
    assert_eq!(group.take(|packet| packet.kind() == "PreVote").len(), 2);
}

#[test]
fn node_steps_down_on_higher_term_in_vote_response() {
    for kind in ["PreVote", "Vote"] {
        let mut group = bootstrapped(3);
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
        group.settle_except(|packet| packet.kind() == kind);
        let request = group.take(|packet| packet.kind() == kind).remove(0);
        group.respond(request, Ok(vote_response(/* term */ 4, /* granted */ true)));
        group.settle();
        assert_role(&group, 0, Role::Follower, 4);
        assert_eq!(group.disk(0).durable.meta, meta_with_vote(4, None));
    }
}

// SOFAJRaft: ReplicatorTest.testOnTimeoutNowReturnedTermMismatch
#[test]
fn leader_steps_down_on_higher_term_in_timeout_now_response() {
    let mut group = group_with_leader();
    let _response = group.transfer(0, Some(2));
    let request = group.take(is_timeout_now).remove(0);
    let rejection = TimeoutNowResponse { term: Term(12), success: false };
    group.respond(request, Ok(RaftResponse::TimeoutNow(rejection)));
    group.settle();
    assert_role(&group, 0, Role::Follower, 12);
    assert_eq!(group.disk(0).durable.meta.term, Term(12));
    assert_eq!(group.state(0).replicators().count(), 0);
}

#[test]
fn each_vote_timeout_increments_term_once() {
    let mut options = NodeOptions::default();
    options.raft.step_down_when_vote_timedout = false;
    let mut group = Group::bootstrapped(3, options);
    campaign(&mut group, 0);
    for term in 1..=60 {
        assert_role(&group, 0, Role::Candidate, term);
        assert_eq!(group.take(|_| true).len(), 2, "each peer must be sent one request");
        group.advance_ms(1000);
        group.fire(0, TimerKind::Vote);
    }
}

#[test]
fn unresponsive_peer_does_not_delay_election() {
    let mut group = bootstrapped(3);
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    // No timer fires from here on, and requests to node 2 stay in flight.
    group.settle_except(|packet| packet.to == 2);
    assert_role(&group, 0, Role::Leader, 1);
    let task = group.propose(0, 1);
    group.settle_except(|packet| packet.to == 2);
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn vote_timeout_reports_etimedout_unless_node_failed() {
    let mut group = bootstrapped(3);
    campaign(&mut group, 0);
    group.step(0, |state, step| state.on_vote_timeout(step));
    let reason = group.members[0].outbox.iter().find_map(|effect| match effect {
        Effect::LogEvent(_, LogEvent::Role { to: (Role::Follower, _), reason, .. }) => {
            Some(reason.status())
        }
        _ => None,
    });
    assert_eq!(reason.map(|status| status.error()), Some(RaftError::ETIMEDOUT));

    let error = Status::new(RaftError::EIO, "disk failure");
    group.act(0, |state, step| state.on_error(&error, step));
    group.net.clear();
    group.fire(0, TimerKind::Vote);
    assert_role(&group, 0, Role::Error, 1);
    assert!(group.net.is_empty());
}

#[test]
fn node_may_vote_again_if_crash_loses_unpersisted_vote() {
    let mut group = bootstrapped(3);
    group.pause_disk(0);
    let mut response = group.vote(1, 0, 2, at(1, 0));
    assert_eq!(response.vote_result(), None);
    group.restart(0);
    group.resume_disk(0);
    assert!(response.get().unwrap().is_err(), "the first candidate must not get the vote");
    assert_eq!(group.vote(2, 0, 2, at(1, 0)).vote_result(), Some((2, true)));
}

/// Node 0 wins its pre-vote at about the time that a vote request from node 1 arrives. A node
/// handles one event at a time, so the two orders tested here are the only possible ones.
#[test]
fn node_votes_once_if_its_campaign_races_with_vote_request() {
    let start = || {
        let mut group = bootstrapped(3);
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
        group.deliver_if(|packet| packet.is_request());
        group
    };
    let mut group = start();
    group.deliver_if(|packet| packet.from == 2);
    assert_eq!(group.vote(1, 0, 1, at(1, 0)).vote_result(), Some((1, false)));
    assert_role(&group, 0, Role::Candidate, 1);

    let mut group = start();
    assert_eq!(group.vote(1, 0, 1, at(1, 0)).vote_result(), Some((1, true)));
    group.deliver_if(|packet| packet.from == 2);
    group.fire(0, TimerKind::Election);
    assert_role(&group, 0, Role::Follower, 1);
    assert!(group.net.iter().all(|packet| !packet.is_request()));
    assert_eq!(group.disk(0).durable.meta, meta_with_vote(1, Some(&peer(1))));
}

/// Runs `cause`, and returns the status that node `i` last passed to its state machine's
/// `on_leader_stop` or `on_stop_following`.
fn stop_reason(i: usize, cause: impl FnOnce(&mut Group)) -> Status {
    let mut group = group_with_leader();
    cause(&mut group);
    let reason = group.members[i].notices.iter().rev().find_map(|notice| match notice {
        FsmNotice::LeaderStop(reason) | FsmNotice::StopFollowing { reason, .. } => {
            Some(reason.status())
        }
        _ => None,
    });
    reason.expect("the state machine must be notified")
}

#[test]
fn callbacks_get_sofajraft_status_codes() {
    let election_timeout = stop_reason(1, |group| {
        group.advance_ms(3000);
        group.fire(1, TimerKind::Election);
    });
    let leader_lost = Status::new(RaftError::ERAFTTIMEDOUT, "Lost connection from leader a:1.");
    assert_eq!(election_timeout, leader_lost);
    let quorum_lost = stop_reason(0, |group| {
        group.advance_ms(3000);
        group.check_quorum_twice(0);
    });
    assert_eq!(quorum_lost.error(), RaftError::ERAFTTIMEDOUT);

    let higher_term_response = stop_reason(0, |group| {
        group.fire(0, TimerKind::Heartbeat);
        let request = group.take(|_| true).remove(0);
        // The follower rejects the heartbeat with term 2.
        group.respond(request, Ok(append_response(2, false, None)));
        group.settle();
    });
    assert_eq!(higher_term_response.error(), RaftError::EHIGHERTERMRESPONSE);
    let higher_term_vote_request = stop_reason(0, |group| drop(group.vote(1, 0, 2, at(9, 1))));
    assert_eq!(higher_term_vote_request.error(), RaftError::EHIGHERTERMRESPONSE);
    let new_leader = stop_reason(0, |group| drop(group.heartbeat(1, 0, 2)));
    assert_eq!(new_leader.error(), RaftError::ENEWLEADER);
    let transfer = stop_reason(0, |group| drop(group.transfer(0, Some(1))));
    assert_eq!(transfer.error(), RaftError::ETRANSFERLEADERSHIP);
    let granted = stop_reason(1, |group| {
        group.heartbeat(0, 1, 2);
        group.vote(2, 1, 2, at(9, 1));
    });
    assert_eq!(granted.error(), RaftError::EVOTEFORCANDIDATE);
}
