//! Tests with histories as long as a simulated run's, both linearizable and with known violations.

use std::time::{Duration, Instant};

use super::support::{CounterOp, Load, RegisterOp, SimRng, counter, register};
use crate::checks::linear::{
    Budget, Counter, End, Register, RegisterAnswer, RegisterCall, Verdict, check, check_counter,
    check_registers,
};

const LONG: Load = Load { clients: 5, operations: 2_000, unknown: 5, failed: 5 };

/// Prints the elapsed time, to make regressions visible. It is not asserted.
#[expect(clippy::disallowed_methods, reason = "measures real elapsed time")]
fn timed(kind: &str, check: impl FnOnce() -> Verdict) -> Verdict {
    let start = Instant::now();
    let verdict = check();
    let took: Duration = start.elapsed();
    println!("{kind}: {took:?}");
    verdict
}

fn timed_check(kind: &str, history: &[RegisterOp]) -> Verdict {
    let keyed = history.iter().cloned().map(|operation| (1, operation));
    timed(kind, || check_registers(keyed, Budget::default()))
}

/// Returns the workloads for which the checker must be conclusive.
fn loads() -> impl Iterator<Item = (String, Load, u64, u64)> {
    let seeds = 0..2;
    seeds.flat_map(|seed| {
        [(5, 0, 0), (5, 20, 0), (5, 5, 30), (5, 20, 30), (8, 5, 30), (8, 20, 0)].map(
            |(clients, unknown, swaps)| {
                let kind = format!(
                    "seed {seed}, {clients} clients, {unknown} % unknown, {swaps} % compare and set"
                );
                (kind, Load { clients, unknown, ..LONG }, swaps, seed)
            },
        )
    })
}

#[test]
fn accepts_long_linearizable_histories() {
    for (kind, load, swaps, seed) in loads() {
        let history = register(load, swaps, &mut SimRng::new(seed));
        assert_eq!(
            timed_check(&format!("right, {kind}"), &history),
            Verdict::Linearizable,
            "{kind}"
        );
    }
}

/// Makes the last read return a value that was definitely overwritten.
fn make_stale(history: &mut [RegisterOp]) {
    let is_write = |operation: &&RegisterOp| matches!(operation.call, RegisterCall::Write(_));
    let read = history
        .iter()
        .rposition(|operation| {
            operation.call == RegisterCall::Read && operation.answered_at().is_some()
        })
        .unwrap();
    let mut before = history[read].invoked;
    let mut writes = history.iter().rev().filter(is_write).filter(|w| w.answered_at().is_some());
    // Find two sequential writes that both precede the read.
    let over = writes.find(|write| write.answered_at().unwrap() < before).unwrap();
    before = over.invoked;
    let stale = writes.find(|write| write.answered_at().unwrap() < before).unwrap();
    let value = stale.call.written_value();
    if let End::Answered { answer, .. } = &mut history[read].ended {
        *answer = RegisterAnswer::Value(value);
    }
}

#[test]
fn detects_stale_read_at_end() {
    for (kind, load, swaps, seed) in loads() {
        let mut history = register(load, swaps, &mut SimRng::new(seed));
        make_stale(&mut history);
        assert!(timed_check(&format!("stale, {kind}"), &history).is_violation(), "{kind}");
    }
}

#[test]
fn detects_future_read_with_and_without_preprocessing() {
    let mut history = register(Load { unknown: 0, ..LONG }, 30, &mut SimRng::new(4));
    let last = history.iter().rev().find_map(|operation| operation.call.written_value());
    let read = history.iter().position(|operation| operation.call == RegisterCall::Read).unwrap();
    let at = history[read].invoked + 1;
    history[read].ended = End::Answered { at, answer: RegisterAnswer::Value(last) };
    assert!(timed_check("early", &history).is_violation());
    assert!(check(&Register, &history, Budget::default()).is_violation());
}

