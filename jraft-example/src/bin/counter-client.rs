//! `counter-client`: reads the counter, and adds to it (`CounterClient`).

use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use jraft_example::client::commands::{self, ClientArgs};
use jraft_example::logging::print_error;

#[tokio::main]
async fn main() -> ExitCode {
    let args = ClientArgs::parse();
    let runtime = match args.certificates.runtime().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(error);
            return ExitCode::from(commands::REJECTED);
        }
    };
    let transport = Arc::new(runtime.user_client());
    let mut out = io::stdout();
    let mut err = io::LineWriter::new(io::stderr());
    match commands::run(args, transport, &mut out, &mut err).await {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            // It was done, and the result cannot be shown.
            print_error(format_args!("cannot print: {error}"));
            ExitCode::from(commands::UNKNOWN)
        }
    }
}
