//! Simplifies a register history before the search for a linearization, by resolving operations
//! whose outcome is unknown.
//!
//! Such an operation never returns, so it is concurrent with everything after it, and a hundred of
//! them make any search infeasible. However, each value in a history is written by only one
//! operation. If a value is observed, that operation must therefore have taken effect. A value is
//! *observed* when a read returns it or a successful compare-and-set expects it. With this
//! knowledge, most operations with unknown outcome can be completed, dropped or made
//! interchangeable.

use std::collections::{BTreeMap, BTreeSet};

use super::register::{RegisterCall, RegisterResponse};
use super::{Completion, Operation, describe};

/// A register operation.
pub(super) type Op = Operation<RegisterCall, RegisterResponse>;

/// Maps each value to the operation that writes it.
type Writers<'a> = BTreeMap<u64, &'a Op>;

/// Maps each observed value to a time by which it had been written.
type Observed = BTreeMap<u64, u64>;

/// Maps the expected value of each failed compare-and-set to the time at which it returned. If
/// several expect the same value, the latest time is kept. The key `None` stands for the empty
/// register.
type CasFailures = BTreeMap<Option<u64>, u64>;

/// Returns an equivalent history with few unknown outcomes, or an explanation of a violation.
///
/// The following rules apply to each operation with unknown outcome:
///
/// 1. A read has no effect and is dropped.
/// 2. If the value that the operation writes was observed, the operation took effect before the
///    first observer returned. It is treated as having returned at that time.
/// 3. If the value was not observed, the operation can matter only by overwriting another value and
///    thereby making a compare-and-set fail. It is dropped unless it could explain such a failure.
/// 4. The values written by the remaining operations are irrelevant, unless a later failed
///    compare-and-set expects them. All irrelevant values are replaced by one shared value. This
///    makes their writers interchangeable, so the search tries them only in invocation order.
///
/// Proof of rule 3: call an operation *unobserved* if its outcome is unknown and its value was not
/// observed. Among the linearizations with the fewest unobserved operations, take one in which they
/// occur as late as possible. Consider a maximal run of consecutive unobserved operations. Let `e`
/// be the register's value before the run, and `next` the operation after the run.
///
/// - `next` exists and is not a write, because otherwise the run could be omitted.
/// - `next` is not a read or a successful compare-and-set, which would have observed a value that
///   the run wrote. It is therefore a failed compare-and-set.
/// - `next` expects `e`, because otherwise it would also fail if it were moved before the run.
/// - The run has only one operation, because one suffices to make `next` fail.
///
/// Hence each unobserved operation is directly followed by a failed compare-and-set, whose expected
/// value is the one that the unobserved operation overwrote.
pub(super) fn resolve_unknown(history: &[Op]) -> Result<Vec<Op>, Vec<String>> {
    let observed = observed(history, &writers(history))?;
    let cas_failures = cas_failures(history);
    let mut resolved = Vec::with_capacity(history.len());
    for operation in history {
        let observed_at =
            operation.call.written_value().and_then(|value| observed.get(&value).copied());
        let completion = match (operation.completion, observed_at) {
            (Completion::Returned { at, response }, Some(observed_at)) => {
                Completion::Returned { at: at.min(observed_at), response }
            }
            (Completion::Unknown, Some(at)) => {
                Completion::Returned { at, response: success_response(&operation.call) }
            }
            (Completion::Unknown, None) if !may_cause_failure(operation, &cas_failures) => continue,
            (unchanged, _) => unchanged,
        };
        resolved.push(Op { completion, ..*operation });
    }
    check_replaced_once(&resolved)?;
    merge_unobserved(&mut resolved, &cas_failures);
    Ok(resolved)
}

fn cas_failures(history: &[Op]) -> CasFailures {
    let mut cas_failures = CasFailures::new();
    for operation in history {
        if let RegisterCall::CompareAndSet { expected, .. } = operation.call
            && let Completion::Returned { at, response: RegisterResponse::Swapped(false) } =
                operation.completion
        {
            let last = cas_failures.entry(expected).or_insert(at);
            *last = at.max(*last);
        }
    }
    cas_failures
}

/// Returns whether `operation` could have caused one of the failed compare-and-sets.
fn may_cause_failure(operation: &Op, cas_failures: &CasFailures) -> bool {
    let is_invoked_no_later_than = |at: &u64| operation.invoked <= *at;
    match operation.call {
        RegisterCall::Read => false,
        RegisterCall::Write(_) => cas_failures.values().any(is_invoked_no_later_than),
        RegisterCall::CompareAndSet { expected, .. } => {
            cas_failures.get(&expected).is_some_and(is_invoked_no_later_than)
        }
    }
}

