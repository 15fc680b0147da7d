//! Runs the benchmark binaries briefly and checks their output.
#![cfg(target_os = "linux")] // The benchmarks read their use of resources from `/proc`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod app;
mod bench;
mod kill_loop;

use std::process::{Command, Output};

use jraft_test_support::process;

/// Runs a binary to completion. Returns the exit code, stdout and stderr.
fn run(program: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = process::run(Command::new(program).args(arguments));
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[test]
fn invalid_arguments_give_exit_code_2_and_help_shows_examples() {
    for (program, invalid_args) in
        [(bench::PROGRAM, &["--self", "a:1"][..]), (kill_loop::PROGRAM, &["--leader", "--random"])]
    {
        let (status, _, err) = run(program, invalid_args);
        assert_eq!(status, Some(2), "{err}");
        assert!(run(program, &["--help"]).1.contains("Example"), "{program}");
    }
}
