//! The readiness and the metrics of a machine.

use std::sync::Arc;

use jraft_core::status::Samples;
use jraft_core::{Node, Runtime};

use super::host::Host;
use crate::placement::{Assignment, Placement};

struct Gauge {
    name: &'static str,
    help: &'static str,
    read: fn(&Host, &Placement) -> usize,
}

const GAUGES: [Gauge; 7] = [
    Gauge {
        name: "cluster_machines",
        help: "Machines of the cluster",
        read: |_, placement| placement.machines.len(),
    },
    Gauge {
        name: "cluster_machines_down",
        help: "Machines that do not respond to this one",
        read: |host, _| host.directory.availability().down.len(),
    },
    Gauge {
        name: "cluster_groups_without_leader",
        help: "Groups without a leader that this machine reaches",
        read: |host, _| host.directory.availability().leaderless.len(),
    },
    Gauge {
        name: "cluster_groups_moving",
        help: "Groups whose replicas are changing",
        read: |_, placement| placement.groups_where(|assignment| !assignment.is_settled()).len(),
    },
    Gauge {
        name: "cluster_groups_blocked",
        help: "Groups whose move keeps failing on this machine",
        read: |host, _| host.reported_problems().len(),
    },
    Gauge {
        name: "cluster_groups_under_replicated",
        help: "Groups with too few replicas",
        read: |_, placement| count_under_replicated(placement),
    },
    Gauge {
        name: "cluster_groups_with_quorum_in_zone",
        help: "Groups whose quorum is within one zone",
        read: |_, placement| count_with_quorum_in_zone(placement),
    },
];

/// Adds the metrics of a machine without samples, for the table in the documentation.
#[doc(hidden)]
pub fn describe_metrics(runtime: &Runtime) {
    for Gauge { name, help, .. } in GAUGES {
        runtime.register_metric(name, help, || Samples::gauge(None));
    }
}

pub(super) fn register(host: &Arc<Host>) {
    for Gauge { name, help, read } in GAUGES {
        let weak = Arc::downgrade(host);
        host.runtime.register_metric(name, help, move || {
            let value = weak.upgrade().and_then(|host| {
                let placement = host.directory.placement.get()?;
                Some(read(&host, &placement) as f64)
            });
            Samples::gauge(value)
        });
    }

    let weak = Arc::downgrade(host);
    host.runtime.set_readiness_check(move || match weak.upgrade() {
        Some(host) => readiness_problems(&host),
        None => vec!["this machine has stopped".into()],
    });
}

fn count_under_replicated(placement: &Placement) -> usize {
    let wanted = placement.settings.replicas;
    placement.groups_where(|assignment| assignment.replicas.len() < wanted).len()
}

fn count_with_quorum_in_zone(placement: &Placement) -> usize {
    placement
        .groups_where(|assignment| placement.zone_with_quorum(&assignment.replicas).is_some())
        .len()
}

pub(super) fn readiness_problems(host: &Host) -> Vec<String> {
    if let Some(reason) = host.directory.closed.get() {
        return vec![reason.to_string()];
    }
    let placement = match host.placement() {
        Ok(placement) => placement,
        Err(error) => return vec![error.to_string()],
    };
    if placement.pending_mapping.is_some() {
        return vec!["an address change is incomplete".into()];
    }
    if placement.restoring.is_some() {
        return vec!["a backup is being restored".into()];
    }
    if !placement.machines.contains_key(&host.me) {
        return vec!["this machine is drained".into()];
    }

    let nodes = host.replicas.lock().clone();
    let mut problems = Vec::new();
    for (group, assignment) in placement.groups() {
        let node = nodes.get(&group).and_then(Option::as_ref);
        if let Some(problem) = replica_problem(host, &placement, assignment, node) {
            problems.push(format!("{group}: {problem}"));
        }
    }
    problems
}

fn replica_problem(
    host: &Host,
    placement: &Placement,
    assignment: &Assignment,
    node: Option<&Node>,
) -> Option<String> {
    // After a recovery, the other shards serve while one is restored.
    if assignment.is_new() && placement.version.generation == 0 {
        return Some("it is being created".into());
    }
    // A drain moves replicas to all machines at once, and must not make them all unready.
    if !assignment.is_hosted_on(&host.me) || assignment.joining.contains(&host.me) {
        return None;
    }

    let Some(report) = node.map(Node::report) else { return Some("it is starting".into()) };
    let voters = report.status.conf.peers();
    let has_left = report.removed || (!voters.is_empty() && !voters.contains(&report.status.id));
    if has_left && assignment.leaving.contains(&host.me) {
        return None;
    }

    let wanted = placement.settings.replicas.min(placement.machines.len());
    let shortage =
        (voters.len() < wanted).then(|| format!("it has {} of {wanted} voters", voters.len()));
    report.failed_checks.into_values().next().or(shortage)
}
