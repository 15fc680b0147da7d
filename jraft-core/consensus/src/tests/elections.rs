//! Campaigning: pre-votes, candidacies and their timers.
//!
//! `Group::step` runs one handler on a node. `Group::act` also executes the handler's effects,
//! including its disk writes unless the disk is paused. `Group::settle` delivers all messages, and
//! `Group::take` removes matching messages from the network. `Group::bootstrapped` creates nodes
//! with non-empty logs, so that a majority can elect a leader; with empty logs, the first election
//! must be unanimous.

use jraft_spi::{NodeOptions, RaftError, Status};

use super::convergence::assert_timers_match_roles;
use super::disk::DiskImage;
use super::messages::vote_response;
use super::net::Packet;
use super::support::{Group, at, data, log, peer};
use crate::effect::{FsmNotice, TimerKind};
use crate::node_status::Role;
use crate::reason::Reason;

fn options_without_step_down() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.raft.step_down_when_vote_timedout = false;
    options
}

/// Creates a group of `size` nodes and makes node 0 a candidate. Returns the group and the
/// undelivered vote requests, which are removed from the network.
fn group_with_candidate(size: usize) -> (Group, Vec<Packet>) {
    let mut group = Group::bootstrapped(size, NodeOptions::default());
    group.advance_ms(2000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    let requests = group.take(|packet| packet.kind() == "Vote");
    assert_eq!(requests.len(), size - 1);
    (group, requests)
}

/// Grants a vote request in `term`, and delivers the response to the candidate.
fn grant_vote(group: &mut Group, request: &Packet, term: u64) {
    group.respond(request.clone(), Ok(vote_response(term, /* granted */ true)));
    group.deliver_if(|packet| !packet.is_request());
}

/// Rejects a vote request in `term`, and delivers the response to the candidate.
fn reject_vote(group: &mut Group, request: &Packet, term: u64) {
    group.respond(request.clone(), Ok(vote_response(term, /* granted */ false)));
    group.deliver_if(|packet| !packet.is_request());
}

/// Sends node 0 a heartbeat from node 1, as if node 1 had won the election in term 1.
fn send_heartbeat_to_candidate(group: &mut Group) {
    let (from, to, term) = (1, 0, 1);
    // `append_result` reads the response, which is not needed here.
    group.heartbeat(from, to, term).append_result();
}

/// Asserts that node `i` has `role` in `term`, and that all nodes run the timers of their roles.
#[track_caller]
fn assert_role(group: &Group, i: usize, role: Role, term: u64) {
    assert_eq!((group.state(i).role(), group.state(i).term().0), (role, term));
    assert_timers_match_roles(group);
}

#[test]
fn election_timeout_alone_does_not_change_term() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    let original_image = group.disk(0).durable.clone();
    for _ in 0..100 {
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
        assert_role(&group, 0, Role::Follower, 0);
    }
    assert_eq!(group.disk(0).durable, original_image);
    group.net.clear();
    group.fire(0, TimerKind::Election);
    group.deliver_if(Packet::is_request);
    assert_role(&group, 0, Role::Follower, 0);
    group.deliver_if(|packet| packet.from == 1);
    assert_role(&group, 0, Role::Candidate, 1);
}

#[test]
fn election_timer_stops_when_candidacy_starts() {
    let mut group = Group::new(3);
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    assert!(group.members[0].timers.contains_key(&TimerKind::Election));
    group.settle_except(|packet| packet.kind() == "Vote");
    assert_role(&group, 0, Role::Candidate, 1);
    assert!(!group.members[0].timers.contains_key(&TimerKind::Election));
    group.advance_ms(9000);
    group.fire(0, TimerKind::Election);
    assert_role(&group, 0, Role::Candidate, 1);
}

#[test]
fn role_term_and_vote_change_in_one_step() {
    let mut group = Group::new(3);
    group.pause_disk(0);
    group.step(0, |state, step| {
        state.elect_self(Reason::TimeoutNow, step);
        let has_own_vote = state.voted_for == Some(peer(0));
        assert!(has_own_vote && state.role() == Role::Candidate && state.term().0 == 1);
    });
    group.run_iteration(0);
    assert!(
        group.members[0].timers.keys().eq(&[TimerKind::Vote]),
        "the same step must start the vote timer"
    );
}

