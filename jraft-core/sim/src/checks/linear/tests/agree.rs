//! The ways to a verdict agree: on short histories with a search that tries every order and remembers nothing, on
//! longer ones with each other.

use super::support::{CounterOp, Load, RegisterOp, SimRng, counter, register};
use crate::checks::linear::counter::add_up;
use crate::checks::linear::{
    Budget, Counter, End, Model, OpOf, Operation, Register, RegisterAnswer, RegisterCall, check,
    check_counter, check_registers, unique, zones,
};

const ROUNDS: u64 = 8_000;

/// Whether an order of some of the operations that are not `placed` goes on from `state`.
fn any_order<M: Model>(
    model: &M,
    history: &[OpOf<M>],
    placed: &mut [bool],
    state: &M::State,
) -> bool {
    let is_left = |place: usize, placed: &[bool]| !placed[place];
    if (0..history.len()).all(|place| placed[place] || history[place].answered_at().is_none()) {
        return true;
    }
    for (place, operation) in history.iter().enumerate() {
        if matches!(operation.ended, End::Failed) {
            continue;
        }
        let too_late = |other: usize| {
            is_left(other, placed)
                && history[other].answered_at().is_some_and(|at| at < operation.invoked)
        };
        if !is_left(place, placed) || (0..history.len()).any(too_late) {
            continue;
        }
        if let Some(after) = model.step(state, &operation.call, operation.answer()) {
            placed[place] = true;
            let found = any_order(model, history, placed, &after);
            placed[place] = false;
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

/// Makes other times, with many that are equal, or another end. Values stay unique.
pub(super) fn spoil<C, A: Clone>(
    history: &mut [Operation<C, A>],
    rng: &mut SimRng,
    lie: impl Fn(&mut SimRng, &C) -> A,
) {
    let latest = 2 * history.len() as u64;
    for _ in 0..rng.below(4) {
        let place = rng.index(history.len());
        let operation = &mut history[place];
        match rng.below(4) {
            0 => operation.ended = End::Failed,
            1 => operation.ended = End::Unknown,
            2 => {
                let answer = lie(rng, &operation.call);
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

fn spoiled_register(load: Load, swaps: u64, rng: &mut SimRng) -> Vec<RegisterOp> {
    let mut history = register(load, swaps, rng);
    let highest = history.len() as u64 + 1;
    spoil(&mut history, rng, |rng, call| match call {
        RegisterCall::Read => {
            let value = rng.below(highest + 1);
            RegisterAnswer::Value((value > 0).then_some(value))
        }
        RegisterCall::Write(_) => RegisterAnswer::Written,
        RegisterCall::CompareAndSet { .. } => RegisterAnswer::Swapped(rng.percent(50)),
    });
    history
}

fn spoiled_counter(most: u64, rng: &mut SimRng) -> Vec<CounterOp> {
    let load = load(rng);
    let mut history = counter(load, most, rng);
    let highest = history.len() as u64 * most;
    spoil(&mut history, rng, |rng, _| rng.below(highest + 1));
    history
}

/// What unique values and zones make of it, if they find nothing wrong.
fn narrowed(history: &[RegisterOp]) -> Result<Vec<RegisterOp>, Vec<String>> {
    unique::settle(history).and_then(zones::narrow)
}

/// Both verdicts must come often, or the agreement says little.
pub(super) fn assert_mixed(right: u64, rounds: u64) {
    let share = right * 100 / rounds;
    assert!((15..=85).contains(&share), "{share} % of the histories are right");
}

#[test]
fn the_register_agrees_with_all_orders() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = spoiled_register(load(rng), [0, 30, 60][rng.index(3)], rng);
        let expected = brute(&Register, &history);
        right += u64::from(expected);
        let searched = check(&Register, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:?}\n{history:#?}");
        assert_eq!(searched.is_violation(), !expected, "{seed}: {searched:?}\n{history:#?}");
        let keyed = history.iter().cloned().map(|operation| ('k', operation));
        let settled = check_registers(keyed, Budget::default());
        assert_eq!(settled.is_linearizable(), expected, "{seed}: {settled:?}\n{history:#?}");
        assert_eq!(settled.is_violation(), !expected, "{seed}: {settled:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn the_counter_agrees_with_all_orders() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let history = spoiled_counter(3, &mut SimRng::new(seed));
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
fn adding_up_ones_finds_what_all_orders_find() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let history = spoiled_counter(1, &mut SimRng::new(seed));
        let expected = brute(&Counter, &history);
        right += u64::from(expected);
        let sums = add_up(&history);
        assert_eq!(sums.is_ok(), expected, "{seed}: {sums:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn zones_of_reads_and_writes_find_what_all_orders_find() {
    let mut right = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = spoiled_register(load(rng), 0, rng);
        let expected = brute(&Register, &history);
        right += u64::from(expected);
        let zones = narrowed(&history);
        assert_eq!(zones.is_ok(), expected, "{seed}: {zones:?}\n{history:#?}");
    }
    assert_mixed(right, ROUNDS);
}

#[test]
fn search_and_zones_agree_on_longer_histories() {
    let rounds = 200;
    let mut right = 0;
    for seed in 0..rounds {
        let rng = &mut SimRng::new(seed);
        let load = Load { clients: 3, operations: 60 + rng.index(100), unknown: 2, failed: 5 };
        let history = spoiled_register(load, 0, rng);
        let expected = narrowed(&history).is_ok();
        right += u64::from(expected);
        let searched = check(&Register, &history, Budget::default());
        assert_eq!(searched.is_linearizable(), expected, "{seed}: {searched:#?}");
        assert_eq!(searched.is_violation(), !expected, "{seed}: {searched:#?}");
    }
    assert_mixed(right, rounds);
}
