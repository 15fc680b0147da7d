//! Stalled disks and state machines, busy peers, and commit broadcasts in an idle group.
//!
//! `Group::new(n)` creates `n` nodes, numbered from 0. `group.propose(node, count)` proposes
//! `count` tasks on a node, `group.fire(node, timer)` expires one of a node's timers, and
//! `group.settle()` delivers messages until none is in flight.

use std::time::Duration;

use jraft_spi::message::{AppendEntriesResponse, AppendKind, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{ConfigurationChange, LogIndex, NodeOptions, RaftError, Status};

use super::net::Packet;
use super::support::{Group, peer};
use crate::effect::TimerKind;
use crate::event::Event;
use crate::health::{FsmMethod, SlowCall};
use crate::node_status::Role;

/// Advances time by `millis`, with a heartbeat round and a quorum check every 100 ms.
fn run_heartbeats(group: &mut Group, leader: usize, millis: u64) {
    group.run_heartbeat_rounds(leader, millis as usize / 100, 100);
}

#[test]
fn leader_with_stalled_disk_transfers_leadership() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let task = group.propose(0, 1);
    for _ in 0..12 {
        group.propose(0, 1);
        run_heartbeats(&mut group, 0, 100);
    }
    assert_eq!(
        group.outcome(task),
        "committed",
        "the followers must commit without the leader's disk"
    );
    assert_eq!(group.state(0).role(), Role::Follower);
    let leaders = [1, 2].map(|i| group.state(i).role() == Role::Leader);
    assert_eq!(
        leaders.iter().filter(|&&is_leader| is_leader).count(),
        1,
        "a successor must be elected without a timeout"
    );
    // Node 0 does not campaign while its disk is stalled, and catches up when the disk recovers.
    group.isolate(0);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    assert!(group.state(0).election.pre_vote.is_none());
    group.heal();
    group.resume_disk(0);
    let leader = if leaders[0] { 1 } else { 2 };
    run_heartbeats(&mut group, leader, 300);
    assert_eq!(group.disk(0).durable.log, group.disk(leader).durable.log);
    assert!(group.state(0).can_campaign(group.now));
}

/// With the leader's disk paused, a commit needs both followers. Node 2 lacks old entries, which
/// the leader no longer has in memory and cannot read from its disk.
#[test]
fn leader_with_stalled_log_reads_transfers_leadership() {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = 1000;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    group.isolate(2);
    group.propose(0, 20);
    group.settle();
    group.pause_disk(0);
    group.heal();
    let task = group.propose(0, 1);
    run_heartbeats(&mut group, 0, 4500);
    assert_eq!(
        (group.outcome(task), group.state(0).role()),
        ("pending", Role::Leader),
        "the leader must tolerate a short stall"
    );
    run_heartbeats(&mut group, 0, 1000);
    // Node 0 has stepped down, so it reports the outcome of its pending task as unknown.
    assert_eq!((group.outcome(task), group.state(1).role()), ("unknown", Role::Leader));
    run_heartbeats(&mut group, 1, 1000);
    assert_eq!(group.state(1).committed(), group.state(1).last_log().index);
    assert_eq!(group.disk(2).durable.log, group.disk(1).durable.log);
}

#[test]
fn leader_steps_down_if_all_followers_wait_for_its_stalled_disk() {
    stall_leader_with_unreplicated_entries(|_| {});
}

#[test]
fn leader_steps_down_if_only_old_voters_can_replace_its_stalled_disk() {
    stall_leader_with_unreplicated_entries(|group| {
        drop(group.change(0, &ConfigurationChange::remove_peers([peer(2)])));
        assert!(!group.state(0).conf().is_stable());
    });
}

/// Stalls the disk of a leader whose followers need its entries, and expects a successor to commit.
fn stall_leader_with_unreplicated_entries(append_more: impl FnOnce(&mut Group)) {
    let mut group = Group::new(3);
    group.elect(0);
    // After its restart, node 0 has these entries only on its disk.
    group.isolate(0);
    group.propose(0, 20);
    append_more(&mut group);
    group.settle();
    (0..3).for_each(|i| group.crash(i));
    (0..3).for_each(|i| group.start(i));
    group.heal();
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle_except(|packet| packet.append_kind().is_some());
    group.pause_disk(0);
    group.propose(0, 1);
    run_heartbeats(&mut group, 0, 4500);
    assert_eq!(group.leader(), Some(0), "the leader must tolerate a short stall");
    group.run_secs(10);
    let task = group.propose(group.leader().expect("there must be a leader"), 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn stall_of_all_disks_causes_no_step_down() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    (1..3).for_each(|i| group.pause_disk(i));
    group.propose(0, 1);
    run_heartbeats(&mut group, 0, 5000);
    assert_eq!(group.state(0).role(), Role::Leader);
    (0..3).for_each(|i| group.resume_disk(i));
    group.settle();
    assert_eq!(group.state(0).committed(), group.state(0).last_log().index);
}

#[test]
fn slow_but_progressing_disk_causes_no_step_down() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    for _ in 0..5 {
        for _ in 0..9 {
            group.propose(0, 1);
            run_heartbeats(&mut group, 0, 100);
        }
        group.write_next_log_change(0);
        group.sync_log(0);
    }
    assert_eq!(group.state(0).role(), Role::Leader);
}

#[test]
fn leader_with_stalled_disk_and_full_log_cache_steps_down() {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = 5000;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    group.pause_disk(0);
    group.propose(0, 100);
    group.settle();
    let rejected_task = group.propose(0, 1);
    assert_eq!(group.outcome(rejected_task), "rejected");
    run_heartbeats(&mut group, 0, 1700);
    assert_eq!(group.state(0).role(), Role::Follower);
}

