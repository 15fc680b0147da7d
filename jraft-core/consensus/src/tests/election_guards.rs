//! Conditions of elections and transfers that no ordinary run depends on, each on its own.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::{MemberReport, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogId, NodeOptions, Term};
use tokio::sync::oneshot;

use super::membership::conf;
use super::messages::{vote_request, vote_response};
use super::net::{Packet, Payload};
use super::priorities::with_priorities;
use super::support::{Group, peer, reply_to};
use super::transfer::is_timeout_now;
use crate::effect::{Responder, SentRequest, TimerKind};
use crate::handover::reason::HandoverReason;
use crate::leadership::LeaderOnly;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::setup::Timing;

fn elected(mut group: Group) -> Group {
    group.elect(0);
    group.run_heartbeat_round(0);
    group
}

/// Reports to node `i` that its leader has exited, and returns its rank.
fn lose_leader(group: &mut Group, i: usize) -> u32 {
    let (leader, now) = (peer(0), group.now);
    group.act(i, |state, step| state.on_leader_exited(leader.endpoint(), now, step)).unwrap()
}

fn campaigns_early(group: &mut Group, i: usize) -> bool {
    let now = group.now;
    group.act(i, |state, step| state.on_early_campaign(now, step));
    !group.take(|packet| packet.from == i && packet.kind() == "PreVote").is_empty()
}

#[test]
fn pre_vote_is_granted_to_one_candidate_for_a_tenth_of_the_timeout() {
    let mut group = Group::new(3);
    assert_eq!(group.pre_vote(1, 2, 1, LogId::NONE).vote_result(), Some((0, true)));
    group.advance_ms(99);
    assert_eq!(group.pre_vote(0, 2, 1, LogId::NONE).vote_result(), Some((0, false)));
    group.advance_ms(1);
    assert_eq!(group.pre_vote(0, 2, 1, LogId::NONE).vote_result(), Some((0, true)));
}

#[test]
fn response_to_pre_vote_of_earlier_term_is_ignored() {
    let mut group = Group::new(3);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.deliver_if(Packet::is_request);
    let mut response = group.take(|_| true).remove(0);
    group.heartbeat(1, 0, /* term */ 1);
    response.payload = Payload::Response(Ok(vote_response(5, /* granted */ false)));
    group.deliver_packet(response);
    assert_eq!(group.state(0).term(), Term(1));
}

#[test]
fn early_campaign_is_repeated_unless_there_is_a_rival() {
    let mut group = elected(Group::new(3));
    lose_leader(&mut group, 2);
    assert!(campaigns_early(&mut group, 2) && campaigns_early(&mut group, 2));
    let last = group.state(2).last_log();
    assert_eq!(group.pre_vote(1, 2, 2, last).vote_result(), Some((1, true)));
    assert!(!campaigns_early(&mut group, 2));
}

#[test]
fn lower_priority_campaigns_early_but_later_and_priority_zero_does_not() {
    let mut group = elected(with_priorities(&[100, 90, 80, 70, 0], NodeOptions::default()));
    assert_eq!([1, 2, 3].map(|i| lose_leader(&mut group, i)), [0, 1, 2]);
    lose_leader(&mut group, 4);
    assert_eq!([3, 4].map(|i| campaigns_early(&mut group, i)), [true, false]);
}

#[test]
fn vote_of_earlier_term_is_not_granted_once_it_is_durable() {
    let mut group = Group::new(3);
    group.vote(1, 0, /* term */ 2, LogId::NONE);
    let voted_at = group.now;
    group.advance_ms(500);
    let (reply, mut response) = reply_to();
    group.act(0, |state, step| state.respond_to_persisted_vote(Term(1), &peer(1), reply, step));
    let Ok(Ok(RaftResponse::RequestVote(vote))) = response.try_recv() else { panic!("no vote") };
    assert!(!vote.granted);
    assert_eq!(group.state(0).election.last_leader_contact, voted_at);
}

