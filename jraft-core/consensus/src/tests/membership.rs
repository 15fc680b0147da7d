//! Membership changes: joint configurations, catch-up of new voters and removal of the leader.
//!
//! A *task* is a proposed command, and `Group::propose(node, count)` proposes `count` of them.
//! `Group::settle` delivers packets until none is in flight, `Group::fire` fires a timer, and
//! `Group::act` runs an event handler on a node.

use jraft_spi::{Configuration, ConfigurationChange, NodeOptions, RaftError, Status};
use tokio::sync::oneshot;

use super::disk::DiskImage;
use super::net::{Packet, connection_lost};
use super::support::{Group, peer};
use crate::effect::{ChangeError, ChangeResponder, TimerKind};
use crate::node_status::Role;
use crate::reason::Reason;

/// Receives the result of a membership change.
pub(super) type ResponseReceiver = oneshot::Receiver<Result<Configuration, ChangeError>>;

type Change = ConfigurationChange;

impl Group {
    /// Creates `size` nodes, of which only `members` are in the initial configuration.
    pub(super) fn with_initial_members(size: usize, members: &[usize]) -> Self {
        let conf = conf(members).to_string();
        Self::from_images(NodeOptions::default(), vec![DiskImage::default(); size], &conf)
    }

    /// Starts a membership change on node `i`, without delivering any packets.
    pub(super) fn change(&mut self, i: usize, change: &Change) -> ResponseReceiver {
        let (sender, response) = oneshot::channel();
        let responder = ChangeResponder(sender);
        self.act(i, |state, step| state.on_change_members(change, responder, step));
        response
    }

    /// Runs a membership change to completion and returns the new configuration.
    #[track_caller]
    pub(super) fn complete_change(&mut self, i: usize, change: &Change) -> Configuration {
        let mut response = self.change(i, change);
        self.settle();
        response.try_recv().expect("the change must complete").expect("the change must succeed")
    }
}

pub(super) fn conf(members: &[usize]) -> Configuration {
    Configuration::new(members.iter().map(|&i| peer(i)).collect(), Vec::new())
}

