//! Parses the arguments of a script command: keywords, numbers, durations and message kinds.

use std::iter::Peekable;
use std::str::{FromStr, SplitWhitespace};
use std::time::Duration;

use jraft_sim::net::links::MessageKind;

/// A cursor over the words of a command.
pub(super) struct Words<'a>(Peekable<SplitWhitespace<'a>>);

impl<'a> Words<'a> {
    pub(super) fn new(line: &'a str) -> Self {
        Self(line.split_whitespace().peekable())
    }

    /// Consumes the next word.
    pub(super) fn word(&mut self) -> Result<&'a str, String> {
        self.0.next().ok_or_else(|| "unexpected end of line".to_owned())
    }

    /// Consumes the next word, if there is one.
    pub(super) fn next_word(&mut self) -> Option<&'a str> {
        self.0.next()
    }

    /// Consumes the next word if it satisfies `predicate`.
    pub(super) fn word_if(&mut self, predicate: impl FnOnce(&str) -> bool) -> Option<&'a str> {
        self.0.next_if(|word| predicate(word))
    }

    /// Returns the next word without consuming it.
    pub(super) fn peek(&mut self) -> Option<&'a str> {
        self.0.peek().copied()
    }

    /// Consumes the next word if it equals `word`, and returns whether it did.
    pub(super) fn take_keyword(&mut self, word: &str) -> bool {
        self.word_if(|next| next == word).is_some()
    }

    /// Consumes `word`, or fails.
    pub(super) fn expect(&mut self, word: &str) -> Result<(), String> {
        if self.take_keyword(word) { Ok(()) } else { Err(format!("expected {word:?}")) }
    }

    /// Parses the next word.
    pub(super) fn value<T: FromStr>(&mut self) -> Result<T, String> {
        let word = self.word()?;
        word.parse()
            .map_err(|_| format!("invalid value {word:?}: expected {}", std::any::type_name::<T>()))
    }

    /// Consumes the next word if it is a number.
    pub(super) fn number(&mut self) -> Option<u64> {
        self.word_if(|word| word.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
    }

    /// Consumes all consecutive numbers.
    pub(super) fn numbers<T: FromStr>(&mut self) -> Vec<T> {
        std::iter::from_fn(|| {
            let number = self.peek()?.parse().ok();
            number.inspect(|_| _ = self.0.next())
        })
        .collect()
    }

    /// Parses a duration such as `500ms`.
    pub(super) fn duration(&mut self) -> Result<Duration, String> {
        parse_duration(self.word()?)
    }

    /// Parses an optional timeout such as `within 3s`. Returns `default` if there is none.
    pub(super) fn timeout_or(&mut self, default: Duration) -> Result<Duration, String> {
        if self.take_keyword("within") { self.duration() } else { Ok(default) }
    }

    /// Consumes all remaining words.
    pub(super) fn rest(&mut self) -> Vec<&'a str> {
        self.0.by_ref().collect()
    }

    /// Fails if any word remains.
    pub(super) fn end(&mut self) -> Result<(), String> {
        match self.0.next() {
            None => Ok(()),
            Some(word) => Err(format!("unexpected argument {word:?}")),
        }
    }
}

/// Parses a duration such as `20us`, `500ms` or `3s`.
pub(super) fn parse_duration(word: &str) -> Result<Duration, String> {
    let units = [("us", 1), ("ms", 1_000), ("s", 1_000_000)];
    let parsed = units.iter().find_map(|(unit, micros)| {
        let number: u64 = word.strip_suffix(unit)?.parse().ok()?;
        Some(Duration::from_micros(number * micros))
    });
    parsed.ok_or_else(|| format!("invalid duration {word:?}: expected a form like 500ms"))
}

/// Parses a range such as `100ms..2s`, or a single duration.
pub(super) fn parse_duration_range(word: &str) -> Result<(Duration, Duration), String> {
    match word.split_once("..") {
        Some((from, to)) => Ok((parse_duration(from)?, parse_duration(to)?)),
        None => parse_duration(word).map(|time| (time, time)),
    }
}

/// Parses a range of durations into microseconds.
pub(super) fn parse_micros_range(word: &str) -> Result<(u64, u64), String> {
    let (from, to) = parse_duration_range(word)?;
    Ok((from.as_micros() as u64, to.as_micros() as u64))
}

/// Parses a comma-separated list of message kinds.
pub(super) fn parse_kinds(word: &str) -> Result<Vec<MessageKind>, String> {
    let parse_kind =
        |name| MessageKind::from_name(name).ok_or_else(|| format!("unknown message kind {name:?}"));
    word.split(',').map(parse_kind).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_require_unit() {
        assert_eq!(parse_duration("20us"), Ok(Duration::from_micros(20)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(
            parse_duration_range("1s..3s"),
            Ok((Duration::from_secs(1), Duration::from_secs(3)))
        );
        assert_eq!(parse_micros_range("7ms"), Ok((7_000, 7_000)));
        for invalid in ["5", "s", "5m", "-5s"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn consumes_only_matching_words() {
        let mut words = Words::new("run 3 within 5s end");
        assert_eq!((words.take_keyword("stop"), words.take_keyword("run")), (false, true));
        assert_eq!((words.number(), words.number()), (Some(3), None));
        assert_eq!(words.timeout_or(Duration::ZERO), Ok(Duration::from_secs(5)));
        assert!(words.end().is_err());
        assert_eq!(words.timeout_or(Duration::ZERO), Ok(Duration::ZERO));
        assert!(words.end().is_ok());
    }

    #[test]
    fn parses_message_kinds() {
        assert_eq!(
            parse_kinds("vote,heartbeat-response"),
            Ok(vec![MessageKind::Vote, MessageKind::HeartbeatResponse])
        );
        assert!(parse_kinds("votes").is_err());
    }
}
