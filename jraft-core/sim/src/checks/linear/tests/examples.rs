//! Short hand-written histories: violations are detected and legal behavior is accepted.

use super::super::{
    Budget, Completion, Counter, CounterCall, Operation, Register, RegisterCall, RegisterResponse,
    Verdict, check, check_counter, check_registers,
};
use super::support::{CounterOp, RegisterOp};

/// Returns a completed operation. In this and the following helpers, `times` is the pair
/// `(invocation time, response time)`.
fn completed<C, A>(client: u32, call: C, times: (u64, u64), response: A) -> Operation<C, A> {
    let (invoked, at) = times;
    Operation { client, call, invoked, completion: Completion::Returned { at, response } }
}

fn write(client: u32, value: u64, times: (u64, u64)) -> RegisterOp {
    completed(client, RegisterCall::Write(value), times, RegisterResponse::Written)
}

/// Returns a read that returned `value`.
fn read(client: u32, value: u64, times: (u64, u64)) -> RegisterOp {
    completed(client, RegisterCall::Read, times, RegisterResponse::Value(Some(value)))
}

/// Returns a compare-and-set from `old` to `new`. `swapped` is whether it reported success.
fn cas(client: u32, old: u64, new: u64, times: (u64, u64), swapped: bool) -> RegisterOp {
    let call = RegisterCall::CompareAndSet { expected: Some(old), new };
    completed(client, call, times, RegisterResponse::Swapped(swapped))
}

/// Returns a write whose outcome is unknown, because the client received no response.
fn unknown_write(client: u32, value: u64, invoked: u64) -> RegisterOp {
    Operation { client, call: RegisterCall::Write(value), invoked, completion: Completion::Unknown }
}

/// Returns an increment of the counter by 1, which returned the new value `total`.
fn add(client: u32, times: (u64, u64), total: u64) -> CounterOp {
    completed(client, CounterCall::Add(1), times, total)
}

/// Returns whether the history is linearizable. Asserts that the plain search (`check`) agrees with
/// `check_registers`, which simplifies the history before it searches.
fn is_linearizable(history: &[RegisterOp]) -> bool {
    let verdict = check(&Register, history, Budget::default());
    let keyed = history.iter().cloned().map(|operation| (1, operation));
    let keyed_verdict = check_registers(keyed, Budget::default());
    assert_eq!(
        verdict.is_linearizable(),
        keyed_verdict.is_linearizable(),
        "{verdict:?} {keyed_verdict:?}"
    );
    verdict.is_linearizable()
}

/// Returns whether the counter history is linearizable. Asserts that the plain search (`check`)
/// agrees with `check_counter`, which compares the returned totals before it searches.
fn counter_is_linearizable(history: &[CounterOp]) -> bool {
    let verdict = check(&Counter, history, Budget::default());
    let combined_verdict = check_counter(history, Budget::default());
    assert_eq!(
        verdict.is_linearizable(),
        combined_verdict.is_linearizable(),
        "{verdict:?} {combined_verdict:?}"
    );
    verdict.is_linearizable()
}

fn stale_read_history() -> [RegisterOp; 3] {
    [write(1, 10, (1, 2)), write(1, 11, (3, 4)), read(2, 10, (5, 6))]
}

#[test]
fn detects_stale_and_future_reads() {
    let writes = [write(1, 10, (1, 2)), write(1, 11, (5, 8))];
    let with_read = |operation: RegisterOp| [writes.to_vec(), vec![operation]].concat();
    assert!(is_linearizable(&with_read(read(2, 10, (3, 4)))));
    assert!(
        is_linearizable(&with_read(read(2, 10, (6, 7)))),
        "a read may precede a concurrent write"
    );
    assert!(
        is_linearizable(&with_read(read(2, 11, (6, 7)))),
        "a read may follow a concurrent write"
    );
    assert!(
        !is_linearizable(&with_read(read(2, 11, (3, 4)))),
        "a read cannot return a later write"
    );
    assert!(!is_linearizable(&with_read(read(2, 10, (9, 10)))), "a read cannot be stale");
    assert!(
        is_linearizable(&with_read(read(2, 10, (8, 10)))),
        "a read invoked at the instant that a write returns is concurrent with it"
    );
}

#[test]
fn detects_non_monotonic_reads() {
    let history = [write(1, 10, (1, 2)), write(1, 11, (3, 9))];
    let with_reads = |a, b| [history.to_vec(), vec![a, b]].concat();
    assert!(is_linearizable(&with_reads(read(2, 10, (4, 5)), read(3, 11, (6, 7)))));
    assert!(!is_linearizable(&with_reads(read(2, 11, (4, 5)), read(3, 10, (6, 7)))));
}

