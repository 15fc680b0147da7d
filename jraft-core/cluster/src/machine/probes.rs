//! Whether a machine can serve clients, and whether it has caught up after its start.
//!
//! A shard that is unavailable fails neither check. Otherwise all machines would fail them at once,
//! and a load balancer would take the other shards offline too.

use std::time::Duration;

use jraft_core::Node;

use super::host::Host;
use crate::placement::{Assignment, Placement};

/// How long a group must have been unavailable until a starting machine stops waiting for it.
const OUTAGE_TIME: Duration = Duration::from_secs(10);

/// Returns why this machine should receive no clients.
pub(super) fn readiness_problem(host: &Host) -> Option<String> {
    let reaches_shard = host.faults.lock().has_reached_any_shard();
    membership_problem(host)
        .or_else(|| (!reaches_shard).then(|| "it reaches no shard that has a quorum".into()))
}

/// Returns why the groups of this machine cannot rely on it yet.
pub(super) fn startup_problems(host: &Host) -> Vec<String> {
    let problem = membership_problem(host);
    let (None, Ok(placement)) = (&problem, host.placement()) else {
        return Vec::from_iter(problem);
    };

    let nodes = host.replicas.lock().clone();
    let outage_time = host.directory.scale_wait(OUTAGE_TIME);
    let mut problems = Vec::new();
    for (group, assignment) in placement.groups() {
        let node = nodes.get(&group).and_then(Option::as_ref);
        let is_available = host.faults.lock().unavailable_for(group) < outage_time;
        if is_available && let Some(problem) = replica_problem(host, assignment, node) {
            problems.push(format!("{group}: {problem}"));
        }
    }
    // A machine that is cut off would take every group for unavailable.
    let is_cut_off = 2 * host.directory.down().len() >= placement.machines.len();
    if is_cut_off {
        problems.extend(readiness_problem(host));
    }
    problems
}

fn membership_problem(host: &Host) -> Option<String> {
    if let Some(reason) = host.directory.closed.get() {
        return Some(reason.to_string());
    }
    match host.placement() {
        Ok(placement) => placement_problem(host, &placement).map(str::to_owned),
        Err(error) => Some(error.to_string()),
    }
}

fn placement_problem(host: &Host, placement: &Placement) -> Option<&'static str> {
    // After a recovery, the other shards serve while one is restored.
    let is_new = placement.version.generation == 0 && !placement.are_all_shards_created();
    if placement.pending_mapping.is_some() {
        Some("an address change is incomplete")
    } else if placement.restoring.is_some() {
        Some("a backup is being restored")
    } else if is_new {
        Some("the cluster is being created")
    } else if !placement.machines.contains_key(&host.me) {
        Some("this machine is drained")
    } else {
        None
    }
}

fn replica_problem(host: &Host, assignment: &Assignment, node: Option<&Node>) -> Option<String> {
    if !assignment.is_hosted_on(&host.me) || assignment.joining.contains(&host.me) {
        return None;
    }

    let Some(report) = node.map(Node::report) else { return Some("it is starting".into()) };
    let voters = report.status.conf.peers();
    let has_left = report.removed || (!voters.is_empty() && !voters.contains(&report.status.id));
    if report.is_ready() || (has_left && assignment.leaving.contains(&host.me)) {
        return None;
    }
    report.failed_checks.into_values().next()
}
