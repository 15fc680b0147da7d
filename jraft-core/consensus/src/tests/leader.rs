//! The leader: replication, commit, quorum checks and late responses.
//!
//! Nodes are numbered from 0. The most frequent helpers are:
//! - `group.propose(node, count)` proposes `count` tasks, and returns the number of the first.
//! - `group.act(node, handler)` runs `handler` on the node's state, as one event loop iteration.
//! - `group.take(filter)` removes the matching packets from the network, and returns them.
//! - `group.settle()` delivers packets until none is in flight.
//! - `group.fire(node, timer)` fires a timer regardless of its deadline.
//! - `group.lose(packet)` drops a packet, so that the requesting node gets an RPC error.
//! - `state.elect_self(..)` starts an election without a pre-vote.
//! - `at(index, term)` is an entry ID, and `data(index, term)` is a data entry.
//! - `append((from, to), term, prev, entries, committed)` is an AppendEntries request.

use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::rpc::RpcError;
use jraft_spi::{EntryPeers, LogEntry, LogIndex, NodeOptions};

use super::disk::{DiskImage, meta_with_vote};
use super::messages::append_response;
use super::net::{Packet, Payload};
use super::support::{Group, LogRead, at, data, log, peer};
use crate::effect::{RequestKind, TimerKind};
use crate::node_status::Role;
use crate::reason::Reason;

/// Returns a disk with the current term `term` and one log entry for each term in `terms`.
fn image(term: u64, terms: &[u64]) -> DiskImage {
    DiskImage::new(meta_with_vote(term, None), log(terms))
}

fn group_from_images(images: Vec<DiskImage>) -> Group {
    let size = images.len();
    Group::from_images(NodeOptions::default(), images, &super::support::NAMES[..size].join(","))
}

/// Responds to the AppendEntries `request` on behalf of its receiver, and delivers the response.
/// `last` is the last log index that the response reports.
fn reply(group: &mut Group, request: &Packet, term: u64, success: bool, last: Option<u64>) {
    group.respond(request.clone(), Ok(append_response(term, success, last)));
    group.deliver_if(|packet| !packet.is_request());
}

fn prev_index(packet: &Packet) -> u64 {
    match &packet.payload {
        Payload::Request(RaftRequest::AppendEntries(request)) => request.prev.index.0,
        _ => panic!("expected an AppendEntries request"),
    }
}

#[test]
fn leader_counts_itself_only_after_fsync() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    group.crash(2);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(
        group.outcome(task),
        "pending",
        "an entry that is durable on only one follower must not commit"
    );
    group.write_next_log_change(0);
    assert_eq!(group.outcome(task), "pending");
    group.sync_log(0);
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn older_term_entries_are_not_committed_by_counting() {
    // Figure 8 of the Raft paper: node 0 leads term 4 and replicates its entry of term 2 to a
    // majority, but not its entry of term 4.
    let mut options = NodeOptions::default();
    // This option is the maximum number of entries in one request.
    options.raft.max_entries_size = 1;
    let images = vec![image(3, &[1, 2]), image(3, &[1]), image(3, &[1])];
    let mut group = Group::from_images(options, images, "a:1,b:1,c:1");
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    let carries_entry_3 =
        |packet: &Packet| packet.append_kind().is_some() && prev_index(packet) >= 2;
    // Deliver the vote requests, then their responses.
    group.deliver_if(|packet| packet.kind() == "Vote");
    group.deliver_if(|packet| packet.kind() == "Vote");
    assert_eq!(group.state(0).role(), Role::Leader);
    // The first probes name entry 2 as their previous entry. The followers lack that entry and
    // reject the probes, so the leader sends it.
    group.deliver_if(Packet::is_request);
    group.settle_except(carries_entry_3);
    let log_len = |i: usize| group.disk(i).durable.log.len();
    assert!(log_len(1) == 2 && log_len(2) == 2, "the old entry must be on all disks");
    assert_eq!(group.state(0).committed(), LogIndex::ZERO);
    group.settle();
    assert_eq!(
        group.state(0).committed(),
        LogIndex(3),
        "an entry of the current term must commit the older ones"
    );
}

