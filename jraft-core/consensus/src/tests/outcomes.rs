//! Task outcomes, and the behavior of a node on shutdown, errors and invariant violations.
//!
//! `group.propose(node, count)` proposes `count` consecutively numbered tasks, and returns the
//! number of the first. `group.step(node, handler)` only runs `handler`. `group.act` also ends the
//! event loop iteration, which executes the handler's effects. `group.settle()` delivers messages
//! until none is in flight.

use std::sync::Arc;

use jraft_spi::{LogId, LogIndex, NodeOptions, RaftError, Status, Term};

use super::convergence::assert_timers_match_roles;
use super::support::Group;
use crate::completion::ProposedTask;
use crate::effect::{Effect, FsmNotice, Step, TimerKind};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::outcome::Outcome;
use crate::reason::Reason;

pub(super) fn io_error() -> Status {
    Status::new(RaftError::EIO, "test")
}

/// Asserts the outcome and error code of a task.
#[track_caller]
fn assert_outcome(group: &Group, task: u64, outcome: &str, code: RaftError) {
    assert_eq!(group.outcome(task), outcome);
    let outcomes = group.outcomes.lock();
    assert_eq!(outcomes[&task][0].status().error(), code);
}

#[test]
fn non_leader_rejects_tasks() {
    let mut group = Group::new(3);
    let task = group.propose(0, 2);
    assert_outcome(&group, task, "rejected", RaftError::EPERM);
    assert_outcome(&group, task + 1, "rejected", RaftError::EPERM);
    group.elect(0);
    group.act(0, |state, step| state.on_shutdown(step));
    let task = group.propose(0, 1);
    assert_outcome(&group, task, "rejected", RaftError::ENODESHUTDOWN);
    group.act(1, |state, step| state.on_error(&io_error(), step));
    let task = group.propose(1, 1);
    assert_outcome(&group, task, "rejected", RaftError::EPERM);
}

#[test]
fn expected_term_mismatch_rejects_only_that_task() {
    let mut group = Group::new(1);
    let tasks = (1..=3).map(|number| match group.task(number) {
        task if number == 2 => ProposedTask { expected_term: Some(Term(7)), ..task },
        task => task,
    });
    let mut tasks = tasks.collect();
    group.act(0, |state, step| state.on_proposals(&mut tasks, step));
    assert_outcome(&group, 2, "rejected", RaftError::EPERM);
    assert_eq!((group.outcome(1), group.outcome(3)), ("committed", "committed"));
    let outcomes = group.outcomes.lock();
    let index = |task: u64| match &outcomes[&task][0] {
        Outcome::Committed(committed) => committed.id.index.0,
        _ => 0,
    };
    assert_eq!((index(1), index(3)), (2, 3), "the rejected task must leave no gap in the log");
}

#[test]
fn step_down_makes_pending_outcomes_unknown() {
    let mut group = Group::new(3);
    group.elect(0);
    group.isolate(0);
    let task = group.propose(0, 2);
    group.settle();
    group.act(0, |state, step| state.step_down(Term(1), Reason::VoteTimeout, step));
    assert_outcome(&group, task, "unknown", RaftError::EPERM);
    assert_outcome(&group, task + 1, "unknown", RaftError::EPERM);
    // The entries may still commit, but their tasks are not completed again.
    group.heal();
    group.elect(0);
    assert!(group.state(0).committed().0 >= 4);
    assert_outcome(&group, task, "unknown", RaftError::EPERM);
}

#[test]
fn commit_just_before_step_down_is_reported() {
    let mut group = Group::new(1);
    group.pause_disk(0);
    let task = group.propose_within_iteration(0, 1);
    let second_task = group.propose_within_iteration(0, 1);
    group.run_iteration(0);
    // The entries become durable and the leader steps down within one iteration.
    while group.write_next_log_change(0) {}
    let write_id = group.members[0].disk.sync().unwrap();
    group.step(0, |state, step| state.on_durable(write_id, step));
    let late_task = group.propose_within_iteration(0, 1);
    group.step(0, |state, step| state.step_down(Term(5), Reason::VoteTimeout, step));
    group.run_iteration(0);
    assert_eq!((group.outcome(task), group.outcome(second_task)), ("committed", "committed"));
    assert_outcome(&group, late_task, "unknown", RaftError::EPERM);
}

#[test]
fn leader_writes_queued_entries_when_stepping_down() {
    let mut group = Group::new(3);
    group.elect(0);
    let task = group.propose_within_iteration(0, 3);
    // A heartbeat from node 1 in term 4 deposes node 0.
    group.heartbeat(1, 0, 4).append_result();
    assert_eq!(group.outcome(task), "unknown");
    assert_eq!(group.disk(0).durable.log.len(), 4, "the persisted log must have no gap");
    // Node 1, as leader of term 4, overwrites everything after the first entry.
    let overwrite = super::messages::append(
        /* from, to */ (1, 0),
        /* term */ 4,
        /* prev */ super::support::at(1, 1),
        &[super::support::data(/* index */ 2, /* term */ 4)],
        /* committed */ 1,
    );
    // `append_result` returns the response's term, success flag and last index.
    assert!(group.append(overwrite).append_result().unwrap().1);
    assert_eq!(group.disk(0).durable.log.len(), 2);
}

