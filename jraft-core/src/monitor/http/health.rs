//! Kubernetes probes. `/livez` fails if a restart could help. `/readyz` fails if the process should
//! not receive traffic. `/startupz` fails until it has caught up after its start.

use std::time::Duration;

use jraft_consensus::health::report::CHECKS;
use jraft_consensus::{NodeReport, Role};
use jraft_spi::GroupId;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::service::Runtime;

/// The result of a probe.
pub(super) struct Health {
    /// Whether all checks passed.
    pub(super) is_healthy: bool,
    /// The response body, with one line per check.
    pub(super) text: String,
}

struct CheckResult {
    name: String,
    /// `None` if the check passed.
    problem: Option<String>,
}

impl CheckResult {
    fn new(name: impl Into<String>, problem: Option<String>) -> Self {
        Self { name: name.into(), problem }
    }
}

/// An event loop that does not run a task within this time is considered stalled.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of failed checks, and of group names in one check, that `/readyz` lists.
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
        let is_responsive = runtime.env().timeout(LIVENESS_TIMEOUT, receiver).await == Some(Ok(()));
        let problem = (!is_responsive).then(|| "not responding".to_owned());
        checks.push(CheckResult::new(format!("event loop {number}"), problem));
    }
    checks.push(CheckResult::new("nodes", failure_of_all_nodes(&runtime.nodes())));
    summarize(checks)
}

/// Returns why a node has failed, if all the others have failed too or were removed.
fn failure_of_all_nodes(nodes: &[Node]) -> Option<String> {
    let has_failed = |node: &Node| node.status().role == Role::Error;
    if !nodes.iter().all(|node| has_failed(node) || node.report().removed) {
        return None;
    }
    let error = nodes.iter().find(|node| has_failed(node))?.status().error;
    Some(error.map_or_else(|| "failed".to_owned(), |error| error.message().to_owned()))
}

/// Checks whether the local nodes of `group` are ready to serve clients.
pub(super) fn check_group_readiness(runtime: &Runtime, group: &GroupId) -> Health {
    let nodes = runtime.nodes_of(group);
    summarize(check_nodes(nodes.iter().map(Node::report).collect()))
}

/// Checks whether the process has caught up in its groups. Outside a sharded cluster, that is also
/// the condition for serving clients.
pub(super) fn check_startup(runtime: &Runtime) -> Health {
    match runtime.cluster_monitor() {
        Some(cluster) => check_that_none("process", cluster.startup_problems()),
        None => check_readiness(runtime),
    }
}

/// Returns the result of a check that passes if there are no `problems`.
pub(super) fn check_that_none(name: &str, problems: Vec<String>) -> Health {
    if problems.is_empty() {
        return summarize(vec![CheckResult::new(name, None)]);
    }
    let listed = problems.into_iter().take(MAX_LISTED_FAILURES);
    summarize(listed.map(|problem| CheckResult::new(name, Some(problem))).collect())
}

/// Checks whether the process can serve clients. By default, it must be ready in all its groups.
pub(super) fn check_readiness(runtime: &Runtime) -> Health {
    if let Some(problems) = runtime.custom_monitoring().readiness {
        return check_that_none("process", problems());
    }

    let nodes = runtime.nodes();
    let (removed, members): (Vec<_>, Vec<_>) =
        nodes.iter().map(Node::report).partition(|report| report.removed);
    let mut checks = Vec::new();
    #[cfg(feature = "wal")]
    checks.extend(check_stored_groups(runtime, &nodes));
    if !removed.is_empty() {
        let names = list_groups(removed.iter().map(|report| &report.status.group));
        checks.push(CheckResult::new(format!("removed from {names}"), None));
    }
    checks.extend(check_nodes(members));
    summarize(checks)
}

/// Returns a failed check for each data directory that stores a group without a node. The other
/// members of that group cannot rely on this process.
#[cfg(feature = "wal")]
fn check_stored_groups(runtime: &Runtime, nodes: &[Node]) -> Vec<CheckResult> {
    let running: std::collections::BTreeSet<&GroupId> = nodes.iter().map(Node::group).collect();
    let mut checks = Vec::new();
    for (path, log) in runtime.directory_logs() {
        let name = format!("data directory {}", path.display());
        let Some(mut groups) = log.stored_groups.lock().clone() else {
            checks.push(CheckResult::new(name, Some("its log is being opened".to_owned())));
            continue;
        };
        groups.retain(|group| !running.contains(group));
        if !groups.is_empty() {
            let problem = format!(
                "stores groups that are not running: {}. Start them, or delete those that are no \
                 longer needed with `Runtime::destroy_stored_group`",
                list_groups(groups.iter())
            );
            checks.push(CheckResult::new(name, Some(problem)));
        }
    }
    checks
}

/// Returns the readiness checks of the nodes. For several groups, only failed checks are listed.
fn check_nodes(reports: Vec<NodeReport>) -> Vec<CheckResult> {
    // A process without groups cannot be distinguished from one that is still recovering them.
    let Some(first) = reports.first() else {
        let problem = "this process is not a member of any group".to_owned();
        return vec![CheckResult::new("nodes", Some(problem))];
    };
    let is_one_group = reports.iter().all(|report| report.status.group == first.status.group);
    let mut checks = Vec::new();
    for NodeReport { status, failed_checks, .. } in &reports {
        for check in CHECKS.into_iter().filter(|check| check.affects_readiness()) {
            let problem = failed_checks.get(&check);
            if is_one_group || (problem.is_some() && checks.len() < MAX_LISTED_FAILURES) {
                let name = format!("{} {} {check}", status.group, status.id);
                checks.push(CheckResult::new(name, problem.cloned()));
            }
        }
    }
    if !is_one_group {
        let unready = reports.iter().filter(|report| !report.is_ready()).count();
        let problem = (unready > 0).then(|| format!("{unready} are not ready"));
        checks.push(CheckResult::new(format!("{} nodes", reports.len()), problem));
    }
    checks
}

fn list_groups<'a>(mut groups: impl Iterator<Item = &'a GroupId>) -> String {
    let names: Vec<&str> = groups.by_ref().take(MAX_LISTED_FAILURES).map(GroupId::as_str).collect();
    match groups.count() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn summarize(checks: Vec<CheckResult>) -> Health {
    let is_healthy = checks.iter().all(|check| check.problem.is_none());
    let line = |CheckResult { name, problem }: CheckResult| match problem {
        None => format!("[+]{name} ok\n"),
        Some(problem) => format!("[-]{name}: {problem}\n"),
    };
    Health { is_healthy, text: checks.into_iter().map(line).collect() }
}
