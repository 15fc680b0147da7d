//! Runs a short demo, and checks that no process survives it, however it exits.
#![cfg(target_os = "linux")]

use std::path::Path;
use std::process::Stdio;

use tokio::process::{Child, Command};

use crate::support::processes::{
    CLUSTER, processes_of, run, signal, start, stderr, stdout, until, wait_for_exit,
};

const QUICK: [&str; 6] = [
    "--set",
    "election_timeout_ms=300",
    "--set",
    "max_election_delay_ms=200",
    "--set",
    "wal_segment_bytes=1048576",
];

#[tokio::test]
#[ignore = "takes half a minute"]
async fn demo_kills_the_leader_and_loses_no_write() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let arguments =
        [&["--data", data, "--seconds", "3", "--concurrency", "8"], &QUICK[..]].concat();
    let output = run(CLUSTER, &arguments).await;
    let lines = stdout(&output);
    assert!(output.status.success(), "{lines}{}", stderr(&output));
    for part in [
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
    assert_eq!(processes_of(folder.path()), 0);

    // A second run resumes with the previous value and the final membership.
    let counter = |lines: &str| -> i64 {
        let line = lines.lines().find_map(|line| line.split_once("counter     ")).unwrap().1;
        line.split(' ').next().unwrap().replace(',', "").parse().unwrap()
    };
    let again = run(CLUSTER, &[&["--data", data, "--seconds", "3"], &QUICK[..]].concat()).await;
    assert!(again.status.success(), "{}{}", stdout(&again), stderr(&again));
    assert!(counter(&stdout(&again)) > counter(&lines), "{lines}{}", stdout(&again));
}

#[tokio::test]
#[ignore = "takes some seconds"]
async fn interrupted_demo_leaves_no_process() {
    for (name, status) in
        [("-INT", Some(130)), ("-TERM", Some(130)), ("-HUP", Some(130)), ("-KILL", None)]
    {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().to_str().unwrap();
        let mut child = start(CLUSTER, &[&["--data", data], &QUICK[..]].concat());
        let has_ended = |child: &mut Child| child.try_wait().unwrap().is_some();
        let complete = || processes_of(folder.path()) == 4 || has_ended(&mut child);
        until("the demo and three servers to start", complete).await;
        assert!(!has_ended(&mut child), "{name}: {}", stderr(&wait_for_exit(child).await));
        signal(name, &child).await;
        let output = wait_for_exit(child).await;
        assert_eq!(output.status.code(), status, "{name}: {}", stderr(&output));
        until("all processes to exit", || processes_of(folder.path()) == 0).await;
    }
}

/// Returns a demo command that creates its temporary directory in `folder`.
fn within(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(CLUSTER);
    command.args(arguments).args(QUICK).env("TMPDIR", folder);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

#[tokio::test]
async fn the_temporary_folder_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let child = within(folder.path(), &[]).spawn().unwrap();
    until("three servers to start", || processes_of(folder.path()) == 3).await;
    signal("-INT", &child).await;
    let output = wait_for_exit(child).await;
    assert_eq!(output.status.code(), Some(130), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "takes some seconds"]
async fn removes_temp_dir_after_a_full_run() {
    let folder = tempfile::tempdir().unwrap();
    let output = within(folder.path(), &["--seconds", "3"]).output().await.unwrap();
    assert!(output.status.success(), "{}{}", stdout(&output), stderr(&output));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}
