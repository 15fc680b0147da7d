//! Helpers to run, signal and count this crate's processes.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use jraft_example::real_time;
use tokio::process::{Child, Command};

pub(crate) const SERVER: &str = env!("CARGO_BIN_EXE_counter-server");
pub(crate) const CLIENT: &str = env!("CARGO_BIN_EXE_counter-client");
pub(crate) const CLUSTER: &str = env!("CARGO_BIN_EXE_counter-cluster");
pub(crate) const ELECTION_DEMO: &str = env!("CARGO_BIN_EXE_election-demo");

/// Runs a binary to completion.
pub(crate) async fn run(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    real_time::timeout(EXIT_TIMEOUT, output).await.expect("timed out").unwrap()
}

/// Starts a program whose standard output and standard error are piped.
pub(crate) fn start(program: &str, arguments: &[&str]) -> Child {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Waits for the process to exit and returns its output.
pub(crate) async fn wait_for_exit(child: Child) -> Output {
    let output = child.wait_with_output();
    real_time::timeout(EXIT_TIMEOUT, output).await.expect("timed out").unwrap()
}

/// Sends a signal by running the `kill` command. Calling `libc::kill` would need unsafe code, which
/// this crate forbids.
pub(crate) async fn signal(name: &str, child: &Child) {
    let pid = child.id().expect("the process must be running").to_string();
    assert!(Command::new("kill").args([name, &pid]).status().await.unwrap().success());
}

/// Returns the number of processes with `path` in their command line.
pub(crate) fn count_processes(path: &Path) -> usize {
    let path = path.to_str().unwrap();
    let processes = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    processes
        .filter_map(|process| fs::read(process.path().join("cmdline")).ok())
        .filter(|line| String::from_utf8_lossy(line).contains(path))
        .count()
}

/// Waits until `condition` holds.
pub(crate) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        real_time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out waiting for: {description}");
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

const EXIT_TIMEOUT: Duration = Duration::from_secs(120);
