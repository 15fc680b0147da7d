//! Human-readable formatting of numbers and durations.

use std::time::Duration;

/// Formats a number with commas as thousands separators.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration in microseconds, milliseconds or seconds, depending on its size.
pub fn format_duration(duration: Duration) -> String {
    let micros = duration.as_micros();
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..100_000 => format!("{:.1} ms", micros as f64 / 1e3),
        100_000..10_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_thousands_separators() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(format_count(number), text);
        }
    }

    #[test]
    fn durations_have_units() {
        for (micros, text) in
            [(17, "17 µs"), (1_230, "1.2 ms"), (1_234_000, "1234 ms"), (61_000_000, "61.0 s")]
        {
            assert_eq!(format_duration(Duration::from_micros(micros)), text);
        }
    }
}