// SOFAJRaft: ElectSelfPersistOrderTest.testPersistFailurePreventsRpcSend
#[test]
fn vote_requests_wait_for_own_vote_to_persist() {
    let mut group = Group::new(3);
    group.pause_disk(0);
    group.advance_ms(2000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert!(group.net.is_empty());
    // Complete the pending write of the term and vote.
    group.finish_meta_save(0);
    let requests = group.take(|packet| packet.kind() == "Vote");
    assert_eq!(requests.len(), 2);
    // If persisting fails, no request is sent, so the other nodes keep their term.
    let mut group = Group::new(3);
    group.pause_disk(0);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    let error = Status::new(RaftError::EIO, "no space");
    group.act(0, |state, step| state.on_error(&error, step));
    group.finish_meta_save(0);
    assert!(group.net.is_empty());
    assert_role(&group, 0, Role::Error, 1);
}

#[test]
fn vote_timeout_steps_down_or_campaigns_again() {
    for (options, expected_term, request_kind) in
        [(NodeOptions::default(), 1, "PreVote"), (options_without_step_down(), 21, "Vote")]
    {
        let mut group = Group::with_options(3, options);
        group.advance_ms(2000);
        group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
        group.net.clear();
        for _ in 0..20 {
            group.advance_ms(2000);
            let timers = &group.members[0].timers;
            let timer = *timers.keys().next().unwrap();
            group.fire(0, timer);
        }
        assert!(
            group.net.iter().all(|packet| packet.kind() == request_kind),
            "all requests must be of kind {request_kind}"
        );
        assert_eq!(group.state(0).term().0, expected_term);
        group.net.clear();
        group.advance_ms(9000);
        let timer = *group.members[0].timers.keys().next().unwrap();
        group.fire(0, timer);
        group.settle();
        assert_role(&group, 0, Role::Leader, expected_term + 1);
    }
}

#[test]
fn vote_timeout_affects_only_candidates() {
    let mut group = Group::new(3);
    group.fire(0, TimerKind::Vote);
    assert_role(&group, 0, Role::Follower, 0);
    group.elect(0);
    group.fire(0, TimerKind::Vote);
    assert_role(&group, 0, Role::Leader, 1);
    group.act(1, |state, step| state.on_shutdown(step));
    group.fire(1, TimerKind::Vote);
    assert_role(&group, 1, Role::ShuttingDown, 1);
}

#[test]
fn vote_timer_stops_when_candidacy_ends() {
    let (mut group, _) = group_with_candidate(3);
    send_heartbeat_to_candidate(&mut group);
    assert_role(&group, 0, Role::Follower, 1);
    let (mut group, _) = group_with_candidate(3);
    group.act(0, |state, step| state.on_shutdown(step));
    assert_role(&group, 0, Role::ShuttingDown, 1);
    let (mut group, requests) = group_with_candidate(3);
    grant_vote(&mut group, &requests[0], 1);
    assert_role(&group, 0, Role::Leader, 1);
}

#[test]
fn late_grant_after_higher_term_does_not_elect() {
    let (mut group, requests) = group_with_candidate(5);
    grant_vote(&mut group, &requests[0], 1);
    reject_vote(&mut group, &requests[1], 2);
    grant_vote(&mut group, &requests[2], 1);
    assert_role(&group, 0, Role::Follower, 2);
    assert_eq!(group.disk(0).durable.meta, super::disk::meta_with_vote(2, None));
}

#[test]
fn grants_count_once_and_only_for_current_candidacy() {
    // A grant from an earlier candidacy does not count.
    let (mut group, old_requests) = group_with_candidate(3);
    group.fire(0, TimerKind::Vote);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert_role(&group, 0, Role::Candidate, 2);
    for packet in &old_requests {
        grant_vote(&mut group, packet, 1);
    }
    assert_role(&group, 0, Role::Candidate, 2);
    // Two grants from the same voter count once.
    let (mut group, requests) = group_with_candidate(5);
    grant_vote(&mut group, &requests[0], 1);
    grant_vote(&mut group, &requests[0], 1);
    assert_role(&group, 0, Role::Candidate, 1);
    // A rejection and a lost response do not count.
    reject_vote(&mut group, &requests[1], 1);
    group.lose(requests[2].clone());
    group.deliver_if(|packet| !packet.is_request());
    assert_role(&group, 0, Role::Candidate, 1);
    grant_vote(&mut group, &requests[3], 1);
    assert_role(&group, 0, Role::Leader, 1);
    // A follower does not count votes.
    let (mut group, requests) = group_with_candidate(3);
    send_heartbeat_to_candidate(&mut group);
    grant_vote(&mut group, &requests[1], 1);
    assert_role(&group, 0, Role::Follower, 1);
}

#[test]
fn duplicate_grants_start_leadership_once() {
    let (mut group, requests) = group_with_candidate(5);
    for packet in requests.iter().chain(&requests) {
        grant_vote(&mut group, packet, 1);
    }
    assert_role(&group, 0, Role::Leader, 1);
    assert_eq!(
        group.state(0).last_log(),
        at(/* index */ 2, /* term */ 1),
        "the leader must append one initial entry"
    );
    assert_eq!(group.checker.stats.elections, 1);
}

#[test]
fn timeout_sends_one_pre_vote_round_despite_message_loss() {
    let mut group = Group::new(3);
    group.advance_ms(2000);
    for _ in 0..60 {
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
        assert!(group.net.len() <= 2, "each timeout must send one round of requests");
        group.net.clear();
        assert_role(&group, 0, Role::Follower, 0);
    }
}

#[test]
fn single_node_leads_immediately_and_after_restart() {
    let mut group = Group::new(1);
    assert_role(&group, 0, Role::Leader, 1);
    assert_eq!(group.state(0).committed().0, 1);
    let task = group.propose(0, /* count */ 3);
    assert_eq!(group.outcome(task), "committed");
    group.restart(0);
    assert_role(&group, 0, Role::Leader, 2);
    assert_eq!((group.state(0).committed().0, group.members[0].applied.0), (5, 5));
}

#[test]
fn own_vote_counts_only_when_durable() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.pause_disk(0);
    group.advance_ms(2000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    let wins_with_one_more_vote = |group: &Group| {
        let candidacy = group.state(0).election.candidacy.as_ref().unwrap();
        candidacy.ballot.clone().grant(&peer(1))
    };
    assert!(!wins_with_one_more_vote(&group));
    group.finish_meta_save(0);
    assert!(wins_with_one_more_vote(&group));
    group.deliver_if(Packet::is_request);
    group.deliver_if(|packet| packet.from == 1);
    assert_role(&group, 0, Role::Leader, 1);
}

#[test]
fn non_member_never_campaigns() {
    let options = NodeOptions::default();
    let mut group = Group::from_images(options, vec![DiskImage::default()], "b:1,c:1,d:1");
    for _ in 0..50 {
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
    }
    let (from, to, term) = (1, 0, 0);
    let term_and_success = group.timeout_now(from, to, term).timeout_now_result();
    assert_eq!(term_and_success, Some((0, false)));
    assert_role(&group, 0, Role::Follower, 0);
    assert!(group.net.is_empty());
}

#[test]
fn granted_pre_vote_is_not_binding() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    group.settle_except(|packet| packet.kind() == "Vote");
    group.isolate(0);
    group.settle();
    assert_role(&group, 0, Role::Candidate, 1);
    group.elect(1);
    group.heal();
    group.fire(1, TimerKind::Heartbeat);
    group.settle();
    assert_role(&group, 0, Role::Follower, 1);
    assert_eq!(group.state(0).leader(), Some(&peer(1)));
}

