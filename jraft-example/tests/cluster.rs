//! Runs the cluster demo briefly, and checks that it leaves no process behind, regardless of how it
//! exits.
#![cfg(target_os = "linux")]

use std::path::Path;
use std::process::Stdio;

use tokio::process::{Child, Command};

use crate::support::processes::{
    CLUSTER, count_processes, run, signal, start, stderr, stdout, wait_for_exit, wait_until,
};

/// Arguments for the demo binary `CLUSTER` that make a run short.
const FAST_OPTIONS: [&str; 6] = [
    "--set",
    "election_timeout_ms=300",
    "--set",
    "max_election_delay_ms=200",
    "--set",
    "wal_segment_bytes=1048576",
];

#[tokio::test]
#[ignore = "takes half a minute"]
async fn demo_kills_leader_and_loses_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let arguments =
        [&["--data", data, "--seconds", "3", "--concurrency", "8"], &FAST_OPTIONS[..]].concat();
    let output = run(CLUSTER, &arguments).await;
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
        run(CLUSTER, &[&["--data", data, "--seconds", "3"], &FAST_OPTIONS[..]].concat()).await;
    assert!(second_run.status.success(), "{}{}", stdout(&second_run), stderr(&second_run));
    assert!(counter(&stdout(&second_run)) > counter(&lines), "{lines}{}", stdout(&second_run));
}

#[tokio::test]
#[ignore = "takes several seconds"]
async fn interrupted_demo_leaves_no_process() {
    // The demo exits with code 130 on any signal that it can handle. SIGKILL leaves no exit code.
    for (signal_flag, status) in
        [("-INT", Some(130)), ("-TERM", Some(130)), ("-HUP", Some(130)), ("-KILL", None)]
    {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().to_str().unwrap();
        let mut child = start(CLUSTER, &[&["--data", data], &FAST_OPTIONS[..]].concat());
        let has_exited = |child: &mut Child| child.try_wait().unwrap().is_some();
        let is_started = || count_processes(dir.path()) == 4 || has_exited(&mut child);
        wait_until("the demo and three servers to start", is_started).await;
        assert!(!has_exited(&mut child), "{signal_flag}: {}", stderr(&wait_for_exit(child).await));
        signal(signal_flag, &child).await;
        let output = wait_for_exit(child).await;
        assert_eq!(output.status.code(), status, "{signal_flag}: {}", stderr(&output));
        wait_until("all processes to exit", || count_processes(dir.path()) == 0).await;
    }
}

/// Returns a demo command that creates its temporary directory in `dir`.
fn demo_command(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(CLUSTER);
    command.args(arguments).args(FAST_OPTIONS).env("TMPDIR", dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

#[tokio::test]
async fn removes_temp_dir_after_interrupt() {
    let dir = tempfile::tempdir().unwrap();
    let child = demo_command(dir.path(), &[]).spawn().unwrap();
    // This counts the processes with `dir` in their command line. The demo is not among them,
    // because it gets `dir` through `TMPDIR`.
    wait_until("three servers to start", || count_processes(dir.path()) == 3).await;
    signal("-INT", &child).await;
    let output = wait_for_exit(child).await;
    assert_eq!(output.status.code(), Some(130), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "takes several seconds"]
async fn removes_temp_dir_after_full_run() {
    let dir = tempfile::tempdir().unwrap();
    let output = demo_command(dir.path(), &["--seconds", "3"]).output().await.unwrap();
    assert!(output.status.success(), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
