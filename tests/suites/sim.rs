//! Tests that the simulator is deterministic, and that it finds no invariant violation in the saved
//! plans of `tests/sim/corpus` or in ten simulated hours.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use jraft_sim::fault::points::{DIVERGENCE_POINTS, all_crash_points};
use jraft_sim::plan::Plan;
use jraft_test_support::process;
use jraft_tests::programs::{root, simulator};
use jraft_tests::sources::files;
use jraft_tests::{env_setting, print_uncaptured};
use serde_json::Value;

/// The simulated hours to run. `JRAFT_SIM_HOURS` overrides it.
const HOURS: f64 = 10.0;

/// Coverage counters that may remain 0 after ten hours, each with the reason why it is rare.
const RARE: [(&str, &str); 2] = [
    // Leaders that were elected after a later term already had a leader.
    ("late_leaders", "a vote would have to be delayed for longer than a whole later election"),
    // Committed entries that a node never applied, because it installed a snapshot instead.
    (
        "superseded_entries",
        "a state machine would have to read its log more slowly than a snapshot arrives",
    ),
];

/// The faults that a ten-hour simulation must inject at least once.
const FAULTS: [&str; 59] = [
    "command failed",
    "migration failed",
    "round ended early",
    "uncommitted entry repeated",
    "round on full disk",
    "stall in evaluate",
    "remote client on bolt",
    "database lost",
    "database refused",
    "database sync error",
    "old database",
    "stale database",
    "transactions lost",
    // A node receives requests from another group with the same name.
    "foreign group",
    "bit flip",
    "block zeroed",
    "file deleted",
    "file truncated",
    "clock jump",
    "disk stall",
    "clock drift",
    "kill",
    // A node outside the quorum is connected to only one member of the quorum.
    "minority bridged",
    "minority isolated",
    "minority send-only",
    "minority down",
    "minority receive-only",
    "minority disk stall",
    "link cut",
    "state machine error",
    "state machine panic",
    "disk full",
    "message on cut link",
    "message delayed",
    "message lost",
    "message duplicated",
    "quorum lost",
    // A member is killed as soon as the health signals permit it.
    "rolling restart",
    "restore",
    "old disk",
    // The directory that a wipe has removed returns during other faults.
    "old directory",
    "forced configuration",
    "rejected member",
    "stale backup",
    "per-node options",
    // One part of a data directory, such as `END`, is deleted.
    "part deleted",
    "partition",
    "pause",
    "SOFAJRaft member",
    "power loss",
    "read error",
    "shutdown",
    "slow disk",
    "start failed",
    "fsync error",
    "fsync error with data loss",
    "torn power loss",
    "write error",
    "wall clock skew",
];

/// The faults and events that the seeds with several groups per node must cover.
const GROUP_FAULTS: [&str; 34] = [
    "remote client on bolt",
    "database lost",
    "database refused",
    "stale database",
    "bit flip",
    "block zeroed",
    "disk full",
    "disk stall",
    "disk wiped",
    "file deleted",
    "file truncated",
    "fsync error",
    "fsync error with data loss",
    "kill",
    "link cut",
    "member removed",
    "member restarted",
    "partition",
    "power loss",
    "stall in apply",
    "torn power loss",
    "write error",
    "stall in save",
    "endless callback",
    "incomplete shutdown",
    "exit on error",
    "file operation error",
    "latent corruption",
    "database unmounted",
    "hostile client",
    "stalled-disk",
    "stalled-group",
    "full disk freed",
    "call to a full leader",
];

/// Runs the simulator from the repository root.
fn sim(arguments: &[&str]) -> Output {
    let mut command = Command::new(simulator());
    process::run(command.args(arguments).current_dir(root()))
}

fn exit_code(output: &Output) -> i32 {
    output.status.code().expect("the simulator was killed by a signal")
}

fn text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Parses the JSON object in the last line of the output.
fn json(output: &Output) -> Value {
    let out = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(out.lines().next_back().expect("the simulator must print a summary"))
        .unwrap()
}

fn corpus() -> Vec<PathBuf> {
    let dir = root().join("tests/sim/corpus");
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut plans: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "plan"))
        .collect();
    plans.sort();
    plans
}