#[test]
fn probes_and_heartbeats_acknowledge_no_entries() {
    // All nodes have entry 2 from an earlier term. Entry 3, which the leader appends when it is
    // elected, never reaches the followers.
    let mut group =
        group_from_images(vec![image(3, &[1, 2]), image(3, &[1, 2]), image(3, &[1, 2])]);
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.deliver_if(|packet| packet.kind() == "Vote");
    group.deliver_if(|packet| packet.kind() == "Vote");
    group.take(|packet| packet.append_kind() == Some(AppendKind::Entries));
    group.fire(0, TimerKind::Heartbeat);
    group.settle_except(|packet| packet.append_kind() == Some(AppendKind::Entries));
    assert_eq!(group.state(0).committed(), LogIndex::ZERO);
    // A successful heartbeat or probe reports the peer's last index, but acknowledges no entries.
    group.take(|_| true);
    group.fire(0, TimerKind::Heartbeat);
    for packet in group.take(|packet| packet.kind() == "Heartbeat") {
        reply(&mut group, &packet, 4, true, Some(3));
    }
    assert_eq!(group.state(0).committed(), LogIndex::ZERO);
    let state = group.state(0);
    assert!(state.replicators().all(|replicator| replicator.matched() == LogIndex::ZERO));
}

#[test]
fn responses_from_earlier_term_are_ignored() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 1);
    let old_requests = group.take(|packet| packet.append_kind() == Some(AppendKind::Entries));
    assert_eq!(old_requests.len(), 2);
    // The leader steps down, entry 2 is overwritten, and the node is elected again. First, node 1
    // sends node 0 a heartbeat for term 2. (`append_result` only fetches the response.)
    group.heartbeat(1, 0, 2).append_result();
    let overwrite = super::messages::append((1, 0), 2, at(1, 1), &[data(2, 2)], 1);
    group.append(overwrite).append_result();
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle_except(|packet| packet.append_kind() == Some(AppendKind::Entries));
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Leader, 3));
    // Sequence numbers restart in each term. The new requests with entries follow two probes, so
    // they have sequence number 2, like `old_requests`.
    group.net.clear();
    for replicator in group.state(0).replicators() {
        assert!(
            replicator.is_in_flight(2),
            "the sequence number of the old request must be in flight"
        );
    }
    for packet in &old_requests {
        reply(&mut group, packet, 1, true, None);
        reply(&mut group, packet, 3, true, None);
    }
    assert_eq!(
        group.state(0).committed(),
        LogIndex(1),
        "responses to requests of term 1 must not advance the commit index"
    );
}

// SOFAJRaft: ReplicatorTest.testOnRpcReturnedTermMismatch,
// ReplicatorTest.testOnHeartbeatReturnedTermMismatch
#[test]
fn leader_steps_down_on_higher_term_in_any_append_response() {
    for kind in [AppendKind::Heartbeat, AppendKind::Probe, AppendKind::Entries] {
        let mut group = Group::new(3);
        group.advance_ms(3000);
        group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
        group.deliver_if(|packet| packet.kind() == "Vote");
        group.deliver_if(|packet| packet.kind() == "Vote");
        if kind == AppendKind::Entries {
            group.deliver_if(Packet::is_request);
            group.deliver_if(|packet| !packet.is_request());
        }
        group.fire(0, TimerKind::Heartbeat);
        let requests = group.take(|packet| packet.append_kind() == Some(kind));
        reply(&mut group, &requests[0], 4, false, None);
        assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 4));
        assert_eq!(group.disk(0).durable.meta, meta_with_vote(4, None));
        assert!(group.state(0).leadership.is_none());
    }
}

