//! Uses unique values to resolve operations with unknown outcome before the search.
//!
//! Such an operation never returns, so it is concurrent with everything after it, and a hundred of
//! them make any search infeasible. With unique values, an observed value identifies its one
//! writer, which lets most of them be completed, dropped or merged.

use std::collections::{BTreeMap, BTreeSet};

use super::register::{RegisterAnswer, RegisterCall};
use super::{End, Operation, describe};

/// A register operation.
pub(super) type Op = Operation<RegisterCall, RegisterAnswer>;

/// Maps each value to the operation that writes it.
type Sources<'a> = BTreeMap<u64, &'a Op>;

/// Maps each observed value to a time by which it had been written.
type Observed = BTreeMap<u64, u64>;

/// Maps each value to the latest time at which a compare-and-set that expected it returned failure.
type Rejections = BTreeMap<Option<u64>, u64>;

/// Returns an equivalent history with few unknown outcomes, or an explanation of a violation.
///
/// 1. A read with unknown outcome has no effect and is dropped.
/// 2. If an operation's value was observed, it took effect before the first observer returned, and
///    is completed at that time.
/// 3. If its value was not observed, it can matter only by overwriting a value and thereby making a
///    compare-and-set fail. It is dropped unless it could explain such a failure.
/// 4. The remaining operations are indistinguishable, except those whose value is expected by a
///    later failed compare-and-set. The indistinguishable ones are given one shared value, so the
///    search tries them in invocation order.
///
/// Rule 3 is sound. Among the linearizations with the fewest unobserved operations, take one in
/// which they occur as late as possible. Consider a consecutive run of them, the value `e` before
/// it, and the operation after it. That operation is not a read or a successful compare-and-set,
/// which would have observed one of their values. It is not a write or the end of the history, or
/// the run could be omitted. It is therefore a failed compare-and-set. It expects `e`, or it could
/// precede the run. It also directly follows the run's first operation, which suffices to make it
/// fail. Hence each unobserved operation is followed by a failed compare-and-set that expects the
/// value it overwrote.
pub(super) fn resolve_unknown(history: &[Op]) -> Result<Vec<Op>, Vec<String>> {
    let observed = observed(history, &sources(history))?;
    let rejections = rejections(history);
    let mut resolved = Vec::with_capacity(history.len());
    for operation in history {
        let observed_at =
            operation.call.written_value().and_then(|value| observed.get(&value).copied());
        let ended = match (operation.ended, observed_at) {
            (End::Answered { at, answer }, Some(observed_at)) => {
                End::Answered { at: at.min(observed_at), answer }
            }
            (End::Unknown, Some(at)) => End::Answered { at, answer: effect(&operation.call) },
            (End::Unknown, None) if !may_explain(operation, &rejections) => continue,
            (as_it_is, _) => as_it_is,
        };
        resolved.push(Op { ended, ..*operation });
    }
    is_taken_once(&resolved)?;
    merge_unobserved(&mut resolved, &rejections);
    Ok(resolved)
}

fn rejections(history: &[Op]) -> Rejections {
    let mut rejections = Rejections::new();
    for operation in history {
        if let RegisterCall::CompareAndSet { expected, .. } = operation.call
            && let End::Answered { at, answer: RegisterAnswer::Swapped(false) } = operation.ended
        {
            let last = rejections.entry(expected).or_insert(at);
            *last = at.max(*last);
        }
    }
    rejections
}

/// Returns whether `operation` could have caused one of the failed compare-and-sets.
fn may_explain(operation: &Op, rejections: &Rejections) -> bool {
    let in_time = |at: &u64| operation.invoked <= *at;
    match operation.call {
        RegisterCall::Read => false,
        RegisterCall::Write(_) => rejections.values().any(in_time),
        RegisterCall::CompareAndSet { expected, .. } => {
            rejections.get(&expected).is_some_and(in_time)
        }
    }
}

