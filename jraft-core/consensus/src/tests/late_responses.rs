//! Votes, pre-votes and heartbeats that take about as long as the election timeout of one second.

use jraft_spi::NodeOptions;

use super::net::Packet;
use super::support::{Group, at};
use crate::effect::TimerKind;
use crate::node_status::Role;
use crate::reason::Reason;

/// Creates three followers whose election timeouts have expired.
fn leaderless_group() -> Group {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.advance_ms(2000);
    group
}

fn campaign(group: &mut Group, i: usize) {
    group.act(i, |state, step| state.elect_self(Reason::TimeoutNow, step));
}

fn fire_after(group: &mut Group, millis: u64, i: usize, timer: TimerKind) {
    group.advance_ms(millis);
    group.fire(i, timer);
}

/// Delivers the requests in the network, and removes their responses from it.
fn take_responses(group: &mut Group) -> Vec<Packet> {
    group.deliver_if(Packet::is_request);
    group.take(|_| true)
}

fn deliver_all(group: &mut Group, packets: Vec<Packet>) {
    for packet in packets {
        group.deliver_packet(packet);
    }
}

/// Asserts that candidate 0, whose requests are lost, waits 3 s for its votes, and no longer.
#[track_caller]
fn assert_waits_three_seconds(group: &mut Group) {
    fire_after(group, 2999, 0, TimerKind::Vote);
    assert_eq!(group.state(0).role(), Role::Candidate, "the candidate must wait");
    let term = group.state(0).term().0;
    let pre_vote = group.pre_vote(2, 0, term + 1, at(1, 0)).vote_result();
    assert_eq!(pre_vote, Some((term, false)), "the candidate must not support another");
    fire_after(group, 1, 0, TimerKind::Vote);
    assert_eq!(group.state(0).role(), Role::Follower, "the candidate must give up");
}

#[test]
fn candidate_waits_twice_as_long_as_its_own_vote_took() {
    let mut group = leaderless_group();
    group.pause_disk(0);
    campaign(&mut group, 0);
    group.advance_ms(1500);
    group.resume_disk(0);
    assert_waits_three_seconds(&mut group);
}

#[test]
fn candidate_waits_twice_as_long_as_a_late_vote_took() {
    let mut group = leaderless_group();
    campaign(&mut group, 0);
    let votes = take_responses(&mut group);
    fire_after(&mut group, 1000, 0, TimerKind::Vote);
    group.advance_ms(500);
    deliver_all(&mut group, votes);
    assert_eq!(group.state(0).role(), Role::Follower, "the first election must have failed");

    campaign(&mut group, 0);
    assert_waits_three_seconds(&mut group);
}

#[test]
fn voter_waits_for_its_vote_and_then_for_its_candidate() {
    let mut group = leaderless_group();
    group.pause_disk(1);
    campaign(&mut group, 0);
    group.deliver_if(|packet| packet.to == 1);

    fire_after(&mut group, 2000, 1, TimerKind::Election);
    assert!(group.state(1).election.pre_vote.is_none(), "the vote is not durable yet");
    assert_eq!(group.pre_vote(2, 1, 2, at(1, 0)).vote_result(), Some((1, false)));

    group.resume_disk(1);
    fire_after(&mut group, 999, 1, TimerKind::Election);
    assert!(group.state(1).election.pre_vote.is_none(), "the timeout must begin with the response");
    fire_after(&mut group, 1, 1, TimerKind::Election);
    assert!(group.state(1).election.pre_vote.is_some());
}

#[test]
fn node_that_persists_a_new_term_waits_for_the_candidate_of_that_term() {
    let mut group = leaderless_group();
    (0..2).for_each(|i| group.pause_disk(i));
    campaign(&mut group, 0);
    // Node 1 learns the term from the response to its pre-vote request.
    group.isolate(2);
    group.fire(1, TimerKind::Election);
    group.settle();
    assert_eq!(group.state(1).term().0, 1);

    fire_after(&mut group, 2000, 1, TimerKind::Election);
    assert!(group.state(1).election.pre_vote.is_none());
}