#[test]
fn detects_lost_and_duplicated_writes() {
    let empty_read = completed(2, RegisterCall::Read, (3, 4), RegisterResponse::Value(None));
    assert!(!is_linearizable(&[write(1, 10, (1, 2)), empty_read]));
    let (first, second) = (write(1, 10, (1, 2)), write(1, 11, (3, 4)));
    let history = [first, second, read(2, 11, (5, 6)), read(2, 10, (7, 8))];
    assert!(!is_linearizable(&history));
}

#[test]
fn exactly_one_compare_and_set_succeeds() {
    // `a` and `b` are whether each of two concurrent compare-and-sets reported success.
    let race = |a, b| {
        is_linearizable(&[
            write(1, 10, (1, 2)),
            cas(2, 10, 11, (3, 6), a),
            cas(3, 10, 12, (4, 5), b),
        ])
    };
    assert!(race(true, false));
    assert!(race(false, true));
    assert!(!race(true, true));
    assert!(!race(false, false));
}

#[test]
fn unknown_write_takes_effect_at_most_once() {
    // The history ends with three consecutive reads, which return `values`.
    let history = |values: [u64; 3]| {
        let reads = values.iter().zip(5..).map(|(value, at)| read(2, *value, (2 * at, 2 * at)));
        [vec![write(1, 10, (1, 2)), unknown_write(3, 99, 3), write(1, 11, (4, 5))], reads.collect()]
            .concat()
    };
    assert!(is_linearizable(&history([11, 11, 11])));
    assert!(is_linearizable(&history([99, 99, 99])));
    assert!(is_linearizable(&history([11, 99, 99])));
    assert!(!is_linearizable(&history([11, 99, 11])), "a write cannot be undone");
    assert!(
        !is_linearizable(&[read(2, 99, (1, 2)), unknown_write(3, 99, 3)]),
        "a write cannot take effect before its invocation"
    );
}

#[test]
fn write_with_unknown_outcome_can_explain_failed_swap() {
    let failed_cas = cas(2, 10, 11, (5, 6), false);
    assert!(!is_linearizable(&[write(1, 10, (1, 2)), failed_cas]));
    assert!(is_linearizable(&[write(1, 10, (1, 2)), unknown_write(3, 99, 3), failed_cas]));
    assert!(
        !is_linearizable(&[write(1, 10, (1, 2)), failed_cas, unknown_write(3, 99, 7)]),
        "a later write cannot explain the failure"
    );
    // One write with unknown outcome can explain only one of these two failures, because the
    // register is overwritten between them.
    let two_failures =
        [write(1, 10, (1, 2)), failed_cas, write(1, 12, (7, 8)), cas(2, 12, 13, (9, 10), false)];
    assert!(!is_linearizable(&[two_failures.to_vec(), vec![unknown_write(3, 99, 3)]].concat()));
    assert!(is_linearizable(
        &[two_failures.to_vec(), vec![unknown_write(3, 99, 3), unknown_write(4, 98, 4)]].concat()
    ));
    assert!(!is_linearizable(
        &[two_failures.to_vec(), vec![unknown_write(3, 99, 3), unknown_write(4, 98, 11)]].concat()
    ));
    // Two compare-and-sets that expect 10 fail. The first, `early`, fails because the register is
    // still empty. The write with unknown outcome is invoked only after `early`, but the checker
    // must still use that write to explain the second failure.
    let early = cas(5, 10, 14, (0, 0), false);
    assert!(is_linearizable(&[early, write(1, 10, (1, 2)), unknown_write(3, 99, 3), failed_cas]));
    // `expects_unknown` expects 99, which is the value of the write with unknown outcome, so it can
    // fail only before that write takes effect. `other` expects 10, so it can fail only afterwards.
    let expects_unknown = cas(2, 99, 11, (5, 6), false);
    let other = cas(2, 10, 14, (7, 8), false);
    assert!(is_linearizable(&[
        write(1, 10, (1, 2)),
        unknown_write(3, 99, 3),
        expects_unknown,
        other
    ]));
    assert!(!is_linearizable(&[
        write(1, 10, (1, 2)),
        unknown_write(3, 99, 3),
        other,
        cas(2, 99, 15, (9, 10), false)
    ]));
}

#[test]
fn detects_read_of_failed_write() {
    let failed = Operation { completion: Completion::Failed, ..unknown_write(3, 99, 3) };
    let history = [write(1, 10, (1, 2)), failed, read(2, 99, (5, 6))];
    assert!(!is_linearizable(&history));
    let keyed = history.map(|operation| ("k", operation));
    let Verdict::Violation { explanation } = check_registers(keyed, Budget::default()) else {
        panic!()
    };
    assert!(explanation.iter().any(|line| line.contains("failed")), "{explanation:#?}");
}

