//! Selects what a test runs: one plan, or the plans generated from a range of seeds. The
//! environment variables `JRAFT_SIM_PLAN` and `JRAFT_SIM_SEEDS` override the seeds that the test
//! specifies.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use crate::plan;

/// A complete description of one simulated run: members, network, and faults with their times.
///
/// The text form has one line per item. A failing test prints its plan and writes it to a file;
/// [`Sim::plan`](crate::Sim::plan) replays it.
#[derive(Clone, PartialEq, Eq)]
pub struct Plan(pub(crate) plan::Plan);

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Plan of seed {}", self.0.seed)
    }
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let plan: plan::Plan = text.parse()?;
        if !plan.forwarding {
            return Err("missing line \"forwarding\"".to_owned());
        }
        Ok(Self(plan))
    }
}

#[expect(clippy::disallowed_methods, reason = "only the test harness reads the environment")]
fn env_setting<T>(name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(parse(&text).unwrap_or_else(|error| panic!("{name}: {error}")))
}

/// Returns the plan in the file named by `JRAFT_SIM_PLAN`, if set.
pub(crate) fn plan() -> Option<Plan> {
    env_setting("JRAFT_SIM_PLAN", read_plan)
}

/// Returns the range in `JRAFT_SIM_SEEDS`, if set.
pub(crate) fn seeds() -> Option<Range<u64>> {
    env_setting("JRAFT_SIM_SEEDS", parse_seeds)
}

fn read_plan(path: &str) -> Result<Plan, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{path}: {error}"))?;
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    text.parse().map_err(|error| format!("{path}: {error}"))
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let seeds = text.split_once("..").and_then(|(first, end)| {
        let seeds: Range<u64> = first.parse().ok()?..end.parse().ok()?;
        (!seeds.is_empty()).then_some(seeds)
    });
    seeds.ok_or_else(|| format!("{text:?} is not a range of seeds such as 1..100"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seed_range() {
        assert_eq!(parse_seeds("3..7"), Ok(3..7));
        for invalid in ["", "7", "7..3", "a..b"] {
            assert!(parse_seeds(invalid).unwrap_err().contains("such as 1..100"), "{invalid}");
        }
    }

    #[test]
    fn rejects_invalid_plan() {
        assert!(read_plan("no/such.plan").unwrap_err().starts_with("no/such.plan: "));
        assert!("seed 1\nbogus 5\n".parse::<Plan>().unwrap_err().contains("bogus"));
        let typo = "seed 1\nnet delay 1..2 tail 0..0 loss 0 duplicate 0 inorder report-loss\n";
        assert!(typo.parse::<Plan>().unwrap_err().contains("expected `in-order` or `any-order`"));
        assert!(
            plan::Plan::default().to_string().parse::<Plan>().unwrap_err().contains("forwarding")
        );
    }
}
