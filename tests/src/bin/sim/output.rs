//! Standard output, which its reader may close.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};

/// What a shell tells of a program that wrote to a closed pipe.
const EXIT_BROKEN_PIPE: i32 = 128 + 13;

/// Writes, or ends the program: nobody reads what follows either.
pub(crate) fn write(args: Arguments<'_>) {
    let mut out = io::stdout().lock();
    match out.write_fmt(args).and_then(|()| out.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(EXIT_BROKEN_PIPE),
        Err(error) => panic!("standard output: {error}"),
    }
}