#[test]
fn detects_two_successful_swaps() {
    let mut history = register(LONG, 40, &mut SimRng::new(5));
    let winner = |operation: &&RegisterOp| {
        matches!(operation.ended, End::Answered { answer: RegisterAnswer::Swapped(true), .. })
    };
    let (position, won) = history.iter().enumerate().rfind(|(_, o)| winner(o)).unwrap();
    let RegisterCall::CompareAndSet { expected, .. } = won.call else { panic!() };
    let second = RegisterCall::CompareAndSet { expected, new: 1_000_000 };
    let second = RegisterOp { client: 77, call: second, ..*won };
    history.insert(position, second);
    assert!(timed_check("two winners", &history).is_violation());
}

#[test]
fn detects_unexplained_failed_swaps() {
    // The search's worst case: it tries every assignment of the operations with unknown outcome, so
    // use the lighter loads.
    let bearable = |load: &Load, swaps| load.clients == 5 && load.unknown + swaps < 50;
    for (kind, load, swaps, seed) in loads().filter(|(_, load, swaps, _)| bearable(load, *swaps)) {
        let mut history = register(load, swaps, &mut SimRng::new(seed));
        let unknown = history.iter().filter(|operation| operation.ended == End::Unknown).count();
        let mut now = history.iter().filter_map(RegisterOp::answered_at).max().unwrap();
        for value in (10_000_u64..).step_by(2).take(unknown + 1) {
            let write = (RegisterCall::Write(value), RegisterAnswer::Written);
            let swap = RegisterCall::CompareAndSet { expected: Some(value), new: value + 1 };
            for (call, answer) in [write, (swap, RegisterAnswer::Swapped(false))] {
                let ended = End::Answered { at: now + 2, answer };
                history.push(RegisterOp { client: 1, call, invoked: now + 1, ended });
                now += 3;
            }
        }
        assert!(timed_check(&format!("refused, {kind}"), &history).is_violation(), "{kind}");
    }
}

/// Returns the totals of the operations invoked in the second half.
fn second_half(history: &mut [CounterOp]) -> impl Iterator<Item = &mut u64> {
    let middle = history[history.len() / 2].invoked;
    history.iter_mut().filter(move |operation| operation.invoked > middle).filter_map(|operation| {
        match &mut operation.ended {
            End::Answered { answer, .. } => Some(answer),
            End::Unknown | End::Failed => None,
        }
    })
}

#[test]
fn detects_lost_or_duplicated_addition() {
    for (unknown, max) in [(0, 1), (5, 1), (20, 1), (0, 5), (5, 5)] {
        let label = |kind: &str| format!("count {kind}, {unknown} % unknown, up to {max}");
        let timed_check = |kind: &str, history: &[CounterOp]| {
            timed(&label(kind), || check_counter(history, Budget::default()))
        };
        let search = |kind: &str, history: &[CounterOp]| {
            timed(&label(kind), || check(&Counter, history, Budget::default()))
        };
        let history = counter(Load { unknown, ..LONG }, max, &mut SimRng::new(6));
        assert_eq!(timed_check("right", &history), Verdict::Linearizable);

        let mut less = history.clone();
        second_half(&mut less).for_each(|total| *total -= 1);
        assert!(timed_check("lost", &less).is_violation());
        assert!(search("lost, searched", &less).is_violation());

        let mut more = history.clone();
        second_half(&mut more).for_each(|total| *total += 1_000_000);
        assert!(timed_check("twice", &more).is_violation());
        assert!(search("twice, searched", &more).is_violation());
    }
}

#[test]
fn exhausted_budget_is_inconclusive() {
    // 23 concurrent writes and a read of an unwritten value force the search to try every subset.
    let mut history = register(
        Load { clients: 1, unknown: 0, failed: 0, operations: 24 },
        0,
        &mut SimRng::new(7),
    );
    for (value, operation) in (1..).zip(&mut history) {
        operation.call = RegisterCall::Write(value);
        operation.invoked = 1;
        operation.ended = End::Answered { at: 100, answer: RegisterAnswer::Written };
    }
    history[23].call = RegisterCall::Read;
    history[23].ended = End::Answered { at: 100, answer: RegisterAnswer::Value(Some(99)) };
    let budget = Budget { steps: 20_000 };
    assert_eq!(check(&Register, &history, budget), Verdict::Inconclusive { steps: 20_000 });
}
