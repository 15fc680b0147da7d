//! The scenarios of SOFAJRaft's `ReplicatorTest`, `ReplicatorGroupTest` and `BallotBoxTest`.
//!
//! `at(index, term)` is a log ID, and `log(terms)` is a log whose entries have those terms.
//! `group.act(i, handler)` runs a handler on node `i`. `group.net` holds the packets in flight:
//! `take` removes the matching ones, and `settle` delivers packets until none is left.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendEntriesRequest, AppendKind, InstallSnapshotResponse};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::storage::Recovered;
use jraft_spi::{
    ConfigurationChange, ConfigurationEntry, LogIndex, NodeId, NodeOptions, RaftError, Status, Term,
};

use super::convergence::assert_timers_match_roles;
use super::disk::{DiskImage, meta_with_vote};
use super::messages::{append, append_response, vote_response};
use super::net::{Packet, Payload, connection_lost};
use super::support::{Group, at, log, peer};
use super::transfer::is_timeout_now;
use crate::effect::{Effect, RequestKind, SentRequest, Step, TimerKind};
use crate::ids::WriteId;
use crate::node_state::{NodeState, RecoveredState};
use crate::node_status::Role;
use crate::reason::Reason;
use crate::setup::Setup;
use crate::snapshot::OpenedSnapshot;

/// Returns a group in which node 0 has just won term 2. Every log had ten entries before the
/// election, and the leader's first probes are in flight.
fn group_with_probes_in_flight(size: usize) -> Group {
    let image = DiskImage::new(meta_with_vote(/* term */ 1, None), log(&[1; 10]));
    let conf = super::support::NAMES[..size].join(",");
    let mut group = Group::from_images(NodeOptions::default(), vec![image; size], &conf);
    // `elect_self` starts an election.
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle_except(|packet| packet.kind() == "Append");
    assert_eq!(group.state(0).role(), Role::Leader);
    group
}

fn append_request(packet: &Packet) -> &AppendEntriesRequest {
    match &packet.payload {
        Payload::Request(RaftRequest::AppendEntries(request)) => request,
        other => panic!("{other:?}"),
    }
}

/// Returns the kind, previous index and entry count of each AppendEntries request in flight.
fn in_flight(group: &Group) -> Vec<(AppendKind, u64, usize)> {
    let requests = group.net.iter().map(append_request);
    requests.map(|request| (request.kind, request.prev.index.0, request.entries.len())).collect()
}

// SOFAJRaft: ReplicatorTest.testStartDestroyJoin, ReplicatorTest.testStop,
// ReplicatorTest.testSetErrorStop, ReplicatorGroupTest.testStopAllReplicator
#[test]
fn replication_starts_with_probe_and_stops_on_step_down() {
    let mut group = group_with_probes_in_flight(4);
    assert_eq!(in_flight(&group), [(AppendKind::Probe, 10, 0); 3]);
    assert!(group.state(0).replicators().all(|replicator| replicator.matched() == LogIndex::ZERO));
    assert!(group.members[0].timers.contains_key(&TimerKind::Heartbeat));

    group.act(0, |state, step| state.step_down(state.term(), Reason::VoteTimeout, step));
    assert_eq!(group.state(0).replicators().count(), 0);
    assert_timers_match_roles(&group);
    group.settle();
    assert_eq!(group.state(1).last_log(), at(10, 1), "late responses must not start replication");
}

// SOFAJRaft: ReplicatorTest.testOnRpcReturnedRpcError,
// ReplicatorTest.testOnRpcReturnedRpcContinuousError, ReplicatorTest.testContinueSendingTimeout
#[test]
fn failed_probe_is_retried_after_pause() {
    let mut group = group_with_probes_in_flight(2);
    let timeout = RpcError::TimedOut { to: peer(1).endpoint().clone(), after: Duration::ZERO };
    for error in [connection_lost(), timeout] {
        let probe = group.take(|_| true).remove(0);
        // Fail the probe twice. The second failure arrives 99 ms into the 100 ms pause, and must
        // not extend it.
        for millis in [99, 1] {
            group.respond(probe.clone(), Err(error.clone()));
            group.settle();
            assert!(group.net.is_empty());
            group.advance_ms(millis);
        }
        group.run_iteration(0);
        assert_eq!(in_flight(&group), [(AppendKind::Probe, 10, 0)]);
    }
}