#[test]
fn log_read_from_earlier_term_is_discarded() {
    // Node 0 leads and reads entries 1 to 3 for an empty peer. Before the read completes, another
    // leader overwrites entry 2 and node 0 is elected again.
    let images = vec![image(1, &[1, 1, 1]), image(1, &[]), image(1, &[1, 1])];
    let mut group = group_from_images(images);
    group.pause_disk(0);
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.finish_meta_save(0);
    group.settle();
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Leader, 2));
    // `version` is the version of the peer's replicator, by which a stale read is recognized.
    let LogRead { peer, version, from, limit } = group.members[0].log_reads.pop_front().unwrap();
    let old_entries = group.disk(0).written.read(from, limit);
    assert_eq!(old_entries[..2], [data(1, 1), data(2, 1)]);
    group.append(super::messages::append((2, 0), 3, at(1, 1), &[data(2, 3)], 0));
    group.resume_disk(0);
    group.net.clear();
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.deliver_if(|packet| packet.sent.kind == RequestKind::Vote);
    group.deliver_if(|packet| packet.sent.kind == RequestKind::Vote);
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Leader, 4));
    group.act(0, |state, step| state.on_log_read(&peer, version, old_entries, step));
    group.settle();
    let logs: Vec<_> = (0..3).map(|i| group.disk(i).durable.log.clone()).collect();
    assert_eq!(logs[0][..2], [data(1, 1), data(2, 3)]);
    assert!(logs[0] == logs[1] && logs[0] == logs[2] && logs[0].len() == 3);
}

#[test]
fn cached_batch_is_dropped_on_truncation() {
    let mut options = NodeOptions::default();
    options.raft.max_entries_size = 2;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    // Entries 2 and 3 are proposed separately and merged into one batch, which the log caches. The
    // requests are lost, and a leader of term 2 overwrites both entries. When node 0 is elected
    // again, it must not send the cached batch.
    group.propose_within_iteration(0, 1);
    group.propose_within_iteration(0, 1);
    group.run_iteration(0);
    group.finish_disk_operations(0);
    group.net.clear();
    for (prev, next) in [(at(1, 1), data(2, 2)), (at(2, 2), data(3, 2))] {
        group.append(super::messages::append((1, 0), 2, prev, &[next], 0));
    }
    group.elect(0);
    assert_eq!(group.disk(1).durable.log[1..3], [data(2, 2), data(3, 2)]);
    assert_eq!(group.disk(1).durable.log, group.disk(0).durable.log);
}

#[test]
fn lagging_peer_receives_entries_read_from_disk() {
    let mut group =
        group_from_images(vec![image(1, &[1; 40]), image(1, &[1; 40]), DiskImage::default()]);
    group.elect(0);
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
    assert!(group.checker.stats.log_reads > 0);
    assert_eq!(group.members[0].applied, LogIndex(41));
}

/// Commits `entries` entries while one of two followers is down. Returns the bytes of log that the
/// leader then holds in memory, with `budget` as its `max_logs_in_memory_bytes`.
fn retained_bytes(entries: usize, budget: usize) -> usize {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = budget as i64;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    group.crash(2);
    for _ in 0..entries {
        group.propose(0, 1);
        group.settle();
    }
    group.run_iteration(0);
    assert_eq!(group.members[0].applied, LogIndex(1 + entries as u64));
    group.state(0).log.bytes_in_memory()
}

#[test]
fn entries_kept_for_lagging_peer_use_at_most_quarter_of_memory_budget() {
    let entry_bytes = retained_bytes(1, 1 << 20);
    assert!(entry_bytes > 0);
    let budget = 4 * 3 * entry_bytes;
    assert_eq!((retained_bytes(0, budget), retained_bytes(2, budget)), (0, 2 * entry_bytes));
    // A quarter of the budget is exactly three entries. When the third entry reaches that limit,
    // the two applied entries are evicted. Adding 4 bytes to the budget raises the limit by one
    // byte, and then all three remain.
    assert_eq!(retained_bytes(3, budget), entry_bytes);
    assert_eq!(retained_bytes(3, budget + 4), 3 * entry_bytes);
}

