//! `counter-client`: reads and increments the counter. Corresponds to SOFAJRaft's `CounterClient`.

use std::io;
use std::process::ExitCode;

use clap::Parser;
use jraft_core::option::RuntimeOptions;
use jraft_example::client::{self, ClientArgs};
use jraft_example::logging::print_error;

#[tokio::main]
async fn main() -> ExitCode {
    let args = ClientArgs::parse();
    let mut options = RuntimeOptions::default();
    args.protocol.apply_to(&mut options);
    let runtime = match args.tls.runtime_builder().options(options).build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(error);
            return ExitCode::from(client::REJECTED);
        }
    };
    let mut out = io::stdout();
    let mut err = io::LineWriter::new(io::stderr());
    match client::run(args, &runtime, &mut out, &mut err).await {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            // The request may have succeeded, but its result could not be printed.
            print_error(format_args!("failed to write output: {error}"));
            ExitCode::from(client::UNKNOWN)
        }
    }
}
