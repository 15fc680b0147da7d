//! Parses durations and lists as people type them.

use std::time::Duration;

/// Parses a number of seconds, or a duration with units.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
    humantime::parse_duration(&format!("{text}{unit}"))
        .map_err(|_| "expected a number of seconds, or a duration such as 500ms, 10m or 2h")
}

/// The items of one argument, which are separated by commas.
#[derive(Clone, Debug)]
pub(crate) struct List<T>(Vec<T>);

impl<T: Clone> List<T> {
    /// Parses each item. The last one may be followed by a comma.
    pub(crate) fn parse<E>(text: &str, parse_item: fn(&str) -> Result<T, E>) -> Result<Self, E> {
        let list = text.trim_end().strip_suffix(',').unwrap_or(text);
        list.split(',').map(parse_item).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the items of all `arguments`.
    pub(crate) fn concat(arguments: &[Self]) -> Vec<T> {
        arguments.iter().flat_map(|list| list.0.iter().cloned()).collect()
    }
}
