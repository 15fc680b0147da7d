//! Formats numbers and lists for people.

use std::time::Duration;

/// Formats a duration in a single unit: `350 µs`, `4.1 ms`, `41 ms`, `12 s`, `4 minutes`.
pub fn format_duration(duration: Duration) -> String {
    match (duration.as_secs(), duration.as_micros()) {
        (_, 0) => "0 ms".to_owned(),
        (_, micros @ ..1000) => format!("{micros} µs"),
        (_, micros @ ..10_000) => format!("{:.1} ms", micros as f64 / 1000.0),
        (..10, _) => format!("{} ms", duration.as_millis()),
        (seconds @ ..120, _) => format!("{seconds} s"),
        (seconds @ ..7200, _) => format!("{} minutes", seconds / 60),
        (seconds @ ..172_800, _) => format!("{} hours", seconds / 3600),
        (seconds, _) => format!("{} days", seconds / 86_400),
    }
}

/// Like [`format_duration`], but in whole seconds or a larger unit.
pub fn format_seconds(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..10 => format!("{seconds} s"),
        _ => format_duration(duration),
    }
}

/// Like [`format_duration`], for a number of microseconds.
pub fn format_micros(micros: u64) -> String {
    format_duration(Duration::from_micros(micros))
}

/// Formats `71200` as `71,200`.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count with its noun, such as `1 group` or `2 groups`.
pub fn count_of(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Lists items, separated by commas.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats a size with a binary unit, such as `1.5 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.max(1).ilog(1024);
    let value = bytes as f64 / 1024_u64.pow(power) as f64;
    let decimals = usize::from(power > 0 && value < 10.0);
    format!("{value:.decimals$} {}", UNITS[power as usize])
}
