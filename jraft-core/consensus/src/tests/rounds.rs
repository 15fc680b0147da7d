//! Rounds: the queue of a leader that evaluates commands, and what it appends.
//!
//! Node 0 is the leader, and the tests play its state machine. `start_of_round` returns the round
//! that the leader has started, and `finish` returns payloads for it, which are in upper case.

mod holds;
mod outputs;
mod overlap;

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::message::StartMethod;
use jraft_spi::storage::ReadLimit;
use jraft_spi::{EntryType, LogEntry, LogId, LogIndex, RaftError, Status};

use super::support::{Group, peer};
use crate::admission::Input;
use crate::admission::batch::{BatchHeader, BatchOutcome, BatchResponder, CommandBatch};
use crate::admission::rounds::{EvaluatedRound, Round};
use crate::completion::ProposedTask;
use crate::effect::TimerKind;
use crate::health::{Blocker, FsmMethod, SlowCall};
use crate::node_status::Role;

/// Gets a value only if its batch fails.
type Failure = Receiver<BatchOutcome>;

pub(super) fn stored_group() -> Group {
    let mut group = Group::new(3);
    group.start_method = StartMethod::Stored;
    (0..3).for_each(|i| group.restart(i));
    group.elect(0);
    group
}

/// Submits the leader's own batch with this epoch and sequence number.
pub(super) fn submit(
    group: &mut Group,
    position: (u64, u64),
    commands: &[&'static str],
) -> Failure {
    submit_bytes(group, position, commands.iter().map(|command| Bytes::from(*command)).collect())
}

fn submit_bytes(group: &mut Group, position: (u64, u64), commands: Vec<Bytes>) -> Failure {
    let (batch, failure) = own_batch(group, position, commands);
    group.send_input(0, batch);
    failure
}

fn own_batch(
    group: &Group,
    (epoch, sequence): (u64, u64),
    commands: Vec<Bytes>,
) -> (Input, Failure) {
    let term = group.state(0).term();
    let history_id = group.state(0).history_id();
    let (sender, failure) = channel();
    let batch = Box::new(CommandBatch {
        header: BatchHeader { term, history_id, sender: peer(0), origin: 1, epoch, sequence },
        payloads: commands.into_iter().map(|command| (command, None)).collect(),
        queued_at: MonoTime::ZERO,
        responder: BatchResponder(Box::new(move |outcome| drop(sender.send(outcome)))),
    });
    (Input::Batch(batch), failure)
}

/// Proposes a control entry, and returns the number of its task.
fn propose_tick(group: &mut Group) -> u64 {
    group.task_count += 1;
    let mut task = group.task(group.task_count);
    task.data = "tick".into();
    propose_task(group, task);
    group.task_count
}

fn propose_task(group: &mut Group, task: ProposedTask) {
    group.step_admission(0, |admission, state, step| {
        admission.on_proposals(&mut vec![task], state, step);
    });
    group.run_iteration_and_disk(0);
}

/// Asserts that the leader has started exactly one round, and returns it.
#[track_caller]
fn start_of_round(group: &mut Group) -> Round {
    assert_eq!(group.members[0].rounds.len(), 1, "{:?}", group.members[0].rounds);
    group.members[0].rounds.remove(0)
}

#[track_caller]
fn assert_no_round(group: &Group) {
    assert!(group.members[0].rounds.is_empty(), "{:?}", group.members[0].rounds);
}

fn finish(group: &mut Group, round: &Round, payloads: &[&'static str]) {
    let with_checksum = |payload: &&'static str| {
        (Bytes::from(*payload), Some(LogEntry::data_checksum(payload.as_bytes())))
    };
    let result = Ok(payloads.iter().map(with_checksum).collect());
    let evaluated = EvaluatedRound { base: round.base, result };
    group.send_input(0, Input::Evaluated(evaluated));
}

fn fail_round(group: &mut Group) {
    let base = start_of_round(group).base;
    let evaluated = EvaluatedRound { base, result: Err(Status::new(RaftError::ENOSPC, "no room")) };
    group.send_input(0, Input::Evaluated(evaluated));
}

/// Returns the payloads in the leader's log.
fn appended(group: &Group) -> Vec<Bytes> {
    let limit = ReadLimit { entries: 10_000, bytes: usize::MAX };
    let entries = group.disk(0).written.read(LogIndex(1), limit).into_iter();
    entries.filter(|entry| entry.kind == EntryType::Data).map(|entry| entry.data).collect()
}

fn after(base: LogId, count: u64) -> LogId {
    LogId::new(LogIndex(base.index.0 + count), base.term)
}

#[track_caller]
fn assert_rejected(failure: &Failure, reason: &str) {
    let outcome = failure.try_recv();
    let Ok(BatchOutcome::Rejected(status)) = &outcome else { panic!("{outcome:?}") };
    assert!(status.message().contains(reason), "{status}");
}

fn step_down(group: &mut Group) {
    let term = group.state(0).term().next();
    group.act(0, |state, step| state.check_step_down(term, &peer(1), step));
    assert_eq!(group.state(0).role(), Role::Follower);
}

#[test]
fn fences_and_tasks_do_not_overtake_batches() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"]);
    submit(&mut group, (1, 1), &["b"]);
    submit(&mut group, (2, 0), &["fence"]);
    let task = propose_tick(&mut group);
    group.settle();
    assert!(appended(&group).is_empty());

    let round = start_of_round(&mut group);
    assert_eq!(round.payloads, ["a"]);
    finish(&mut group, &round, &["A"]);
    group.settle();
    assert_eq!(group.outcome(task), "pending");

    let round = start_of_round(&mut group);
    assert_eq!(round.payloads, ["b", "fence", "tick"]);
    finish(&mut group, &round, &["B", "FENCE", "TICK"]);
    group.settle();
    assert_eq!(appended(&group), ["A", "B", "FENCE", "TICK"]);
    assert_eq!(group.outcome(task), "committed");
    assert_eq!(group.members[0].admission.queued_bytes(), 0);
    assert_no_round(&group);
}

