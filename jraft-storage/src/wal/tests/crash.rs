//! Tests recovery after a crash at any disk operation. The recovered log must equal the log as it
//! was at the last completed sync, or at some later point, and must not report a data loss.
//!
//! There are three crash modes. `Kill` stops only the process, so unsynced writes survive.
//! `LoseUnsynced` is a power failure that drops all of them, and `Tear(seed)` is one that drops a
//! random subset.
//!
//! Unless the tests run exhaustively, `sample_size` and `crash_point_stride` select only a fraction
//! of the cases and of the operations at which to crash.

use proptest::prelude::*;

use super::model::{Call, Crash, Runner};
use super::*;
use crate::testing::{crash_point_stride, sample_size};

/// Returns a workload that uses every kind of call and spans several segments.
///
/// `Append` takes the number of entries and the payload size of each. The truncations take the
/// number of entries to remove, and `Reset` the number of indexes to skip.
fn script() -> Vec<Call> {
    use Call::*;
    vec![
        Append(3, 0),
        Sync,
        Append(1, 700),
        Elect,
        AppendConfiguration,
        Select("h"),
        Append(2, 0),
        Select("g"),
        Sync,
        TruncateSuffix(2),
        Append(4, 300),
        Append(1, 5000),
        Sync,
        Append(1, 5000),
        TruncatePrefix(3),
        Sync,
        Reopen,
        Append(2, 6000),
        Sync,
        Append(1, 20_000),
        Sync,
        TruncatePrefix(7),
        Sync,
        Append(3, 3000),
        TruncateSuffix(1),
        Append(1, 10),
        Sync,
        Select("h"),
        Remove,
        Elect,
        Select("g"),
        Reset(5),
        Append(2, 2000),
        Sync,
        Append(2, 2000),
        TruncatePrefix(9),
        Sync,
        Append(5, 100),
        Sync,
    ]
}

/// Asserts that `error` was injected. Any other failure is a bug.
pub(super) fn assert_injected(error: &StorageError) {
    let text = error.to_string();
    assert!(text.contains("injected"), "unexpected error: {text}");
}

/// Runs `script` and crashes at disk operation `op_index`. Then checks that the log recovers and
/// accepts more entries. Returns `false` if the script finished before reaching `op_index`.
///
/// If `second_crash` is set, the first recovery is interrupted by another crash, at the given
/// operation.
fn run_and_crash_at(
    script: &[Call],
    op_index: usize,
    mode: Crash,
    second_crash: Option<(usize, Crash)>,
) -> bool {
    crash_runner_at(Runner::new(), script, op_index, mode, second_crash)
}

fn crash_runner_at(
    mut runner: Runner,
    script: &[Call],
    op_index: usize,
    mode: Crash,
    second_crash: Option<(usize, Crash)>,
) -> bool {
    runner.disk.fail_after(op_index, /* filter */ |_| true);
    match runner.run(script) {
        Ok(()) => return false,
        Err(error) => assert_injected(&error),
    }
    let mut last_mode = mode;
    if let Some((recovery_op_index, second_mode)) = second_crash {
        runner.stop();
        runner.disk = runner.disk.crash(mode);
        runner.disk.fail_after(recovery_op_index, /* filter */ |_| true);
        let _ = runner.open();
        last_mode = second_mode;
    }
    runner
        .crash(last_mode)
        .unwrap_or_else(|error| panic!("after a crash at {op_index}, {mode:?}: {error}"));
    runner.assert_matches_model();
    let later_calls = [Call::Append(2, 0), Call::Sync, Call::Append(1, 9000), Call::Sync];
    runner
        .run(&later_calls)
        .unwrap_or_else(|error| panic!("after a crash at {op_index}, {mode:?}: {error}"));
    runner.assert_matches_model();
    runner.crash(Crash::LoseUnsynced).unwrap();
    runner.assert_matches_model();
    true
}

#[test]
fn script_spans_several_segments() {
    let mut runner = Runner::new();
    for call in script() {
        runner.run(&[call]).unwrap();
        runner.assert_matches_model();
    }
    let paths = runner.disk.paths();
    assert!(paths.iter().any(|path| *path >= segment(5)), "{paths:?}");
}

