//! ReadIndex reads: when they complete, and with which index.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use jraft_spi::message::{RaftRequest, RaftResponse, ReadIndexRequest, ReadIndexResponse};
use jraft_spi::{ConfigurationChange, LogIndex, ReadOnlyOption};
use tokio::sync::oneshot;

use super::disk::{DiskImage, meta_with_vote};
use super::net::{Packet, Payload};
use super::support::{Group, NAMES, log, peer};
use crate::completion::{ReadResult, Reader};
use crate::effect::{ReadResponder, TimerKind};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// A read that waits for its read index.
pub(super) struct PendingRead {
    /// The highest index committed on any node when the read started.
    min_index: LogIndex,
    response: oneshot::Receiver<ReadResult>,
    result: ReadSlot,
}

/// Holds the result of a read once it completes.
pub(super) type ReadSlot = Arc<parking_lot::Mutex<Option<ReadResult>>>;

impl Group {
    /// Starts a read on node `i`.
    pub(super) fn read_index(&mut self, i: usize) -> ReadSlot {
        // Advance the clock, so that all earlier requests are strictly older than the read.
        self.now = self.now + Duration::from_nanos(1);
        let (sender, response) = oneshot::channel();
        let min_index = LogIndex(self.checker.committed.len() as u64);
        let option = self.options.raft.read_only_options;
        let pending_reads = Arc::new(AtomicUsize::new(0));
        let reader = Reader::new(sender, option, &pending_reads, /* max_pending */ 1)
            .expect("the read limit must not be reached");
        let result = ReadSlot::default();
        self.members[i].linearizable_reads.push(PendingRead {
            min_index,
            response,
            result: Arc::clone(&result),
        });
        self.act(i, |state, step| state.on_read_index(vec![ReadResponder::Local(reader)], step));
        result
    }

    /// Completes reads, and checks linearizability (`linearizability`): the read index covers
    /// everything that was committed before the read started.
    pub(super) fn complete_reads(
        &mut self,
        i: usize,
        responders: Vec<ReadResponder>,
        response: &Result<LogIndex, Reason>,
    ) {
        let response = response.clone().map_err(|reason| reason.status());
        for responder in responders {
            match responder {
                ReadResponder::Local(reader) => reader.complete(response.clone()),
                ReadResponder::Remote(reply) => {
                    let response = response.clone().map(|index| {
                        RaftResponse::ReadIndex(ReadIndexResponse { index, success: true })
                    });
                    reply.send(response);
                }
            }
        }
        self.collect_responses(i);
        let stats = &mut self.checker.stats;
        self.members[i].linearizable_reads.retain_mut(|pending| {
            let Ok(response) = pending.response.try_recv() else { return true };
            if let Ok(index) = response {
                let min_index = pending.min_index;
                assert!(
                    index >= min_index,
                    "linearizability: a read sees {index}, but {min_index} was committed"
                );
                stats.read_indexes += 1;
            }
            *pending.result.lock() = Some(response);
            false
        });
    }

    /// Returns the read index or the error message, or `None` while the read is pending.
    pub(super) fn read_result(result: &ReadSlot) -> Option<Result<u64, String>> {
        let result = result.lock();
        let response = result.as_ref()?;
        Some(response.as_ref().map(|index| index.0).map_err(|status| status.message().to_owned()))
    }
}

/// Returns a three-node group in which node 0 is the leader and has committed `entries` proposals.
/// The leader's own first entry precedes them, so the commit index is `entries + 1`.
fn group_with_entries(entries: u64) -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    if entries > 0 {
        group.propose(0, entries);
        group.settle();
    }
    group
}

// SOFAJRaft: NodeTest.testReadIndex
#[test]
fn read_sees_committed_entries_on_every_member() {
    let mut group = group_with_entries(10);
    for (i, name) in NAMES[..3].iter().enumerate() {
        let read = group.read_index(i);
        assert_eq!(
            Group::read_result(&read),
            None,
            "the read must wait until leadership is confirmed"
        );
        group.settle();
        assert_eq!(Group::read_result(&read), Some(Ok(11)), "{name}");
    }
}

#[test]
fn read_is_confirmed_only_by_later_requests() {
    let mut group = group_with_entries(1);
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    let read = group.read_index(0);
    group.deliver_if(Packet::is_request);
    let responses = group.deliver_if(|packet| !packet.is_request());
    assert_eq!(
        (responses, Group::read_result(&read)),
        (2, None),
        "heartbeats that predate the read must not confirm it"
    );
    // The leader sent new heartbeats as soon as it received those responses. One follower's
    // response is enough for a quorum.
    group.deliver_if(|packet| packet.to == 1);
    group.deliver_if(|packet| !packet.is_request());
    assert_eq!(Group::read_result(&read), Some(Ok(2)));
}

