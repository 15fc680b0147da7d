//! Aggregates the reports of many runs, as a table or as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use jraft_sim::Digest;
use jraft_sim::checks::coverage::Coverage;
use jraft_sim::fault::armed::FaultCounts;
use jraft_sim::fault::points::all_crash_points;
use jraft_sim::run::Report;
use jraft_sim::workload::history::OperationCounts;
use serde_json::{Value, json};

use crate::batch::RunResult;

/// The totals of a batch of simulation runs, one run per seed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) first_seed: u64,
    /// The number of runs.
    pub(crate) runs: u64,
    /// Simulated nanoseconds.
    pub(crate) simulated_ns: u64,
    messages: u64,
    /// The number of task polls by the simulator's executor.
    polls: u64,
    operations: OperationCounts,
    faults: FaultCounts,
    /// How often each rare protocol state was reached.
    coverage: Coverage,
    /// How often each crash point was reached. A crash point is a named place in the code at which
    /// the simulator can crash a node.
    crash_points: BTreeMap<&'static str, u64>,
    /// The seed and the violation message of each failed run.
    pub(crate) violations: Vec<(u64, String)>,
    /// A hash over the digests of all runs, for comparing two batches. A run's digest is a hash of
    /// all its events.
    digest: Digest,
    /// The CPU time of all threads.
    cpu_time: Duration,
    /// The elapsed wall-clock time.
    pub(crate) real_time: Duration,
    pub(crate) threads: usize,
}

impl Summary {
    /// Creates an empty summary that starts at seed `first_seed`.
    pub(crate) fn new(first_seed: u64) -> Self {
        Self { first_seed, ..Self::default() }
    }

    /// Returns the seed of the next run.
    pub(crate) const fn next_seed(&self) -> u64 {
        self.first_seed + self.runs
    }

    /// Adds a run. Runs must be added in seed order.
    pub(crate) fn add_result(&mut self, result: &RunResult) {
        self.runs += 1;
        self.cpu_time += result.cpu_time;
        if let Some(error) = result.violation() {
            self.violations.push((result.seed, error.to_owned()));
        }
        if let Ok(report) = &result.outcome {
            self.add(report);
        }
    }

    /// Adds the counts of a run.
    pub(crate) fn add(&mut self, report: &Report) {
        self.simulated_ns += report.time;
        self.messages += report.messages;
        self.polls += report.polls;
        self.operations += report.operations;
        self.faults.add(&report.faults);
        self.coverage.add(&report.coverage);
        for (name, count) in &report.crash_point_hits {
            *self.crash_points.entry(name).or_default() += count;
        }
        self.digest.add(report.digest);
    }

    /// Returns the total simulated time in hours. A run's time counts once, not once per node.
    pub(crate) fn hours(&self) -> f64 {
        self.simulated_ns as f64 / 3600e9
    }

    /// Returns the simulated seconds per second of wall-clock time and per second of CPU time.
    fn speeds(&self) -> (f64, f64) {
        let speed_ratio =
            |time: Duration| self.simulated_ns as f64 / 1e9 / time.as_secs_f64().max(1e-9);
        (speed_ratio(self.real_time), speed_ratio(self.cpu_time))
    }

    /// Formats the full summary as a table.
    pub(crate) fn table(&self) -> String {
        let last = self.next_seed().saturating_sub(1);
        let mut text = String::new();
        row(
            &mut text,
            "seeds",
            format!("{} ({} to {last})", thousands(self.runs), self.first_seed),
        );
        text.push_str(&self.format_counts());
        let missed_crash_points = self.missed_crash_points();
        let total = all_crash_points().count();
        let reached = total - missed_crash_points.len();
        row(
            &mut text,
            "crash points reached",
            format!("{reached} of {total}{}", describe_missed(&missed_crash_points)),
        );
        let (real_time_ratio, cpu_time_ratio) = self.speeds();
        let (real_time_ratio, cpu_time_ratio) =
            (thousands(real_time_ratio as u64), thousands(cpu_time_ratio as u64));
        row(
            &mut text,
            "speed",
            format!("{real_time_ratio} x real time with {} threads", self.threads),
        );
        row(&mut text, "speed per core", format!("{cpu_time_ratio} x CPU time"));
        row(&mut text, "violations", thousands(self.violations.len() as u64));
        for (seed, error) in &self.violations {
            row(&mut text, &format!("  seed {seed}"), error.clone());
        }
        text
    }