pub(super) fn rejection_status(mut response: ResponseReceiver) -> Status {
    match response.try_recv().expect("a response must have been sent") {
        Err(ChangeError::Rejected(reason)) => reason.status(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn error_code(response: ResponseReceiver) -> RaftError {
    rejection_status(response).error()
}

// SOFAJRaft: NodeTest.testJoinNodes
#[test]
fn added_peer_counts_toward_quorum() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    group.propose(0, /* count */ 5);
    group.settle();
    assert_eq!(group.complete_change(0, &Change::add_peers([peer(3)])), conf(&[0, 1, 2, 3]));
    assert_eq!(group.state(3).last_log(), group.state(0).last_log());
    // The quorum is now three of four.
    group.crash(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    group.crash(2);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "pending");
}

// SOFAJRaft: NodeTest.testRemoveFollower
#[test]
fn peer_removal_takes_two_entries() {
    let mut group = Group::new(3);
    group.elect(0);
    let last_index = group.state(0).last_log().index.0;
    assert_eq!(group.complete_change(0, &Change::remove_peers([peer(2)])), conf(&[0, 1]));
    assert_eq!(group.state(0).last_log().index.0, last_index + 2);
}

// SOFAJRaft: NodeTest.testRemoveLeader, NodeTest.testRemovingLeaderTriggerTimeoutNow
#[test]
fn leader_that_removes_itself_transfers_leadership_immediately() {
    let mut group = Group::new(3);
    group.elect(0);
    let mut response = group.change(0, &Change::remove_peers([peer(0)]));
    while response.try_recv().is_err() {
        // Tasks that the leader accepts before its removal commits are committed too.
        group.propose(0, 1);
        assert!(group.deliver_if(|_| true) > 0);
    }
    group.settle();
    assert_eq!(group.state(0).role(), Role::Follower);
    assert!(
        (1..=group.task_count).all(|task| ["committed", "rejected"].contains(&group.outcome(task)))
    );
    assert_eq!(group.outcome(1), "committed");
    let is_leader = |i: usize| group.state(i).role() == Role::Leader;
    assert!(is_leader(1) || is_leader(2), "a successor must be elected without a timeout");
}

#[test]
fn removed_leader_sends_one_timeout_now() {
    let mut group = Group::new(4);
    group.elect(0);
    let _response = group.change(0, &Change::remove_peers([peer(0)]));
    let is_transfer = |packet: &Packet| packet.kind() == "TimeoutNow";
    // Delay node 3's responses, so that another node becomes the transfer target before node 3 has
    // caught up.
    group.settle_except(|packet| packet.from == 3 || is_transfer(packet));
    group.settle_except(is_transfer);
    assert_eq!(group.deliver_if(is_transfer), 1, "one TimeoutNow request must be sent");
    assert_eq!(
        group.deliver_if(is_transfer),
        1,
        "the TimeoutNow response must arrive and make the leader step down"
    );
    assert_eq!(group.state(0).role(), Role::Follower);
    assert_eq!(group.deliver_if(is_transfer), 0, "no second request must be sent");
}

// SOFAJRaft: NodeTest.testChangePeers
#[test]
fn voters_can_change_to_disjoint_set() {
    let mut group = Group::with_initial_members(5, &[0, 1, 2]);
    group.elect(0);
    let task = group.propose(0, 3);
    assert_eq!(group.complete_change(0, &Change::set_peers([peer(3), peer(4)])), conf(&[3, 4]));
    let is_leader = |i: &usize| group.state(*i).role() == Role::Leader;
    let leader = (3..5).find(is_leader).expect("a new voter must be the leader");
    assert_eq!(group.outcome(task), "committed");
    let task = group.propose(leader, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn joint_commit_needs_both_majorities() {
    let mut group = Group::with_initial_members(5, &[0, 1, 2]);
    group.elect(0);
    let mut response = group.change(0, &Change::set_peers([peer(0), peer(3), peer(4)]));
    group.settle_except(|packet| packet.to == 0 || packet.from == 0);
    // The new voters catch up while the old ones are unreachable.
    for _ in 0..20 {
        group.deliver_if(|packet| ![packet.from, packet.to].iter().any(|i| [1, 2].contains(i)));
    }
    assert!(!group.state(0).conf().is_stable(), "the joint entry must be in the log");
    assert!(response.try_recv().is_err(), "the change must not commit with only the new majority");
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!((group.outcome(task), response.try_recv().is_ok()), ("committed", true));
}

// SOFAJRaft: NodeTest.testChangePeersStepsDownInJointConsensus
#[test]
fn next_leader_finishes_membership_change() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    let mut response = group.change(0, &Change::add_peers([peer(3)]));
    // Stop when the followers have the joint entry, before it commits.
    while group.state(1).conf().is_stable() || group.state(3).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must make progress");
    }
    group.crash(0);
    assert!(response.try_recv().is_err(), "the caller must get no result from a crashed leader");
    group.net.clear();
    group.elect(1);
    assert_eq!(group.state(1).conf().conf, conf(&[0, 1, 2, 3]));
    assert!(group.state(1).conf().is_stable());
}

#[test]
fn next_leader_finishes_change_before_accepting_another() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    drop(group.change(0, &Change::add_peers([peer(3)])));
    while group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must make progress");
    }
    group.crash(0);
    group.net.clear();
    group.advance_ms(3000);
    group.fire(1, TimerKind::Election);
    while group.state(1).role() != Role::Leader || !group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "node 1 must be elected and continue the change");
    }
    assert!(group.state(1).committed() < group.state(1).conf().id.index);
    assert_eq!(error_code(group.change(1, &Change::remove_peers([peer(2)]))), RaftError::EBUSY);
    group.settle();
    assert_eq!(group.complete_change(1, &Change::remove_peers([peer(0)])), conf(&[1, 2, 3]));
}

