//! A cursor over the arguments of a command.

use bytes::Bytes;

use super::types::Command;
use crate::api::{Slots, Ttl};
use crate::limits::MAX_KEY_BYTES;
use crate::resp::{Reply, parse_float, parse_integer};

/// A parsed value, or the error reply.
pub(super) type Parsed<T = Command> = Result<T, Reply>;

/// The arguments that are not parsed yet.
pub(super) struct Arguments {
    pub(super) command: &'static str,
    rest: std::vec::IntoIter<Bytes>,
    pub(super) now_ms: i64,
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
    pub(super) fn new(command: &'static str, request: Vec<Bytes>, now_ms: i64) -> Self {
        let mut rest = request.into_iter();
        rest.next();
        Self { command, rest, now_ms }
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

    pub(super) fn float(&mut self) -> Parsed<f64> {
        parse_float(&self.next()?).ok_or_else(|| Reply::error("value is not a valid float"))
    }

    /// Returns the next argument, which is a key or the name of a field.
    pub(super) fn name(&mut self) -> Parsed<Bytes> {
        let name = self.next()?;
        if name.len() > MAX_KEY_BYTES {
            return Err(Reply::too_large("the name", MAX_KEY_BYTES));
        }
        Ok(name)
    }

    /// Returns the rest as names with their values.
    pub(super) fn pairs(&mut self) -> Parsed<Vec<(Bytes, Bytes)>> {
        if !self.len().is_multiple_of(2) {
            return Err(self.wrong_number());
        }
        (0..self.len() / 2).map(|_| Ok((self.name()?, self.next()?))).collect()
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
        let unix_ms = unix_ms.ok_or_else(|| self.invalid_time())?;
        let ms = unix_ms.saturating_sub(self.now_ms).try_into().unwrap_or(0);
        Ok(Ttl { ms, unix_ms, is_absolute: matches!(unit, Unit::UnixSeconds | Unit::UnixMillis) })
    }

    fn invalid_time(&self) -> Reply {
        Reply::error(format!("invalid expire time in '{}' command", self.command))
    }

    pub(super) fn wrong_number(&self) -> Reply {
        wrong_number(self.command)
    }
}

/// Checks the length of `keys`, and returns their slots.
pub(super) fn slots_of<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Parsed<Slots> {
    let mut slots = Slots::None;
    for key in keys {
        if key.len() > MAX_KEY_BYTES {
            return Err(Reply::too_large("the key", MAX_KEY_BYTES));
        }
        slots = slots.union(Slots::One(resp_rs::cluster::hash_slot(key)));
    }
    Ok(slots)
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
