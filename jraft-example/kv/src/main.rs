//! The `jraft-kv` program.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use jraft_kv::cli::Cli;

fn main() -> ExitCode {
    match Cli::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            drop(writeln!(std::io::stderr(), "error: {error}"));
            ExitCode::FAILURE
        }
    }
}