/// The corpus contains two kinds of plans: regression plans for fixed bugs, and plans that fail
/// only when a deliberate bug is inserted (see `mutants.rs`).
#[test]
#[ignore = "builds the simulator and takes minutes"]
fn corpus_replays_without_violation() {
    let plans = corpus();
    assert!(!plans.is_empty());
    for path in plans {
        let plan: Plan = fs::read_to_string(&path).unwrap().parse().unwrap();
        assert!(!plan.comments.is_empty(), "{}: the plan has no description", path.display());
        let output = sim(&["replay", path.to_str().unwrap(), "--timeline", "60"]);
        assert_eq!(exit_code(&output), 0, "{}:\n{}", path.display(), text(&output));
    }
}

/// With more clock drift than leases tolerate, a partitioned leader serves stale reads, and the
/// simulator detects them.
#[test]
#[ignore = "builds the simulator and takes minutes"]
fn excessive_clock_drift_breaks_lease_reads() {
    let plan_text =
        fs::read_to_string(root().join("tests/sim/corpus/leases-within-their-bound.plan"));
    let mut plan: Plan = plan_text.unwrap().parse().unwrap();
    // Drifts are in parts per million. They stay below +30%, because with a faster clock another
    // check would fail before the linearizability check (invariant `linearizability`) does.
    plan.drifts = vec![-500_000, 290_000, 290_000];
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), plan.to_string()).unwrap();
    let output = sim(&["replay", file.path().to_str().unwrap()]);
    assert_eq!(exit_code(&output), 1);
    assert!(text(&output).contains("linearizability"), "{}", text(&output));
}

/// Two simulator processes produce the same results, even with different numbers of threads
/// (invariant `determinism`).
#[test]
#[ignore = "builds the simulator and takes minutes"]
fn runs_are_deterministic_across_processes() {
    let run = |threads: &str| {
        let output = sim(&["run", "--seeds", "1..21", "--threads", threads, "--json"]);
        let mut summary = json(&output);
        let object = summary.as_object_mut().unwrap();
        let speed = object.remove("speed");
        assert!(speed.is_some() && object["seeds"] == 20 && object["digest"] != "0000000000000000");
        summary
    };
    assert_eq!(run("1"), run("2"));
}

/// Prints the simulated time, the injected faults and the coverage counters. Full coverage is
/// required only if the run lasts at least ten simulated hours.
#[test]
#[ignore = "builds the simulator and takes minutes"]
fn ten_simulated_hours_pass_with_full_coverage() {
    let hours: f64 = env_setting("JRAFT_SIM_HOURS").map_or(HOURS, |hours| hours.parse().unwrap());
    let output = sim(&["run", "--hours", &hours.to_string(), "--json"]);
    print_uncaptured(&String::from_utf8_lossy(&output.stdout));
    let summary = json(&output);
    assert_eq!(
        summary["violations"].as_array().unwrap().len(),
        0,
        "there must be no violations; see the output above for the next steps"
    );
    assert_eq!(exit_code(&output), 0);
    assert!(summary["simulated_hours"].as_f64().unwrap() >= hours);
    if hours < HOURS {
        return;
    }
    for (name, count) in summary["coverage"].as_object().unwrap() {
        let rare = RARE.iter().find(|(other, _)| other == name);
        match rare.filter(|_| count == 0) {
            Some((_, reason)) => print_uncaptured(&format!("{name} was not reached: {reason}")),
            None => assert!(count.as_u64().unwrap() > 0, "{name} was never reached"),
        }
    }
    for kind in FAULTS {
        assert!(
            summary["faults"][kind].as_u64().is_some_and(|count| count > 0),
            "fault {kind:?} was never injected"
        );
    }
    // The simulator must have reached every crash point, which is a place in the library's code
    // where it can crash a node.
    assert_eq!(summary["points_missed"], serde_json::json!([]));
}

#[test]
#[ignore = "builds the simulator and takes minutes"]
fn groups_that_share_a_log_pass_with_full_coverage() {
    // "full disk freed" occurs in only about one of 60 seeds.
    let output = sim(&["run", "--groups", "--seeds", "1..161", "--json"]);
    assert_eq!(exit_code(&output), 0, "{}", text(&output));
    let summary = json(&output);
    let faults = &summary["faults"];
    assert!(summary["points"]["group removed"].is_u64(), "no group was removed");
    assert!(summary["coverage"]["snapshots_installed"].as_u64() > Some(0), "{summary}");
    for kind in GROUP_FAULTS {
        assert!(faults[kind].as_u64().is_some_and(|count| count > 0), "no {kind:?} in {faults}");
    }
}

