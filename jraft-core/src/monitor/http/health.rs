//! Kubernetes probes. `/livez` fails if a restart could help. `/readyz` fails if the process should
//! not receive traffic.

use std::time::Duration;

use jraft_spi::GroupId;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::node_status::Role;
use crate::service::Runtime;

/// Whether all checks passed, and a response body with one line per check.
pub(super) type Health = (bool, String);

/// An event loop that does not run a task within this time is considered stalled.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of failed checks that `/readyz` lists for several groups.
const MAX_LISTED_FAILURES: usize = 50;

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
    let nodes = runtime.node_manager().all();
    let have_all_failed = nodes.iter().all(|node| node.status().role == Role::Error);
    let reason = |node: &Node| {
        node.group_report().warnings.into_iter().next().unwrap_or_else(|| "failed".into())
    };
    checks.push(("nodes".to_owned(), nodes.first().filter(|_| have_all_failed).map(reason)));
    summarize(checks)
}

/// Checks whether the local nodes are ready to serve clients. A rolling restart waits for this
/// before it moves on to the next process. If `group` is given, only the nodes of that group are
/// checked. For several groups, only failed checks are listed.
pub(super) fn check_readiness(runtime: &Runtime, group: Option<&GroupId>) -> Health {
    let manager = runtime.node_manager();
    let nodes = group.map_or_else(|| manager.all(), |group| manager.nodes_of(group));
    // A process without groups cannot be distinguished from one that is still recovering them.
    let Some(first) = nodes.first() else {
        return (false, "[-]nodes: this process runs no group yet\n".to_owned());
    };
    let is_one_group = nodes.iter().all(|node| node.group() == first.group());
    let (mut checks, mut unready_nodes) = (Vec::new(), 0);
    for node in &nodes {
        let report = node.group_report();
        unready_nodes += usize::from(!report.is_ready());
        for check in report.checks {
            if is_one_group || check.problem.is_some() && checks.len() < MAX_LISTED_FAILURES {
                checks.push((
                    format!("{} {} {}", node.group(), node.id(), check.name),
                    check.problem,
                ));
            }
        }
    }
    if !is_one_group {
        let problem = (unready_nodes > 0).then(|| format!("{unready_nodes} are not ready"));
        checks.push((format!("{} nodes", nodes.len()), problem));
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
