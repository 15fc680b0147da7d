//! The `jraft-kv` program.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use jraft_kv::cli::Cli;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = tokio::runtime::Runtime::new().map_err(Into::into).and_then(|tokio| {
        let result = tokio.block_on(cli.run());
        // Dropping the runtime would wait for a blocked disk.
        tokio.shutdown_background();
        result
    });
    result.map_or_else(
        |error| {
            drop(writeln!(std::io::stderr(), "error: {error}"));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