#[test]
fn request_of_follower_confirms_leader_only_if_it_completes_quorum() {
    let is_answered_at_once = |voters: usize, change: fn(&mut ReadIndexRequest)| {
        let mut group = Group::with_directory_ids_and_leader(voters);
        group.advance_ms(1);
        let state = group.state(1);
        let mut request = ReadIndexRequest {
            group: state.id().group.clone(),
            server: peer(1),
            peer: Some(peer(0)),
            option: ReadOnlyOption::Safe,
            history_id: Default::default(),
            term: state.term(),
            incarnation: state.data.incarnation,
        };
        change(&mut request);
        group.request(0, RaftRequest::ReadIndex(request)).get().is_some()
    };
    assert!(is_answered_at_once(3, |_| {}));
    assert!(!is_answered_at_once(4, |_| {}), "two of four voters are no quorum");
    assert!(!is_answered_at_once(3, |request| request.term = request.term.next()));
    assert!(!is_answered_at_once(3, |request| request.incarnation += 1), "it has lost its data");
}

#[test]
fn append_requests_confirm_reads() {
    let mut group = group_with_entries(1);
    // The event loop iteration stays open, so the entry is sent only after the read has started.
    group.propose_within_iteration(0, 1);
    let read = group.read_index(0);
    let heartbeats = group.net.iter().filter(|packet| packet.kind() == "Heartbeat").count();
    assert_eq!((group.net.len(), heartbeats), (2, 0));
    group.settle();
    // The queued entry (index 3) was not committed when the read started, so the read index is 2.
    assert_eq!(Group::read_result(&read), Some(Ok(2)));
}

#[test]
fn new_leader_serves_reads_after_committing_in_own_term() {
    let image = DiskImage::new(meta_with_vote(1, None), log(&[1, 1]));
    let mut group = Group::from_images(Default::default(), vec![image; 3], &NAMES[..3].join(","));
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle_except(|packet| packet.append_kind().is_some());
    assert_eq!((group.state(0).role(), group.state(0).committed()), (Role::Leader, LogIndex::ZERO));
    let read = group.read_index(0);
    // Heartbeats confirm the leadership, but the leader cannot yet know whether entry 2 was
    // committed in term 1.
    group.settle_except(|packet| packet.kind() == "Append");
    assert_eq!(Group::read_result(&read), None);
    group.settle();
    assert_eq!(Group::read_result(&read), Some(Ok(3)));
}

#[test]
fn single_node_serves_reads_locally_and_after_restart() {
    let mut group = Group::new(1);
    group.propose(0, 3);
    let read = group.read_index(0);
    assert_eq!(Group::read_result(&read), Some(Ok(4)));
    group.restart(0);
    let read = group.read_index(0);
    assert_eq!(
        Group::read_result(&read),
        Some(Ok(5)),
        "the read index must cover the earlier entries and the first entry of the new term"
    );
}

#[test]
fn reads_need_both_majorities_in_joint_configuration() {
    let mut group = Group::with_options(5, Default::default());
    group.elect(0);
    // Change from {a, b, c, d, e} to {a, b, c}. A majority of the new voters may be a minority of
    // the old ones.
    let change = ConfigurationChange::set_peers([peer(0), peer(1), peer(2)].to_vec());
    drop(group.change(0, &change));
    // Drop the AppendEntries requests, so that the group stays in the joint configuration.
    group.take(|packet| packet.append_kind().is_some());
    assert!(!group.state(0).conf().is_stable());
    group.cut_links = [(0, 2), (0, 3), (0, 4)].to_vec();
    let read = group.read_index(0);
    for _ in 0..5 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle_except(|packet| packet.kind() == "Append");
    }
    assert_eq!(
        Group::read_result(&read),
        None,
        "nodes 0 and 1 must not be a quorum of the five old voters"
    );
    group.cut_links = [(0, 3), (0, 4)].to_vec();
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert!(matches!(Group::read_result(&read), Some(Ok(_))));
}

#[test]
fn leader_without_quorum_fails_reads() {
    let mut group = group_with_entries(1);
    group.isolate(0);
    let reads = [group.read_index(0), group.read_index(0)];
    for _ in 0..19 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    assert_eq!(Group::read_result(&reads[0]), None);
    group.advance_ms(101);
    group.fire(0, TimerKind::Heartbeat);
    for read in reads {
        let timeout_message =
            "read-index request timeout: no quorum responded to the leader".to_owned();
        assert_eq!(Group::read_result(&read), Some(Err(timeout_message)));
    }
    // Stepping down fails the pending reads too.
    let read = group.read_index(0);
    group.check_quorum_twice(0);
    assert_eq!(Group::read_result(&read), Some(Err("Leader stepped down".to_owned())));
}