#[test]
fn removed_leader_campaigns_if_removal_is_unreplicated() {
    let mut group = Group::new(2);
    group.elect(1);
    drop(group.change(1, &Change::remove_peers([peer(1)])));
    while group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must start");
    }
    while !group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must make progress");
    }
    assert!(!group.state(0).conf().is_stable(), "node 0 must lack the final configuration entry");
    group.net.clear();
    group.restart(1);
    group.advance_ms(3000);
    group.fire(1, TimerKind::Election);
    group.settle();
    assert!(group.state(0).conf().is_stable(), "node 0 must receive the final configuration entry");
}

/// The removed leader is elected, but restarts before it replicates anything in its new term. It
/// must then campaign a second time.
#[test]
fn removed_leader_campaigns_again_if_its_term_replicated_nothing() {
    let mut group = Group::new(2);
    group.elect(1);
    drop(group.change(1, &Change::remove_peers([peer(1)])));
    while group.state(1).conf().contains(&peer(1)) {
        assert!(group.deliver_if(|_| true) > 0, "the change must make progress");
    }
    for _ in 0..2 {
        group.net.clear();
        group.restart(1);
        group.advance_ms(3000);
        group.fire(1, TimerKind::Election);
        while group.state(1).role() != Role::Leader {
            assert!(group.deliver_if(|_| true) > 0, "node 1 must be elected");
        }
    }
    group.settle();
    assert!(group.state(0).conf().is_stable(), "node 0 must receive the final configuration entry");
}

#[test]
fn step_down_reports_whether_change_may_commit() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    group.crash(3);
    let pending_change = group.change(0, &Change::add_peers([peer(3)]));
    group.act(0, |state, step| state.step_down(state.term().next(), Reason::VoteTimeout, step));
    assert_eq!(
        error_code(pending_change),
        RaftError::EPERM,
        "a change that is not in the log must be rejected"
    );
    group.elect(0);
    let mut logged_change = group.change(0, &Change::remove_peers([peer(2)]));
    group.act(0, |state, step| state.step_down(state.term().next(), Reason::VoteTimeout, step));
    assert!(matches!(logged_change.try_recv(), Ok(Err(ChangeError::Unknown(_)))));
}

#[test]
fn change_requires_commit_in_current_term() {
    let mut group = Group::new(3);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    while group.state(0).role() != Role::Leader {
        group.deliver_if(|_| true);
    }
    assert_eq!(error_code(group.change(0, &Change::remove_peers([peer(2)]))), RaftError::EBUSY);
    group.settle();
    group.complete_change(0, &Change::remove_peers([peer(2)]));
}

// SOFAJRaft: NodeTest.testChangePeersAddMultiNodes
#[test]
fn unreachable_peer_is_not_added() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    group.crash(3);
    let response = group.change(0, &Change::add_peers([peer(3)]));
    assert_eq!(error_code(group.change(0, &Change::remove_peers([peer(2)]))), RaftError::EBUSY);
    for _ in 0..60 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    let reason = rejection_status(response);
    assert_eq!(reason.error(), RaftError::ECATCHUP);
    assert!(
        reason.message().ends_with(&format!("failed to catch up: {}", connection_lost())),
        "{reason}"
    );
    assert_eq!(group.state(0).conf().conf, conf(&[0, 1, 2]));
    assert_eq!(group.state(0).replicators().count(), 2);
}

#[test]
fn change_can_be_cancelled_during_catch_up() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    group.crash(3);
    let response = group.change(0, &Change::add_peers([peer(3)]));
    group.act(0, |state, step| state.on_cancel_change(step)).unwrap();
    assert_eq!(error_code(response), RaftError::ECANCELED);
    group.complete_change(0, &Change::remove_peers([peer(2)]));
}

#[test]
fn change_is_rejected_if_new_quorum_is_unreachable_unless_forced() {
    let mut group = Group::new(3);
    group.elect(0);
    group.crash(2);
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    let shrink = Change::remove_peers([peer(1)]);
    let reason = rejection_status(group.change(0, &shrink));
    assert_eq!(reason.error(), RaftError::ECATCHUP);
    assert!(
        reason.message().ends_with(&format!("new voters accept entries: {}", connection_lost())),
        "{reason}"
    );
    let mut forced_change = group.change(0, &shrink.force());
    group.settle();
    assert!(forced_change.try_recv().is_err(), "the change must wait for the stopped voter");
    group.start(2);
    group.advance_ms(2000);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(forced_change.try_recv().unwrap().unwrap(), conf(&[0, 2]));
}

