//! The whole story, in short, and that no process is left behind, however they end.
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
        "leads, ",
        " handed leadership over to ",
        "SIGKILL for 127.0.0.1:",
        "after the kill",
        "nothing is missing",
        "is back: ready after",
        "then reading its log, ",
        "try next    cargo run",
        ", a follower; its disk is lost, too",
        " replaced 127.0.0.1:",
        "the group has three living members again: 127.0.0.1:",
        "fail-over ",
        "fsyncs ",
        "snapshots   up to entry ",
        "SIGKILL for all three servers at once",
        "on all three nodes, and again after all were killed",
        "no acknowledged addition is missing, none was applied twice",
    ] {
        assert!(lines.contains(part), "{part} is not in:\n{lines}");
    }
    assert_eq!(processes_of(folder.path()), 0);

    // The counter goes on where it was, with the members of the end.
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
        until("three servers and itself", complete).await;
        assert!(!has_ended(&mut child), "{name}: {}", stderr(&wait_for_exit(child).await));
        signal(name, &child).await;
        let output = wait_for_exit(child).await;
        assert_eq!(output.status.code(), status, "{name}: {}", stderr(&output));
        until("all gone", || processes_of(folder.path()) == 0).await;
    }
}

/// The program, which makes its own folder in this one.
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
    until("three servers with data there", || processes_of(folder.path()) == 3).await;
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
