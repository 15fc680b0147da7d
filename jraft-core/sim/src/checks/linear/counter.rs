//! The counter model: a monotonic number whose additions return the new total.

use super::{Budget, End, Model, Operation, Verdict, check, describe};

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
    fn adds(&self) -> u64 {
        match *self {
            Self::Add(more) => more,
            Self::Read => 0,
        }
    }
}

impl Model for Counter {
    type State = u64;
    type Call = CounterCall;
    type Answer = u64;

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, state: &u64, call: &CounterCall, answer: Option<&u64>) -> Option<u64> {
        let after = state.checked_add(call.adds())?;
        answer.is_none_or(|answer| *answer == after).then_some(after)
    }
}

type Op = Operation<CounterCall, u64>;

/// Checks a counter history, first arithmetically and then by search.
///
/// # Panics
///
/// Panics if an operation ends before it is invoked, which is a bug in the recorder.
pub fn check_counter(history: &[Op], budget: Budget) -> Verdict {
    match add_up(history) {
        Ok(()) => check(&Counter, history, budget),
        Err(explanation) => Verdict::Violation { explanation },
    }
}

/// A completed operation, with the totals before and after it.
#[derive(Clone, Copy)]
struct Move<'a> {
    from: u64,
    to: u64,
    at: u64,
    operation: &'a Op,
}

/// Finds contradictions without a search, since each result fixes the totals before and after its
/// operation.
///
/// If every addition is 1, this finds all violations and so cross-checks the search: sorting by
/// total orders the completed operations, and the earliest additions with unknown outcome fill the
/// gaps.
pub(super) fn add_up(history: &[Op]) -> Result<(), Vec<String>> {
    let mut moves = Vec::new();
    for operation in history {
        let End::Answered { at, answer: to } = operation.ended else { continue };
        let more = operation.call.adds();
        let Some(from) = to.checked_sub(more) else {
            return Err(vec![format!(
                "the total is less than the amount added: {}",
                describe::line(operation)
            )]);
        };
        moves.push(Move { from, to, at, operation });
    }
    in_real_time(&moves)?;
    // Sort a read after the addition that produced its total.
    moves.sort_by_key(|step| (step.to, step.from));
    without_overlap(&moves)?;
    gaps_are_covered(&moves, history)
}

/// Checks that no operation starts from a lower total than one returned before its invocation.
fn in_real_time(moves: &[Move<'_>]) -> Result<(), Vec<String>> {
    let mut calls: Vec<&Move<'_>> = moves.iter().collect();
    calls.sort_by_key(|step| step.operation.invoked);
    let mut returns = calls.clone();
    returns.sort_by_key(|step| step.at);
    let mut returns = returns.into_iter().peekable();
    let mut highest: Option<&Move<'_>> = None;
    for call in calls {
        while let Some(over) = returns.next_if(|over| over.at < call.operation.invoked) {
            if highest.is_none_or(|highest| highest.to < over.to) {
                highest = Some(over);
            }
        }
        if let Some(before) = highest.filter(|before| call.from < before.to) {
            return Err(both("stale total", before, call));
        }
    }
    Ok(())
}

/// Checks that additions do not overlap and that no total falls inside one. `moves` must be sorted.
fn without_overlap(moves: &[Move<'_>]) -> Result<(), Vec<String>> {
    let mut highest: Option<&Move<'_>> = None;
    for step in moves {
        if let Some(before) = highest.filter(|before| step.from < before.to) {
            return Err(both("the same total twice", before, step));
        }
        highest = Some(step);
    }
    Ok(())
}

/// Checks that additions with unknown outcome, invoked early enough, account for every gap. `moves`
/// must be sorted.
fn gaps_are_covered(moves: &[Move<'_>], history: &[Op]) -> Result<(), Vec<String>> {
    let mut unknown: Vec<(u64, u64)> = history
        .iter()
        .filter(|operation| operation.ended == End::Unknown)
        .map(|operation| (operation.invoked, operation.call.adds()))
        .collect();
    unknown.sort_unstable();
    let mut sum = 0_u64;
    for (_, more) in &mut unknown {
        sum = sum.saturating_add(*more);
        *more = sum;
    }
    let mut known = 0;
    for step in moves {
        let missing = step.from - known;
        let invoked = unknown.partition_point(|(invoked, _)| *invoked <= step.at);
        let covered = invoked.checked_sub(1).map_or(0, |last| unknown[last].1);
        if missing > covered {
            return Err(vec![
                format!(
                    "the total exceeds the acknowledged additions by {missing}, but unknown \
                     additions explain only {covered}"
                ),
                describe::line(step.operation),
            ]);
        }
        known += step.to - step.from;
    }
    Ok(())
}

fn both(kind: &str, one: &Move<'_>, other: &Move<'_>) -> Vec<String> {
    vec![kind.to_owned(), describe::line(one.operation), describe::line(other.operation)]
}
