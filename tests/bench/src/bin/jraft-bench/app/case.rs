//! The cases of the benchmark, and their syntax on the command line.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The method that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Call {
    Propose,
    Once,
    Read,
    Get,
    Local,
}

/// The processes in which the callers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Place {
    Leader,
    Follower,
    All,
    Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) call: Call,
    pub(super) place: Place,
    /// The maximum number of calls in flight, in all processes together.
    pub(super) callers: u32,
    /// Calls per second in an open loop, or `None` for a closed loop.
    pub(super) rate: Option<u32>,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.rate.map(|rate| format!("@{rate}")).unwrap_or_default();
        f.pad(&format!("{:?}:{:?}:{}{rate}", self.call, self.place, self.callers).to_lowercase())
    }
}

/// All combinations of the lists in `CALLS:PLACES:CALLERS`.
#[derive(Clone, Debug)]
pub(super) struct Cases(pub(super) Vec<Case>);

impl FromStr for Cases {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [calls, places, loads] = text.split(':').collect::<Vec<_>>()[..] else {
            return Err("expected CALL:PLACE:CALLERS, such as propose:follower:64".to_owned());
        };
        let mut cases = Vec::new();
        for call in calls.split(',') {
            for load in loads.split(',') {
                for place in places.split(',') {
                    cases.push(parse_case(call, place, load)?);
                }
            }
        }
        Ok(Self(cases))
    }
}

fn parse_case(call: &str, place: &str, load: &str) -> Result<Case, String> {
    let call = Call::from_str(call, false)
        .map_err(|_| format!("expected propose, once, read, get or local, got `{call}`"))?;
    let place = Place::from_str(place, false)
        .map_err(|_| format!("expected leader, follower, all or client, got `{place}`"))?;
    // Each of the three members needs a share.
    let min = if place == Place::All { 3 } else { 1 };
    let number = |text: &str, max: u32| {
        let number = text.parse().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("expected a number from {min} to {max}, got `{text}`"))
    };
    let (callers, rate) = match load.split_once('@') {
        Some((callers, rate)) => (callers, Some(number(rate, 100_000_000)?)),
        None => (load, None),
    };
    Ok(Case { call, place, callers: number(callers, 1_000_000)?, rate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_expand_to_all_combinations() {
        let Cases(cases) = "once:all,client:3,8@100".parse().unwrap();
        let names: Vec<_> = cases.iter().map(Case::to_string).collect();
        assert_eq!(names, ["once:all:3", "once:client:3", "once:all:8@100", "once:client:8@100"]);
    }

    #[test]
    fn rejects_invalid_cases() {
        for text in ["read:all", "put:all:3", "read:any:3", "read:all:2", "read:leader:1@0"] {
            assert!(text.parse::<Cases>().is_err(), "{text}");
        }
    }
}