#[test]
fn five_nodes_tolerate_one_failure() {
    let mut group = Group::bootstrapped(5, NodeOptions::default());
    group.crash(4);
    group.elect(0);
    let task = group.propose(0, /* count */ 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn leader_contact_cancels_pre_vote() {
    let mut group = Group::new(3);
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    group.deliver_if(Packet::is_request);
    let (from, to, term) = (2, 0, 0);
    group.heartbeat(from, to, term).append_result();
    group.settle();
    assert_role(&group, 0, Role::Follower, 0);
    assert_eq!(group.state(0).leader(), Some(&peer(2)));
}

#[test]
fn partitioned_leader_is_replaced_and_rejoins() {
    for size in [3, 5] {
        let mut group = Group::new(size);
        group.elect(0);
        let committed_task = group.propose(0, /* count */ 1);
        group.settle();
        group.isolate(0);
        let lost_task = group.propose(0, /* count */ 2);
        group.settle();
        group.elect(1);
        // The old leader steps down, and the outcome of its uncommitted tasks is unknown.
        group.check_quorum_twice(0);
        assert_role(&group, 0, Role::Follower, 1);
        assert_eq!(
            (group.outcome(committed_task), group.outcome(lost_task)),
            ("committed", "unknown")
        );
        let stops = group.members[0].notices.iter();
        let stops = stops.filter(|notice| matches!(notice, FsmNotice::LeaderStop(_))).count();
        assert_eq!(stops, 1);
        group.heal();
        let new_task = group.propose(1, /* count */ 1);
        group.settle();
        group.advance_ms(200);
        group.fire(1, TimerKind::Heartbeat);
        group.settle();
        assert_role(&group, 0, Role::Follower, 2);
        assert_role(&group, 1, Role::Leader, 2);
        assert_eq!(group.outcome(new_task), "committed");
        assert_eq!(group.disk(0).durable.log, group.disk(1).durable.log);
    }
}

#[test]
fn split_vote_is_resolved_by_vote_timeout() {
    let mut group = Group::bootstrapped(3, options_without_step_down());
    group.crash(2);
    group.advance_ms(2000);
    for i in [0, 1] {
        group.act(i, |state, step| state.elect_self(Reason::TimeoutNow, step));
    }
    group.settle();
    assert_role(&group, 0, Role::Candidate, 1);
    assert_role(&group, 1, Role::Candidate, 1);
    group.fire(1, TimerKind::Vote);
    group.settle();
    assert_role(&group, 1, Role::Leader, 2);
    assert_role(&group, 0, Role::Follower, 2);
}

#[test]
fn wiped_node_cannot_win_against_longer_log() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, /* count */ 2);
    group.settle();
    group.wipe(2);
    group.crash(0);
    group.advance_ms(3000);
    group.act(2, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle();
    assert_eq!(group.state(2).role(), Role::Candidate);
}

/// In a joint configuration, a candidate needs a majority of the old voters and of the new voters.
#[test]
fn joint_election_needs_both_majorities() {
    use jraft_spi::{EntryPeers, LogEntry};
    let peers = EntryPeers {
        peers: vec![peer(0), peer(3), peer(4)],
        old_peers: vec![peer(0), peer(1), peer(2)],
        ..EntryPeers::default()
    };
    let entry = LogEntry::configuration(at(/* index */ 2, /* term */ 1), peers).with_checksum();
    let joint = [data(/* index */ 1, /* term */ 1), entry];
    let image = || DiskImage::new(super::disk::meta_with_vote(1, None), joint.to_vec());
    for (grants, role) in [
        (vec![1, 2], Role::Candidate),
        (vec![3, 4], Role::Candidate),
        (vec![1, 3], Role::Leader),
        (vec![2, 4], Role::Leader),
    ] {
        let images = (0..5).map(|_| image()).collect();
        let mut group = Group::from_images(NodeOptions::default(), images, "a:1,b:1,c:1");
        group.advance_ms(2000);
        group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
        let requests = group.take(|packet| packet.kind() == "Vote");
        assert_eq!(requests.len(), 4);
        for packet in requests.iter().filter(|packet| grants.contains(&packet.to)) {
            grant_vote(&mut group, packet, 2);
        }
        assert_eq!(group.state(0).role(), role, "{grants:?}");
    }
    assert_eq!(log(/* terms */ &[1]), joint[..1]);
}

#[test]
fn disk_slower_than_vote_timeout_does_not_inflate_term() {
    for step_down in [true, false] {
        let mut options = NodeOptions::default();
        options.raft.step_down_when_vote_timedout = step_down;
        let mut group = Group::with_options(3, options);
        group.pause_disk(0);
        group.advance_ms(3000);
        group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
        for _ in 0..5 {
            group.fire(0, TimerKind::Vote);
        }
        let state = group.state(0);
        assert_eq!((state.role(), state.term().0), (Role::Candidate, 1), "{step_down}");
        group.resume_disk(0);
        group.settle();
        assert_eq!(group.state(0).role(), Role::Leader, "{step_down}");
    }
}

#[test]
fn candidate_with_stale_log_does_not_inflate_term() {
    let mut group = Group::with_options(3, options_without_step_down());
    group.elect(0);
    group.isolate(2);
    group.propose(0, 1);
    group.settle();
    group.heal();
    group.act(2, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle();
    group.fire(2, TimerKind::Vote);
    assert_eq!((group.state(2).role(), group.state(2).term().0), (Role::Follower, 2));
}

#[test]
fn only_granted_vote_delays_campaign() {
    for (last_log, is_granted) in [(at(1, 0), true), (at(0, 0), false)] {
        let mut group = Group::bootstrapped(3, NodeOptions::default());
        group.advance_ms(2000);
        let (from, to, term) = (1, 0, 5);
        assert_eq!(group.vote(from, to, term, last_log).vote_result(), Some((5, is_granted)));
        group.fire(0, TimerKind::Election);
        let pre_votes = group.take(|packet| packet.kind() == "PreVote");
        assert_eq!(pre_votes.len(), if is_granted { 0 } else { 2 });
    }
}