#[test]
fn log_read_started_before_replicator_reset_is_discarded() {
    let mut options = NodeOptions::default();
    options.raft.max_entries_size = 8;
    let images = vec![image(1, &[1; 40]), image(1, &[1; 40]), DiskImage::default()];
    let mut group = Group::from_images(options, images, "a:1,b:1,c:1");
    group.pause_disk(0);
    group.advance_ms(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.finish_meta_save(0);
    group.settle();
    assert!(group.finish_log_read(0), "the read of entries 1 to 8 must be pending");
    for packet in group.take(|packet| packet.to == 2) {
        group.lose(packet);
    }
    group.settle();
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    let reads = &group.members[0].log_reads;
    assert_eq!(reads.iter().map(|read| read.from.0).collect::<Vec<_>>(), [9, 1]);
    assert!(group.finish_log_read(0));
    assert_eq!(
        (group.state(0).role(), group.net.len()),
        (Role::Leader, 0),
        "the stale read must be discarded"
    );
    group.resume_disk(0);
    group.settle();
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
}

#[test]
fn probe_backtracks_through_longer_conflicting_log() {
    let conflicting_terms = [1, 1, 2, 2, 2, 2];
    let mut group = group_from_images(vec![
        image(3, &[1, 1, 3]),
        image(3, &[1, 1, 3]),
        image(2, &conflicting_terms),
    ]);
    group.elect(0);
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
    assert_eq!(group.checker.stats.truncations, 1);
}

#[test]
fn lost_request_is_retried_after_heartbeat_interval() {
    let mut group = Group::new(3);
    group.elect(0);
    let task = group.propose(0, 2);
    for packet in group.take(|_| true) {
        group.lose(packet);
    }
    group.settle();
    assert_eq!(group.outcome(task), "pending");
    assert!(group.net.is_empty(), "the retry must be delayed");
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!((group.outcome(task), group.outcome(task + 1)), ("committed", "committed"));
}

#[test]
fn late_response_after_reset_is_ignored() {
    let mut group = Group::new(3);
    group.elect(0);
    group.crash(2);
    group.propose(0, 1);
    let first =
        group.take(|packet| packet.append_kind() == Some(AppendKind::Entries) && packet.to == 1);
    group.propose(0, 1);
    let second =
        group.take(|packet| packet.append_kind() == Some(AppendKind::Entries) && packet.to == 1);
    group.lose(first[0].clone());
    group.settle();
    // Losing the first request reset the replicator, which discarded both in-flight requests. Their
    // responses therefore match no request.
    reply(&mut group, &second[0], 1, true, None);
    reply(&mut group, &first[0], 1, true, None);
    assert_eq!(group.state(0).committed(), LogIndex(1));
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.state(0).committed(), LogIndex(3));
}

// SOFAJRaft: ReplicatorTest.testOnHeartbeatReturnedRpcError
#[test]
fn one_heartbeat_is_in_flight_per_peer() {
    let mut group = Group::new(3);
    group.elect(0);
    for _ in 0..3 {
        group.fire(0, TimerKind::Heartbeat);
    }
    let heartbeats = group.take(|packet| packet.kind() == "Heartbeat");
    assert_eq!(heartbeats.len(), 2);
    for packet in heartbeats {
        group.respond(packet, Err(RpcError::Remote(super::outcomes::io_error())));
    }
    group.settle();
    group.fire(0, TimerKind::Heartbeat);
    assert_eq!(group.take(|packet| packet.kind() == "Heartbeat").len(), 2);
}

#[test]
fn heartbeat_detects_wiped_peer() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 3);
    group.settle();
    group.wipe(2);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
}