/// Answers all pending requests on behalf of the leader's only peer. Heartbeats and probes succeed,
/// and requests that carry entries fail with `rejection`. Returns the number of failed requests.
fn reject_entries(group: &mut Group, rejection: &Status) -> usize {
    let mut rejections = 0;
    while let Some(position) = group.net.iter().position(Packet::is_request) {
        let packet = group.net.remove(position).unwrap();
        let response = if packet.append_kind() == Some(AppendKind::Entries) {
            rejections += 1;
            Err(RpcError::Remote(rejection.clone()))
        } else {
            let (term, last) = (packet.sent.term, Some(LogIndex(1)));
            let response = AppendEntriesResponse {
                term,
                success: true,
                last_log_index: last,
                incarnation: 0,
                lease: 0,
                report: Default::default(),
                state_machine: Default::default(),
            };
            Ok(RaftResponse::AppendEntries(response))
        };
        group.respond(packet, response);
        group.deliver_if(|packet| !packet.is_request());
    }
    rejections
}

#[test]
fn busy_peer_is_retried_with_backoff_and_without_pipelining() {
    let mut options = NodeOptions::default();
    // Send one entry per request.
    options.raft.max_entries_size = 1;
    let mut group = Group::with_options(2, options);
    group.elect(0);
    group.propose(0, 50);
    let busy = Status::new(RaftError::EBUSY, "the log is full");
    let initial_rejections = reject_entries(&mut group, &busy);
    assert!(initial_rejections > 1, "the first attempt must pipeline several requests");
    let mut requests_per_second = Vec::new();
    for _ in 0..5 {
        let mut sent = 0;
        for _ in 0..10 {
            group.advance_ms(100);
            group.fire(0, TimerKind::Heartbeat);
            sent += reject_entries(&mut group, &busy);
        }
        requests_per_second.push(sent);
    }
    assert!(
        requests_per_second[0] <= 4 && requests_per_second[1..].iter().all(|&sent| sent <= 2),
        "{requests_per_second:?}"
    );
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(
        group.state(0).committed(),
        group.state(0).last_log().index,
        "the peer must catch up once it accepts entries"
    );
}

#[test]
fn idle_followers_get_commit_index_before_next_heartbeat() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 3);
    group.settle();
    let last = group.state(0).last_log().index;
    assert_eq!(group.state(0).committed(), last);
    assert!(group.state(1).committed() < last && group.state(2).committed() < last);
    // Fire the timer twice: if it was started for an earlier commit, its first expiry broadcasts
    // only that earlier commit index.
    for _ in 0..2 {
        group.fire(0, TimerKind::CommitBroadcast);
        group.settle();
    }
    assert!((1..3).all(|i| group.members[i].applied == last));
    assert!(
        !group.members[0].timers.contains_key(&TimerKind::CommitBroadcast),
        "the timer must stop when all followers have the commit index"
    );
    // A follower with a pending read gets the commit index immediately.
    group.propose(0, 1);
    group.settle();
    group.read_index(1);
    group.settle();
    assert_eq!(group.members[1].applied, last.next());
}

#[test]
fn commit_broadcast_skips_followers_receiving_entries() {
    let mut group = Group::new(3);
    group.elect(0);
    for _ in 0..5 {
        group.propose(0, 1);
        group.settle();
        group.propose(0, 1);
        group.fire(0, TimerKind::CommitBroadcast);
        assert_eq!(
            group.take(|packet| packet.kind() == "Heartbeat").len(),
            0,
            "no broadcast must be sent"
        );
        group.settle();
    }
}

/// Simulates a stuck state machine call on node `i`. For each value in `seconds`, runs the group
/// for one second, and then reports that value to the node as the duration of the call so far.
/// Returns the values at which the node logs a warning.
fn report_stuck_call(group: &mut Group, i: usize, seconds: std::ops::Range<u64>) -> Vec<u64> {
    let mut logged_at = Vec::new();
    for second in seconds {
        run_heartbeats(group, 0, 1000);
        let elapsed = Duration::from_secs(second);
        if group.act(i, |state, step| {
            state.on_long_state_machine_call(
                SlowCall { method: FsmMethod::Apply, elapsed, budget: Duration::ZERO },
                step,
            )
        }) {
            logged_at.push(second);
        }
        group.settle();
    }
    logged_at
}

#[test]
fn leader_with_stuck_state_machine_transfers_leadership() {
    let mut group = Group::new(3);
    group.elect(0);
    run_heartbeats(&mut group, 0, 100);
    assert_eq!(report_stuck_call(&mut group, 0, 0..10), [5]);
    assert_eq!(group.state(0).role(), Role::Leader, "the first warning must not start a transfer");
    run_heartbeats(&mut group, 0, 100);
    assert_eq!(report_stuck_call(&mut group, 0, 10..50), [10, 20, 40], "logging must back off");
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn stuck_members_are_not_transfer_targets() {
    let mut group = Group::new(3);
    group.elect(0);
    for i in [1, 2] {
        report_stuck_call(&mut group, i, 5..6);
    }
    run_heartbeats(&mut group, 0, 100);
    report_stuck_call(&mut group, 0, 5..11);
    assert_eq!(group.state(0).role(), Role::Leader);
    for i in [1, 2] {
        group.act(i, |state, step| state.handle_event(Event::CallReturned, step));
    }
    report_stuck_call(&mut group, 0, 11..21);
    assert_eq!(
        group.state(0).role(),
        Role::Follower,
        "the transfer must succeed once the followers' calls return"
    );
}
