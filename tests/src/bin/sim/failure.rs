//! Shows a violation: the end of the timeline, and the plan that replays it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jraft_tests::sim::plan::Plan;
use jraft_tests::sim::plan::shrink::invariant_of;
use jraft_tests::sim::run::Report;
use jraft_tests::sim::trace::Trace;

use crate::batch::run_plan;

/// The beginning of all commands that are shown.
pub(crate) const COMMAND: &str = "cargo run --release -p jraft-tests --bin sim --";

/// The default folder for plans of failures: `target/sim` for `target/release/sim`.
pub(crate) fn default_folder() -> PathBuf {
    let program = std::env::current_exe().ok();
    let target = program.as_deref().and_then(|program| program.ancestors().nth(2));
    target.map_or_else(|| Path::new("target").join("sim"), |target| target.join("sim"))
}

/// Writes the plan of a failure, and returns the path as a person would type it.
pub(crate) fn save_plan(plan: &Plan, violation: &str, folder: &Path) -> io::Result<PathBuf> {
    let mut plan = plan.clone();
    plan.comments.extend(violation.lines().map(str::to_owned));
    plan.expect = Some(invariant_of(violation));
    fs::create_dir_all(folder)?;
    let path = folder.join(format!("seed-{}.plan", plan.seed));
    fs::write(&path, plan.to_string())?;
    Ok(short(&path))
}

/// The path relative to the current folder, if it is in there.
pub(crate) fn short(path: &Path) -> PathBuf {
    let here = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(&here).unwrap_or(path).to_owned()
}

/// The commands for the next steps.
pub(crate) fn next_steps(path: &Path) -> String {
    let path = path.display();
    format!("replay: {COMMAND} replay {path}\nshrink: {COMMAND} shrink {path}")
}

/// Runs the plan again, and shows the end of its timeline. If the run differs this time, it says so: that is a worse bug.
pub(crate) fn rerun_with_timeline(plan: &Plan, before: Option<&Report>, lines: usize) -> String {
    match run_plan(plan, true, &Trace::off()) {
        Err(error) => error.to_string(),
        Ok(report) => {
            let timeline = report.timeline.show(lines);
            match before.filter(|before| before.digest != report.digest) {
                None => timeline,
                Some(_) => format!("I-34: the same plan ran another way this time\n{timeline}"),
            }
        }
    }
}