#[test]
fn empty_node_rejects_candidate_with_other_initial_configuration() {
    for (members, is_accepted) in [(&[2, 1, 0][..], true), (&[0, 1], false)] {
        let request = vote_request(1, 0, /* term */ 1, LogId::NONE, /* pre_vote */ false);
        let RaftRequest::RequestVote(mut request) = request else { unreachable!() };
        request.initial_conf = Some(conf(members));
        let response = Group::new(3).request(0, RaftRequest::RequestVote(request)).get();
        assert_eq!(response.unwrap().is_ok(), is_accepted);
    }
}

#[test]
fn node_without_log_rejects_timeout_now() {
    let mut group = Group::new(3);
    group.heartbeat(1, 0, /* term */ 1);
    assert_eq!(group.timeout_now(1, 0, /* term */ 1).timeout_now_result(), Some((1, false)));
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn election_timeout_can_be_changed() {
    let mut group = elected(Group::new(3));
    let timing = Timing { election_timeout: Duration::from_secs(7), ..*group.state(0).timing() };
    let (sender, mut response) = oneshot::channel();
    group.act(0, |state, step| state.on_reset_timing(timing, Responder(sender), step));
    assert_eq!(response.try_recv(), Ok(Ok(())));
    assert_eq!(*group.state(0).timing(), timing);
}

#[test]
fn quorum_loss_counts_the_silent_voters() {
    let mut group = elected(Group::new(3));
    group.advance_ms(5000);
    let reason = group.state(0).detect_quorum_loss(group.now).unwrap();
    assert_eq!(reason.to_string(), "Majority of the group dies: 2/3");
}

#[test]
fn groups_spread_over_equal_successors() {
    let mut group = elected(Group::new(3));
    let now = group.now;
    let successors = [0, 1, 2, 3].map(|hash| {
        group.step(0, |state, _| {
            Arc::make_mut(&mut state.setup).group_hash = hash;
            state.best_successor(now).unwrap().peer.clone()
        })
    });
    assert_eq!(successors, [2, 1, 2, 1].map(peer));
}

#[test]
fn successor_has_space_and_no_quarantine() {
    let flaws: [fn(&mut MemberReport); 2] =
        [|report| report.is_low_on_space = true, |report| report.is_quarantined = true];
    for add_flaw in flaws {
        let mut group = elected(Group::new(3));
        group.run_rounds(/* rounds */ 2, |packet| {
            packet.append_response_of(2).into_iter().for_each(|sent| add_flaw(&mut sent.report));
            true
        });
        assert_eq!(group.state(0).best_successor(group.now).unwrap().peer, peer(1));
    }
}

#[test]
fn forced_handover_asks_the_chosen_successor() {
    for successor in [1, 2] {
        let mut group = elected(Group::new(3));
        let reason = Reason::HandingOver(peer(successor), HandoverReason::Halted);
        group.act(0, |state, step| state.step_down(state.term(), reason, step));
        assert_eq!(group.take(is_timeout_now)[0].to, successor);
    }
}

#[test]
fn only_rejection_of_current_timeout_now_ends_transfer() {
    let mut group = elected(Group::new(3));
    let _response = group.transfer(0, Some(1));
    let request = group.take(is_timeout_now).remove(0);
    let sent = request.sent.clone();
    let reject = |group: &mut Group, sent: SentRequest| {
        let error =
            RpcError::NotConnected { to: peer(1).endpoint().clone(), reason: String::new() };
        group.act(0, |state, step| state.on_timeout_now_response(&sent, Err(error), step));
        group.state(0).role()
    };
    assert_eq!(
        reject(&mut group, SentRequest { term: Term(0), ..sent.clone() }),
        Role::Transferring
    );
    assert_eq!(
        reject(&mut group, SentRequest { peer: peer(2), ..sent.clone() }),
        Role::Transferring
    );

    // The successor may still crash, so the leader waits for its vote request.
    group.deliver_packet(request);
    assert_eq!(group.deliver_if(|packet| packet.kind() == "TimeoutNow"), 1);
    assert_eq!(group.state(0).role(), Role::Transferring);

    assert_eq!(reject(&mut group, sent), Role::Leader);
    let next_lease_at = group.state(0).leadership.required().earliest_lease_request_at;
    assert_eq!(next_lease_at, group.now + Duration::from_secs(1), "it may be campaigning");
}
