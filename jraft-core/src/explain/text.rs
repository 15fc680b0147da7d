//! Formats times, durations and peer lists for diagnoses.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use jraft_spi::PeerId;

/// The last millisecond of the year 9999, which is the latest time that RFC 3339 can represent.
const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_999;

/// Returns the UTC date and time of day of a Unix timestamp in milliseconds.
fn date_and_time(millis: u64) -> (String, String) {
    let time = UNIX_EPOCH + Duration::from_millis(millis.min(MAX_TIMESTAMP_MS));
    let text = humantime::format_rfc3339_millis(time).to_string();
    let (date, time) = text.trim_end_matches('Z').split_once('T').unwrap_or_default();
    (date.to_owned(), time.to_owned())
}

/// Displays a Unix timestamp in milliseconds as a UTC time of day: `12:00:03.412`.
pub(crate) struct TimeOfDay(pub(crate) u64);

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, time) = date_and_time(self.0);
        f.write_str(&time)
    }
}

/// Displays a Unix timestamp in milliseconds with its date: `2026-12-22 12:00:03.412 UTC`.
pub(crate) struct DateTime(pub(crate) u64);

impl DateTime {
    /// Returns the timestamp in a form that is valid in file names and sorts chronologically.
    pub(crate) fn to_file_name_part(&self) -> String {
        self.to_string().trim_end_matches(" UTC").replace(' ', "T").replace(':', "-")
    }
}

impl fmt::Display for DateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (date, time) = date_and_time(self.0);
        write!(f, "{date} {time} UTC")
    }
}

/// Displays a number of milliseconds in a suitable unit: `930 ms`, `5.2 s`, `72 s`.
pub(super) struct Millis(pub(super) u64);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            millis @ 0..1000 => write!(f, "{millis} ms"),
            millis @ 1000..60_000 => write!(f, "{}.{} s", millis / 1000, millis % 1000 / 100),
            millis => write!(f, "{} s", millis / 1000),
        }
    }
}

/// Joins peers as `a, b and c`.
pub(super) fn join_peers<'a>(peers: impl IntoIterator<Item = &'a PeerId>) -> String {
    let mut names: Vec<String> = peers.into_iter().map(ToString::to_string).collect();
    match names.pop() {
        Some(last) if names.is_empty() => last,
        Some(last) => format!("{} and {last}", names.join(", ")),
        None => "no peer".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_and_durations() {
        for (millis, text) in [
            (0, "1970-01-01 00:00:00.000 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00.000 UTC"),
            (1_798_761_599_999, "2026-12-31 23:59:59.999 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00.000 UTC"),
            (u64::MAX, "9999-12-31 23:59:59.999 UTC"),
        ] {
            assert_eq!(DateTime(millis).to_string(), text);
        }
        assert_eq!(DateTime(0).to_file_name_part(), "1970-01-01T00-00-00.000");
        let durations = [930, 5_230, 72_000].map(|millis| Millis(millis).to_string());
        assert_eq!(durations, ["930 ms", "5.2 s", "72 s"]);
    }

    #[test]
    fn joins_peer_names() {
        let [a, b, c]: [PeerId; 3] = ["a:1", "b:1", "c:1"].map(|name| name.parse().unwrap());
        assert_eq!(join_peers([&a]), "a:1");
        assert_eq!(join_peers([&a, &b, &c]), "a:1, b:1 and c:1");
    }
}
