//! Tests the checker on histories as long as those of a simulated run. Some are linearizable, and
//! others contain an injected violation.

use std::time::{Duration, Instant};

use super::super::{
    Budget, Completion, Counter, Register, RegisterCall, RegisterResponse, Verdict, check,
    check_counter, check_registers,
};
use super::support::{CounterOp, Load, RegisterOp, SimRng, counter_history, register_history};

const LONG_LOAD: Load =
    Load { clients: 5, operations: 2_000, unknown_percent: 5, failed_percent: 5 };

/// Runs `check` and prints the elapsed time, to make regressions visible. The time is not asserted.
#[expect(clippy::disallowed_methods, reason = "measures real elapsed time")]
fn timed(label: &str, check: impl FnOnce() -> Verdict) -> Verdict {
    let start = Instant::now();
    let verdict = check();
    let elapsed: Duration = start.elapsed();
    println!("{label}: {elapsed:?}");
    verdict
}

/// Checks `history` as the operations on a single register, whose key is arbitrary.
fn timed_check(label: &str, history: &[RegisterOp]) -> Verdict {
    let keyed = history.iter().cloned().map(|operation| (1, operation));
    timed(label, || check_registers(keyed, Budget::default()))
}

/// Returns the workloads for which the checker must be conclusive, each as label, load, percentage
/// of compare-and-sets, and seed.
fn loads() -> impl Iterator<Item = (String, Load, u64, u64)> {
    let seeds = 0..2;
    seeds.flat_map(|seed| {
        [(5, 0, 0), (5, 20, 0), (5, 5, 30), (5, 20, 30), (8, 5, 30), (8, 20, 0)].map(
            |(clients, unknown_percent, cas_percent)| {
                let label = format!(
                    "seed {seed}, {clients} clients, {unknown_percent} % unknown, {cas_percent} % \
                     compare-and-set"
                );
                (label, Load { clients, unknown_percent, ..LONG_LOAD }, cas_percent, seed)
            },
        )
    })
}

#[test]
fn accepts_long_linearizable_histories() {
    for (label, load, cas_percent, seed) in loads() {
        let history = register_history(load, cas_percent, &mut SimRng::new(seed));
        assert_eq!(
            timed_check(&format!("linearizable, {label}"), &history),
            Verdict::Linearizable,
            "{label}"
        );
    }
}

/// Makes the last read return a value that was definitely overwritten.
fn make_stale(history: &mut [RegisterOp]) {
    let is_write = |operation: &&RegisterOp| matches!(operation.call, RegisterCall::Write(_));
    let read = history
        .iter()
        .rposition(|operation| {
            operation.call == RegisterCall::Read && operation.returned_at().is_some()
        })
        .unwrap();
    let mut returned_before = history[read].invoked;
    let mut writes = history.iter().rev().filter(is_write).filter(|w| w.returned_at().is_some());
    // Find two sequential writes that both precede the read.
    let overwrite = writes.find(|write| write.returned_at().unwrap() < returned_before).unwrap();
    returned_before = overwrite.invoked;
    let stale = writes.find(|write| write.returned_at().unwrap() < returned_before).unwrap();
    let value = stale.call.written_value();
    if let Completion::Returned { response, .. } = &mut history[read].completion {
        *response = RegisterResponse::Value(value);
    }
}

#[test]
fn detects_stale_read_at_end() {
    for (label, load, cas_percent, seed) in loads() {
        let mut history = register_history(load, cas_percent, &mut SimRng::new(seed));
        make_stale(&mut history);
        assert!(timed_check(&format!("stale, {label}"), &history).is_violation(), "{label}");
    }
}

/// The first read returns the value of the last write. Both `check_registers`, which simplifies the
/// history first, and the plain search (`check`) must detect this.
#[test]
fn detects_future_read_regardless_of_preprocessing() {
    let mut history = register_history(
        Load { unknown_percent: 0, ..LONG_LOAD },
        /* cas_percent */ 30,
        &mut SimRng::new(4),
    );
    let last = history.iter().rev().find_map(|operation| operation.call.written_value());
    let read = history.iter().position(|operation| operation.call == RegisterCall::Read).unwrap();
    let at = history[read].invoked + 1;
    history[read].completion = Completion::Returned { at, response: RegisterResponse::Value(last) };
    assert!(timed_check("future read", &history).is_violation());
    assert!(check(&Register, &history, Budget::default()).is_violation());
}