/// A group whose state is on disk, and that saves several checkpoints per second.
const ON_DISK_PLAN: &str = "seed 1
forwarding
snapshots
on-disk
option election_timeout_ms 200
option raft.max_election_delay_ms 100
option raft.snapshot_log_bytes 1000
option raft.log_retention_bytes 0
option raft.log_retention_for_peer_bytes 0
load clients 1 keys 1 think 20000..40000 payload 200 timeout 500 read-index
fault-ms 3000";

/// The crash points of a checkpoint and the compaction after it, each with the number of its hit.
const CHECKPOINT_STEPS: [&str; 9] = [
    "1 before snapshot capture",
    "1 before database sync",
    "1 after database sync",
    "1 snapshot files written",
    "1 snapshot written",
    "1 before snapshot publish",
    "1 after snapshot publish",
    "1 before compact",
    "1 after compact",
];

/// Runs `events`, which start a procedure on node 2 at 2 s. Crashes the node once at each of the
/// crash points `steps`, and once before each disk operation up to the crash point `end`.
fn crash_at_each_step(events: &str, steps: &[&str], end: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    // Returns whether a crash point was reached. The node restarts only when the faults end.
    let run = |crashes: &[String]| {
        let crashes: String = crashes.iter().map(|crash| format!("at 2000001 {crash}\n")).collect();
        fs::write(file.path(), format!("{ON_DISK_PLAN}\n{events}\n{crashes}")).unwrap();
        let output = sim(&["replay", file.path().to_str().unwrap()]);
        assert_eq!(exit_code(&output), 0, "{crashes}{}", text(&output));
        text(&output).contains("fault: crash at a point")
    };
    for mode in ["kill", "power"] {
        for step in steps {
            assert!(run(&[format!("crash-at 2 {mode} {step}")]), "`{step}` was not reached");
        }
        let reaches_end = |op: &u32| {
            run(&[format!("crash-at-op 2 {mode} {op}"), format!("crash-at 2 {mode} {end}")])
        };
        let op_count = (1..500).find(reaches_end);
        assert!(op_count > Some(20), "`{end}` was reached after {op_count:?} disk operations");
    }
}

#[test]
#[ignore = "builds the simulator"]
fn crash_at_each_step_of_checkpoint() {
    // From the start of one checkpoint to the start of the next.
    crash_at_each_step("", &CHECKPOINT_STEPS, "2 before snapshot capture");
}

#[test]
#[ignore = "builds the simulator"]
fn crash_at_each_step_of_install() {
    let steps = [
        "1 snapshot file fetched",
        "1 snapshot written",
        "1 before snapshot publish",
        "1 after snapshot publish",
        "1 before snapshot load",
        "1 after snapshot load",
        "1 before snapshot capture",
        "1 before database sync",
        "1 after database sync",
        "2 before snapshot publish",
        "2 after snapshot publish",
    ];
    // The files of the snapshot are removed before the second checkpoint.
    crash_at_each_step(
        "at 1000000 isolate 2\nat 2000000 heal",
        &steps,
        "2 before snapshot capture",
    );
}

#[test]
#[ignore = "builds the simulator"]
fn crash_at_each_step_of_database_repair() {
    let steps = [
        "1 node opened",
        "1 before snapshot publish",
        "1 after snapshot publish",
        "1 before snapshot load",
        "1 after snapshot load",
        "1 before database sync",
    ];
    // The next checkpoint is due once the log has grown by the size of the installed snapshot.
    let events = "fault-ms 4000\nat 2000000 lose-database 2";
    crash_at_each_step(events, &steps, "1 after database sync");
}