// SOFAJRaft: NodeTest.testSingleNodeWithLearner, NodeTest.testResetLearners,
// NodeTest.testTripleNodesWithLearners
#[test]
fn learner_can_be_added_and_promoted_but_is_not_in_quorum() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    let last_index = group.state(0).last_log().index.0;
    group.complete_change(0, &Change::add_learners([peer(3)]));
    assert_eq!(
        group.state(0).last_log().index.0,
        last_index + 1,
        "adding a learner must take one entry"
    );
    group.crash(1);
    group.crash(2);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "pending", "a learner must not count toward the quorum");
    group.start(1);
    group.advance_ms(2000);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    assert_eq!(group.complete_change(0, &Change::promote(peer(3))), conf(&[0, 1, 2, 3]));
    group.complete_change(0, &Change::remove_peers([peer(3)]));
    assert_eq!(group.state(0).replicators().count(), 2);
}

#[test]
fn truncated_configuration_is_reverted() {
    let mut group = Group::new(3);
    group.elect(0);
    group.isolate(0);
    let _response = group.change(0, &Change::remove_peers([peer(2)]));
    assert!(!group.state(0).conf().is_stable());
    group.elect(1);
    group.heal();
    group.propose(1, 1);
    group.advance_ms(2000);
    group.fire(1, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.state(0).conf().conf, conf(&[0, 1, 2]));
    assert!(group.state(0).conf().is_stable());
}

// SOFAJRaft: NodeTest.testSetPeer1, NodeTest.testSetPeer2
#[test]
fn survivor_leads_after_forced_configuration() {
    let mut group = Group::new(3);
    group.elect(0);
    let task = group.propose(0, 3);
    group.settle();
    group.crash(0);
    group.crash(1);
    group.advance_ms(2000);
    group.act(2, |state, step| state.on_reset_peers(conf(&[2]), step)).unwrap();
    group.elect(2);
    assert_eq!(
        (group.outcome(task), group.state(2).committed()),
        ("committed", group.state(2).last_log().index)
    );
    group.restart(2);
    assert_eq!(group.state(2).conf().conf, conf(&[2]), "the configuration must survive a restart");
}

#[test]
fn priority_only_change_is_applied() {
    let mut group = Group::new(3);
    group.elect(0);
    // The number after `::` is the election priority.
    let voters = ["a:1::100", "b:1::50", "c:1"].map(|peer| peer.parse().unwrap());
    for _ in 0..2 {
        let mut response = group.change(0, &Change::set_peers(voters.clone()));
        group.settle();
        assert!(response.try_recv().expect("the change must complete").is_ok());
        for i in 0..3 {
            let conf = group.state(i).conf();
            assert_eq!(
                (conf.conf.to_string(), conf.is_stable()),
                ("a:1::100,b:1::50,c:1".into(), true)
            );
        }
    }
}

#[test]
fn removal_of_leader_keeps_running_transfer() {
    for is_target_up in [true, false] {
        check_transfer_during_removal(is_target_up);
    }
}

fn check_transfer_during_removal(is_target_up: bool) {
    let mut group = Group::new(3);
    group.elect(1);
    drop(group.change(1, &Change::remove_peers([peer(1)])));
    while group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must start");
    }
    group.net.clear();
    group.restart(1);
    group.advance_ms(3000);
    group.fire(1, TimerKind::Election);
    while !group.state(1).conf().is_stable() {
        assert!(group.deliver_if(|_| true) > 0, "the change must continue");
    }
    let mut response = group.transfer(1, Some(0));
    group.settle_except(|packet| packet.to == 2);
    assert_eq!(group.state(1).role(), Role::Transferring);
    if is_target_up {
        group.settle();
    } else {
        group.net.clear();
        group.advance_ms(3000);
        group.fire(1, TimerKind::StepDown);
    }
    assert_eq!(response.try_recv().unwrap().is_ok(), is_target_up);
    assert_ne!(group.state(1).role(), Role::Leader);
}