#[test]
fn read_survives_one_peer_failure() {
    let mut group = group_with_entries(1);
    group.cut_links = vec![(0, 2)];
    let read = group.read_index(0);
    group.deliver_if(|packet| packet.to == 2);
    group.deliver_if(|packet| packet.from == 2);
    assert_eq!(Group::read_result(&read), None, "the read must wait for the other peer");
    group.settle();
    assert_eq!(Group::read_result(&read), Some(Ok(2)));
}

// SOFAJRaft: ReadOnlyServiceTest.testAddRequest
#[test]
fn follower_batches_read_index_requests() {
    let mut group = group_with_entries(1);
    let reads: Vec<_> = (0..10).map(|_| group.read_index(1)).collect();
    let requests = |group: &Group| group.net.iter().filter(|p| p.kind() == "ReadIndex").count();
    assert_eq!(
        requests(&group),
        4,
        "four requests must be in flight, and the other reads must wait"
    );
    let Some(Packet { payload: Payload::Request(RaftRequest::ReadIndex(request)), .. }) =
        group.net.front()
    else {
        panic!("expected a ReadIndex request")
    };
    let names = (request.group.to_string(), request.server.clone(), request.peer.clone());
    assert_eq!(names, ("g".to_owned(), peer(1), Some(peer(0))));
    group.settle();
    assert!(reads.iter().all(|read| Group::read_result(read) == Some(Ok(2))));
}

#[test]
fn follower_fails_reads_without_leader() {
    let mut group = group_with_entries(1);
    group.isolate(1);
    let read = group.read_index(1);
    assert_eq!(Group::read_result(&read), None);
    group.advance_ms(3000);
    group.fire(1, TimerKind::Election);
    let no_leader_message = "No leader at term 1.".to_owned();
    assert_eq!(Group::read_result(&read), Some(Err(no_leader_message.clone())));
    assert_eq!(Group::read_result(&group.read_index(1)), Some(Err(no_leader_message)));
    // The response to the first read arrives after that read has failed, and must be ignored.
    group.heal();
    group.settle();
}

#[test]
fn read_index_request_must_be_from_member_to_leader() {
    let mut group = group_with_entries(1);
    let request = |server: &str, to: usize| {
        RaftRequest::ReadIndex(ReadIndexRequest {
            group: "g".parse().unwrap(),
            server: server.parse().unwrap(),
            peer: Some(peer(to)),
            option: ReadOnlyOption::Safe,
            history_id: Default::default(),
            term: Default::default(),
            incarnation: 0,
        })
    };
    let mut rejection = |server, to| {
        let mut response = group.request(to, request(server, to));
        let status = response.get().expect("the request must be rejected immediately").unwrap_err();
        (status.code(), status.message().to_owned())
    };
    let eperm = 1008;
    let not_member = "Peer x:1 is not in current configuration: a:1,b:1,c:1".to_owned();
    assert_eq!(rejection("x:1", 0), (eperm, not_member));
    assert_eq!(rejection("a:1", 1), (eperm, "Is not leader.".to_owned()));
}

#[test]
fn failed_node_fails_its_reads() {
    for i in 0..2 {
        let mut group = group_with_entries(1);
        let read = group.read_index(i);
        let error = jraft_spi::Status::new(jraft_spi::RaftError::EIO, "the disk is gone");
        group.act(i, |state, step| state.on_error(&error, step));
        let message = Group::read_result(&read).expect("the read must complete").unwrap_err();
        assert!(message.contains("the disk is gone"), "{message}");
        let message = Group::read_result(&group.read_index(i))
            .expect("the read must fail immediately")
            .unwrap_err();
        assert!(message.starts_with("Invalid state for readIndex"), "{message}");
    }
}

// SOFAJRaft: ReadOnlyServiceTest.testOverMaxReadIndexLag
#[test]
fn read_lag_is_checked_against_maximum() {
    let exceeds_lag = |max_lag, index, applied| {
        NodeState::exceeds_read_lag(max_lag, LogIndex(index), LogIndex(applied))
    };
    // A maximum lag of -1 disables the check.
    assert!(
        exceeds_lag(50, 52, 1)
            && !exceeds_lag(50, 51, 1)
            && !exceeds_lag(-1, 1 << 40, 0)
            && exceeds_lag(0, 1, 0)
    );
}
