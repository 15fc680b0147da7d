//! What a test says when a rule breaks, and the files that it leaves.

use std::fs;
use std::io;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::thread;

use jraft_core::PeerId;

use crate::page::{Page, time};
use crate::sim::observer::timeline::Timeline;
use crate::sim::plan::Plan;
use crate::story::{self, Row, headlines};

/// A rule that broke in a run.
pub(crate) struct Failure {
    pub(crate) plan: Plan,
    pub(crate) broken: String,
    pub(crate) timeline: Timeline,
}

impl Failure {
    /// Writes the plan and the page of a test, and returns what to tell people.
    pub(crate) fn keep(&self, test: &str) -> String {
        let Self { plan, broken, timeline } = self;
        let (names, lines) = timeline.lines();
        let rows = story::tell(&lines, names.len());
        let files = match self.write(&folder(), test, &names, &rows) {
            Ok((plan, page)) => format!(
                "All events, for a browser: {}\nThe same again: JRAFT_SIM_PLAN={} cargo test {test}",
                page.display(),
                plan.display()
            ),
            Err(why) => format!("The page with all events cannot be written: {why}"),
        };
        let headlines = headlines(&rows);
        let short = headlines
            .iter()
            .map(|(_, row)| format!("{:>10} ms  {}\n", time(row.at), row.headline()));
        // The plan begins with comments that repeat the rule.
        let plan_text = plan.to_string();
        let settings = plan_text.lines().filter(|line| !line.starts_with('#'));
        format!(
            "{broken}\n\nIn short:\n{}\n{files}\n\nThe plan of seed {}:\n{}\n",
            short.collect::<String>(),
            plan.seed,
            settings.collect::<Vec<_>>().join("\n")
        )
    }

    fn write(
        &self,
        folder: &Path,
        test: &str,
        names: &[PeerId],
        rows: &[Row],
    ) -> io::Result<(PathBuf, PathBuf)> {
        fs::create_dir_all(folder)?;
        let file = |end: &str| folder.join(format!("{}.{end}", test.replace("::", "-")));
        fs::write(file("plan"), self.plan.to_string())?;
        let Self { plan, broken, .. } = self;
        let page = Page { test, broken, plan, names, rows };
        fs::write(file("html"), page.render())?;
        Ok((file("plan"), file("html")))
    }
}

/// `target/jraft-sim`, wherever `target` is.
fn folder() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    // Cargo marks the folders that it builds in.
    let target = program.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
    target.unwrap_or_else(|| Path::new("target")).join("jraft-sim")
}

/// The name of the test that runs, or its place in the code.
#[track_caller]
pub(crate) fn test_name() -> String {
    let place = Location::caller();
    let file = Path::new(place.file()).file_stem().unwrap_or_default().to_string_lossy();
    match thread::current().name() {
        Some(name) if name != "main" => name.to_owned(),
        _ => format!("{file}-{}", place.line()),
    }
}