#[test]
fn next_round_waits_until_previous_one_is_committed() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"]);
    let first = start_of_round(&mut group);
    submit(&mut group, (1, 1), &["b"]);
    assert_no_round(&group);
    finish(&mut group, &first, &["A"]);
    assert_no_round(&group);
    group.settle();
    assert_eq!(start_of_round(&mut group).base, after(first.base, 1));
}

#[test]
fn round_is_evaluated_again_if_log_has_grown() {
    let mut group = stored_group();
    let failure = submit(&mut group, (1, 0), &["a"]);
    let first = start_of_round(&mut group);
    group.act(0, |state, step| state.append_no_op(step));
    group.settle();
    assert_no_round(&group);
    finish(&mut group, &first, &["STALE"]);

    let second = start_of_round(&mut group);
    assert_eq!(second.base, after(first.base, 1));
    assert_eq!(second.payloads, ["a"]);
    finish(&mut group, &second, &["A"]);
    assert_eq!(appended(&group), ["A"]);
    assert!(failure.try_recv().is_err());
}

#[test]
fn batch_is_reported_with_its_last_entry_when_all_parts_are_appended() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a", "b", "c"]);
    submit(&mut group, (1, 1), &["d", "e"]);
    let round = start_of_round(&mut group);
    finish(&mut group, &round, &["A", "B"]);
    assert!(group.members[0].appended_batches.is_empty());
    // Another entry separates the parts of the first batch.
    group.act(0, |state, step| state.append_no_op(step));
    group.settle();

    let round = start_of_round(&mut group);
    assert_eq!(round.payloads, ["c", "d", "e"]);
    finish(&mut group, &round, &["C", "D"]);
    group.settle();
    let last_round = start_of_round(&mut group);
    finish(&mut group, &last_round, &["E"]);
    let expected = [(after(round.base, 1), 3), (after(round.base, 3), 2)];
    assert_eq!(group.members[0].appended_batches, expected);
    assert_eq!(appended(&group), ["A", "B", "C", "D", "E"]);
}

#[test]
fn round_has_limited_length() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"; 1030]);
    assert_eq!(start_of_round(&mut group).payloads.len(), 1024);
}

