//! Tests the search's memoization with a model whose few states recur along many paths.

use super::agree::{assert_mixed, brute, load, mutate};
use super::support::{Load, Object, SimRng, play};
use crate::checks::linear::{Budget, Model, OpOf, Verdict, check};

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
    type Answer = Option<u64>;

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, state: &u64, call: &DialCall, answer: Option<&Option<u64>>) -> Option<u64> {
        let (after, right) = self.act(state, call);
        answer.is_none_or(|answer| *answer == right).then_some(after)
    }
}

impl Object for Dial {
    fn act(&self, state: &u64, call: &DialCall) -> (u64, Option<u64>) {
        match call {
            DialCall::Read => (*state, Some(*state)),
            DialCall::Turn(by) => ((state + by) % 3, None),
            DialCall::Set(to) => (*to, None),
        }
    }
}

fn dial(load: Load, rng: &mut SimRng) -> Vec<OpOf<Dial>> {
    play(&Dial, load, rng, |rng, _, _| match rng.below(10) {
        0..4 => DialCall::Read,
        4..8 => DialCall::Turn(1 + rng.below(2)),
        _ => DialCall::Set(rng.below(3)),
    })
}

#[test]
fn search_matches_brute_force_with_recurring_states() {
    let (rounds, mut right) = (20_000, 0);
    for seed in 0..rounds {
        let rng = &mut SimRng::new(seed);
        let mut history = dial(Load { unknown: 15, ..load(rng) }, rng);
        // One in three random results happens to be correct.
        for _ in 0..3 {
            mutate(&mut history, rng, |rng, call| match call {
                DialCall::Read => Some(rng.below(3)),
                DialCall::Turn(_) | DialCall::Set(_) => None,
            });
        }
        let expected = brute(&Dial, &history);
        right += u64::from(expected);
        let searched = check(&Dial, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:?}\n{history:#?}");
    }
    assert_mixed(right, rounds);
}

#[test]
fn accepts_long_history_with_recurring_states() {
    for seed in 0..20 {
        let load = Load { clients: 3, operations: 400, unknown: 0, failed: 0 };
        let history = dial(load, &mut SimRng::new(seed));
        assert_eq!(check(&Dial, &history, Budget::default()), Verdict::Linearizable, "{seed}");
    }
}
