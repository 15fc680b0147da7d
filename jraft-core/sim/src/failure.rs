//! The failure report of a test: its panic message, its HTML timeline, and its plan file, which
//! holds the options and faults that reproduce the run.

use std::fs;
use std::io;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::thread;

use jraft_core::PeerId;

use crate::page::{Page, format_millis};
use crate::plan::Plan;
use crate::rows::{self, Row, headlines};
use crate::timeline::Timeline;

/// An invariant violation and the run that produced it.
pub(crate) struct Failure {
    pub(crate) plan: Plan,
    pub(crate) violation: String,
    pub(crate) timeline: Timeline,
}

impl Failure {
    /// Writes the plan and the HTML timeline of `test`, and returns the panic message.
    pub(crate) fn report(&self, test: &str) -> String {
        let Self { plan, violation, timeline } = self;
        let (node_ids, lines) = timeline.lines();
        let rows = rows::build_rows(&lines, node_ids.len());
        let file_locations = match self.write_files(&report_dir(), test, &node_ids, &rows) {
            Ok((plan_path, page_path)) => format!(
                "Timeline: {}\nTo reproduce: JRAFT_SIM_PLAN={} cargo test {test}",
                page_path.display(),
                plan_path.display()
            ),
            Err(error) => format!("Cannot write the timeline: {error}"),
        };
        // The summary lists only the most important rows: leader changes, faults and the violation.
        let headlines = headlines(&rows);
        let summary = headlines
            .iter()
            .map(|(_, row)| format!("{:>10} ms  {}\n", format_millis(row.at), row.headline()));
        // Omit the plan's leading comments, which repeat the violation.
        let plan_text = plan.to_string();
        let settings = plan_text.lines().filter(|line| !line.starts_with('#'));
        format!(
            "{violation}\n\nSummary:\n{}\n{file_locations}\n\nPlan for seed {}:\n{}\n",
            summary.collect::<String>(),
            plan.seed,
            settings.collect::<Vec<_>>().join("\n")
        )
    }

    fn write_files(
        &self,
        dir: &Path,
        test: &str,
        node_ids: &[PeerId],
        rows: &[Row],
    ) -> io::Result<(PathBuf, PathBuf)> {
        fs::create_dir_all(dir)?;
        let path = |extension: &str| dir.join(format!("{}.{extension}", test.replace("::", "-")));
        fs::write(path("plan"), self.plan.to_string())?;
        let Self { plan, violation, .. } = self;
        let page = Page { test, violation, plan, peer_ids: node_ids, rows };
        fs::write(path("html"), page.render())?;
        Ok((path("plan"), path("html")))
    }
}

/// Returns the `jraft-sim` directory inside Cargo's target directory.
pub(crate) fn report_dir() -> PathBuf {
    let executable = std::env::current_exe().unwrap_or_default();
    // Cargo puts this marker file in its target directory.
    let target = executable.ancestors().find(|dir| dir.join("CACHEDIR.TAG").exists());
    target.unwrap_or_else(|| Path::new("target")).join("jraft-sim")
}

/// Returns the name of the running test, which the test harness uses as the thread name. On the
/// main thread or an unnamed one, returns the caller's source location instead.
#[track_caller]
pub(crate) fn test_name() -> String {
    let location = Location::caller();
    let file = Path::new(location.file()).file_stem().unwrap_or_default().to_string_lossy();
    match thread::current().name() {
        Some(name) if name != "main" => name.to_owned(),
        _ => format!("{file}-{}", location.line()),
    }
}
