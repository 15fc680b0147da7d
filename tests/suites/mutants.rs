//! Mutation tests. A *mutant* is a deliberate bug, and its *detectors* are the tests and
//! simulations that are expected to find it. Every detector must fail with its mutant and pass
//! without it. A mutant that survives indicates a gap in the checks.
//!
//! `tests/sim/mutants.txt` defines the mutants. They are applied only to a copy of the sources,
//! which this suite builds.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::available_parallelism;

use jraft_test_support::process;
use jraft_tests::mutants::copy::{MUTANT_ENV_VAR, Programs, build, copy_dir};
use jraft_tests::mutants::{Detector, DetectorKind, MUTANTS_FILE, Mutant, parse};
use jraft_tests::print_uncaptured;
use jraft_tests::programs::root;

/// The test that runs the Raft core under random schedules.
const SCHEDULES_TEST: &str = "tests::random::random_schedules_preserve_invariants";
/// The number of seeds that [`SCHEDULES_TEST`] runs. It is passed to that test in an environment
/// variable.
const SCHEDULE_SEEDS: &str = "4000";

fn mutants() -> Vec<Mutant> {
    parse(&fs::read_to_string(root().join(MUTANTS_FILE)).unwrap())
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Builds the mutated programs once, and prints any build error once.
fn programs() -> &'static Programs {
    static BUILT: OnceLock<Option<Programs>> = OnceLock::new();
    let built =
        BUILT.get_or_init(|| build(&mutants()).map_err(|error| print_uncaptured(&error)).ok());
    built.as_ref().unwrap_or_else(|| panic!("the mutated sources failed to build: see above"))
}

/// Runs a program in the mutated copy of the sources, with the given mutant active, if any.
fn run_in_copy(mut program: Command, mutant: Option<&str>) -> Output {
    program.env_remove(MUTANT_ENV_VAR).envs(mutant.map(|mutant| (MUTANT_ENV_VAR, mutant)));
    process::run(program.current_dir(copy_dir()))
}

fn stdout_and_stderr(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Returns the failure message of a detector, or `None` if it passes.
fn failure_message(
    programs: &Programs,
    detector: &Detector,
    mutant: Option<&str>,
) -> Option<String> {
    let Programs { sim, scripts, consensus, core, integration, storage, sim_tests } = programs;
    match detector.kind {
        DetectorKind::Plan => {
            replay_violation(sim, &format!("tests/sim/corpus/{}.plan", detector.name), mutant)
        }
        DetectorKind::Script => panic_message(scripts, &detector.name, mutant),
        DetectorKind::Test => match detector.name.split_once("::") {
            Some(("jraft_storage", test)) => panic_message(storage, test, mutant),
            Some(("integration", test)) => panic_message(integration, test, mutant),
            Some(("jraft_sim", test)) => panic_message(sim_tests, test, mutant),
            Some(("jraft_core", test)) => panic_message(core, test, mutant),
            _ => panic_message(consensus, &test_path(&detector.name), mutant),
        },
        DetectorKind::Schedules => panic_message(consensus, SCHEDULES_TEST, mutant),
    }
}

/// Returns the full path of a test in `jraft-consensus`. A name that has no module `tests` is
/// relative to the one at the crate's root.
fn test_path(name: &str) -> String {
    let is_full_path = name.contains("tests::");
    if is_full_path { name.to_owned() } else { format!("tests::{name}") }
}

/// Replays a plan (a file that describes one simulation and its faults) in the simulator, and
/// returns the violated invariant, if any.
fn replay_violation(sim: &Path, plan: &str, mutant: Option<&str>) -> Option<String> {
    let mut replay = Command::new(sim);
    replay.args(["replay", plan]);
    let output = run_in_copy(replay, mutant);
    let printed = stdout_and_stderr(&output);
    let violation = printed.lines().find_map(|line| line.strip_prefix("violation: "));
    assert_eq!(output.status.code(), Some(violation.is_some().into()), "{plan}:\n{printed}");
    violation.map(str::to_owned)
}

/// Runs a test and returns its panic message, if it fails.
fn panic_message(program: &Path, test: &str, mutant: Option<&str>) -> Option<String> {
    let mut tests = Command::new(program);
    tests
        .args([test, "--exact", "--include-ignored"])
        .env("JRAFT_RANDOM_SCHEDULES", SCHEDULE_SEEDS);
    let output = run_in_copy(tests, mutant);
    let printed = stdout_and_stderr(&output);
    assert!(printed.contains("running 1 test\n"), "there is no test {test}:\n{printed}");
    if output.status.success() {
        return None;
    }
    // The "panicked at" line has only the location. The message is on the next line.
    let panic = printed.lines().skip_while(|line| !line.contains("panicked at ")).nth(1);
    let panic = panic.unwrap_or_else(|| panic!("{test} failed without a panic:\n{printed}"));
    let panic = panic.strip_prefix(&format!("{test}: ")).unwrap_or(panic);
    Some(panic.strip_prefix("assertion `left == right` failed: ").unwrap_or(panic).to_owned())
}

/// Runs the jobs with one thread per core and returns their results in order.
fn run_in_parallel<T: Sync, R: Send>(jobs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, Into::into) {
            scope.spawn(|| {
                while let Some((index, job)) =
                    jobs.iter().enumerate().nth(next.fetch_add(1, Ordering::Relaxed))
                {
                    let result = run(job);
                    results.lock().unwrap().insert(index, result);
                }
            });
        }
    });
    results.into_inner().unwrap().into_values().collect()
}