/// Injects one known fault into the leader in each of 500 runs, and checks that the reported cause
/// of the leader change matches the fault.
#[test]
#[ignore = "builds the simulator and takes a minute"]
fn diagnoses_leader_changes() {
    let output = sim(&["causes", "0..500"]);
    print_uncaptured(&text(&output));
    assert_eq!(exit_code(&output), 0, "incorrect diagnosis: see above");
    let stdout = text(&output);
    let totals = stdout.lines().next_back().unwrap().split_whitespace().skip(1);
    let counts: Vec<u64> = totals.map(|count| count.parse().unwrap()).collect();
    // The columns count correct, incorrect and unknown diagnoses, and runs without a leader change.
    let [correct, 0, unknown, _] = counts[..] else { panic!("{counts:?}") };
    assert!(correct > 450 && unknown < 5, "{counts:?}");
}

#[test]
#[ignore = "builds the simulator and takes minutes"]
fn invalid_input_exits_with_status_2() {
    let dir = tempfile::tempdir().unwrap();
    let invalid = dir.path().join("invalid.plan");
    fs::write(&invalid, "seed 1\nat 5 explode 1\n").unwrap();
    let unknown = dir.path().join("unknown.plan");
    fs::write(&unknown, "seed 1\noption no_such_option 1\n").unwrap();
    let clean = dir.path().join("clean.plan");
    fs::write(&clean, "seed 1\nfault-ms 100\n").unwrap();
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    assert_eq!(exit_code(&sim(&["run", "--seed", "1"])), 0);
    assert_eq!(exit_code(&sim(&["--help"])), 0);
    for (arguments, expected) in [
        (vec!["run".to_owned(), "--seeds".to_owned(), "9..3".to_owned()], "9..3"),
        (vec!["replay".to_owned(), "nothing.plan".to_owned()], "nothing.plan"),
        (vec!["replay".to_owned(), path(&invalid)], "line 2"),
        (vec!["replay".to_owned(), path(&unknown)], "no_such_option"),
        (vec!["shrink".to_owned(), path(&clean)], "clean.plan"),
    ] {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let output = sim(&arguments);
        assert_eq!(exit_code(&output), 2, "{arguments:?}:\n{}", text(&output));
        assert!(text(&output).contains(expected), "{arguments:?}:\n{}", text(&output));
    }
}

/// Returns the text between `prefix` and the next quote, for each occurrence in the library.
fn string_suffixes_in_source(prefix: &str) -> BTreeSet<String> {
    let packages = [
        "jraft-core/src",
        "jraft-core/consensus/src",
        "jraft-core/spi/src",
        "jraft-storage/src",
        "jraft-rpc/src",
    ];
    let is_code = |path: &PathBuf| {
        let name = path.to_string_lossy();
        packages.iter().any(|package| path.starts_with(package))
            && name.ends_with(".rs")
            && !name.contains("tests")
            && !name.ends_with("spi/src/sim.rs")
    };
    let mut names = BTreeSet::new();
    for path in files(&root()).into_iter().filter(is_code) {
        let text = fs::read_to_string(root().join(path)).unwrap();
        let parts = text.split(prefix).skip(1);
        names.extend(parts.filter_map(|part| Some(part.split_once('"')?.0.to_owned())));
    }
    names
}

/// The simulator must be able to crash a node at every `sim_point!`.
#[test]
fn crash_points_match_source() {
    let listed: BTreeSet<String> =
        all_crash_points().chain(DIVERGENCE_POINTS).map(str::to_owned).collect();
    let mut named = string_suffixes_in_source("sim_point!(\"");
    // A node's driver has a crash point before and after each effect (an action such as a write or
    // a send). These points are named by `("before x", "after x")` pairs.
    named.extend(
        string_suffixes_in_source("(\"before ").into_iter().map(|name| format!("before {name}")),
    );
    let after =
        string_suffixes_in_source("\", \"after ").into_iter().map(|name| format!("after {name}"));
    named.extend(after);
    // The "abandoned" points belong to `Effect::DropUnexecutedEffects`, which occurs only after an
    // invariant violation, so no passing run reaches them.
    named.retain(|point| !point.ends_with(" abandoned"));

    assert_eq!(listed, named);
}

#[test]
fn plans_can_lower_every_threshold() {
    let listed = jraft_sim::plan::options::threshold_names();
    let named = string_suffixes_in_source("threshold(\"");
    assert!(named.len() >= 20, "{named:?}");
    assert_eq!(named.iter().find(|name| !listed.contains(&name.as_str())), None);
}
