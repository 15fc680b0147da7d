//! Formats explanations of linearizability violations.

use std::fmt::Debug;

use super::{Completion, Model, ModelOp, Operation};

/// Maximum number of operations to show from the end of `longest_order`.
const MAX_LINES: usize = 12;

/// Formats an operation as one line.
pub(super) fn line<C: Debug, A: Debug>(operation: &Operation<C, A>) -> String {
    let Operation { client, call, invoked, completion } = operation;
    match completion {
        Completion::Returned { at, response } => {
            format!("client {client}, {invoked} to {at}: {call:?} -> {response:?}")
        }
        Completion::Unknown => format!("client {client}, from {invoked}: {call:?} -> unknown"),
        Completion::Failed => format!("client {client}, at {invoked}: {call:?} -> failed"),
    }
}

/// Explains why `history` is not linearizable. `longest_order` is the longest legal sequence of
/// operations that the search found, as indexes into `history`. The result shows the end of that
/// sequence, and the operations that could come next in time but that the model rejects.
pub(super) fn explain<M: Model>(
    model: &M,
    history: &[ModelOp<M>],
    longest_order: &[usize],
) -> Vec<String> {
    let mut order = Vec::new();
    let mut state = model.initial();
    for &position in longest_order {
        let operation = &history[position];
        state = model.step(&state, &operation.call, operation.response()).unwrap_or(state);
        order.push(format!("  {} => {state:?}", line(operation)));
    }

    // The operations that returned but are not in `longest_order`, with their return times.
    let mut unordered: Vec<(u64, &ModelOp<M>)> = Vec::new();
    for (position, operation) in history.iter().enumerate() {
        if let Some(at) = operation.returned_at()
            && !longest_order.contains(&position)
        {
            unordered.push((at, operation));
        }
    }
    unordered.sort_by_key(|(at, _)| *at);
    let earliest_return = unordered.first().map_or(0, |(at, _)| *at);

    let skipped_count = order.len().saturating_sub(MAX_LINES);
    let mut explanation = vec![format!(
        "not linearizable: the longest order has {} operations, omits {}, and ends with",
        order.len(),
        unordered.len()
    )];
    explanation.extend(order.drain(skipped_count..));
    explanation.push(format!(
        "no pending operation is legal in state {state:?}, but one returns at time {earliest_return}:"
    ));
    let next = unordered.iter().filter(|(_, operation)| operation.invoked <= earliest_return);
    explanation.extend(next.map(|(_, operation)| format!("  {}", line(operation))));
    explanation
}