    /// Formats only the counters.
    pub(crate) fn format_counts(&self) -> String {
        let mut text = String::new();
        row(&mut text, "simulated hours", format!("{:.3}", self.hours()));
        row(&mut text, "messages", thousands(self.messages));
        row(&mut text, "polls", thousands(self.polls));
        for (name, count) in self.rows() {
            row(&mut text, &name, thousands(count));
        }
        row(&mut text, "digest", self.digest());
        text
    }

    /// Returns the named counters for operations, faults and coverage.
    fn rows(&self) -> Vec<(String, u64)> {
        let mut rows = vec![("operations".to_owned(), self.operations.started)];
        // Skip "started", which the "operations" row already shows.
        rows.extend(self.outcomes().into_iter().skip(1).map(|(name, n)| (format!("  {name}"), n)));
        let faults = self.faults.0.iter();
        rows.extend(faults.map(|(kind, &count)| (format!("fault: {kind}"), count)));
        let reached = self.coverage.rows().into_iter();
        rows.extend(reached.map(|(name, n)| (format!("reached: {}", name.replace('_', " ")), n)));
        rows
    }

    const fn outcomes(&self) -> [(&'static str, u64); 4] {
        let OperationCounts { started, succeeded, failed, unknown } = self.operations;
        [("started", started), ("succeeded", succeeded), ("rejected", failed), ("unknown", unknown)]
    }

    fn missed_crash_points(&self) -> Vec<&'static str> {
        all_crash_points().filter(|point| !self.crash_points.contains_key(point)).collect()
    }

    fn digest(&self) -> String {
        format!("{:016x}", self.digest.0)
    }

    /// Returns the summary as JSON.
    pub(crate) fn json(&self) -> Value {
        let (real_time_ratio, cpu_time_ratio) = self.speeds();
        let violations = self.violations.iter();
        let violations: Vec<Value> =
            violations.map(|(seed, text)| json!({ "seed": seed, "text": text })).collect();
        json!({
            "first_seed": self.first_seed,
            "seeds": self.runs,
            "simulated_hours": self.hours(),
            "messages": self.messages,
            "polls": self.polls,
            "operations": self.outcomes().into_iter().collect::<BTreeMap<_, _>>(),
            "faults": self.faults.0,
            "coverage": self.coverage.rows().into_iter().collect::<BTreeMap<_, _>>(),
            "points": self.crash_points,
            "points_missed": self.missed_crash_points(),
            "violations": violations,
            "digest": self.digest(),
            "speed": {
                "real_seconds": self.real_time.as_secs_f64(),
                "cpu_seconds": self.cpu_time.as_secs_f64(),
                "threads": self.threads,
                "real_time_ratio": real_time_ratio,
                "cpu_time_ratio": cpu_time_ratio,
            },
        })
    }
}

fn row(text: &mut String, name: &str, value: String) {
    let _ = writeln!(text, "{name:<40} {value}");
}

fn describe_missed(points: &[&str]) -> String {
    if points.is_empty() { String::new() } else { format!("; not reached: {}", points.join(", ")) }
}

/// Formats a number as `1,234,567`.
pub(crate) fn thousands(number: u64) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_thousands_separators() {
        let texts = [0, 12, 999, 1000, 123_456, 1_234_567].map(thousands);
        assert_eq!(texts, ["0", "12", "999", "1,000", "123,456", "1,234,567"]);
    }

    #[test]
    fn counts_run_error_as_violation() {
        let mut summary = Summary::new(7);
        let outcome = Err("no such option".to_owned());
        summary.add_result(&RunResult { seed: 7, outcome, cpu_time: Duration::ZERO });
        assert_eq!(summary.next_seed(), 8);
        assert_eq!(summary.json()["violations"][0]["seed"], 7);
        assert!(summary.table().contains("no such option"), "{}", summary.table());
    }
}
