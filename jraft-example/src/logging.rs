//! Logging and error reporting on stderr.
//!
//! Each line is emitted with a single write, so that it is not interleaved with stdout if both are
//! redirected to the same file.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Mutex;

use slog::{Drain, Level, Logger, o};
use slog_term::{Decorator, FullFormat, PlainSyncDecorator, TermDecorator};

use crate::settings::SettingsError;

/// Returns a logger for records at `level` and above. Write errors are ignored. The logger writes
/// synchronously, which is safe because the Raft library calls it from a dedicated thread.
pub fn to_stderr(level: Level) -> Logger {
    // Colored output splits a line into many small writes, so use it only on a terminal.
    if io::stderr().is_terminal() {
        logger(level, TermDecorator::new().stderr().build())
    } else {
        logger(level, PlainSyncDecorator::new(io::stderr()))
    }
}

fn logger(level: Level, decorator: impl Decorator + Send + 'static) -> Logger {
    let lines = Mutex::new(FullFormat::new(decorator).build());
    Logger::root(slog::LevelFilter::new(lines, level).ignore_res(), o!())
}

/// Prints the error, if any, and returns the exit status: 2 for an invalid option, 1 for other
/// errors.
pub fn exit_status(result: Result<ExitCode, Box<dyn Error>>) -> ExitCode {
    match result {
        Ok(status) => status,
        Err(error) => {
            print_error(&error);
            ExitCode::from(if error.is::<SettingsError>() { 2 } else { 1 })
        }
    }
}

/// Prints an error message to stderr.
pub fn print_error(reason: impl Display) {
    // There is nowhere to report a failure to write to stderr.
    let _ = io::stderr().write_all(format!("{reason}\n").as_bytes());
}
