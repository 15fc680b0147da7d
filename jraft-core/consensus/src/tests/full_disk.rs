//! A full disk: which requests a node rejects, which it still serves, and recovery without a
//! restart.
//!
//! `group.propose(node, count)` proposes `count` tasks. `group.act(node, handler)` runs `handler`
//! in one event loop iteration of that node, and `group.fire(node, timer)` fires one of its timers.
//! `group.net` holds the undelivered messages, and `group.settle()` delivers them all.

use jraft_spi::{ConfigurationChange, RaftError, Status};

use super::membership::rejection_status;
use super::messages::append;
use super::support::{Group, at, data, peer};
use crate::effect::TimerKind;
use crate::ids::WriteId;
use crate::node_status::Role;
use crate::outcome::Outcome;

const DISK_FULL_MESSAGE: &str = "no space left for /data/log: free some disk space";

/// Notifies node `i` that its latest write is blocked by a full disk. Returns the ID of that write.
fn fill_disk(group: &mut Group, i: usize) -> WriteId {
    let write_id = group.state(i).persist.writes.last_write_id();
    group.act(i, |state, step| state.on_full_disk(write_id, DISK_FULL_MESSAGE, step));
    write_id
}

fn is_disk_full(status: &Status) -> bool {
    status.is(RaftError::EBUSY) && status.message().contains(DISK_FULL_MESSAGE)
}

#[test]
fn leader_rejects_tasks_until_disk_has_space() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let earlier_task = group.propose(0, 1);
    fill_disk(&mut group, 0);
    group.settle();
    assert_eq!(
        group.outcome(earlier_task),
        "committed",
        "the followers must commit without the leader's disk"
    );
    let rejected_task = group.propose(0, 1);
    let outcomes = group.outcomes.lock().remove(&rejected_task);
    let Some([Outcome::Rejected(reason)]) = outcomes.as_deref() else { panic!("{outcomes:?}") };
    assert!(is_disk_full(reason.status()), "{reason}");
    assert!(group.state(0).disk_full_status().is_some_and(is_disk_full));
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    assert_eq!(group.net.len(), 2, "heartbeats must still be sent");
    group.settle();
    group.resume_disk(0);
    assert_eq!(group.state(0).disk_full_status(), None);
    let next = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(next), "committed");
}

#[test]
fn leader_steps_down_if_only_its_disk_is_full() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    group.propose(0, 1);
    fill_disk(&mut group, 0);
    group.settle();
    for _ in 0..3 {
        group.advance_ms(500);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
        group.fire(0, TimerKind::StepDown);
        group.settle();
    }
    assert_eq!(group.state(0).role(), Role::Follower);
    let leader = [1, 2].into_iter().find(|&i| group.state(i).role() == Role::Leader);
    let task = group.propose(leader.expect("a new leader must be elected"), 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    assert!(
        group.state(0).election.pre_vote.is_none(),
        "a node with a full disk must not campaign"
    );
}

#[test]
fn change_is_rejected_while_new_quorum_needs_a_full_disk() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(2);
    group.propose(0, 1);
    group.settle();
    fill_disk(&mut group, 2);
    group.propose(0, 1);
    group.run_heartbeat_rounds(0, 40, 100);
    let shrink = ConfigurationChange::remove_peers([peer(1)]);
    let reason = rejection_status(group.change(0, &shrink));
    assert!(reason.is(RaftError::ECATCHUP), "{reason}");
    assert!(reason.message().contains(DISK_FULL_MESSAGE), "{reason}");
    group.resume_disk(2);
    group.run_heartbeat_rounds(0, 20, 100);
    group.complete_change(0, &shrink);
}

#[test]
fn follower_rejects_entries_but_serves_other_requests() {
    let mut group = Group::new(3);
    // Node 0 sends requests to node 1 in term 1. The helpers are:
    // - `heartbeat(from, to, term)`
    // - `append((from, to), term, at(prev_index, prev_term), entries, commit_index)`
    // - `append_result`, which returns `(term, success, last index)`
    // - `vote_result`, which returns `(term, granted)`
    assert_eq!(group.heartbeat(0, 1, 1).append_result(), Some((1, true, Some(0))));
    group.pause_disk(1);
    let entry = |index| data(index, /* term */ 1);
    let mut earlier_response = group.append(append((0, 1), 1, at(0, 0), &[entry(1)], 0));
    let blocked_write = fill_disk(&mut group, 1);
    let rejection = group.append(append((0, 1), 1, at(1, 1), &[entry(2)], 0)).get();
    assert!(matches!(&rejection, Some(Err(status)) if is_disk_full(status)), "{rejection:?}");
    assert_eq!(group.heartbeat(0, 1, 1).append_result(), Some((1, true, Some(1))));
    group.advance_ms(3000);
    // Node 2 requests a pre-vote for term 2.
    assert_eq!(group.pre_vote(2, 1, 2, at(1, 1)).vote_result(), Some((1, true)));
    assert_eq!(earlier_response.get(), None, "only durable entries must be acknowledged");
    group.resume_disk(1);
    assert_eq!(earlier_response.append_result(), Some((1, true, None)));
    assert_eq!(group.state(1).disk_full_status(), None);
    let next = append((0, 1), 1, at(1, 1), &[entry(2)], 0);
    assert_eq!(group.append(next).append_result(), Some((1, true, None)));
    // A late full-disk notification is ignored if the write has completed in the meantime.
    group.act(1, |state, step| state.on_full_disk(blocked_write, DISK_FULL_MESSAGE, step));
    assert_eq!(group.state(1).disk_full_status(), None);
}

/// A candidate cannot persist its term and vote on a full disk, so its election waits.
#[test]
fn candidate_resumes_campaign_when_disk_has_space() {
    let mut group = Group::new(3);
    group.pause_disk(0);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle();
    let write_id = group.state(0).persist.writes.meta_write_id();
    group.act(0, |state, step| state.on_full_disk(write_id, DISK_FULL_MESSAGE, step));
    group.settle();
    assert_eq!(group.state(0).role(), Role::Candidate);
    assert!(group.state(0).disk_full_status().is_some_and(is_disk_full));
    group.resume_disk(0);
    group.settle();
    assert_eq!(group.state(0).role(), Role::Leader);
    assert_eq!(group.state(0).disk_full_status(), None);
}

#[test]
fn disk_counts_as_full_until_last_blocked_write_is_durable() {
    let mut group = Group::new(3);
    group.elect(0);
    group.pause_disk(0);
    let [first, second] = [(); 2].map(|()| {
        group.propose(0, 1);
        group.state(0).persist.writes.last_write_id()
    });
    for write_id in [first, second] {
        group.act(0, |state, step| state.on_full_disk(write_id, DISK_FULL_MESSAGE, step));
    }
    group.act(0, |state, step| state.on_durable(first, step));
    assert!(group.state(0).disk_full_status().is_some());
    group.act(0, |state, step| state.on_durable(second, step));
    assert!(group.state(0).disk_full_status().is_none());
}

#[test]
fn leader_that_is_low_on_space_transfers() {
    let mut group = Group::new(3);
    group.elect(0);
    group.run_heartbeat_round(0);
    group.step(0, |state, step| {
        state.on_low_space(crate::event::DiskUser::Database, true, step);
        state.hand_over_if_due(step);
    });
    assert!(group.state(0).leadership.as_ref().unwrap().transfer.is_some());
}