#[test]
fn voter_rejects_an_obsolete_request_without_waiting_for_its_disk() {
    let mut group = leaderless_group();
    group.pause_disk(1);
    let mut first = group.vote(0, 1, 1, at(1, 0));
    let mut second = group.vote(0, 1, 2, at(1, 0));
    assert_eq!((first.vote_result(), second.vote_result()), (Some((2, false)), None));
}

#[test]
fn pre_vote_counts_in_the_next_round() {
    let mut group = leaderless_group();
    group.fire(0, TimerKind::Election);
    let grants = take_responses(&mut group);
    fire_after(&mut group, 1000, 0, TimerKind::Election);
    deliver_all(&mut group, grants);
    assert_eq!(group.state(0).role(), Role::Candidate);
}

#[test]
fn pre_vote_does_not_count_after_contact_with_a_leader() {
    let mut group = Group::new(3);
    group.elect(2);
    fire_after(&mut group, 2000, 0, TimerKind::Election);
    let responses = take_responses(&mut group);
    group.fire(2, TimerKind::Heartbeat);
    group.settle();

    fire_after(&mut group, 1000, 0, TimerKind::Election);
    deliver_all(&mut group, responses);
    assert!(group.state(0).election.pre_vote.is_some(), "the new round must still be open");
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn one_node_campaigns_if_slow_pre_vote_requests_cross() {
    let mut group = leaderless_group();
    group.isolate(2);
    group.fire(0, TimerKind::Election);
    group.fire(1, TimerKind::Election);
    group.advance_ms(500);
    let responses = take_responses(&mut group);
    deliver_all(&mut group, responses);
    assert_eq!([0, 1].map(|i| group.state(i).role()), [Role::Candidate, Role::Follower]);
}

#[test]
fn leader_steps_down_only_after_two_checks_in_a_row_without_quorum() {
    let mut group = Group::new(3);
    group.elect(0);
    for _ in 0..2 {
        fire_after(&mut group, 1000, 0, TimerKind::StepDown);
        assert_eq!(group.state(0).role(), Role::Leader);
        group.run_heartbeat_round(0);
    }
    fire_after(&mut group, 1000, 0, TimerKind::StepDown);
    fire_after(&mut group, 500, 0, TimerKind::StepDown);
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn peer_that_does_not_respond_gets_fewer_heartbeats() {
    let mut group = Group::new(3);
    group.elect(0);
    for _ in 0..9 {
        fire_after(&mut group, 100, 0, TimerKind::Heartbeat);
        group.settle_except(|packet| packet.to == 2);
    }
    assert_eq!(group.take(|packet| packet.kind() == "Heartbeat").len(), 3);
}

/// Stalls the disk of a leader whose followers need `peer_latency_ms` for each write. Returns the
/// milliseconds from the first acknowledgement until the leader steps down.
fn time_until_stalled_leader_steps_down(peer_latency_ms: u64) -> u64 {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let mut elapsed_ms = 0;
    while group.state(0).role() == Role::Leader {
        if elapsed_ms % peer_latency_ms == 0 {
            group.settle();
            (1..3).for_each(|i| group.resume_disk(i));
            group.settle();
            (1..3).for_each(|i| group.pause_disk(i));
            group.propose(0, /* count */ 1);
        }
        group.run_heartbeat_rounds(0, /* count */ 1, /* interval_ms */ 100);
        elapsed_ms += 100;
        assert!(elapsed_ms < 10_000, "the leader must step down");
    }
    elapsed_ms - peer_latency_ms
}

#[test]
fn leader_tolerates_twice_the_write_latency_of_its_followers() {
    assert_eq!(time_until_stalled_leader_steps_down(100), 1100);
    assert_eq!(time_until_stalled_leader_steps_down(1500), 3000);
}