#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn every_mutant_is_detected() {
    let (mutants, programs) = (mutants(), programs());
    let trials = mutants
        .iter()
        .flat_map(|mutant| mutant.detectors.iter().map(move |detector| (mutant, detector)));
    let trials: Vec<(&Mutant, &Detector)> = trials.collect();
    let printed = run_in_parallel(&trials, |(mutant, detector)| {
        failure_message(programs, detector, Some(&mutant.name))
    });
    let (mut survivors, mut table) = (Vec::new(), String::new());
    for ((Mutant { name, .. }, detector), printed) in trials.iter().zip(printed) {
        let text: String = printed.as_deref().unwrap_or("SURVIVES").chars().take(90).collect();
        let detector_name = detector.to_string();
        writeln!(table, "{name:<40} {detector_name:<42} {text}").unwrap();
        if !printed.is_some_and(|printed| printed.starts_with(&detector.expected_prefix)) {
            survivors.push(format!(
                "{name} by {detector_name}: expected {:?}, got: {text}",
                detector.expected_prefix
            ));
        }
    }
    print_uncaptured(&table);
    assert!(survivors.is_empty(), "surviving mutants:\n{}", survivors.join("\n"));
    assert!(
        mutants.iter().all(|mutant| !mutant.detectors.is_empty()),
        "every mutant must have a detector"
    );
}

/// This test skips [`SCHEDULES_TEST`], because the unit tests of `jraft-consensus` already run it
/// without mutants.
#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn detectors_pass_without_mutants() {
    let programs = programs();
    let detectors = mutants().into_iter().flat_map(|mutant| mutant.detectors);
    let detectors: BTreeSet<Detector> =
        detectors.filter(|detector| detector.kind != DetectorKind::Schedules).collect();
    let detectors: Vec<Detector> = detectors.into_iter().collect();
    let printed = run_in_parallel(&detectors, |detector| failure_message(programs, detector, None));
    let failures = detectors
        .iter()
        .zip(printed)
        .filter_map(|(detector, printed)| Some(format!("{detector}: {}", printed?)));
    assert_eq!(failures.collect::<Vec<_>>(), [""; 0]);
}

/// Makes a simulation fail, reads the path of the failing plan from the output, and replays that
/// plan. Then shrinks the plan to a smaller one that still fails.
#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn mutant_failure_is_replayed_and_shrunk() {
    let programs = programs();
    let sim = |arguments: &[&str]| {
        let mut sim = Command::new(&programs.sim);
        sim.args(arguments);
        let output = run_in_copy(sim, Some("early_ack"));
        (output.status.code(), stdout_and_stderr(&output))
    };
    let out = tempfile::tempdir().unwrap();
    let dir = out.path().to_str().unwrap();
    let (code, printed) = sim(&["run", "--seeds", "1..100", "--fail-fast", "--out", dir]);
    assert_eq!(code, Some(1), "{printed}");
    let line = printed.lines().find_map(|line| line.strip_prefix("replay: ")).unwrap();
    let plan = line.rsplit(' ').next().unwrap();
    let (code, printed) = sim(&["replay", plan]);
    assert_eq!(code, Some(1), "{printed}");
    let small = out.path().join("small.plan");
    let small = small.to_str().unwrap();
    let (code, printed) = sim(&["shrink", plan, "-o", small, "--budget", "40"]);
    assert_eq!(code, Some(0), "{printed}");
    let (code, printed) = sim(&["replay", small]);
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("reproduced the expected violation: "), "{printed}");
    let (before, after) = (fs::metadata(plan).unwrap().len(), fs::metadata(small).unwrap().len());
    assert!(after < before, "the shrunk plan must be smaller: {after} bytes, was {before}");
}
