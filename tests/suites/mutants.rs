//! Mutation tests: every mutant must be detected by all of its detectors, and no detector may fail
//! without a mutant. A surviving mutant indicates a gap in the checks.
//!
//! `tests/sim/mutants.txt` defines the mutants. They are applied only to a copy of the sources,
//! which this suite builds.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::available_parallelism;

use jraft_tests::mutants::copy::{Programs, SWITCH, build, folder};
use jraft_tests::mutants::{BUGS, Bug, Finder, Kind, parse};
use jraft_tests::programs::root;
use jraft_tests::record;

/// The randomized schedule test of the Raft core, and the number of seeds to run.
const SCHEDULES: &str = "raft::tests::random::random_schedules_preserve_invariants";
const SEEDS: &str = "4000";

fn bugs() -> Vec<Bug> {
    parse(&fs::read_to_string(root().join(BUGS)).unwrap()).unwrap_or_else(|wrong| panic!("{wrong}"))
}

/// Builds the mutated programs once, and prints any build error once.
fn programs() -> &'static Programs {
    static BUILT: OnceLock<Option<Programs>> = OnceLock::new();
    let built = BUILT.get_or_init(|| build(&bugs()).map_err(|wrong| record(&wrong)).ok());
    built.as_ref().unwrap_or_else(|| panic!("the mutated sources failed to build: see above"))
}

/// Runs a program in the copy with the given mutant active, if any.
fn start(mut program: Command, bug: Option<&str>) -> Output {
    program.env_remove(SWITCH).envs(bug.map(|bug| (SWITCH, bug)));
    program.current_dir(folder()).stdin(Stdio::null()).output().unwrap()
}

fn text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Returns the failure message of a detector, or `None` if it passes.
fn complaint(programs: &Programs, finder: &Finder, bug: Option<&str>) -> Option<String> {
    let Programs { sim, scripts, core } = programs;
    match finder.kind {
        Kind::Plan => broken(sim, &format!("tests/sim/corpus/{}.plan", finder.name), bug),
        Kind::Script => panic_of(scripts, &finder.name, bug),
        Kind::Test => panic_of(core, &test_path(&finder.name), bug),
        Kind::Schedules => panic_of(core, SCHEDULES, bug),
    }
}

/// Returns the full path of a test. Raft core tests are named by their file, others by their full
/// path.
fn test_path(name: &str) -> String {
    let is_whole = name.matches("::").count() > 1;
    if is_whole { name.to_owned() } else { format!("raft::tests::{name}") }
}

/// Replays a plan in the simulator and returns the violated invariant, if any.
fn broken(sim: &Path, plan: &str, bug: Option<&str>) -> Option<String> {
    let mut replay = Command::new(sim);
    replay.args(["replay", plan]);
    let output = start(replay, bug);
    let printed = text(&output);
    let broken = printed.lines().find(|line| line.starts_with("I-"));
    assert_eq!(output.status.code(), Some(broken.is_some().into()), "{plan}:\n{printed}");
    broken.map(str::to_owned)
}

/// Runs a test and returns its panic message, if it fails.
fn panic_of(program: &Path, test: &str, bug: Option<&str>) -> Option<String> {
    let mut tests = Command::new(program);
    tests.args([test, "--exact", "--include-ignored"]).env("JRAFT_DECISION_SEEDS", SEEDS);
    let output = start(tests, bug);
    let printed = text(&output);
    assert!(printed.contains("running 1 test\n"), "there is no test {test}:\n{printed}");
    if output.status.success() {
        return None;
    }
    // The first line has only the location.
    let panic = printed.lines().skip_while(|line| !line.contains("panicked at ")).nth(1);
    let panic = panic.unwrap_or_else(|| panic!("{test} failed without a panic:\n{printed}"));
    let panic = panic.strip_prefix(&format!("{test}: ")).unwrap_or(panic);
    Some(panic.strip_prefix("assertion `left == right` failed: ").unwrap_or(panic).to_owned())
}

/// Runs the jobs with one thread per core and returns their results in order.
fn run_in_parallel<T: Sync, R: Send>(jobs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next, done) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, Into::into) {
            scope.spawn(|| {
                while let Some((at, job)) =
                    jobs.iter().enumerate().nth(next.fetch_add(1, Ordering::Relaxed))
                {
                    let result = run(job);
                    done.lock().unwrap().insert(at, result);
                }
            });
        }
    });
    done.into_inner().unwrap().into_values().collect()
}

#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn every_mutant_is_detected() {
    let (bugs, programs) = (bugs(), programs());
    let trials = bugs.iter().flat_map(|bug| bug.found_by.iter().map(move |finder| (bug, finder)));
    let trials: Vec<(&Bug, &Finder)> = trials.collect();
    let printed =
        run_in_parallel(&trials, |(bug, finder)| complaint(programs, finder, Some(&bug.name)));
    let (mut survivors, mut table) = (Vec::new(), String::new());
    for ((Bug { name, what, .. }, finder), printed) in trials.iter().zip(printed) {
        let text: String = printed.as_deref().unwrap_or("SURVIVES").chars().take(90).collect();
        let by = finder.to_string();
        writeln!(table, "{name:<4} {what:<48} {by:<42} {text}").unwrap();
        if !printed.is_some_and(|printed| printed.starts_with(&finder.says)) {
            survivors.push(format!("{name} by {by}: expected {:?}, got: {text}", finder.says));
        }
    }
    record(&table);
    assert!(survivors.is_empty(), "surviving mutants:\n{}", survivors.join("\n"));
    assert!(bugs.iter().all(|bug| !bug.found_by.is_empty()), "a mutant has no detector");
}

/// The schedule test already runs without mutants as part of `jraft-core`.
#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn detectors_pass_without_a_mutant() {
    let programs = programs();
    let all = bugs().into_iter().flat_map(|bug| bug.found_by);
    let all: BTreeSet<Finder> = all.filter(|finder| finder.kind != Kind::Schedules).collect();
    let all: Vec<Finder> = all.into_iter().collect();
    let printed = run_in_parallel(&all, |finder| complaint(programs, finder, None));
    let wrong = all
        .iter()
        .zip(printed)
        .filter_map(|(finder, printed)| Some(format!("{finder}: {}", printed?)));
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
}

/// Follows the simulator's printed instructions from a failure to a minimized plan.
#[test]
#[ignore = "rebuilds the workspace with mutants"]
fn mutant_failure_is_replayed_and_shrunk() {
    let programs = programs();
    let sim = |arguments: &[&str]| {
        let mut sim = Command::new(&programs.sim);
        sim.args(arguments);
        let output = start(sim, Some("M7"));
        (output.status.code(), text(&output))
    };
    let out = tempfile::tempdir().unwrap();
    let folder = out.path().to_str().unwrap();
    let (code, printed) = sim(&["run", "--seeds", "1..100", "--fail-fast", "--out", folder]);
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
    assert!(after < before, "{after} bytes instead of {before}");
}