#[test]
fn step_down_rejects_queue_but_not_partly_appended_batch() {
    let mut group = stored_group();
    let partial = submit(&mut group, (1, 0), &["a", "b"]);
    let queued = submit(&mut group, (1, 1), &["c"]);
    let task = propose_tick(&mut group);
    let round = start_of_round(&mut group);
    finish(&mut group, &round, &["A"]);

    step_down(&mut group);
    assert!(matches!(partial.try_recv(), Ok(BatchOutcome::Unknown(_))));
    assert_rejected(&queued, "not leader");
    assert_eq!(group.outcome(task), "rejected");
}

#[test]
fn result_from_earlier_term_is_ignored() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["old"]);
    let old = start_of_round(&mut group);
    step_down(&mut group);
    finish(&mut group, &old, &["AS FOLLOWER"]);

    group.elect(0);
    submit(&mut group, (2, 0), &["new"]);
    let new = start_of_round(&mut group);
    finish(&mut group, &old, &["AS LEADER"]);
    assert_no_round(&group);
    finish(&mut group, &new, &["NEW"]);
    assert_eq!(appended(&group), ["NEW"]);
}

#[test]
fn result_for_rejected_proposals_is_not_taken_for_later_ones_on_same_base() {
    let mut group = stored_group();
    let failure = submit(&mut group, (1, 0), &["old"]);
    let old = start_of_round(&mut group);
    // A transfer rejects the queue, and times out without a change to the log.
    group.isolate(2);
    let _response = group.transfer(0, Some(2));
    assert_rejected(&failure, "transferring");
    for _ in 0..10 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    assert_eq!(group.state(0).role(), Role::Leader);

    submit(&mut group, (2, 0), &["new"]);
    assert_no_round(&group);
    finish(&mut group, &old, &["OLD"]);
    let new = start_of_round(&mut group);
    assert_eq!(new.base, old.base);
    finish(&mut group, &new, &["NEW"]);
    assert_eq!(appended(&group), ["NEW"]);
}

#[test]
fn transfer_rejects_queue_and_appends_nothing() {
    let mut group = stored_group();
    let failure = submit(&mut group, (1, 0), &["a"]);
    let round = start_of_round(&mut group);
    let _response = group.transfer(0, Some(2));
    assert_eq!(group.state(0).role(), Role::Transferring);
    assert_rejected(&failure, "transferring");
    finish(&mut group, &round, &["A"]);
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
    assert!(appended(&group).is_empty());
}

#[test]
fn halted_leader_rejects_queue() {
    let mut group = stored_group();
    let next = group.state(0).last_log().index.next();
    // No other member can take over.
    group.halt(1, next.0);
    group.halt(2, next.0);
    let failure = submit(&mut group, (1, 0), &["a"]);
    let round = start_of_round(&mut group);
    group.halt(0, next.0);
    assert!(matches!(failure.try_recv(), Ok(BatchOutcome::Rejected(_))));
    finish(&mut group, &round, &["A"]);
    assert_eq!(group.state(0).role(), Role::Leader);
    assert!(appended(&group).is_empty());
}

#[test]
fn full_queue_rejects_proposals_until_round_is_appended() {
    let mut group = stored_group();
    submit_bytes(&mut group, (1, 0), vec![vec![0; 16 << 20].into()]);
    assert_rejected(&submit(&mut group, (1, 1), &["b"]), "too many commands");
    let task = propose_tick(&mut group);
    assert_eq!(group.outcome(task), "rejected");

    let round = start_of_round(&mut group);
    finish(&mut group, &round, &["A"]);
    group.settle();
    assert_rejected(&submit(&mut group, (1, 2), &["c"]), "an earlier batch");
    submit(&mut group, (2, 0), &["b", "c"]);
    assert_eq!(start_of_round(&mut group).payloads, ["b", "c"]);
}

#[test]
fn failed_evaluation_rejects_queue_and_rest_of_epoch() {
    let mut group = stored_group();
    let failures = [submit(&mut group, (1, 0), &["a"]), submit(&mut group, (1, 1), &["b"])];
    fail_round(&mut group);
    failures.iter().for_each(|failure| assert_rejected(failure, "no room"));

    // This batch was in transit. It must not be appended without the first two.
    assert_rejected(&submit(&mut group, (1, 2), &["c"]), "an earlier batch");
    submit(&mut group, (2, 0), &["a", "b", "c"]);
    assert_eq!(start_of_round(&mut group).payloads, ["a", "b", "c"]);
}

