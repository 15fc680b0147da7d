//! Tests that a crash at any disk operation recovers a prefix of the log's history that includes
//! the last sync.

use proptest::prelude::*;

use super::model::{Call, Crash, Runner};
use super::*;
use crate::testing::{sample_size, stride};

/// Returns a workload that uses every kind of call and spans several segments.
fn script() -> Vec<Call> {
    use Call::*;
    vec![
        Append(3, 0),
        Sync,
        Append(1, 700),
        Configure,
        Sync,
        Suffix(2),
        Append(4, 300),
        Append(1, 5000),
        Sync,
        Append(1, 5000),
        Prefix(3),
        Sync,
        Reopen,
        Append(2, 6000),
        Sync,
        Append(1, 20_000),
        Sync,
        Prefix(7),
        Sync,
        Append(3, 3000),
        Suffix(1),
        Append(1, 10),
        Sync,
        Reset(5),
        Append(2, 2000),
        Sync,
        Append(2, 2000),
        Prefix(9),
        Sync,
        Append(5, 100),
        Sync,
    ]
}

/// Asserts that `error` was injected. Any other failure is a bug.
fn assert_injected(error: &StorageError) {
    let text = error.to_string();
    assert!(text.contains("injected"), "unexpected error: {text}");
}

/// Crashes at disk operation `at`, optionally again during recovery, and then appends more entries.
/// Returns `false` if the script finished first.
fn crash_at(script: &[Call], at: usize, mode: Crash, again: Option<(usize, Crash)>) -> bool {
    crash_of(Runner::new(), script, at, mode, again)
}

fn crash_of(
    mut runner: Runner,
    script: &[Call],
    at: usize,
    mode: Crash,
    again: Option<(usize, Crash)>,
) -> bool {
    runner.disk.fail(at, |_| true);
    match runner.run(script) {
        Ok(()) => return false,
        Err(error) => assert_injected(&error),
    }
    if let Some((at, mode)) = again {
        runner.end();
        runner.disk = runner.disk.crash(mode);
        runner.disk.fail(at, |_| true);
        let _ = runner.open();
    }
    runner.crash(mode).unwrap_or_else(|error| panic!("after a crash at {at}, {mode:?}: {error}"));
    runner.check_now();
    let more = [Call::Append(2, 0), Call::Sync, Call::Append(1, 9000), Call::Sync];
    runner.run(&more).unwrap_or_else(|error| panic!("after a crash at {at}, {mode:?}: {error}"));
    runner.check_now();
    runner.crash(Crash::Lose).unwrap();
    runner.check_now();
    true
}

#[test]
fn script_spans_several_segments() {
    let mut runner = Runner::new();
    for call in script() {
        runner.run(&[call]).unwrap();
        if runner.log.is_some() {
            runner.check_now();
        }
    }
    let paths = runner.disk.paths();
    assert!(paths.iter().any(|path| *path >= segment(5)), "{paths:?}");
}

#[test]
pub(super) fn recovers_from_crash_at_any_operation() {
    let mut at = 0;
    while crash_at(&script(), at, Crash::Kill, None) {
        crash_at(&script(), at, Crash::Lose, None);
        for tear in 0..sample_size(12) {
            crash_at(&script(), at, Crash::Tear((at * 12 + tear) as u64), None);
        }
        at += stride();
    }
    assert!(at > 80, "{at} calls");
}

#[test]
pub(super) fn recovers_from_crash_during_recovery() {
    let mut at = 0;
    while crash_at(&script(), at, Crash::Kill, Some((0, Crash::Kill))) {
        for again in 0..sample_size(8) {
            let seed = (at * 8 + again) as u64;
            let again = (again + at) % 8;
            crash_at(&script(), at, Crash::Tear(seed), Some((again, Crash::Kill)));
            crash_at(&script(), at, Crash::Tear(seed), Some((again, Crash::Tear(seed + 1))));
        }
        at += stride();
    }
}

/// Varies the worker's speed, so that it sometimes keeps up with the writer and sometimes lags.
#[test]
pub(super) fn recovers_from_crash_with_file_worker() {
    for steps in [2, 1, 9].into_iter().take(sample_size(3)) {
        let crash =
            |at, mode, again| crash_of(Runner::with_worker(steps), &script(), at, mode, again);
        let mut at = 0;
        while crash(at, Crash::Kill, None) {
            crash(at, Crash::Lose, None);
            for tear in 0..sample_size(12) {
                let seed = (at * 12 + tear) as u64;
                crash(at, Crash::Tear(seed), None);
                crash(at, Crash::Tear(seed), Some(((at + tear) % 8, Crash::Tear(seed + 1))));
            }
            at += stride();
        }
        assert!(at > 80, "{at} calls");
    }
}

fn call() -> impl Strategy<Value = Call> {
    prop_oneof![
        6 => (1..6_u64, prop_oneof![Just(0), 1..200_usize, 1000..6000_usize]).prop_map(|(n, b)| Call::Append(n, b)),
        1 => (13_000..40_000_usize).prop_map(|bytes| Call::Append(1, bytes)),
        1 => Just(Call::Configure),
        2 => (0..20_u64).prop_map(Call::Prefix),
        2 => (0..8_u64).prop_map(Call::Suffix),
        1 => (0..9_u64).prop_map(Call::Reset),
        6 => Just(Call::Sync),
        1 => Just(Call::Reopen),
    ]
}

fn crash() -> impl Strategy<Value = Crash> {
    prop_oneof![Just(Crash::Kill), Just(Crash::Lose), any::<u64>().prop_map(Crash::Tear)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sample_size(400) as u32, failure_persistence: None, ..ProptestConfig::default() })]

    /// Several process runs, each ending in a crash at a random operation.
    #[test]
    fn survives_random_truncations_and_crashes(
        runs in prop::collection::vec((prop::collection::vec(call(), 1..40), 0..60_usize, crash()), 1..6)
    ) {
        let mut runner = Runner::new();
        for (script, at, mode) in runs {
            runner.disk.fail(at, |_| true);
            runner.run(&script).unwrap_or_else(|error| assert_injected(&error));
            if runner.crash(mode).is_ok() {
                runner.check_now();
            } else {
                panic!("{:?}", runner.crash(mode).map(|_| ()));
            }
        }
    }
}
