//! Parses and validates the arguments of a request.

mod arguments;
mod parse;
mod table;
#[cfg(test)]
mod tests;
mod types;

use bytes::Bytes;

use self::arguments::{Arguments, slots_of};
use self::table::Parser;
pub use self::table::{COMMANDS, Spec};
pub use self::types::{Command, Credentials, Global, Session, Transaction};
use crate::resp::Reply;

/// Parses a command with its name. `now_ms` is the wall clock in Unix milliseconds.
///
/// # Errors
/// Returns the error reply, in the words of Redis where it has the same error.
pub fn parse(request: Vec<Bytes>, now_ms: i64) -> Result<Command, Reply> {
    let spec = check(&request)?;
    let slots = slots_of(spec.keys(&request))?;
    let args = &mut Arguments::new(spec.name, request, now_ms);
    match spec.parser {
        Parser::Reads(parse) => Ok(Command::Read(slots, parse(args)?)),
        Parser::Writes(parse) => Ok(Command::Write(slots, parse(args)?)),
        Parser::Evaluates { has_source, is_read_only } => {
            parse::eval(args, has_source, is_read_only)
        }
        Parser::Constant(parse) => parse(args).map(Command::Constant),
        Parser::Other(parse) => parse(args),
    }
}

/// Checks only the name of a command and the number of its arguments.
pub(crate) fn check(request: &[Bytes]) -> Result<&'static Spec, Reply> {
    match request.first().and_then(|name| Spec::find(name)) {
        Some(spec) if spec.accepts(request.len()) => Ok(spec),
        Some(spec) => Err(arguments::wrong_number(spec.name)),
        None => Err(unknown_command(request)),
    }
}

/// Returns the approximate memory of a request. Its encoding as a command is shorter.
pub(crate) fn size(request: &[Bytes]) -> usize {
    const ARGUMENT_OVERHEAD: usize = 64;
    request.iter().map(|word| word.len() + ARGUMENT_OVERHEAD).sum()
}

fn unknown_command(request: &[Bytes]) -> Reply {
    let mut words = request.iter().take(4).map(|word| format!("'{}'", arguments::excerpt(word)));
    let name = words.next().unwrap_or_default();
    let rest: String = words.map(|word| word + " ").collect();
    Reply::error(format!("unknown command {name}, with args beginning with: {rest}"))
}
