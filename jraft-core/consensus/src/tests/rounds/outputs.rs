//! The order of admission's outputs among the effects, and their end after an invariant violation.

use super::*;
use crate::admission::output::Output;
use crate::effect::Effect;

/// Handles `input` on the leader, without ending the iteration.
fn handle(group: &mut Group, input: Input) {
    group.step_admission(0, |admission, state, step| admission.handle_input(input, state, step));
}

#[test]
fn batch_is_registered_between_earlier_and_later_effects_of_its_step() {
    let mut group = Group::new(3);
    group.elect(0);
    let term = group.state(0).term().next();
    let (batch, _failure) = own_batch(&group, (1, 0), vec!["a".into()]);
    group.propose_within_iteration(0, /* count */ 1);
    handle(&mut group, batch);
    group.step(0, |state, step| state.check_step_down(term, &peer(1), step));

    let name = |output: &Output| match output {
        Output::Raft(Effect::Accepted(_)) => Some("task"),
        Output::BatchAppended(_) => Some("batch"),
        Output::Raft(Effect::OrphanPendingTasks { .. }) => Some("orphans"),
        _ => None,
    };
    let names: Vec<_> = group.take_outputs(0).iter().filter_map(name).collect();
    assert_eq!(names, ["task", "batch", "orphans"]);
}

#[test]
fn invariant_violation_abandons_outputs_and_rejects_queue() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a"]);
    let queued = submit(&mut group, (1, 1), &["b"]);
    let task = propose_tick(&mut group);
    let base = start_of_round(&mut group).base;
    let result = Ok(vec![("A".into(), None)]);
    handle(&mut group, Input::Evaluated(EvaluatedRound { base, result }));
    group.step_admission(0, |admission, state, step| {
        admission.on_invariant_violation("test", state, step);
    });
    assert_eq!(group.outcome(task), "pending", "a callback must not run under the lock");

    group.run_iteration(0);
    assert!(group.members[0].appended_batches.is_empty());
    assert_rejected(&queued, "internal error");
    assert_eq!(group.outcome(task), "rejected");
}
