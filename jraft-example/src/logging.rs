//! What goes to standard error: log lines, and why a program ends. Each line is written in one piece, since standard output may go to the same
//! file.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Mutex;

use slog::{Drain, Level, Logger, o};
use slog_term::{Decorator, FullFormat, PlainSyncDecorator, TermDecorator};

use crate::settings::SettingsError;

/// A logger of lines at `level` and above. A thread of the library calls it, so it may be slow, and what it cannot write is lost.
pub fn to_stderr(level: Level) -> Logger {
    // Colours need many small writes.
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

/// The exit status of a program, which says on standard error what went wrong: 2 for an option that is not accepted, otherwise 1.
pub fn exit_status(result: Result<ExitCode, Box<dyn Error>>) -> ExitCode {
    result.unwrap_or_else(|error| {
        print_error(&error);
        ExitCode::from(if error.is::<SettingsError>() { 2 } else { 1 })
    })
}

/// Says why a program ends.
pub fn print_error(reason: impl Display) {
    // Without a reader there is nobody to tell.
    let _ = io::stderr().write_all(format!("{reason}\n").as_bytes());
}