#[test]
fn leader_steps_down_after_lease_timeout_without_responses() {
    // The lease timeout is 900 ms, measured from the arrival of the last response.
    let mut group = Group::new(3);
    group.elect(0);
    group.advance_ms(800);
    group.fire(0, TimerKind::Heartbeat);
    group.deliver_if(Packet::is_request);
    group.advance_ms(800);
    group.deliver_if(|packet| packet.from == 1);
    group.advance_ms(900);
    group.check_quorum_twice(0);
    assert_eq!(
        group.state(0).role(),
        Role::Leader,
        "the leader must not step down 900 ms after a response"
    );
    group.advance_ms(1);
    group.check_quorum_twice(0);
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn backward_clock_jump_expires_no_lease() {
    let mut group = Group::new(3);
    group.elect(0);
    let now = group.now;
    group.now = jraft_spi::env::MonoTime::from_nanos(now.as_nanos() / 2);
    group.fire(0, TimerKind::StepDown);
    group.fire(1, TimerKind::Election);
    assert_eq!(group.state(0).role(), Role::Leader);
    assert!(group.state(1).election.pre_vote.is_none());
}

/// Asserts that node 0 wins an election if and only if `should_win` is set. The joint configuration
/// has the old voters {0, 1, 2} and the new voters {0, 3, 4}, and only the peers in `alive`
/// respond.
#[track_caller]
fn assert_joint_election(alive: &[usize], should_win: bool) {
    let list = |nodes: [usize; 3]| nodes.into_iter().map(peer).collect();
    let peers =
        EntryPeers { peers: list([0, 3, 4]), old_peers: list([0, 1, 2]), ..EntryPeers::default() };
    let joint = LogEntry::configuration(at(1, 1), peers).with_checksum();
    let image = DiskImage::new(meta_with_vote(1, None), vec![joint]);
    let options = NodeOptions::default();
    let mut group = Group::from_images(options, vec![image; 5], "a:1,b:1,c:1");
    for i in (1..5).filter(|i| !alive.contains(i)) {
        group.isolate(i);
    }
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle();
    assert_eq!(group.state(0).role() == Role::Leader, should_win, "{alive:?}");
    assert_eq!(
        group.state(0).conf().is_stable(),
        should_win,
        "{alive:?}: a leader finishes the change"
    );
}

#[test]
fn joint_leader_needs_both_majorities() {
    assert_joint_election(&[1, 3], true);
    assert_joint_election(&[1, 2], false);
    assert_joint_election(&[3, 4], false);
    assert_joint_election(&[2, 4], true);
}

#[test]
fn learners_are_replicated_but_not_counted() {
    let options = NodeOptions::default();
    let mut group =
        Group::from_images(options, vec![DiskImage::default(); 3], "a:1,b:1,c:1/learner");
    group.elect(0);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
    assert_eq!(group.members[2].timers.len(), 0);
    group.crash(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "pending", "a learner must not count toward the quorum");
    group.advance_ms(950);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    group.check_quorum_twice(0);
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn single_node_commits_recovered_log() {
    let options = NodeOptions::default();
    let mut group = Group::from_images(options, vec![image(3, &[1, 1, 3])], "a:1");
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Leader, 4));
    assert_eq!((group.state(0).committed(), group.members[0].applied), (LogIndex(4), LogIndex(4)));
    group.restart(0);
    assert_eq!(group.members[0].applied, LogIndex(5));
}

#[test]
fn window_bounds_requests_in_flight() {
    let mut options = NodeOptions::default();
    options.raft.max_replicator_inflight_msgs = 3;
    options.raft.max_entries_size = 1;
    let mut group = Group::with_options(2, options);
    group.elect(0);
    let task = group.propose(0, 10);
    let in_flight = |group: &Group| {
        group.net.iter().filter(|packet| packet.append_kind() == Some(AppendKind::Entries)).count()
    };
    assert_eq!(in_flight(&group), 3);
    group.propose(0, 5);
    assert_eq!(in_flight(&group), 3);
    group.settle();
    assert!((task..task + 15).all(|task| group.outcome(task) == "committed"));
}

