//! Reports an invariant violation: prints the last events of the run, and saves its plan (the seed,
//! settings and scheduled faults) for replay.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jraft_sim::plan::Plan;
use jraft_sim::plan::shrink::invariant_name;
use jraft_sim::run::Report;

use crate::batch::run_plan;

/// The prefix of the suggested commands.
pub(crate) const COMMAND: &str = "cargo sim";

/// Returns the default directory for failing plans. If this executable is `target/checked/sim`, the
/// directory is `target/sim`.
pub(crate) fn default_dir() -> PathBuf {
    let program = std::env::current_exe().ok();
    let target = program.as_deref().and_then(|program| program.ancestors().nth(2));
    target.map_or_else(|| Path::new("target").join("sim"), |target| target.join("sim"))
}

/// Saves a failing plan, and returns its path for display.
pub(crate) fn save_plan(plan: &Plan, violation: &str, dir: &Path) -> io::Result<PathBuf> {
    let mut plan = plan.clone();
    plan.comments.extend(violation.lines().map(str::to_owned));
    // The saved plan names the invariant that a replay is expected to violate.
    plan.expect = Some(invariant_name(violation));
    fs::create_dir_all(dir)?;
    let path = dir.join(format!("seed-{}.plan", plan.seed));
    fs::write(&path, plan.to_string())?;
    Ok(relative_path(&path))
}

/// Returns `path` relative to the current directory, or unchanged if it is outside that directory.
pub(crate) fn relative_path(path: &Path) -> PathBuf {
    let current_dir = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(&current_dir).unwrap_or(path).to_owned()
}

/// Returns the commands that replay and shrink a plan.
pub(crate) fn next_steps(path: &Path) -> String {
    let path = path.display();
    format!("replay: {COMMAND} replay {path}\nshrink: {COMMAND} shrink {path}")
}

/// Reruns the plan and returns the last `lines` lines of its event timeline. If the digest (the
/// hash of all events) differs from that of `first_report`, the text starts with a notice of this,
/// because a nondeterministic simulator is a more serious bug than the original violation.
pub(crate) fn rerun_with_timeline(
    plan: &Plan,
    first_report: Option<&Report>,
    lines: usize,
) -> String {
    let with_timeline = true;
    match run_plan(plan, with_timeline) {
        Err(error) => error.to_string(),
        Ok(report) => {
            let timeline = report.timeline.show(lines);
            match first_report.filter(|first_report| first_report.digest != report.digest) {
                None => timeline,
                Some(_) => format!("determinism: the rerun of the same plan diverged\n{timeline}"),
            }
        }
    }
}