// SOFAJRaft: ReplicatorTest.testOnRpcReturnedWaitMoreEntries,
// ReplicatorTest.testContinueSendingEntries, ReplicatorTest.testGetNextSendIndex
#[test]
fn idle_replicator_sends_new_entries_in_one_request() {
    let mut group = group_with_probes_in_flight(2);
    let progress = |group: &Group| {
        let replicator = group.state(0).replicator(&peer(1));
        (replicator.matched().0, replicator.next_index().0, replicator.inflight_count())
    };
    // Entry 11 is the first entry of the leader's term.
    assert_eq!(progress(&group), (0, 11, 1));
    group.propose(0, /* count */ 1);
    assert_eq!(in_flight(&group), [(AppendKind::Probe, 10, 0)], "entries must wait for the probe");
    group.settle();
    assert_eq!(progress(&group), (12, 13, 0));
    group.propose(0, /* count */ 10);
    assert_eq!(in_flight(&group), [(AppendKind::Entries, 12, 10)]);
    assert_eq!(progress(&group), (12, 23, 1));
    group.settle();
    assert_eq!(progress(&group), (22, 23, 0));
}

// SOFAJRaft: ReplicatorTest.testOnHeartbeatReturnedOK, ReplicatorTest.testSendHeartbeat
#[test]
fn heartbeats_continue_after_any_response() {
    let mut group = group_with_probes_in_flight(2);
    group.settle();
    for success in [true, false, true] {
        group.fire(0, TimerKind::Heartbeat);
        let mut heartbeats = group.take(|packet| packet.kind() == "Heartbeat");
        assert_eq!(heartbeats.len(), 1);
        // The response has term 2, and reports 11 as the follower's last index.
        group.respond(heartbeats.remove(0), Ok(append_response(2, success, Some(11))));
        group.settle();
        assert_timers_match_roles(&group);
    }
}

// SOFAJRaft: ReplicatorTest.testTransferLeadership, ReplicatorTest.testStopTransferLeadership,
// ReplicatorTest.testTransferLeadershipSendTimeoutNow,
// ReplicatorGroupTest.testTransferLeadershipToAndStop
#[test]
fn timeout_now_is_sent_once_target_catches_up_unless_transfer_expired() {
    for expires in [false, true] {
        let mut group = group_with_probes_in_flight(3);
        group.settle_except(|packet| packet.to == 2);
        // Node 0 transfers leadership to node 2, which has not received entry 11 yet.
        let _response = group.transfer(0, Some(2));
        assert!(
            !group.net.iter().any(is_timeout_now),
            "TimeoutNow must wait until the target has entry 11"
        );
        if expires {
            group.advance_ms(10_000);
            group.run_iteration(0);
        }
        group.settle_except(is_timeout_now);
        assert_eq!(group.state(2).last_log(), at(11, 2));
        assert_eq!(group.take(is_timeout_now).len(), usize::from(!expires));
    }
}

// SOFAJRaft: ReplicatorTest.testSendTimeoutNowAndStop,
// ReplicatorTest.testOnTimeoutNowReturnedRpcErrorAndStop
#[test]
fn stopping_leader_sends_timeout_now_and_ignores_failure() {
    let mut group = group_with_probes_in_flight(2);
    group.settle();
    group.act(0, NodeState::on_shutdown);
    assert_eq!(group.state(0).replicators().count(), 0);
    let mut sent = group.take(is_timeout_now);
    assert_eq!(sent.len(), 1);
    group.lose(sent.remove(0));
    group.deliver(/* queue position */ 0);
    assert!(group.net.is_empty());
    assert_eq!(group.state(0).role(), Role::ShuttingDown);
}

