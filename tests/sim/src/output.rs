//! Writes to standard output. Unlike `print!`, exits quietly instead of panicking if the pipe is
//! closed.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};

/// The exit status that a shell reports for SIGPIPE.
const EXIT_BROKEN_PIPE: i32 = 128 + 13;

/// Writes to standard output, or exits if the pipe is closed.
pub(crate) fn write(args: Arguments<'_>) {
    let mut out = io::stdout().lock();
    match out.write_fmt(args).and_then(|()| out.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(EXIT_BROKEN_PIPE),
        Err(error) => panic!("cannot write to standard output: {error}"),
    }
}
