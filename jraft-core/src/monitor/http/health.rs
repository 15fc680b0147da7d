//! Kubernetes probes. `/livez` fails if a restart could help. `/readyz` fails if the process should
//! not receive traffic.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::node_status::Role;
use crate::report::NodeReport;
use crate::service::Runtime;

/// Whether all checks passed, and a response body with one line per check.
pub(super) type Health = (bool, String);

/// An event loop that does not run a task within this time is considered stalled.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks liveness. Fails only if an event loop is stalled or all local nodes are in the error
/// state. A missing leader or a full disk does not fail the check, because a restart would not fix
/// it.
pub(super) async fn check_liveness(runtime: &Runtime) -> Health {
    let mut checks = Vec::new();
    for (number, env) in runtime.loop_envs().into_iter().enumerate() {
        let (sender, receiver) = oneshot::channel();
        env.spawn_on_loop("health", async move {
            let _ = sender.send(());
        });
        let is_responsive = tokio::select! {
            biased;
            result = receiver => result.is_ok(),
            () = runtime.env().sleep(LIVENESS_TIMEOUT) => false,
        };
        let problem = (!is_responsive).then(|| "not responding".to_owned());
        checks.push((format!("event loop {number}"), problem));
    }
    let reports = runtime.reports();
    let has_failed =
        !reports.is_empty() && reports.iter().all(|report| report.status.role == Role::Error);
    let reason = reports.iter().flat_map(|report| &report.warnings).next().cloned();
    checks
        .push(("nodes".to_owned(), has_failed.then(|| reason.unwrap_or_else(|| "failed".into()))));
    summarize(checks)
}

/// Checks whether the local nodes are ready to serve clients. A rolling restart waits for this
/// before it moves on to the next process. If `group` is given, only the nodes of that group are
/// checked.
pub(super) fn check_readiness(reports: &[NodeReport], group: Option<&str>) -> Health {
    let selected = reports
        .iter()
        .filter(|report| group.is_none_or(|group| report.status.group.as_ref() == group));
    let checks: Vec<_> = selected
        .flat_map(|report| {
            let name =
                |check: &str| format!("{} {} {check}", report.status.group, report.status.id);
            report.checks.iter().map(move |check| (name(&check.name), check.problem.clone()))
        })
        .collect();
    if checks.is_empty() {
        return (false, "[-]nodes: no node has started yet\n".to_owned());
    }
    summarize(checks)
}

fn summarize(checks: Vec<(String, Option<String>)>) -> Health {
    let is_healthy = checks.iter().all(|(_, problem)| problem.is_none());
    let line = |(name, problem): (String, Option<String>)| match problem {
        None => format!("[+]{name} ok\n"),
        Some(problem) => format!("[-]{name}: {problem}\n"),
    };
    (is_healthy, checks.into_iter().map(line).collect())
}
