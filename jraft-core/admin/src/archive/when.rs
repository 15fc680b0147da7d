//! Parses times as people type them.

use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, FixedOffset, NaiveDate};
use jraft_archive::Time;

const EXPECTED: &str =
    "expected a time such as 2027-01-05T09:14:00Z, '2027-01-05 10:14 +01:00' or '10m ago'";
const NO_ZONE: &str = "the time needs hours, minutes and a zone: add Z for UTC, or an offset such \
                       as +01:00. Names other than UTC are ambiguous";
/// The formats that chrono does not try by itself.
const FORMATS: [&str; 4] = ["%F %R %#z", "%FT%R %#z", "%F %T%.f %#z", "%FT%T%.f %#z"];

/// A time on the command line.
#[derive(Clone, Copy, Debug)]
pub(super) enum When {
    At(Time),
    Ago(Duration),
}

impl When {
    pub(super) fn resolve(self, now: Time) -> Time {
        match self {
            Self::At(time) => time,
            Self::Ago(duration) => now.minus(duration),
        }
    }
}

impl FromStr for When {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        if let Some(duration) = text.to_lowercase().strip_suffix("ago") {
            return humantime::parse_duration(duration.trim()).map(Self::Ago).map_err(|_| EXPECTED);
        }
        let text = &text.to_uppercase().replace("UTC", "Z");
        let formatted =
            || FORMATS.iter().find_map(|format| DateTime::parse_from_str(text, format).ok());
        match text.parse::<DateTime<FixedOffset>>().ok().or_else(formatted) {
            Some(time) => {
                Ok(Self::At(Time(time.timestamp_millis().try_into().map_err(|_| EXPECTED)?)))
            }
            None if NaiveDate::parse_and_remainder(text, "%F").is_ok() && is_without_zone(text) => {
                Err(NO_ZONE)
            }
            None => Err(EXPECTED),
        }
    }
}

fn is_without_zone(text: &str) -> bool {
    !text.ends_with('Z') && !text.contains('+') && text.matches('-').count() <= 2
}
