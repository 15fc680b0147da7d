//! Runs the cluster demo briefly, and checks that it leaves no process behind, regardless of how it
//! exits.
#![cfg(target_os = "linux")] // The tests find the processes in `/proc`.

use std::fs;
use std::path::Path;
use std::process::Command;

use jraft_test_support::process::{Process, Signal};

use crate::support::processes::{CLUSTER, run, start, stderr, stdout, wait_until};

/// Arguments for the demo binary `CLUSTER` that make a run short.
const FAST_OPTIONS: [&str; 6] = [
    "--set",
    "election_timeout_ms=300",
    "--set",
    "max_election_delay_ms=200",
    "--set",
    "wal_segment_bytes=1048576",
];

/// Returns the number of processes with `path` in their command line.
fn count_processes(path: &Path) -> usize {
    let path = path.to_str().unwrap();
    let processes = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    processes
        .filter_map(|process| fs::read(process.path().join("cmdline")).ok())
        .filter(|line| String::from_utf8_lossy(line).contains(path))
        .count()
}

#[test]
#[ignore = "takes half a minute"]
fn demo_kills_leader_and_loses_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let arguments =
        [&["--data", data, "--seconds", "3", "--concurrency", "8"], &FAST_OPTIONS[..]].concat();
    let output = run(CLUSTER, &arguments);
    let lines = stdout(&output);
    assert!(output.status.success(), "{lines}{}", stderr(&output));
    for part in [
        "option election_timeout_ms = 300, instead of 1000",
        " elected leader ",
        "leadership transferred from ",
        "killing the leader 127.0.0.1:",
        "after the kill",
        "linearizable read sees ",
        "restarted: ready after",
        "then replaying its log, ",
        "try next    cargo run",
        " (SIGKILL) and discarding its data",
        " replaced 127.0.0.1:",
        "all three members are up: 127.0.0.1:",
        "failover    ",
        "fsyncs ",
        "snapshots   at index ",
        "killing all three servers",
        "on all three nodes, before and after the full restart",
        "no acknowledged write was lost or applied twice",
    ] {
        assert!(lines.contains(part), "{part} is not in:\n{lines}");
    }
    assert_eq!(count_processes(dir.path()), 0);

    // A second run resumes with the counter value and the membership that the first run ended with.
    let counter = |lines: &str| -> i64 {
        let line = lines.lines().find_map(|line| line.split_once("counter     ")).unwrap().1;
        line.split(' ').next().unwrap().replace(',', "").parse().unwrap()
    };
    let second_run =
        run(CLUSTER, &[&["--data", data, "--seconds", "3"], &FAST_OPTIONS[..]].concat());
    assert!(second_run.status.success(), "{}{}", stdout(&second_run), stderr(&second_run));
    assert!(counter(&stdout(&second_run)) > counter(&lines), "{lines}{}", stdout(&second_run));
}

#[test]
#[ignore = "takes several seconds"]
fn interrupted_demo_leaves_no_process() {
    // The demo exits with code 130 on any signal that it can handle. SIGKILL leaves no exit code.
    for (signal, status) in [
        (Signal::Interrupt, Some(130)),
        (Signal::Terminate, Some(130)),
        (Signal::HangUp, Some(130)),
        (Signal::Kill, None),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().to_str().unwrap();
        let mut child = start(CLUSTER, &[&["--data", data], &FAST_OPTIONS[..]].concat());
        let is_started = || count_processes(dir.path()) == 4 || child.exit_status().is_some();
        wait_until("the demo and three servers to start", is_started);
        assert_eq!(child.exit_status(), None, "{signal:?}");
        child.signal(signal);
        let output = child.wait_with_output();
        assert_eq!(output.status.code(), status, "{signal:?}: {}", stderr(&output));
        wait_until("all processes to exit", || count_processes(dir.path()) == 0);
    }
}

/// Starts a demo that creates its temporary directory in `dir`.
fn start_demo(dir: &Path, arguments: &[&str]) -> Process {
    let mut command = Command::new(CLUSTER);
    Process::start(command.args(arguments).args(FAST_OPTIONS).env("TMPDIR", dir))
}

#[test]
fn removes_temp_dir_after_interrupt() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = start_demo(dir.path(), &[]);
    // This counts the processes with `dir` in their command line. The demo is not among them,
    // because it gets `dir` through `TMPDIR`.
    wait_until("three servers to start", || count_processes(dir.path()) == 3);
    child.signal(Signal::Interrupt);
    let output = child.wait_with_output();
    assert_eq!(output.status.code(), Some(130), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "takes several seconds"]
fn removes_temp_dir_after_full_run() {
    let dir = tempfile::tempdir().unwrap();
    let output = start_demo(dir.path(), &["--seconds", "3"]).wait_with_output();
    assert!(output.status.success(), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
