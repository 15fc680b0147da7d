//! Parses and validates the arguments of a request.

mod arguments;
mod parse;
mod table;
#[cfg(test)]
mod tests;
mod types;

use bytes::Bytes;

use self::arguments::Arguments;
use self::table::Parser;
pub use self::table::{COMMANDS, Spec};
pub use self::types::{Command, Credentials, Global, Session};
use crate::limits::MAX_KEY_BYTES;
use crate::resp::Reply;

/// Parses a command with its name. `now_ms` is the wall clock in Unix milliseconds.
///
/// # Errors
/// Returns the error reply, in the words of Redis where it has the same error.
pub fn parse(request: Vec<Bytes>, now_ms: i64) -> Result<Command, Reply> {
    let Some(spec) = request.first().and_then(|name| Spec::find(name)) else {
        return Err(unknown_command(&request));
    };
    if !spec.accepts(request.len()) {
        return Err(arguments::wrong_number(spec.name));
    }
    let slot = slot_of(spec.keys(&request))?;
    let args = &mut Arguments::new(spec.name, request, now_ms);
    match spec.parser {
        Parser::Reads(parse) => Ok(Command::Read(slot, parse(args)?)),
        Parser::Writes(parse) => Ok(Command::Write(slot, parse(args)?)),
        Parser::Other(parse) => parse(args),
    }
}

/// Returns the common hash slot of `keys`, or 0 if there are none.
fn slot_of<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Result<u16, Reply> {
    let mut common = None;
    for key in keys {
        if key.len() > MAX_KEY_BYTES {
            return Err(Reply::error(format!(
                "the key exceeds the limit of {MAX_KEY_BYTES} bytes"
            )));
        }
        let slot = resp_rs::cluster::hash_slot(key);
        if *common.get_or_insert(slot) != slot {
            let message = "CROSSSLOT Keys in request don't hash to the same slot";
            return Err(Reply::Error(message.into()));
        }
    }
    Ok(common.unwrap_or(0))
}

fn unknown_command(request: &[Bytes]) -> Reply {
    let mut words = request.iter().take(4).map(|word| format!("'{}'", arguments::excerpt(word)));
    let name = words.next().unwrap_or_default();
    let rest: String = words.map(|word| word + " ").collect();
    Reply::error(format!("unknown command {name}, with args beginning with: {rest}"))
}
