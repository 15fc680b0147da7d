//! The counter model: a total that never decreases. Each addition returns the new total.

use super::{Budget, Completion, Model, Operation, Verdict, check, describe};

/// A counter that starts at zero.
#[derive(Clone, Copy, Debug)]
pub struct Counter;

/// A counter operation. Each returns the total.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CounterCall {
    /// Adds this amount.
    Add(u64),
    /// Reads the total.
    Read,
}

impl CounterCall {
    fn amount(&self) -> u64 {
        match *self {
            Self::Add(amount) => amount,
            Self::Read => 0,
        }
    }
}

impl Model for Counter {
    type State = u64;
    type Call = CounterCall;
    type Response = u64;

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, state: &u64, call: &CounterCall, response: Option<&u64>) -> Option<u64> {
        let after = state.checked_add(call.amount())?;
        response.is_none_or(|response| *response == after).then_some(after)
    }
}

type Op = Operation<CounterCall, u64>;

/// Checks that a counter history is linearizable: first by comparing the returned totals, and then
/// by searching for a valid order of the operations.
///
/// # Panics
///
/// Panics if an operation ends before it is invoked, which is a bug in the recorder.
pub fn check_counter(history: &[Op], budget: Budget) -> Verdict {
    match check_totals(history) {
        Ok(()) => check(&Counter, history, budget),
        Err(explanation) => Verdict::Violation { explanation },
    }
}

/// A completed operation, with the totals before and after it.
#[derive(Clone, Copy)]
struct Transition<'a> {
    from: u64,
    to: u64,
    returned_at: u64,
    operation: &'a Op,
}

/// Finds contradictions without a search, since each result determines the totals before and after
/// its operation.
///
/// If every addition is 1, this function finds all violations, so it can be used to cross-check the
/// search. In that case, the returned totals determine the order of the completed operations. Any
/// totals that those operations skip must come from additions with unknown outcome, taken in the
/// order of their invocation.
pub(super) fn check_totals(history: &[Op]) -> Result<(), Vec<String>> {
    let mut transitions = Vec::new();
    for operation in history {
        let Completion::Returned { at, response: to } = operation.completion else { continue };
        let amount = operation.call.amount();
        let Some(from) = to.checked_sub(amount) else {
            return Err(vec![format!(
                "the total is less than the amount added: {}",
                describe::line(operation)
            )]);
        };
        transitions.push(Transition { from, to, returned_at: at, operation });
    }
    check_real_time_order(&transitions)?;
    // Sort a read after the addition that produced its total.
    transitions.sort_by_key(|transition| (transition.to, transition.from));
    check_no_overlap(&transitions)?;
    check_gaps(&transitions, history)
}

/// Checks that no operation starts from a total that is lower than a total returned before the
/// operation was invoked.
fn check_real_time_order(transitions: &[Transition<'_>]) -> Result<(), Vec<String>> {
    let mut calls: Vec<&Transition<'_>> = transitions.iter().collect();
    calls.sort_by_key(|transition| transition.operation.invoked);
    let mut returns = calls.clone();
    returns.sort_by_key(|transition| transition.returned_at);
    let mut returns = returns.into_iter().peekable();
    let mut highest: Option<&Transition<'_>> = None;
    for call in calls {
        while let Some(finished) =
            returns.next_if(|other| other.returned_at < call.operation.invoked)
        {
            if highest.is_none_or(|highest| highest.to < finished.to) {
                highest = Some(finished);
            }
        }
        if let Some(earlier) = highest.filter(|earlier| call.from < earlier.to) {
            return Err(explain_pair("an operation started from a stale total", earlier, call));
        }
    }
    Ok(())
}

/// Checks that no two additions cover the same range of totals, and that no read returns a total
/// strictly inside the range of an addition. `transitions` must be sorted by total.
fn check_no_overlap(transitions: &[Transition<'_>]) -> Result<(), Vec<String>> {
    let mut highest: Option<&Transition<'_>> = None;
    for transition in transitions {
        if let Some(earlier) = highest.filter(|earlier| transition.from < earlier.to) {
            return Err(explain_pair(
                "two operations cover the same range of totals",
                earlier,
                transition,
            ));
        }
        highest = Some(transition);
    }
    Ok(())
}

/// Checks every gap, that is, every part of a total that the completed additions do not explain.
/// Additions with unknown outcome must make up the difference, and must have been invoked before
/// that total was returned. `transitions` must be sorted by total.
fn check_gaps(transitions: &[Transition<'_>], history: &[Op]) -> Result<(), Vec<String>> {
    let mut unknown_additions: Vec<(u64, u64)> = history
        .iter()
        .filter(|operation| operation.completion == Completion::Unknown)
        .map(|operation| (operation.invoked, operation.call.amount()))
        .collect();
    unknown_additions.sort_unstable();
    // Replace each amount with the sum of the amounts up to and including it.
    let mut sum = 0_u64;
    for (_, amount) in &mut unknown_additions {
        sum = sum.saturating_add(*amount);
        *amount = sum;
    }

    let mut acknowledged_sum = 0;
    for transition in transitions {
        let missing = transition.from - acknowledged_sum;
        let invoked_count =
            unknown_additions.partition_point(|(invoked, _)| *invoked <= transition.returned_at);
        let explained = unknown_additions[..invoked_count].last().map_or(0, |(_, sum)| *sum);
        if missing > explained {
            return Err(vec![
                format!(
                    "the total exceeds the acknowledged additions by {missing}, but \
                     additions with unknown outcome explain only {explained}"
                ),
                describe::line(transition.operation),
            ]);
        }
        acknowledged_sum += transition.to - transition.from;
    }
    Ok(())
}

fn explain_pair(reason: &str, first: &Transition<'_>, second: &Transition<'_>) -> Vec<String> {
    vec![reason.to_owned(), describe::line(first.operation), describe::line(second.operation)]
}
