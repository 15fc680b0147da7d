//! Leadership transfer, on request and when the leader shuts down or fails.
//!
//! The tests use these helpers:
//!
//! - `group.propose(i, count)` proposes `count` tasks on node `i`.
//! - `group.act(i, ..)` runs an event handler on node `i`.
//! - `group.fire(i, timer)` fires a timer of node `i`.
//! - `group.settle()` delivers packets until none is in flight.
//! - `group.take(predicate)` removes the matching packets from the network and returns them.

use std::time::Duration;

use jraft_spi::{Cause, RaftError, Status};
use tokio::sync::oneshot;

use super::net::{Packet, connection_lost};
use super::support::{Group, peer};
use crate::effect::{FsmNotice, Responder, TimerKind};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Receives the result of a transfer.
pub(super) type ResponseReceiver = oneshot::Receiver<Result<(), Status>>;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

impl Group {
    /// Asks node `i` to transfer leadership to `target`, or to a member of its choice if `None`.
    pub(super) fn transfer(&mut self, i: usize, target: Option<usize>) -> ResponseReceiver {
        let (sender, response) = oneshot::channel();
        let responder = Responder(sender);
        self.act(i, |state, step| {
            state.on_transfer(target.map(peer), TRANSFER_TIMEOUT, Cause::Transfer, responder, step)
        });
        response
    }

    /// Makes node `i` campaign without a pre-vote, and asserts that it wins.
    pub(super) fn force_election(&mut self, i: usize) {
        self.act(i, |state, step| state.elect_self(Reason::PreVoteWon, step));
        self.settle();
        assert_eq!(self.state(i).role(), Role::Leader);
    }

    pub(super) fn roles(&self) -> Vec<Role> {
        (0..self.members.len()).map(|i| self.state(i).role()).collect()
    }
}

fn error_code(mut response: ResponseReceiver) -> RaftError {
    response.try_recv().expect("a response must have been sent").unwrap_err().error()
}

pub(super) fn is_timeout_now(packet: &Packet) -> bool {
    packet.kind() == "TimeoutNow" && packet.is_request()
}

fn group_with_leader() -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 3);
    group.settle();
    group
}

// SOFAJRaft: NodeTest.testLeaderTransferWithReplicatorStateListener, NodeTest.testLeaderTransfer
#[test]
fn transfer_makes_target_leader() {
    let mut group = group_with_leader();
    let mut response = group.transfer(0, Some(2));
    assert_eq!(group.state(0).role(), Role::Transferring);
    group.settle();
    assert_eq!(group.roles(), [Role::Follower, Role::Follower, Role::Leader]);
    assert_eq!(response.try_recv(), Ok(Ok(())));
    assert_eq!(group.state(2).replicators().count(), 2);
    let is_stop = |notice: &&FsmNotice| matches!(notice, FsmNotice::LeaderStop(_));
    assert_eq!(
        group.members[0].notices.iter().filter(is_stop).count(),
        1,
        "the state machine must be notified once"
    );
    let task = group.propose(2, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

// SOFAJRaft: NodeTest.testLeaderTransferBeforeLogIsCompleted
/// SOFAJRaft differs: its leader rejects tasks until the target has caught up or the transfer
/// fails.
#[test]
fn leader_serves_while_target_catches_up() {
    let mut group = group_with_leader();
    group.crash(1);
    let missed_task = group.propose(0, 5);
    group.settle();
    let mut response = group.transfer(0, Some(1));
    let concurrent_task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(concurrent_task), "committed", "the leader must still accept tasks");
    assert_eq!(group.state(0).role(), Role::Leader);
    group.start(1);
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.roles(), [Role::Follower, Role::Leader, Role::Follower]);
    assert_eq!((group.outcome(missed_task), response.try_recv()), ("committed", Ok(Ok(()))));
}

#[test]
fn transfer_to_dead_member_reports_connection_error() {
    let mut group = group_with_leader();
    group.crash(2);
    group.propose(0, 1);
    let mut response = group.transfer(0, Some(2));
    for _ in 0..=TRANSFER_TIMEOUT.as_millis() / 100 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    let reason = response.try_recv().expect("a response must have been sent").unwrap_err();
    assert!(reason.message().starts_with("leadership transfer to c:1 timed out after"), "{reason}");
    assert!(reason.message().ends_with(&format!(" ms: {}", connection_lost())), "{reason}");
    assert_eq!(
        reason.error(),
        RaftError::ECATCHUP,
        "the error must show that the leader has not changed"
    );
}