#[test]
fn checks_keys_independently() {
    let check_with_keys = |keys: [u32; 3]| {
        check_registers(keys.into_iter().zip(stale_read_history()), Budget::default())
    };
    assert_eq!(check_with_keys([1, 2, 1]), Verdict::Linearizable);
    let Verdict::Violation { explanation } = check_with_keys([7, 7, 7]) else {
        panic!("the stale read must be detected")
    };
    assert_eq!(
        explanation,
        [
            "key 7",
            "Some(10) and Some(11) would each have to precede the other",
            "client 1, 1 to 2: Write(10) -> Written",
            "client 1, 3 to 4: Write(11) -> Written",
            "client 2, 5 to 6: Read -> Value(Some(10))",
        ]
    );
}

#[test]
fn explanation_shows_longest_order() {
    // The search first tries to write 10 before 11, which gets stuck after two operations. The
    // explanation must show the opposite order, which gets stuck after three.
    let history =
        [write(1, 10, (1, 4)), write(2, 11, (2, 3)), read(3, 10, (5, 6)), read(3, 11, (7, 8))];
    let Verdict::Violation { explanation } = check(&Register, &history, Budget::default()) else {
        panic!("the non-monotonic reads must be detected")
    };
    assert_eq!(
        explanation,
        [
            "not linearizable: the longest order has 3 operations, omits 1, and ends with",
            "  client 2, 2 to 3: Write(11) -> Written => Some(11)",
            "  client 1, 1 to 4: Write(10) -> Written => Some(10)",
            "  client 3, 5 to 6: Read -> Value(Some(10)) => Some(10)",
            "no pending operation is legal in state Some(10), but one returns at time 8:",
            "  client 3, 7 to 8: Read -> Value(Some(11))",
        ]
    );
}

#[test]
fn explanation_names_both_successful_swaps() {
    let history =
        [write(1, 10, (1, 2)), cas(2, 10, 11, (3, 6), true), cas(3, 10, 12, (4, 5), true)];
    let keyed = history.map(|operation| ((), operation));
    let Verdict::Violation { explanation } = check_registers(keyed, Budget::default()) else {
        panic!()
    };
    assert_eq!(explanation[1], "Some(10) was replaced twice");
    assert_eq!(explanation.len(), 4);
}

#[test]
fn violation_takes_precedence_over_inconclusive_key() {
    // Checking key 1 takes more steps than the budget allows. Key 2 has a violation.
    let slow = (1..=9).map(|value| (1, write(1, value, (value, 20 - value))));
    let slow = slow.chain([(1, read(2, 3, (30, 31)))]);
    let invalid = [(2, read(2, 77, (1, 2)))];
    let budget = Budget { steps: 5 };
    assert_eq!(check_registers(slow.clone(), budget), Verdict::Inconclusive { steps: 5 });
    assert!(check_registers(slow.clone().chain(invalid), budget).is_violation());
    assert!(check_registers(slow, Budget::default()).is_linearizable());
}

#[test]
fn totals_must_be_distinct_ordered_and_gapless() {
    let unknown = |invoked| Operation {
        client: 9,
        call: CounterCall::Add(1),
        invoked,
        completion: Completion::Unknown,
    };
    let read_total = |times, total| completed(3, CounterCall::Read, times, total);
    assert!(counter_is_linearizable(&[
        add(1, (1, 4), 2),
        add(2, (2, 3), 1),
        read_total((5, 6), 2)
    ]));
    assert!(
        !counter_is_linearizable(&[add(1, (1, 4), 1), add(2, (2, 3), 1)]),
        "two additions cannot return the same total"
    );
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 2), add(2, (3, 4), 1)]),
        "totals must follow real-time order"
    );
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 1), read_total((3, 4), 0)]),
        "an addition cannot be lost"
    );
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 1), read_total((3, 4), 2)]),
        "an addition cannot be applied twice"
    );
    assert!(counter_is_linearizable(&[add(1, (1, 2), 1), unknown(1), read_total((3, 4), 2)]));
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 1), unknown(5), read_total((3, 4), 2)]),
        "an addition cannot take effect before its invocation"
    );
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 1), unknown(1), read_total((3, 4), 3)]),
        "one addition with unknown outcome cannot add 2"
    );
    let failed = Operation { completion: Completion::Failed, ..unknown(1) };
    assert!(
        !counter_is_linearizable(&[add(1, (1, 2), 1), failed, read_total((3, 4), 2)]),
        "a failed addition cannot take effect"
    );
}

#[test]
#[should_panic(expected = "value 7 is written twice")]
fn panics_on_duplicate_values() {
    let history = [
        write(1, 7, (1, 2)),
        Operation { completion: Completion::Failed, ..unknown_write(2, 7, 3) },
    ];
    let _ = check_registers(history.map(|operation| (1, operation)), Budget::default());
}

#[test]
#[should_panic(expected = "before its invocation")]
fn panics_on_response_before_invocation() {
    let _ = check(&Register, &[write(1, 7, (2, 1))], Budget::default());
}
