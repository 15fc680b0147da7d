//! Cross-checks the linearizability checkers: against brute force on short histories, and against
//! each other on longer ones.

use super::super::counter::check_totals;
use super::super::{
    Budget, Completion, Counter, Model, ModelOp, Operation, Register, RegisterCall,
    RegisterResponse, check, check_counter, check_registers, unique, zones,
};
use super::support::{CounterOp, Load, RegisterOp, SimRng, counter_history, register_history};

const ROUNDS: u64 = 8_000;

/// Returns whether some order of the operations not yet `placed` is valid from `state`.
fn has_valid_order<M: Model>(
    model: &M,
    history: &[ModelOp<M>],
    placed: &mut [bool],
    state: &M::State,
) -> bool {
    let is_unplaced = |position: usize, placed: &[bool]| !placed[position];
    if (0..history.len())
        .all(|position| placed[position] || history[position].returned_at().is_none())
    {
        return true;
    }
    for (position, operation) in history.iter().enumerate() {
        if matches!(operation.completion, Completion::Failed) {
            continue;
        }
        let must_precede = |other: usize| {
            is_unplaced(other, placed)
                && history[other].returned_at().is_some_and(|at| at < operation.invoked)
        };
        if !is_unplaced(position, placed) || (0..history.len()).any(must_precede) {
            continue;
        }
        if let Some(after) = model.step(state, &operation.call, operation.response()) {
            placed[position] = true;
            let found = has_valid_order(model, history, placed, &after);
            placed[position] = false;
            if found {
                return true;
            }
        }
    }
    false
}

pub(super) fn brute_force<M: Model>(model: &M, history: &[ModelOp<M>]) -> bool {
    has_valid_order(model, history, &mut vec![false; history.len()], &model.initial())
}

/// Returns a random workload that is small enough for brute force.
pub(super) fn random_load(rng: &mut SimRng) -> Load {
    let operations = 2 + rng.index(6);
    Load { clients: 2 + rng.index(3), operations, unknown_percent: 30, failed_percent: 8 }
}

/// Randomly changes outcomes and timestamps, often making timestamps equal. Calls are not changed,
/// so the written values stay unique.
pub(super) fn mutate<C, A: Clone>(
    history: &mut [Operation<C, A>],
    rng: &mut SimRng,
    random_response: impl Fn(&mut SimRng, &C) -> A,
) {
    let max_time = 2 * history.len() as u64;
    for _ in 0..rng.below(4) {
        let position = rng.index(history.len());
        let operation = &mut history[position];
        match rng.below(4) {
            0 => operation.completion = Completion::Failed,
            1 => operation.completion = Completion::Unknown,
            2 => {
                let response = random_response(rng, &operation.call);
                operation.completion =
                    Completion::Returned { at: operation.invoked + rng.below(max_time), response };
            }
            _ => {
                operation.invoked = rng.below(max_time);
                if let Completion::Returned { at, .. } = &mut operation.completion {
                    *at = operation.invoked + rng.below(max_time);
                }
            }
        }
    }
}

fn mutated_register(load: Load, cas_percent: u64, rng: &mut SimRng) -> Vec<RegisterOp> {
    let mut history = register_history(load, cas_percent, rng);
    let max_value = history.len() as u64 + 1;
    mutate(&mut history, rng, |rng, call| match call {
        RegisterCall::Read => {
            let value = rng.below(max_value + 1);
            RegisterResponse::Value((value > 0).then_some(value))
        }
        RegisterCall::Write(_) => RegisterResponse::Written,
        RegisterCall::CompareAndSet { .. } => RegisterResponse::Swapped(rng.percent(50)),
    });
    history
}

/// Returns a mutated counter history in which each operation adds at most `max_addition`.
fn mutated_counter(max_addition: u64, rng: &mut SimRng) -> Vec<CounterOp> {
    let load = random_load(rng);
    let mut history = counter_history(load, max_addition, rng);
    let max_value = history.len() as u64 * max_addition;
    mutate(&mut history, rng, |rng, _| rng.below(max_value + 1));
    history
}

/// Runs the two passes that precede the search for a valid order. `unique::resolve_unknown`
/// resolves unknown outcomes, and `zones::narrow` orders the *zones*: a zone is all the operations
/// that write or read one value. For a history without compare-and-set operations, these passes
/// detect every violation.
fn preprocess(history: &[RegisterOp]) -> Result<Vec<RegisterOp>, Vec<String>> {
    unique::resolve_unknown(history).and_then(zones::narrow)
}

