//! Response handling: rejections, duplicate and late responses, RPC errors and RPC timeouts.

use std::time::Duration;

use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::rpc::RpcError;
use jraft_spi::{Endpoint, NodeOptions};

use super::messages::{append_response, vote_response};
use super::net::Packet;
use super::support::{Group, peer};
use crate::effect::{Effect, TimerKind};
use crate::log_event::LogEvent;
use crate::node_status::Role;
use crate::reason::Reason;

fn carries_entries(packet: &Packet) -> bool {
    packet.append_kind() == Some(AppendKind::Entries)
}

/// Delivers `response` to the sender of `request`.
fn reply(group: &mut Group, request: &Packet, response: jraft_spi::message::RaftResponse) {
    group.respond(request.clone(), Ok(response));
    group.deliver_if(|packet| !packet.is_request());
}

/// Starts a pre-vote on node 0 of a five-node group. Returns the group and the four requests, which
/// are not delivered.
fn start_pre_vote() -> (Group, Vec<Packet>) {
    let mut group = Group::bootstrapped(5, NodeOptions::default());
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    let requests = group.take(|packet| packet.kind() == "PreVote");
    assert_eq!(requests.len(), 4);
    (group, requests)
}

#[test]
fn pre_vote_needs_quorum_of_grants() {
    let (mut group, requests) = start_pre_vote();
    reply(&mut group, &requests[0], vote_response(/* term */ 0, /* granted */ true));
    assert_eq!(group.state(0).role(), Role::Follower, "two grants of five must not be a quorum");
    reply(&mut group, &requests[0], vote_response(0, true));
    assert_eq!(group.state(0).role(), Role::Follower, "a duplicate grant must count once");
    reply(&mut group, &requests[1], vote_response(0, true));
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Candidate, 1));
}

#[test]
fn pre_vote_rejections_do_not_count() {
    let (mut group, requests) = start_pre_vote();
    for packet in &requests {
        reply(&mut group, packet, vote_response(0, false));
    }
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 0));
}

#[test]
fn pre_vote_grants_from_older_term_do_not_count() {
    let (mut group, requests) = start_pre_vote();
    // A heartbeat from node 4 moves node 0 to term 1 before the grants for term 0 arrive.
    group.heartbeat(/* from */ 4, /* to */ 0, /* term */ 1).append_result();
    for packet in &requests {
        reply(&mut group, packet, vote_response(0, true));
    }
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 1));
}

#[test]
fn error_after_response_does_not_block_replicator() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, /* count */ 1);
    let requests = group.take(carries_entries);
    group.deliver_packet(requests[0].clone());
    assert_eq!(group.deliver_if(|packet| !packet.is_request()), 1);
    // The request has been answered, and now an RPC error is reported for it too.
    group.lose(requests[0].clone());
    group.settle_except(carries_entries);
    group.propose(0, /* count */ 1);
    let next_requests = group.take(carries_entries);
    assert!(
        next_requests.iter().any(|packet| packet.to == requests[0].to),
        "the next entry must be sent immediately"
    );
}

#[test]
fn heartbeat_rejection_is_ignored_after_replicator_reset() {
    let mut group = Group::new(3);
    group.elect(0);
    group.fire(0, TimerKind::Heartbeat);
    let heartbeat = group.take(|packet| packet.kind() == "Heartbeat" && packet.to == 1);
    group.propose(0, /* count */ 1);
    // Losing these requests resets the replicator of node 1 while the heartbeat is outstanding.
    for packet in group.take(|packet| packet.to == 1) {
        group.lose(packet);
    }
    group.settle();
    group.advance_ms(1000);
    // The retry delay has now passed, so one event loop iteration sends a probe and then the entry.
    group.act(0, |_, _step| ());
    group.settle();
    assert_eq!(group.disk(1).durable.log, group.disk(0).durable.log);
    // The rejection of the old heartbeat arrives only now, and must be ignored.
    let rejection =
        append_response(/* term */ 1, /* success */ false, /* last */ Some(0));
    reply(&mut group, &heartbeat[0], rejection);
    assert!(group.net.is_empty(), "{:?}", group.net.front().map(Packet::append_kind));
}

#[test]
fn leader_fails_if_its_log_is_unreadable() {
    let mut group = Group::new(3);
    group.elect(0);
    // The version changes whenever the replicator is reset. The result of a log read that was
    // started under an older version is ignored.
    let version = group.state(0).replicator(&peer(2)).version();
    // The log read for a follower returns no entries.
    group.act(0, |state, step| state.on_log_read(&peer(2), version, Vec::new(), step));
    assert_eq!(group.state(0).role(), Role::Error);
}