#[test]
pub(super) fn recovers_from_crash_at_any_operation() {
    let mut op_index = 0;
    while run_and_crash_at(&script(), op_index, Crash::Kill, None) {
        run_and_crash_at(&script(), op_index, Crash::LoseUnsynced, None);
        for tear in 0..sample_size(12) {
            run_and_crash_at(&script(), op_index, Crash::Tear((op_index * 12 + tear) as u64), None);
        }
        op_index += crash_point_stride();
    }
    assert!(op_index > 80, "the script must perform over 80 operations, got {op_index}");
}

#[test]
pub(super) fn recovers_from_crash_during_recovery() {
    let mut op_index = 0;
    while run_and_crash_at(&script(), op_index, Crash::Kill, Some((0, Crash::Kill))) {
        for recovery_op_index in 0..sample_size(8) {
            let seed = (op_index * 8 + recovery_op_index) as u64;
            let recovery_op_index = (recovery_op_index + op_index) % 8;
            run_and_crash_at(
                &script(),
                op_index,
                Crash::Tear(seed),
                Some((recovery_op_index, Crash::Kill)),
            );
            run_and_crash_at(
                &script(),
                op_index,
                Crash::Tear(seed),
                Some((recovery_op_index, Crash::Tear(seed + 1))),
            );
        }
        op_index += crash_point_stride();
    }
}

/// The file worker preallocates segment files in the background. The test varies how many steps the
/// worker runs after each call, so that it sometimes keeps up with the writer and sometimes lags.
#[test]
pub(super) fn recovers_from_crash_with_file_worker() {
    for steps in [2, 1, 9].into_iter().take(sample_size(3)) {
        let crash = |op_index, mode, second_crash| {
            crash_runner_at(
                Runner::with_file_worker(steps),
                &script(),
                op_index,
                mode,
                second_crash,
            )
        };
        let mut op_index = 0;
        while crash(op_index, Crash::Kill, None) {
            crash(op_index, Crash::LoseUnsynced, None);
            for tear in 0..sample_size(12) {
                let seed = (op_index * 12 + tear) as u64;
                crash(op_index, Crash::Tear(seed), None);
                crash(
                    op_index,
                    Crash::Tear(seed),
                    Some(((op_index + tear) % 8, Crash::Tear(seed + 1))),
                );
            }
            op_index += crash_point_stride();
        }
        assert!(op_index > 80, "the script must perform over 80 operations, got {op_index}");
    }
}

fn call() -> impl Strategy<Value = Call> {
    prop_oneof![
        6 => (1..6_u64, prop_oneof![Just(0), 1..200_usize, 1000..6000_usize]).prop_map(|(n, b)| Call::Append(n, b)),
        1 => (13_000..40_000_usize).prop_map(|bytes| Call::Append(1, bytes)),
        1 => Just(Call::AppendConfiguration),
        2 => (0..20_u64).prop_map(Call::TruncatePrefix),
        2 => (0..8_u64).prop_map(Call::TruncateSuffix),
        1 => (0..9_u64).prop_map(Call::Reset),
        4 => prop::sample::select(&["g", "h", "i"][..]).prop_map(Call::Select),
        2 => Just(Call::Elect),
        1 => Just(Call::Remove),
        1 => Just(Call::Maintain),
        6 => Just(Call::Sync),
        1 => Just(Call::Reopen),
    ]
}

fn crash() -> impl Strategy<Value = Crash> {
    prop_oneof![Just(Crash::Kill), Just(Crash::LoseUnsynced), any::<u64>().prop_map(Crash::Tear)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sample_size(400) as u32, failure_persistence: None, ..ProptestConfig::default() })]

    // SOFAJRaft: RocksDBSegmentLogStorageTest.testTruncateChaos
    /// Simulates several process lifetimes, each of which ends in a crash at a random operation.
    #[test]
    fn survives_random_truncations_and_crashes(
        runs in prop::collection::vec((prop::collection::vec(call(), 1..40), 0..100_usize, crash()), 1..6)
    ) {
        let mut runner = Runner::new();
        for (script, op_index, mode) in runs {
            runner.disk.fail_after(op_index, /* filter */ |_| true);
            runner.run(&script).unwrap_or_else(|error| assert_injected(&error));
            runner.crash(mode).unwrap();
            runner.assert_matches_model();
        }
    }
}
