//! The `jraft-kv` program.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use jraft_kv::cli::Cli;

fn main() -> ExitCode {
    Cli::parse().run().map_or_else(
        |error| {
            drop(writeln!(std::io::stderr(), "error: {error}"));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
