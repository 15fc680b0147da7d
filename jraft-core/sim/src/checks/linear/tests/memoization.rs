//! Tests the memoization in the linearizability checker's search. The model has only three states,
//! so many different orders of operations lead to the same state.

use super::super::{Budget, Model, ModelOp, Verdict, check};
use super::cross_check::{assert_mixed_verdicts, brute_force, mutate, random_load};
use super::support::{ExecutableModel, Load, SimRng, generate_history};

/// A number modulo 3.
struct Dial;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DialCall {
    Read,
    /// Adds to the number without returning it.
    Turn(u64),
    Set(u64),
}

impl Model for Dial {
    type State = u64;
    type Call = DialCall;
    /// The value, for reads.
    type Response = Option<u64>;

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, state: &u64, call: &DialCall, response: Option<&Option<u64>>) -> Option<u64> {
        let (after, actual) = self.execute(state, call);
        response.is_none_or(|response| *response == actual).then_some(after)
    }
}

impl ExecutableModel for Dial {
    fn execute(&self, state: &u64, call: &DialCall) -> (u64, Option<u64>) {
        match call {
            DialCall::Read => (*state, Some(*state)),
            DialCall::Turn(amount) => ((state + amount) % 3, None),
            DialCall::Set(value) => (*value, None),
        }
    }
}

fn dial_history(load: Load, rng: &mut SimRng) -> Vec<ModelOp<Dial>> {
    generate_history(&Dial, load, rng, |rng, _, _| match rng.below(10) {
        0..4 => DialCall::Read,
        4..8 => DialCall::Turn(1 + rng.below(2)),
        _ => DialCall::Set(rng.below(3)),
    })
}

#[test]
fn search_matches_brute_force_with_recurring_states() {
    let (rounds, mut linearizable_count) = (20_000, 0);
    for seed in 0..rounds {
        let rng = &mut SimRng::new(seed);
        // For 15% of the operations, the client does not learn the outcome.
        let mut history = dial_history(Load { unknown_percent: 15, ..random_load(rng) }, rng);
        // Corrupt the history three times. A single corruption would often leave it linearizable:
        // it replaces the result of a read with a random value, which is still correct with
        // probability 1/3.
        for _ in 0..3 {
            mutate(&mut history, rng, |rng, call| match call {
                DialCall::Read => Some(rng.below(3)),
                DialCall::Turn(_) | DialCall::Set(_) => None,
            });
        }
        let expected = brute_force(&Dial, &history);
        linearizable_count += u64::from(expected);
        let verdict = check(&Dial, &history, Budget::default());
        assert_eq!(verdict.is_linearizable(), expected, "{seed}: {verdict:?}\n{history:#?}");
    }
    // Both verdicts must be frequent, or the comparison above would prove little.
    assert_mixed_verdicts(linearizable_count, rounds);
}

#[test]
fn accepts_long_history_with_recurring_states() {
    for seed in 0..20 {
        let load = Load { clients: 3, operations: 400, unknown_percent: 0, failed_percent: 0 };
        let history = dial_history(load, &mut SimRng::new(seed));
        assert_eq!(check(&Dial, &history, Budget::default()), Verdict::Linearizable, "{seed}");
    }
}
