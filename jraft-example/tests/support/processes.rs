//! Helpers to run and count this crate's processes.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

pub(crate) use jraft_test_support::polling::wait_until;
use jraft_test_support::process::Process;

pub(crate) const SERVER: &str = env!("CARGO_BIN_EXE_counter-server");
pub(crate) const CLIENT: &str = env!("CARGO_BIN_EXE_counter-client");
pub(crate) const CLUSTER: &str = env!("CARGO_BIN_EXE_counter-cluster");
pub(crate) const ELECTION_DEMO: &str = env!("CARGO_BIN_EXE_election-demo");

/// Runs a binary to completion.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Output {
    start(program, arguments).wait_with_output()
}

pub(crate) fn start(program: &str, arguments: &[&str]) -> Process {
    Process::start(Command::new(program).args(arguments))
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

#[expect(clippy::disallowed_methods, reason = "child processes run in real time")]
pub(crate) fn sleep_ms(millis: u64) {
    std::thread::sleep(Duration::from_millis(millis));
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}