// SOFAJRaft: NodeTest.testLeaderTransferResumeOnFailure
#[test]
fn leader_resumes_after_failed_transfer() {
    let mut group = group_with_leader();
    let response = group.transfer(0, Some(2));
    assert_eq!(group.take(is_timeout_now).len(), 1, "one TimeoutNow request must be sent");
    let rejected_task = group.propose(0, 1);
    assert_eq!(group.outcome(rejected_task), "rejected");
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    assert_eq!(group.state(0).role(), Role::Leader);
    assert_eq!(error_code(response), RaftError::ETIMEDOUT);
    let is_start = |notice: &&FsmNotice| matches!(notice, FsmNotice::LeaderStart(_));
    assert_eq!(
        group.members[0].notices.iter().filter(is_start).count(),
        2,
        "the node must resume as the leader"
    );
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn late_timeout_now_loses_no_entries() {
    let mut group = group_with_leader();
    let _response = group.transfer(0, Some(2));
    let late_requests = group.take(is_timeout_now);
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    group.isolate(2);
    let task = group.propose(0, 1);
    group.settle();
    group.heal();
    late_requests.into_iter().for_each(|packet| group.deliver_packet(packet));
    group.settle();
    assert_eq!(
        group.state(2).role(),
        Role::Candidate,
        "node 2 must not win without the last entry"
    );
    group.elect(1);
    assert_eq!(
        (group.outcome(task), group.state(2).last_log()),
        ("committed", group.state(1).last_log())
    );
}

#[test]
fn timeout_now_waits_for_commit_and_catch_up() {
    let mut group = group_with_leader();
    group.pause_disk(2);
    group.propose(0, 1);
    group.settle();
    let _response = group.transfer(0, Some(2));
    let task = group.propose(0, 1);
    // The target persists only the first of the two new entries.
    group.write_next_log_change(2);
    group.sync_log(2);
    group.settle();
    assert_eq!(group.outcome(task), "committed", "the other nodes must commit without the target");
    assert_eq!(
        group.state(0).role(),
        Role::Transferring,
        "the transfer must wait until the target has persisted the entry"
    );
    group.resume_disk(2);
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
}

#[test]
fn transfer_fails_immediately_if_target_rejects() {
    let mut group = group_with_leader();
    let response = group.transfer(0, Some(2));
    let disk_error = Status::new(RaftError::EIO, "the disk has failed");
    group.act(2, |state, step| state.on_error(&disk_error, step));
    group.settle();
    assert_eq!(group.state(0).role(), Role::Leader);
    assert_eq!(error_code(response), RaftError::EBUSY);
}

#[test]
fn transfer_succeeds_even_if_another_member_takes_over() {
    let mut group = group_with_leader();
    let mut response = group.transfer(0, Some(2));
    group.take(is_timeout_now);
    group.force_election(1);
    assert_eq!(response.try_recv(), Ok(Ok(())));
    group.force_election(0);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn invalid_transfer_is_rejected() {
    let mut group = group_with_leader();
    assert_eq!(
        error_code(group.transfer(1, Some(2))),
        RaftError::EPERM,
        "a follower must reject a transfer"
    );
    assert_eq!(
        error_code(group.transfer(0, Some(4))),
        RaftError::EINVAL,
        "the target must be a member"
    );
    assert_eq!(
        group.transfer(0, Some(0)).try_recv(),
        Ok(Ok(())),
        "a transfer to the leader itself must succeed"
    );
    group.take(|_| true);
    let _first = group.transfer(0, Some(2));
    assert_eq!(
        error_code(group.transfer(0, Some(1))),
        RaftError::EBUSY,
        "a second transfer must be rejected"
    );
    let mut single_node = Group::new(1);
    single_node.fire_next_timer();
    assert_eq!(
        error_code(single_node.transfer(0, None)),
        RaftError::UNKNOWN,
        "a single node must find no target"
    );
}

// SOFAJRaft: NodeTest.testShuttingDownLeaderTriggerTimeoutNow
#[test]
fn leader_shutdown_sends_timeout_now() {
    let mut group = group_with_leader();
    group.isolate(1);
    group.propose(0, 1);
    group.settle();
    group.heal();
    group.act(0, NodeState::on_shutdown);
    group.settle();
    assert_eq!(
        group.state(2).role(),
        Role::Leader,
        "the follower with the longer log must be elected"
    );
}

#[test]
fn failed_leader_sends_timeout_now() {
    let mut group = group_with_leader();
    let disk_error = Status::new(RaftError::EIO, "the disk has failed");
    group.act(0, |state, step| state.on_error(&disk_error, step));
    group.settle();
    assert!(group.roles().contains(&Role::Leader));
}

#[test]
fn idle_group_transfers_after_lost_install_response() {
    let mut group = Group::new(3);
    group.elect(0);
    // This harness has no snapshots, so node 2 gets an entry whose response is lost instead.
    group.propose(0, 1);
    group.settle_except(|packet| packet.from == 2);
    group.take(|packet| packet.from == 2);
    group.act(0, |state, _| {
        let last = state.last_log().index;
        let leadership = state.leadership.as_mut().unwrap();
        let version = leadership.next_replicator_version();
        let replicator = leadership.replicators.get_mut(&peer(2)).unwrap();
        replicator.queue_transfer(version);
        replicator.start_install(last, last, version);
        replicator.reset(version);
    });
    group.transfer(0, Some(2));
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
}