/// Asserts that linearizable and non-linearizable histories are both frequent. Otherwise, a checker
/// that always returns the same verdict could agree with the reference.
pub(super) fn assert_mixed_verdicts(linearizable_count: u64, rounds: u64) {
    let percent = linearizable_count * 100 / rounds;
    assert!((15..=85).contains(&percent), "{percent} % of the histories are linearizable");
}

#[test]
fn register_matches_brute_force() {
    let mut linearizable_count = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = mutated_register(random_load(rng), [0, 30, 60][rng.index(3)], rng);
        let expected = brute_force(&Register, &history);
        linearizable_count += u64::from(expected);
        let verdict = check(&Register, &history, Budget::default());
        assert_eq!(verdict.is_linearizable(), expected, "{seed}: {verdict:?}\n{history:#?}");
        assert_eq!(verdict.is_violation(), !expected, "{seed}: {verdict:?}\n{history:#?}");
        let keyed = history.iter().cloned().map(|operation| ('k', operation));
        let keyed_verdict = check_registers(keyed, Budget::default());
        assert_eq!(
            keyed_verdict.is_linearizable(),
            expected,
            "{seed}: {keyed_verdict:?}\n{history:#?}"
        );
        assert_eq!(
            keyed_verdict.is_violation(),
            !expected,
            "{seed}: {keyed_verdict:?}\n{history:#?}"
        );
    }
    assert_mixed_verdicts(linearizable_count, ROUNDS);
}

#[test]
fn counter_matches_brute_force() {
    let mut linearizable_count = 0;
    for seed in 0..ROUNDS {
        let history = mutated_counter(/* max_addition */ 3, &mut SimRng::new(seed));
        let expected = brute_force(&Counter, &history);
        linearizable_count += u64::from(expected);
        let verdict = check(&Counter, &history, Budget::default());
        assert_eq!(verdict.is_linearizable(), expected, "{seed}: {verdict:?}\n{history:#?}");
        // `check_counter` runs `check_totals`, a quick check of the returned totals, and then the
        // search.
        let combined_verdict = check_counter(&history, Budget::default());
        assert_eq!(
            combined_verdict.is_linearizable(),
            expected,
            "{seed}: {combined_verdict:?}\n{history:#?}"
        );
    }
    assert_mixed_verdicts(linearizable_count, ROUNDS);
}

#[test]
fn check_totals_matches_brute_force_if_additions_are_at_most_one() {
    let mut linearizable_count = 0;
    for seed in 0..ROUNDS {
        let history = mutated_counter(/* max_addition */ 1, &mut SimRng::new(seed));
        let expected = brute_force(&Counter, &history);
        linearizable_count += u64::from(expected);
        let verdict = check_totals(&history);
        assert_eq!(verdict.is_ok(), expected, "{seed}: {verdict:?}\n{history:#?}");
    }
    assert_mixed_verdicts(linearizable_count, ROUNDS);
}

#[test]
fn zones_match_brute_force() {
    let mut linearizable_count = 0;
    for seed in 0..ROUNDS {
        let rng = &mut SimRng::new(seed);
        let history = mutated_register(random_load(rng), /* cas_percent */ 0, rng);
        let expected = brute_force(&Register, &history);
        linearizable_count += u64::from(expected);
        let zones = preprocess(&history);
        assert_eq!(zones.is_ok(), expected, "{seed}: {zones:?}\n{history:#?}");
    }
    assert_mixed_verdicts(linearizable_count, ROUNDS);
}

#[test]
fn search_matches_zones_on_longer_histories() {
    let rounds = 200;
    let mut linearizable_count = 0;
    for seed in 0..rounds {
        let rng = &mut SimRng::new(seed);
        let load = Load {
            clients: 3,
            operations: 60 + rng.index(100),
            unknown_percent: 2,
            failed_percent: 5,
        };
        let history = mutated_register(load, /* cas_percent */ 0, rng);
        let expected = preprocess(&history).is_ok();
        linearizable_count += u64::from(expected);
        let verdict = check(&Register, &history, Budget::default());
        assert_eq!(verdict.is_linearizable(), expected, "{seed}: {verdict:#?}");
        assert_eq!(verdict.is_violation(), !expected, "{seed}: {verdict:#?}");
    }
    assert_mixed_verdicts(linearizable_count, rounds);
}
