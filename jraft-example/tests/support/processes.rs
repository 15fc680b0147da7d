//! Helpers to run this crate's processes.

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