#[test]
fn shutdown_completes_every_task_once() {
    let mut group = Group::new(3);
    group.elect(0);
    group.isolate(0);
    let task = group.propose(0, 3);
    for _ in 0..2 {
        group.act(0, |state, step| state.on_shutdown(step));
    }
    for task in task..task + 3 {
        assert_eq!(group.outcome(task), "unknown");
    }
    assert_eq!(group.state(0).role(), Role::ShuttingDown);
    assert_timers_match_roles(&group);
}

#[test]
fn leader_error_stops_timers_and_replication() {
    let mut group = Group::new(3);
    group.elect(0);
    let task = group.propose_within_iteration(0, 1);
    group.act(0, |state, step| state.on_error(&io_error(), step));
    assert_eq!(group.outcome(task), "unknown");
    let events: Vec<&str> = (group.members[0].notices.iter())
        .map(|notice| match notice {
            FsmNotice::LeaderStart(_) => "start",
            FsmNotice::LeaderStop(_) => "stop",
            FsmNotice::Error(_) => "error",
            _ => "follow",
        })
        .collect();
    assert_eq!(events, ["start", "stop", "error"]);
    assert_timers_match_roles(&group);
    for kind in TimerKind::ALL {
        group.fire(0, kind);
    }
    group.settle();
    assert_eq!(group.state(0).role(), Role::Error);
    assert!(group.net.is_empty() && group.state(0).leadership.is_none());
}

#[test]
fn shutdown_cancels_candidacy() {
    let mut group = Group::new(3);
    group.pause_disk(0);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.act(0, |state, step| state.on_shutdown(step));
    group.finish_meta_save(0);
    assert!(group.net.is_empty(), "no RequestVote must be sent");
    assert_timers_match_roles(&group);
}

#[test]
fn node_can_shut_down_after_invariant_violation() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 1);
    let task = group.task(7);
    let state = group.members[0].state.as_mut().unwrap();
    let mut step = Step { now: group.now, wall_ms: 0, effects: Vec::new() };
    // Simulate a handler that stops halfway: it appends an entry, then corrupts the term.
    state.on_proposals(&mut vec![task], &mut step);
    state.set_term_and_vote(Term(9), None);
    state.term = Term(0);
    state.on_invariant_violation("test", &mut step);
    state.finish_step(&mut step);
    state.after_events(LogIndex::ZERO, &mut step);
    let reaches_disk = |effect: &Effect| matches!(effect, Effect::Write { .. });
    assert!(!step.effects.iter().any(reaches_disk), "{step:?}");
    state.on_shutdown(&mut step);
    state.finish_step(&mut step);
    state.on_closed();
    state.finish_step(&mut step);
    assert_eq!(
        state.role(),
        Role::Shutdown,
        "the shutdown must complete, or callers would wait forever"
    );
}

#[test]
fn invariant_violation_drops_tasks_outside_lock() {
    let mut group = Group::new(3);
    group.elect(0);
    let context = Arc::new(());
    let task = ProposedTask { context: Some(Box::new(Arc::clone(&context))), ..group.task(7) };
    let state = group.members[0].state.as_mut().unwrap();
    let mut step = Step { now: group.now, wall_ms: 0, effects: Vec::new() };
    state.on_proposals(&mut vec![task], &mut step);
    // In production, the driver holds the state lock during this call.
    state.on_invariant_violation("test", &mut step);
    assert_eq!(Arc::strong_count(&context), 2, "the task must not be dropped under the lock");
    drop(step);
    assert_eq!(Arc::strong_count(&context), 1);
}

#[test]
fn invariant_violation_responds_outside_lock() {
    let mut group = Group::new(3);
    group.pause_disk(0);
    // Node 1 requests the vote of node 0 in term 5.
    let mut vote = group.vote(1, 0, 5, LogId::NONE);
    assert!(vote.get().is_none(), "the response must wait for the disk");
    group.step(0, |state, step| state.on_invariant_violation("test", step));
    assert!(vote.get().is_none());
    group.run_iteration(0);
    assert!(vote.get().expect("the peer must get a response before its timeout").is_err());
}

// SOFAJRaft: LogManagerTest.testHasAvailableCapacityToAppendEntries
#[test]
fn tasks_are_rejected_while_log_memory_is_full() {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = 1500;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    let first = group.propose(0, 8);
    let rejected_task = group.propose(0, 1);
    assert_outcome(&group, rejected_task, "rejected", RaftError::EBUSY);
    group.settle();
    assert_eq!(group.outcome(first), "committed");
    let retried_task = group.propose(0, 1);
    group.settle();
    // A follower frees the entries in its memory only once it learns that they are committed. The
    // followers therefore accept the new entry only after a heartbeat.
    group.advance_ms(200);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.outcome(retried_task), "committed");
}

#[test]
fn node_that_fails_before_start_stays_failed() {
    let mut group = Group::new(3);
    group.crash(0);
    group.recover_without_starting(0);
    group.act(0, |state, step| state.on_error(&io_error(), step));
    group.act(0, NodeState::on_start);
    assert_eq!(group.state(0).role(), Role::Error);
    let task = group.propose(0, 1);
    assert_outcome(&group, task, "rejected", RaftError::EPERM);
}

#[test]
fn memory_limit_is_exceeded_by_at_most_one_request() {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = 1500;
    options.raft.max_entries_size = 2;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    let first = group.propose(0, 100);
    group.settle();
    let committed_count =
        (first..first + 100).filter(|&task| group.outcome(task) == "committed").count();
    assert!((6..=10).contains(&committed_count), "{committed_count}");
    assert_outcome(&group, first + 99, "rejected", RaftError::EBUSY);
}