/// Checks that no two successful compare-and-sets expect the same value, since a replaced value is
/// never written again.
fn check_replaced_once(resolved: &[Op]) -> Result<(), Vec<String>> {
    let mut successful = BTreeMap::new();
    for operation in resolved {
        if let RegisterCall::CompareAndSet { expected, .. } = operation.call
            && operation.response() == Some(&RegisterResponse::Swapped(true))
            && let Some(other) = successful.insert(expected, operation)
        {
            let message = format!("{expected:?} was replaced twice");
            return Err(vec![message, describe::line(other), describe::line(operation)]);
        }
    }
    Ok(())
}

/// Rewrites the remaining operations with unknown outcome to write one shared value, which occurs
/// nowhere else in the history. An operation keeps its own value if a later failed compare-and-set
/// expects that value.
fn merge_unobserved(resolved: &mut [Op], cas_failures: &CasFailures) {
    let used_values: BTreeSet<u64> = resolved
        .iter()
        .flat_map(|operation| [operation.call.written_value(), expected_value(&operation.call)])
        .flatten()
        .collect();
    let Some(shared) = (0..).find(|value| !used_values.contains(value)) else { return };
    for operation in
        resolved.iter_mut().filter(|operation| operation.completion == Completion::Unknown)
    {
        let last_failure = cas_failures.get(&operation.call.written_value());
        if last_failure.is_none_or(|last| *last < operation.invoked) {
            operation.call = with_value(operation.call, shared);
        }
    }
}

/// Maps each value to its writer. Panics on a duplicate value.
fn writers(history: &[Op]) -> Writers<'_> {
    let mut writers = Writers::new();
    for operation in history {
        let Some(value) = operation.call.written_value() else { continue };
        if let Some(other) = writers.insert(value, operation) {
            panic!(
                "value {value} is written twice: {} and {}",
                describe::line(other),
                describe::line(operation)
            );
        }
    }
    writers
}

/// Returns the observed values, each with a time by which it had been written.
fn observed(history: &[Op], writers: &Writers<'_>) -> Result<Observed, Vec<String>> {
    let mut observed = Observed::new();
    let mut worklist = Vec::new();
    for operation in history {
        let Completion::Returned { at, response } = operation.completion else { continue };
        let value = match response {
            RegisterResponse::Value(value) => value,
            RegisterResponse::Swapped(true) => expected_value(&operation.call),
            RegisterResponse::Swapped(false) | RegisterResponse::Written => None,
        };
        if let Some(value) = value {
            worklist.push((value, at, operation));
        }
    }

    while let Some((value, at, observer)) = worklist.pop() {
        if observed.get(&value).is_some_and(|earlier| *earlier <= at) {
            continue;
        }
        observed.insert(value, at);
        let candidate = writers.get(&value).copied();
        let writer =
            candidate.filter(|candidate| may_have_effect(candidate) && candidate.invoked <= at);
        let Some(writer) = writer else {
            let candidate =
                candidate.map_or_else(|| "no operation wrote it".to_owned(), describe::line);
            return Err(vec![
                format!(
                    "value {value} was observed no later than time {at}: {}",
                    describe::line(observer)
                ),
                candidate,
            ]);
        };
        // If the writer was a compare-and-set, it must have succeeded. Its expected value was
        // therefore also observed no later than `at`.
        if let Some(expected) = expected_value(&writer.call) {
            worklist.push((expected, at, writer));
        }
    }
    Ok(observed)
}

/// Returns false if the operation is known to have had no effect.
fn may_have_effect(operation: &Op) -> bool {
    !matches!(
        operation.completion,
        Completion::Failed
            | Completion::Returned { response: RegisterResponse::Swapped(false), .. }
    )
}

/// Returns the value that a compare-and-set expects.
fn expected_value(call: &RegisterCall) -> Option<u64> {
    match *call {
        RegisterCall::CompareAndSet { expected, .. } => expected,
        RegisterCall::Read | RegisterCall::Write(_) => None,
    }
}

/// Returns the result of a call that took effect.
fn success_response(call: &RegisterCall) -> RegisterResponse {
    match call {
        RegisterCall::CompareAndSet { .. } => RegisterResponse::Swapped(true),
        RegisterCall::Read | RegisterCall::Write(_) => RegisterResponse::Written,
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
