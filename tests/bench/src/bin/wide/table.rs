//! The result of one measurement, and the table of their medians.

use std::collections::BTreeMap;
use std::io::{self, Write};

use jraft_cluster::BoxError;
use serde::{Deserialize, Serialize};

/// The result of one case in one round. A section prints it as JSON, which later builds read.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) label: String,
    pub(crate) calls_per_s: Option<f64>,
    /// The time of one execution without Raft.
    pub(crate) plain_us: Option<f64>,
    /// What one call takes. Lower is better.
    pub(crate) cost: f64,
    pub(crate) reference: String,
    pub(crate) reference_cost: f64,
    /// The number of calls that were rejected because of an overload.
    pub(crate) overloaded: u64,
}

impl Row {
    pub(crate) fn set_costs(&mut self, cost: f64, reference: &str, reference_cost: f64) {
        self.cost = cost;
        self.reference = reference.to_owned();
        self.reference_cost = reference_cost;
    }

    /// Compares calls per second, as the microseconds between two calls.
    pub(crate) fn set_rates(&mut self, rate: f64, reference: &str, reference_rate: f64) {
        self.set_costs(1e6 / rate, reference, 1e6 / reference_rate);
    }

    pub(crate) fn print_json(&self) -> Result<(), BoxError> {
        Ok(writeln!(io::stdout(), "{}", serde_json::to_string(self)?)?)
    }
}

/// The rounds of each label.
pub(crate) type Results = BTreeMap<String, Vec<Row>>;

/// Writes the medians of `new`, worst ratio first. `gain` is the cost in `old` divided by that.
pub(crate) fn write(out: &mut impl Write, new: &Results, old: &Results) -> io::Result<()> {
    let ratio = |rounds: &[Row]| median(rounds, |row| Some(row.cost / row.reference_cost));
    let cost = |rounds: &[Row]| median(rounds, |row| Some(row.cost));
    let mut lines: Vec<_> =
        new.iter().map(|(label, rounds)| (ratio(rounds), label, rounds)).collect();
    lines.sort_by(|(left, ..), (right, ..)| right.partial_cmp(left).expect("costs are positive"));

    let mut write_line = |[label, rate, cost, plain, bound, reference, ratio, gain]: [&str; 8]| {
        let line = format!(
            "{label:44} {rate:>9} {cost:>9} {plain:>9} {bound:>9} {reference:10} {ratio:>6} {gain:>6}"
        );
        writeln!(out, "{}", line.trim_end())
    };
    let gain = if old.is_empty() { "" } else { "gain" };
    write_line(["case", "calls/s", "cost", "plain", "reference", "", "ratio", gain])?;
    for (ratio, label, rounds) in lines {
        let old_cost = old.get(label).and_then(|rounds| cost(rounds));
        write_line([
            label,
            &number(median(rounds, |row| row.calls_per_s)),
            &number(cost(rounds)),
            &number(median(rounds, |row| row.plain_us)),
            &number(median(rounds, |row| Some(row.reference_cost))),
            &rounds[0].reference,
            &number(ratio),
            &number(old_cost.zip(cost(rounds)).map(|(old, new)| old / new)),
        ])?;
    }
    for (label, rounds) in new {
        if let count @ 1.. = rounds.iter().map(|row| row.overloaded).sum::<u64>() {
            writeln!(out, "{label}: {count} calls were rejected because of an overload")?;
        }
    }
    Ok(())
}

fn median(rounds: &[Row], value: impl Fn(&Row) -> Option<f64>) -> Option<f64> {
    let mut values: Vec<f64> = rounds.iter().filter_map(value).collect();
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(values[last / 2].midpoint(values[last.div_ceil(2)]))
}

fn number(value: Option<f64>) -> String {
    match value {
        None => String::new(),
        Some(value @ ..10.0) => format!("{value:.2}"),
        Some(value @ ..100.0) => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}
