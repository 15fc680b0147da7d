//! Formats numbers for people.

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

/// Formats a size with a binary unit, such as `1.5 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.max(1).ilog(1024);
    let value = bytes as f64 / 1024_u64.pow(power) as f64;
    let decimals = usize::from(power > 0 && value < 10.0);
    format!("{value:.decimals$} {}", UNITS[power as usize])
}