// SOFAJRaft: ReplicatorGroupTest.testAddReplicatorAndFailed,
// ReplicatorGroupTest.testAddLearnerFailure, ReplicatorGroupTest.testAddLearnerSuccess,
// ReplicatorGroupTest.testAddReplicatorSuccess, ReplicatorGroupTest.testStopReplicator
#[test]
fn every_member_has_replicator_even_if_unreachable() {
    let conf = "a:1,b:1,c:1,d:1/learner,e:1/learner";
    let image = DiskImage::new(meta_with_vote(1, None), log(&[1]));
    let mut group = Group::from_images(NodeOptions::default(), vec![image; 5], conf);
    let matched = |group: &Group| -> Vec<u64> {
        group.state(0).replicators().map(|replicator| replicator.matched().0).collect()
    };
    group.crash(2);
    group.crash(4);
    group.elect(0);
    // The match indexes of nodes 1 to 4.
    assert_eq!(matched(&group), [2, 0, 2, 0]);
    group.start(2);
    group.start(4);
    group.run_secs(1);
    assert_eq!(matched(&group), [2; 4]);
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(2)]));
    assert!(group.state(0).replicators().all(|replicator| replicator.peer != peer(2)));
}

// SOFAJRaft: BallotBoxTest.testResetPendingIndex, BallotBoxTest.testAppendPendingTask,
// BallotBoxTest.testClearPendingTasks, BallotBoxTest.testSetLastCommittedIndexHasPending
#[test]
fn deposed_leader_ignores_late_acknowledgements() {
    let mut group = Group::new(3);
    let early_task = group.propose(0, 1);
    assert_eq!(group.outcome(early_task), "rejected");
    group.elect(0);
    let task = group.propose(0, 1);
    let requests = group.take(|_| true);
    assert_eq!((group.outcome(task), group.state(0).committed()), ("pending", LogIndex(1)));

    // Node 1 claims to lead the same term, with commit index 2. Node 0 must step down without
    // adopting that commit index.
    // The arguments are (from, to), the term, the previous entry, the entries and the commit index.
    group.append(append((1, 0), 1, at(2, 1), &[], 2));
    assert_eq!((group.state(0).role(), group.outcome(task)), (Role::Follower, "unknown"));
    // Late acknowledgements for the former leader must not commit the entry either.
    for request in requests {
        group.respond(request, Ok(append_response(1, true, None)));
    }
    group.settle();
    assert_eq!(group.state(0).committed(), LogIndex(1));
}

/// A leader whose log starts after a snapshot at index 11. It is driven directly, because [`Group`]
/// does not support snapshots.
struct CompactedLeader {
    state: NodeState,
    now: MonoTime,
}

impl CompactedLeader {
    fn open() -> Self {
        let conf = "a:1,b:1".parse().unwrap();
        let last = ConfigurationEntry { conf, id: at(11, 1), ..Default::default() };
        let opened = RecoveredState {
            meta: meta_with_vote(1, None),
            recovered: Recovered::empty_after(LogIndex(11)),
            initial_conf: last.conf.clone(),
            snapshot: OpenedSnapshot { supported: true, last, ..Default::default() },
        };
        let setup = Setup::new(NodeId::new("g".parse().unwrap(), peer(0)), Default::default());
        let now = MonoTime::from_nanos(1);
        Self { state: NodeState::new(setup, opened, now), now }
    }

    /// Returns a leader and the InstallSnapshot request that it has just sent. The peer needs the
    /// snapshot because its log ends at index 5.
    fn with_install_in_flight() -> (Self, SentRequest) {
        let mut node = Self::open();
        node.run_iteration(NodeState::on_start);
        let vote = node.run_iteration(|state, step| state.elect_self(Reason::TimeoutNow, step));
        let mut sent = node.respond(&vote[0], Ok(vote_response(2, true)));
        // Reject each AppendEntries request in term 2, and report 5 as the peer's last index.
        while matches!(sent[0].kind, RequestKind::Append { .. }) {
            sent = node.respond(&sent[0], Ok(append_response(2, false, Some(5))));
        }
        assert!(
            matches!(sent[..], [SentRequest { kind: RequestKind::Snapshot { last, .. }, .. }] if last.0 == 11)
        );
        (node, sent.remove(0))
    }

