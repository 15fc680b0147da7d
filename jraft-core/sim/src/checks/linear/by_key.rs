//! Checks a history of several registers, key by key.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::register::{Register, RegisterCall, RegisterResponse};
use super::{Budget, Operation, Verdict, check, unique, zones};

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