#[test]
fn leadership_is_transferred_only_if_all_rounds_fail_for_seconds() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"]);
    fail_round(&mut group);
    submit(&mut group, (2, 0), &["a"]);
    let round = start_of_round(&mut group);
    finish(&mut group, &round, &["A"]);

    for (epoch, role) in [(3, Role::Leader), (4, Role::Follower)] {
        group.run_heartbeat_rounds(0, 40, 100);
        submit(&mut group, (epoch, 0), &["b"]);
        fail_round(&mut group);
        group.fire(0, TimerKind::StepDown);
        group.settle();
        assert_eq!(group.state(0).role(), role);
    }
}

#[test]
fn successor_is_not_a_member_that_is_stuck_itself() {
    for (stuck, healthy) in [(1, 2), (2, 1)] {
        let mut group = stored_group();
        group.run_heartbeat_rounds(0, 10, 100);
        let successor = group.act(0, |state, step| {
            for replicator in state.leadership.as_mut().unwrap().replicators.values_mut() {
                replicator.is_ready = replicator.peer != peer(stuck);
            }
            state.best_successor(step.now).unwrap().peer.clone()
        });
        assert_eq!(successor, peer(healthy));
    }
}

#[test]
fn leader_that_is_low_on_space_completes_its_round_before_a_transfer() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"]);
    let round = start_of_round(&mut group);
    let role_after_check = |group: &mut Group| {
        group.act(0, |state, step| {
            state.on_low_space(crate::event::DiskUser::Database, /* is_low */ true, step);
            state.hand_over_if_due(step);
        });
        group.settle();
        group.state(0).role()
    };
    assert_eq!(role_after_check(&mut group), Role::Leader);
    finish(&mut group, &round, &["A"]);
    assert_eq!(role_after_check(&mut group), Role::Follower);
    assert_eq!(appended(&group), ["A"]);
}

#[test]
fn task_for_other_term_is_not_queued() {
    let mut group = stored_group();
    let mut task = group.task(1);
    task.expected_term = Some(group.state(0).term().next());
    propose_task(&mut group, task);
    assert_eq!(group.outcome(1), "rejected");
    assert_no_round(&group);
}

#[test]
fn long_call_causes_transfer_only_after_its_budget() {
    for method in [FsmMethod::Evaluate, FsmMethod::Apply] {
        let mut group = stored_group();
        for (seconds, is_leader) in [(5, true), (10, true), (64, true), (65, false)] {
            group.run_heartbeat_rounds(0, 10, 100);
            let [elapsed, budget] = [seconds, 60].map(Duration::from_secs);
            let call = SlowCall { method, elapsed, budget };
            group.act(0, |state, step| state.on_stuck_call(call, Blocker::Writes, step));
            group.settle();
            assert_eq!(group.state(0).role() == Role::Leader, is_leader, "{call:?}");
        }
    }
}

#[test]
fn long_call_causes_warning_only_after_its_budget() {
    let mut group = stored_group();
    for (seconds, is_due) in [(5, false), (60, false), (61, true), (62, false), (80, true)] {
        let [elapsed, budget] = [seconds, 60].map(Duration::from_secs);
        let call = SlowCall { method: FsmMethod::Evaluate, elapsed, budget };
        let warns = group.act(0, |state, step| state.on_long_state_machine_call(call, step));
        assert_eq!(warns, is_due, "{call:?}");
    }
}

#[test]
fn long_migration_causes_no_transfer() {
    let mut group = stored_group();
    let mut role_after = |method: FsmMethod, seconds: u64| {
        group.run_heartbeat_rounds(0, 10, 100);
        let elapsed = Duration::from_secs(seconds);
        let call = SlowCall { method, elapsed, budget: Duration::ZERO };
        assert!(group.act(0, |state, step| state.on_long_state_machine_call(call, step)));
        group.settle();
        group.state(0).role()
    };
    for seconds in [5, 10, 20] {
        assert_eq!(role_after(FsmMethod::Migrate, seconds), Role::Leader);
    }
    assert_eq!(role_after(FsmMethod::Evaluate, 40), Role::Follower);
}
