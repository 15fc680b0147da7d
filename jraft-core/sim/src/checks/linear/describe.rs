//! Formats explanations of linearizability violations.

use std::fmt::Debug;

use super::{End, Model, OpOf, Operation};

/// Maximum number of operations shown from the end of the longest order.
const MAX_LINES: usize = 12;

/// Formats an operation as one line.
pub(super) fn line<C: Debug, A: Debug>(operation: &Operation<C, A>) -> String {
    let Operation { client, call, invoked, ended } = operation;
    match ended {
        End::Answered { at, answer } => {
            format!("client {client}, {invoked} to {at}: {call:?} -> {answer:?}")
        }
        End::Unknown => format!("client {client}, from {invoked}: {call:?} -> unknown"),
        End::Failed => format!("client {client}, at {invoked}: {call:?} -> failed"),
    }
}

/// Describes the `longest` order, given as history positions, and the operations that cannot follow
/// it.
pub(super) fn explain<M: Model>(model: &M, history: &[OpOf<M>], longest: &[usize]) -> Vec<String> {
    let mut order = Vec::new();
    let mut state = model.initial();
    for &position in longest {
        let operation = &history[position];
        state = model.step(&state, &operation.call, operation.answer()).unwrap_or(state);
        order.push(format!("  {} => {state:?}", line(operation)));
    }
    let mut left: Vec<(u64, &OpOf<M>)> = Vec::new();
    for (position, operation) in history.iter().enumerate() {
        let at = operation.answered_at().filter(|_| !longest.contains(&position));
        left.extend(at.map(|at| (at, operation)));
    }
    left.sort_by_key(|(at, _)| *at);
    let deadline = left.first().map_or(0, |(at, _)| *at);

    let hidden = order.len().saturating_sub(MAX_LINES);
    let mut explanation = vec![format!(
        "not linearizable: the longest order has {} operations, omits {}, and ends with",
        order.len(),
        left.len()
    )];
    explanation.extend(order.drain(hidden..));
    explanation
        .push(format!("in state {state:?} none of these can follow, but one must by {deadline}:"));
    let next = left.iter().filter(|(_, operation)| operation.invoked <= deadline);
    explanation.extend(next.map(|(_, operation)| format!("  {}", line(operation))));
    explanation
}
