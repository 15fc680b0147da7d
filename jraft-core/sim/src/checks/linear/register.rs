//! The register model: a single value with read, write and compare-and-set.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::{Budget, Model, Operation, Verdict, check, unique, zones};

/// A register that is initially empty.
#[derive(Clone, Copy, Debug)]
pub struct Register;

/// A register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegisterCall {
    /// Reads the value.
    Read,
    /// Writes a value.
    Write(u64),
    /// Writes `new` if the current value is `expected`.
    CompareAndSet {
        /// The expected value, or `None` for an empty register.
        expected: Option<u64>,
        /// The value to write.
        new: u64,
    },
}

impl RegisterCall {
    /// Returns the value that the call would write.
    pub(super) fn written_value(&self) -> Option<u64> {
        match *self {
            Self::Read => None,
            Self::Write(value) | Self::CompareAndSet { new: value, .. } => Some(value),
        }
    }
}

/// The result of a register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterResponse {
    /// The value read.
    Value(Option<u64>),
    /// The write completed.
    Written,
    /// Whether the compare-and-set succeeded.
    Swapped(bool),
}

impl Model for Register {
    type State = Option<u64>;
    type Call = RegisterCall;
    type Response = RegisterResponse;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(
        &self,
        state: &Self::State,
        call: &RegisterCall,
        response: Option<&RegisterResponse>,
    ) -> Option<Self::State> {
        let (next_state, actual) = match *call {
            RegisterCall::Read => (*state, RegisterResponse::Value(*state)),
            RegisterCall::Write(value) => (Some(value), RegisterResponse::Written),
            RegisterCall::CompareAndSet { expected, new } => {
                let swapped = *state == expected;
                (if swapped { Some(new) } else { *state }, RegisterResponse::Swapped(swapped))
            }
        };
        response.is_none_or(|response| *response == actual).then_some(next_state)
    }
}

/// Checks that a history of several registers, one per key, is linearizable. This holds if the
/// history of every key is linearizable, so each key is checked separately and may use the whole
/// `budget`.
///
/// No two writes or compare-and-sets of a key may write the same value, even if one of them fails.
/// The value that a read returns then identifies the operation that wrote it, which keeps long
/// histories cheap to check.
///
/// # Panics
///
/// Panics if values are not unique or an operation ends before it is invoked. Either indicates a
/// bug in the code that generated or recorded the history.
pub fn check_registers<K: Ord + Debug>(
    history: impl IntoIterator<Item = (K, Operation<RegisterCall, RegisterResponse>)>,
    budget: Budget,
) -> Verdict {
    let mut histories: BTreeMap<K, Vec<_>> = BTreeMap::new();
    for (key, operation) in history {
        histories.entry(key).or_default().push(operation);
    }
    let mut inconclusive = None;
    for (key, operations) in &histories {
        // Simplify the history before the search: use the results of other operations to resolve
        // unknown outcomes and to shrink time intervals. Either pass may already find a violation.
        let explanation = match unique::resolve_unknown(operations).and_then(zones::narrow) {
            Err(explanation) => explanation,
            Ok(narrowed) => match check(&Register, &narrowed, budget) {
                Verdict::Linearizable => continue,
                Verdict::Inconclusive { steps } => {
                    inconclusive = Some(steps);
                    continue;
                }
                Verdict::Violation { mut explanation } => {
                    explanation.push(
                        "(times and unknown outcomes were narrowed using other results)".into(),
                    );
                    explanation
                }
            },
        };
        return Verdict::Violation {
            explanation: [vec![format!("key {key:?}")], explanation].concat(),
        };
    }
    inconclusive.map_or(Verdict::Linearizable, |steps| Verdict::Inconclusive { steps })
}