#[test]
fn crowded_leader_collects_entries_until_its_small_request_is_answered() {
    let mut group = Group::with_options(2, NodeOptions::default());
    group.elect(0);
    let in_flight = |group: &Group| {
        group.net.iter().filter(|packet| packet.append_kind() == Some(AppendKind::Entries)).count()
    };
    group.members[0].state.as_mut().unwrap().set_crowded(true);
    let tasks = [1, 2, 3].map(|count| group.propose(0, count));
    assert_eq!(in_flight(&group), 1);
    group.settle();
    assert!(tasks.iter().all(|task| group.outcome(*task) == "committed"));

    group.members[0].state.as_mut().unwrap().set_crowded(false);
    group.propose(0, 1);
    group.propose(0, 1);
    assert_eq!(in_flight(&group), 2);
}

/// Lets node 2, whose log is empty, catch up with a log of eleven entries. Returns the maximum
/// number of entries in one request.
fn max_entries_per_request(max_frame_bytes: i32) -> usize {
    let mut options = NodeOptions::default();
    options.runtime.max_frame_bytes = max_frame_bytes;
    let images = vec![image(1, &[1; 6]), image(1, &[1; 6]), DiskImage::default()];
    let mut group = Group::from_images(options, images, "a:1,b:1,c:1");
    // Drop the packets from node 2 to node 0, so that node 2 falls behind.
    group.cut_links = vec![(2, 0)];
    group.elect(0);
    group.propose(0, 4);
    group.heal();
    group.advance_ms(1000);
    let mut max_entries_per_request = 0;
    // Run one event loop iteration without any input.
    group.act(0, |_, _step| ());
    for _ in 0..100 {
        for packet in group.net.iter().filter(|packet| packet.to == 2) {
            if let Payload::Request(RaftRequest::AppendEntries(request)) = &packet.payload {
                max_entries_per_request = max_entries_per_request.max(request.entries.len());
            }
        }
        group.deliver_if(|_| true);
    }
    assert_eq!(group.disk(2).durable.log, group.disk(0).durable.log);
    assert_eq!(group.disk(2).durable.log.len(), 11);
    max_entries_per_request
}

#[test]
fn append_request_fits_max_frame_size() {
    assert_eq!(max_entries_per_request(64 << 20), 11);
    // A frame reserves 512 bytes for the header, and 8 for the group name and peer IDs. The data
    // entries in this test are estimated at 199 to 204 bytes each.
    assert_eq!(
        (
            max_entries_per_request(512 + 8 + 3 * 204),
            max_entries_per_request(512 + 8 + 3 * 199 - 1)
        ),
        (3, 2)
    );
    assert_eq!(max_entries_per_request(600), 1);
}

#[test]
fn higher_term_in_unexpected_response_causes_step_down() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 1);
    let requests = group.take(|packet| packet.append_kind() == Some(AppendKind::Entries));
    // The first response completes the request, so the second matches no request in flight.
    reply(&mut group, &requests[0], 1, false, Some(1));
    reply(&mut group, &requests[0], 4, false, None);
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 4));
}

#[test]
fn lag_of_unresponsive_peer_is_unknown() {
    // Each node starts with one entry, so a majority can elect a leader. With empty logs, the first
    // election would have to be unanimous.
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.isolate(2);
    group.elect(0);
    group.propose(0, 5);
    group.settle();
    let leadership = group.state(0).leadership.as_ref().expect("node 0 must be the leader");
    let health = leadership.peer_health(LogIndex(6), group.now);
    let lags: Vec<_> = health.peers.iter().map(|peer| peer.lag).collect();
    assert_eq!(lags, [Some(0), None]);
}