/// Two compare-and-sets that expect the same value cannot both succeed, because each value is
/// written only once.
#[test]
fn detects_two_successful_swaps() {
    let mut history = register_history(LONG_LOAD, /* cas_percent */ 40, &mut SimRng::new(5));
    let is_successful_cas = |operation: &&RegisterOp| {
        matches!(
            operation.completion,
            Completion::Returned { response: RegisterResponse::Swapped(true), .. }
        )
    };
    let (position, successful_cas) =
        history.iter().enumerate().rfind(|(_, o)| is_successful_cas(o)).unwrap();
    let RegisterCall::CompareAndSet { expected, .. } = successful_cas.call else { panic!() };
    let second = RegisterCall::CompareAndSet { expected, new: 1_000_000 };
    let second = RegisterOp { client: 77, call: second, ..*successful_cas };
    history.insert(position, second);
    assert!(timed_check("two successful compare-and-sets", &history).is_violation());
}

#[test]
fn detects_unexplained_failed_swaps() {
    // Each compare-and-set below expects the value that was just written, and yet fails. That is
    // linearizable only if an operation with unknown outcome overwrote the value in between. Each
    // such operation can explain one failure, and there is one more failure than there are such
    // operations. This is the worst case for the search, which tries every pairing, so only the
    // lighter loads are used.
    let is_light =
        |load: &Load, cas_percent| load.clients == 5 && load.unknown_percent + cas_percent < 50;
    for (label, load, cas_percent, seed) in
        loads().filter(|(_, load, cas_percent, _)| is_light(load, *cas_percent))
    {
        let mut history = register_history(load, cas_percent, &mut SimRng::new(seed));
        let unknown_count =
            history.iter().filter(|operation| operation.completion == Completion::Unknown).count();
        let mut now = history.iter().filter_map(RegisterOp::returned_at).max().unwrap();
        for value in (10_000_u64..).step_by(2).take(unknown_count + 1) {
            let write = (RegisterCall::Write(value), RegisterResponse::Written);
            let swap = RegisterCall::CompareAndSet { expected: Some(value), new: value + 1 };
            for (call, response) in [write, (swap, RegisterResponse::Swapped(false))] {
                let completion = Completion::Returned { at: now + 2, response };
                history.push(RegisterOp { client: 1, call, invoked: now + 1, completion });
                now += 3;
            }
        }
        assert!(
            timed_check(&format!("failed compare-and-sets, {label}"), &history).is_violation(),
            "{label}"
        );
    }
}

/// Returns the counter values that were returned to the operations invoked in the second half of
/// the history.
fn totals_in_second_half(history: &mut [CounterOp]) -> impl Iterator<Item = &mut u64> {
    let middle = history[history.len() / 2].invoked;
    history.iter_mut().filter(move |operation| operation.invoked > middle).filter_map(|operation| {
        match &mut operation.completion {
            Completion::Returned { response, .. } => Some(response),
            Completion::Unknown | Completion::Failed => None,
        }
    })
}

#[test]
fn detects_lost_or_duplicated_addition() {
    for (unknown_percent, max_amount) in [(0, 1), (5, 1), (20, 1), (0, 5), (5, 5)] {
        let label = |kind: &str| {
            format!("counter, {kind}, {unknown_percent} % unknown, amounts up to {max_amount}")
        };
        let timed_check = |kind: &str, history: &[CounterOp]| {
            timed(&label(kind), || check_counter(history, Budget::default()))
        };
        let search = |kind: &str, history: &[CounterOp]| {
            timed(&label(kind), || check(&Counter, history, Budget::default()))
        };
        let history =
            counter_history(Load { unknown_percent, ..LONG_LOAD }, max_amount, &mut SimRng::new(6));
        assert_eq!(timed_check("linearizable", &history), Verdict::Linearizable);

        let mut with_lost = history.clone();
        totals_in_second_half(&mut with_lost).for_each(|total| *total -= 1);
        assert!(timed_check("lost addition", &with_lost).is_violation());
        assert!(search("lost addition, search only", &with_lost).is_violation());

        let mut with_extra = history.clone();
        totals_in_second_half(&mut with_extra).for_each(|total| *total += 1_000_000);
        assert!(timed_check("extra addition", &with_extra).is_violation());
        assert!(search("extra addition, search only", &with_extra).is_violation());
    }
}

#[test]
fn exhausted_budget_is_inconclusive() {
    // With 23 concurrent writes and a read of a value that was never written, the search must try
    // every subset of the writes.
    let mut history = register_history(
        Load { clients: 1, unknown_percent: 0, failed_percent: 0, operations: 24 },
        /* cas_percent */ 0,
        &mut SimRng::new(7),
    );
    for (value, operation) in (1..).zip(&mut history) {
        operation.call = RegisterCall::Write(value);
        operation.invoked = 1;
        operation.completion =
            Completion::Returned { at: 100, response: RegisterResponse::Written };
    }
    history[23].call = RegisterCall::Read;
    history[23].completion =
        Completion::Returned { at: 100, response: RegisterResponse::Value(Some(99)) };
    let budget = Budget { steps: 20_000 };
    assert_eq!(check(&Register, &history, budget), Verdict::Inconclusive { steps: 20_000 });
}
