//! Cross-checks the algorithms: against brute force on short histories, and against each other on
//! longer ones.

use super::support::{CounterOp, Load, RegisterOp, SimRng, counter, register};
use crate::checks::linear::counter::add_up;
use crate::checks::linear::{
    Budget, Counter, End, Model, OpOf, Operation, Register, RegisterAnswer, RegisterCall, check,
    check_counter, check_registers, unique, zones,
};

const ROUNDS: u64 = 8_000;

/// Returns whether some order of the operations not yet `placed` is valid from `state`.
fn any_order<M: Model>(
    model: &M,
    history: &[OpOf<M>],
    placed: &mut [bool],
    state: &M::State,
) -> bool {
    let is_left = |position: usize, placed: &[bool]| !placed[position];
    if (0..history.len())
        .all(|position| placed[position] || history[position].answered_at().is_none())
    {
        return true;
    }
    for (position, operation) in history.iter().enumerate() {
        if matches!(operation.ended, End::Failed) {
            continue;
        }
        let too_late = |other: usize| {
            is_left(other, placed)
                && history[other].answered_at().is_some_and(|at| at < operation.invoked)
        };
        if !is_left(position, placed) || (0..history.len()).any(too_late) {
            continue;
        }
        if let Some(after) = model.step(state, &operation.call, operation.answer()) {
            placed[position] = true;
            let found = any_order(model, history, placed, &after);
            placed[position] = false;
            if found {
                return true;
            }
        }
    }
    false
}

pub(super) fn brute<M: Model>(model: &M, history: &[OpOf<M>]) -> bool {
    any_order(model, history, &mut vec![false; history.len()], &model.initial())
}

pub(super) fn load(rng: &mut SimRng) -> Load {
    let operations = 2 + rng.index(6);
    Load { clients: 2 + rng.index(3), operations, unknown: 30, failed: 8 }
}

/// Randomly changes outcomes and times, producing many equal times. Values stay unique.
pub(super) fn mutate<C, A: Clone>(
    history: &mut [Operation<C, A>],
    rng: &mut SimRng,
    wrong_answer: impl Fn(&mut SimRng, &C) -> A,
) {
    let latest = 2 * history.len() as u64;
    for _ in 0..rng.below(4) {
        let position = rng.index(history.len());
        let operation = &mut history[position];
        match rng.below(4) {
            0 => operation.ended = End::Failed,
            1 => operation.ended = End::Unknown,
            2 => {
                let answer = wrong_answer(rng, &operation.call);
                operation.ended =
                    End::Answered { at: operation.invoked + rng.below(latest), answer };
            }
            _ => {
                operation.invoked = rng.below(latest);
                if let End::Answered { at, .. } = &mut operation.ended {
                    *at = operation.invoked + rng.below(latest);
                }
            }
        }
    }
}

fn mutated_register(load: Load, swaps: u64, rng: &mut SimRng) -> Vec<RegisterOp> {
    let mut history = register(load, swaps, rng);
    let highest = history.len() as u64 + 1;
    mutate(&mut history, rng, |rng, call| match call {
        RegisterCall::Read => {
            let value = rng.below(highest + 1);
            RegisterAnswer::Value((value > 0).then_some(value))
        }
        RegisterCall::Write(_) => RegisterAnswer::Written,
        RegisterCall::CompareAndSet { .. } => RegisterAnswer::Swapped(rng.percent(50)),
    });
    history
}

fn mutated_counter(max: u64, rng: &mut SimRng) -> Vec<CounterOp> {
    let load = load(rng);
    let mut history = counter(load, max, rng);
    let highest = history.len() as u64 * max;
    mutate(&mut history, rng, |rng, _| rng.below(highest + 1));
    history
}

/// Preprocesses the history with unique values and zones.
fn narrowed(history: &[RegisterOp]) -> Result<Vec<RegisterOp>, Vec<String>> {
    unique::resolve_unknown(history).and_then(zones::narrow)
}

/// Asserts that both verdicts are frequent, since otherwise agreement proves little.
pub(super) fn assert_mixed(right: u64, rounds: u64) {
    let share = right * 100 / rounds;
    assert!((15..=85).contains(&share), "{share} % of the histories are linearizable");
}

#[test]
fn register_matches_brute_force() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = mutated_register(load(rng), [0, 30, 60][rng.index(3)], rng);
        let expected = brute(&Register, &history);
        right += u64::from(expected);
        let searched = check(&Register, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:?}\n{history:#?}");
        assert_eq!(searched.is_violation(), !expected, "{seed}: {searched:?}\n{history:#?}");
        let keyed = history.iter().cloned().map(|operation| ('k', operation));
        let resolved = check_registers(keyed, Budget::default());
        assert_eq!(resolved.is_linearizable(), expected, "{seed}: {resolved:?}\n{history:#?}");
        assert_eq!(resolved.is_violation(), !expected, "{seed}: {resolved:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn counter_matches_brute_force() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let history = mutated_counter(3, &mut SimRng::new(seed));
        let expected = brute(&Counter, &history);
        right += u64::from(expected);
        let searched = check(&Counter, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:?}\n{history:#?}");
        let both = check_counter(&history, Budget::default());
        assert_eq!(both.is_linearizable(), expected, "{seed}: {both:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn sum_check_of_increments_matches_brute_force() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let history = mutated_counter(1, &mut SimRng::new(seed));
        let expected = brute(&Counter, &history);
        right += u64::from(expected);
        let sums = add_up(&history);
        assert_eq!(sums.is_ok(), expected, "{seed}: {sums:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn zones_match_brute_force() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = mutated_register(load(rng), 0, rng);
        let expected = brute(&Register, &history);
        right += u64::from(expected);
        let zones = narrowed(&history);
        assert_eq!(zones.is_ok(), expected, "{seed}: {zones:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn search_matches_zones_on_longer_histories() {
    let rounds = 200;
    let mut right = 0;
    for seed in 0..rounds {
        let rng = &mut SimRng::new(seed);
        let load = Load { clients: 3, operations: 60 + rng.index(100), unknown: 2, failed: 5 };
        let history = mutated_register(load, 0, rng);
        let expected = narrowed(&history).is_ok();
        right += u64::from(expected);
        let searched = check(&Register, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:#?}");
        assert_eq!(searched.is_violation(), !expected, "{seed}: {searched:#?}");
    }
    assert_mixed(right, rounds);
}
