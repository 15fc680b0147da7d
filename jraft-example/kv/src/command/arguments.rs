//! A cursor over the arguments of a command.

use bytes::Bytes;

use super::types::Command;
use crate::resp::{Reply, parse_integer};
use crate::shard::api::Ttl;

/// A parsed value, or the error reply.
pub(super) type Parsed<T = Command> = Result<T, Reply>;

/// The arguments that are not parsed yet.
pub(super) struct Arguments {
    name: &'static str,
    rest: std::vec::IntoIter<Bytes>,
    now_ms: i64,
}

/// How a command states a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl Arguments {
    pub(super) fn new(name: &'static str, request: Vec<Bytes>, now_ms: i64) -> Self {
        let mut rest = request.into_iter();
        rest.next();
        Self { name, rest, now_ms }
    }

    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn next(&mut self) -> Parsed<Bytes> {
        self.rest.next().ok_or_else(syntax_error)
    }

    /// Returns the next argument in lower case, or `None` at the end.
    pub(super) fn option(&mut self) -> Option<String> {
        self.rest.next().map(|word| excerpt(&word).to_ascii_lowercase())
    }

    pub(super) fn rest(&mut self) -> Vec<Bytes> {
        self.rest.by_ref().collect()
    }

    pub(super) fn integer(&mut self) -> Parsed<i64> {
        integer(&self.next()?)
    }

    /// Parses a time that must be a positive number.
    pub(super) fn positive_ttl(&self, time: &[u8], unit: Unit) -> Parsed<Ttl> {
        if integer(time)? > 0 { self.ttl(time, unit) } else { Err(self.invalid_time()) }
    }

    /// Parses a time, which may be in the past.
    pub(super) fn ttl(&self, time: &[u8], unit: Unit) -> Parsed<Ttl> {
        let number = integer(time)?;
        let unix_ms = match unit {
            Unit::Seconds => number.checked_mul(1000).and_then(|ms| ms.checked_add(self.now_ms)),
            Unit::Millis => number.checked_add(self.now_ms),
            Unit::UnixSeconds => number.checked_mul(1000),
            Unit::UnixMillis => Some(number),
        };
        Ok(Ttl::until(unix_ms.ok_or_else(|| self.invalid_time())?, self.now_ms))
    }

    fn invalid_time(&self) -> Reply {
        Reply::error(format!("invalid expire time in '{}' command", self.name))
    }

    pub(super) fn wrong_number(&self) -> Reply {
        wrong_number(self.name)
    }
}

fn integer(word: &[u8]) -> Parsed<i64> {
    parse_integer(word).ok_or_else(|| Reply::error("value is not an integer or out of range"))
}

pub(super) fn syntax_error() -> Reply {
    Reply::error("syntax error")
}

pub(super) fn wrong_number(name: &str) -> Reply {
    Reply::error(format!("wrong number of arguments for '{name}' command"))
}

/// Returns the start of an argument, to quote in an error.
pub(super) fn excerpt(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(64)]).into_owned()
}