    /// Runs one step and completes its writes. Returns the requests that were sent.
    fn run_iteration(
        &mut self,
        handler: impl FnOnce(&mut NodeState, &mut Step),
    ) -> Vec<SentRequest> {
        let mut step = Step { now: self.now, wall_ms: 0, effects: Vec::new() };
        handler(&mut self.state, &mut step);
        self.state.after_events(/* applied */ LogIndex(11), &mut step);
        self.state.finish_step(&mut step);
        let mut requests = Vec::new();
        for effect in step.effects {
            match effect {
                Effect::Send { sent, .. } | Effect::SendSnapshot { sent, .. } => {
                    requests.push(sent)
                }
                Effect::Write { write_id, .. } => {
                    requests.extend(self.persist(write_id));
                }
                _ => {}
            }
        }
        requests
    }

    fn persist(&mut self, write_id: WriteId) -> Vec<SentRequest> {
        self.run_iteration(|state, step| state.on_durable(write_id, step))
    }

    fn respond(
        &mut self,
        sent: &SentRequest,
        response: Result<RaftResponse, RpcError>,
    ) -> Vec<SentRequest> {
        self.run_iteration(|state, step| state.on_response(sent, response, step))
    }
}

fn install_response(term: u64, success: bool) -> Result<RaftResponse, RpcError> {
    Ok(RaftResponse::InstallSnapshot(InstallSnapshotResponse { term: Term(term), success }))
}

// SOFAJRaft: BallotBoxTest.initWithLastCommittedIndex
#[test]
fn commit_index_starts_at_snapshot() {
    assert_eq!(CompactedLeader::open().state.committed(), LogIndex(11));
}

// SOFAJRaft: ReplicatorTest.testInstallSnapshot, ReplicatorTest.testOnInstallSnapshotReturned
#[test]
fn replication_continues_after_installed_snapshot() {
    let (mut node, install) = CompactedLeader::with_install_in_flight();
    let sent = node.respond(&install, install_response(2, true));
    assert!(matches!(sent[..], [SentRequest { kind: RequestKind::Append { .. }, .. }]), "{sent:?}");
    assert_eq!(node.state.replicator(&peer(1)).matched(), LogIndex(11));
}

// SOFAJRaft: ReplicatorTest.testInstallSnapshotNoReader,
// ReplicatorTest.testOnInstallSnapshotReturnedRpcError,
// ReplicatorTest.testOnInstallSnapshotReturnedFailure
#[test]
fn failed_install_is_retried_after_pause() {
    // The first error is the one that the leader generates locally if its snapshot is missing.
    let missing_snapshot = RpcError::Remote(Status::new(RaftError::ENOENT, "there is no snapshot"));
    for failure in [Err(missing_snapshot), Err(connection_lost()), install_response(2, false)] {
        let (mut node, install) = CompactedLeader::with_install_in_flight();
        assert!(node.respond(&install, failure).is_empty());
        assert_eq!(node.state.replicator(&peer(1)).matched(), LogIndex::ZERO);
        node.now = node.now + Duration::from_millis(100);
        assert_eq!(node.run_iteration(|_, _| {}).len(), 1);
        assert_eq!(node.state.role(), Role::Leader);
    }
}

#[test]
fn leader_steps_down_on_higher_term_in_install_response() {
    let (mut node, install) = CompactedLeader::with_install_in_flight();
    node.respond(&install, install_response(5, false));
    assert_eq!((node.state.role(), node.state.term()), (Role::Follower, Term(5)));
    assert_eq!(node.state.replicators().count(), 0);
}