/// Checks that no two successful compare-and-sets expect the same value, since a replaced value is
/// never written again.
fn is_taken_once(resolved: &[Op]) -> Result<(), Vec<String>> {
    let mut winners = BTreeMap::new();
    for operation in resolved {
        if let RegisterCall::CompareAndSet { expected, .. } = operation.call
            && operation.answer() == Some(&RegisterAnswer::Swapped(true))
            && let Some(other) = winners.insert(expected, operation)
        {
            let message = format!("{expected:?} was replaced twice");
            return Err(vec![message, describe::line(other), describe::line(operation)]);
        }
    }
    Ok(())
}

/// Gives the remaining operations with unknown outcome one shared, unused value. Skips an operation
/// if a later failed compare-and-set expects its value.
fn merge_unobserved(resolved: &mut [Op], rejections: &Rejections) {
    let named: BTreeSet<u64> = resolved
        .iter()
        .flat_map(|operation| [operation.call.written_value(), expects(&operation.call)])
        .flatten()
        .collect();
    let Some(shared) = (0..).find(|value| !named.contains(value)) else { return };
    for operation in resolved.iter_mut().filter(|operation| operation.ended == End::Unknown) {
        let rejected = rejections.get(&operation.call.written_value());
        if rejected.is_none_or(|last| *last < operation.invoked) {
            operation.call = with_value(operation.call, shared);
        }
    }
}

/// Maps each value to its writer. Panics on a duplicate value.
fn sources(history: &[Op]) -> Sources<'_> {
    let mut sources = Sources::new();
    for operation in history {
        let Some(value) = operation.call.written_value() else { continue };
        if let Some(other) = sources.insert(value, operation) {
            panic!("{value} twice: {} and {}", describe::line(other), describe::line(operation));
        }
    }
    sources
}

/// Returns the observed values, each with a time by which it had been written.
fn observed(history: &[Op], sources: &Sources<'_>) -> Result<Observed, Vec<String>> {
    let mut observed = Observed::new();
    let mut open = Vec::new();
    for operation in history {
        let End::Answered { at, answer } = operation.ended else { continue };
        let value = match answer {
            RegisterAnswer::Value(value) => value,
            RegisterAnswer::Swapped(true) => expects(&operation.call),
            RegisterAnswer::Swapped(false) | RegisterAnswer::Written => None,
        };
        open.extend(value.map(|value| (value, at, operation)));
    }
    while let Some((value, at, by)) = open.pop() {
        if observed.get(&value).is_some_and(|earlier| *earlier <= at) {
            continue;
        }
        observed.insert(value, at);
        let source = sources.get(&value).copied();
        let came_from = source.filter(|source| may_have_effect(source) && source.invoked <= at);
        let Some(came_from) = came_from else {
            let source = source.map_or_else(|| "no operation wrote it".to_owned(), describe::line);
            return Err(vec![
                format!("{value} was observed by {at}: {}", describe::line(by)),
                source,
            ]);
        };
        // If the writer was a compare-and-set, it observed its expected value by the same time.
        open.extend(expects(&came_from.call).map(|expected| (expected, at, came_from)));
    }
    Ok(observed)
}

/// Returns false if the operation is known to have had no effect.
fn may_have_effect(operation: &Op) -> bool {
    !matches!(
        operation.ended,
        End::Failed | End::Answered { answer: RegisterAnswer::Swapped(false), .. }
    )
}

/// Returns the value that a compare-and-set expects.
fn expects(call: &RegisterCall) -> Option<u64> {
    match *call {
        RegisterCall::CompareAndSet { expected, .. } => expected,
        RegisterCall::Read | RegisterCall::Write(_) => None,
    }
}

/// Returns the result of a call that took effect.
fn effect(call: &RegisterCall) -> RegisterAnswer {
    match call {
        RegisterCall::CompareAndSet { .. } => RegisterAnswer::Swapped(true),
        RegisterCall::Read | RegisterCall::Write(_) => RegisterAnswer::Written,
    }
}

/// Returns the same call with a different written value.
fn with_value(call: RegisterCall, value: u64) -> RegisterCall {
    match call {
        RegisterCall::Read => call,
        RegisterCall::Write(_) => RegisterCall::Write(value),
        RegisterCall::CompareAndSet { expected, .. } => {
            RegisterCall::CompareAndSet { expected, new: value }
        }
    }
}