#[test]
fn repeated_peer_failures_are_logged_with_backoff() {
    assert_eq!(logged_failures(&[super::net::connection_lost()], 12), [1, 2, 4, 8]);
}

#[test]
fn peer_failure_of_new_kind_is_logged_immediately() {
    let endpoint: Endpoint = "b:1".parse().unwrap();
    let timed_out =
        |millis| RpcError::TimedOut { to: endpoint.clone(), after: Duration::from_millis(millis) };
    let reason = || "connection refused".to_owned();
    let refused = RpcError::NotConnected { to: endpoint.clone(), reason: reason() };
    // Each kind of error is logged on its 1st, 2nd, 4th, 8th, ... occurrence.
    assert_eq!(
        logged_failures(
            &[timed_out(1), timed_out(2), timed_out(3), timed_out(4), timed_out(5), refused],
            6
        ),
        [1, 2, 4, 6]
    );
    let alternating =
        [timed_out(1), RpcError::ConnectionLost { to: endpoint.clone(), reason: reason() }];
    assert_eq!(
        logged_failures(&alternating, 16),
        [1, 2, 3, 4, 7, 8, 15, 16],
        "alternating errors must be rate-limited too"
    );
}

/// Fails `failures` requests, cycling through `errors`. Returns the 1-based numbers of the failures
/// that were logged.
fn logged_failures(errors: &[RpcError], failures: usize) -> Vec<usize> {
    let mut group = Group::new(2);
    group.elect(0);
    let mut logged = Vec::new();
    for (failure, error) in (1..=failures).zip(errors.iter().cycle()) {
        group.propose_within_iteration(0, /* count */ 1);
        group.advance_ms(1000);
        group.run_iteration(0);
        group.finish_disk_operations(0);
        let sent = group.take(|packet| packet.kind() == "Append");
        assert_eq!(sent.len(), 1, "failure {failure}");
        // A packet's `sent` field is the sender's record of the request.
        let (sent, error) = (&sent[0].sent, error.clone());
        group.step(0, |state, step| state.on_response(sent, Err(error), step));
        let is_warning = |effect: &Effect| {
            matches!(effect, Effect::LogEvent(_, LogEvent::ReplicationFailed { .. }))
        };
        if group.members[0].outbox.iter().any(is_warning) {
            logged.push(failure);
        }
    }
    logged
}

/// Returns the RPC timeouts of the `kind` requests in the leader's outbox.
fn outbox_timeouts(group: &Group, kind: AppendKind) -> Vec<Duration> {
    let timeout = |effect: &Effect| match effect {
        Effect::Send { request: RaftRequest::AppendEntries(request), timeout, .. }
            if request.kind == kind =>
        {
            Some(*timeout)
        }
        _ => None,
    };
    group.members[0].outbox.iter().filter_map(timeout).collect()
}

// SOFAJRaft: ReplicatorTest.testSetErrorTimeout
#[test]
fn heartbeats_and_probes_have_own_timeouts() {
    let options = NodeOptions::default();
    let (election, rpc) = (options.election_timeout_ms, options.rpc_default_timeout);
    let mut group = Group::with_options(2, options);
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    // A response has the same kind as its request. `deliver_if` therefore delivers the vote
    // request, and `take` removes the response from the network.
    group.deliver_if(|packet| packet.kind() == "Vote");
    let vote = group.take(|packet| packet.kind() == "Vote").remove(0);
    let super::net::Payload::Response(Ok(response)) = vote.payload else {
        panic!("expected a vote response")
    };
    group.step(0, |state, step| state.on_response(&vote.sent, Ok(response), step));
    // Unlike `act` and `run_iteration`, `step` leaves the effects in the outbox.
    let applied = group.members[0].applied;
    group.step(0, |state, step| state.after_events(applied, step));
    assert_eq!(outbox_timeouts(&group, AppendKind::Probe), [Duration::from_millis(2 * election)]);
    group.run_iteration(0);
    group.finish_disk_operations(0);
    group.deliver_if(Packet::is_request);
    let probe = group.take(|packet| packet.kind() == "Append").remove(0);
    let super::net::Payload::Response(Ok(response)) = probe.payload else {
        panic!("expected a probe response")
    };
    group.step(0, |state, step| state.on_response(&probe.sent, Ok(response), step));
    group.step(0, |state, step| state.after_events(applied, step));
    assert_eq!(outbox_timeouts(&group, AppendKind::Entries), [Duration::from_millis(rpc)]);
    group.run_iteration(0);
    group.step(0, |state, step| state.on_heartbeat_tick(step));
    assert_eq!(
        outbox_timeouts(&group, AppendKind::Heartbeat),
        [Duration::from_millis(2 * election)]
    );
}
