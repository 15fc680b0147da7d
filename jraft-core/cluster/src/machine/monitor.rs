//! The readiness and the metrics of a machine.

use std::sync::Arc;

use jraft_core::status::Samples;
use jraft_core::{Node, Runtime};

use super::host::Host;
use crate::placement::{Assignment, Placement};

type Gauge = (&'static str, &'static str, fn(&Host, &Placement) -> usize);

const GAUGES: [Gauge; 7] = [
    ("cluster_machines", "Machines of the cluster", |_, placement| placement.machines.len()),
    ("cluster_machines_down", "Machines that do not respond to this one", |host, _| {
        host.directory.availability().down.len()
    }),
    (
        "cluster_groups_without_leader",
        "Groups without a leader that this machine reaches",
        |host, _| host.directory.availability().leaderless.len(),
    ),
    ("cluster_groups_moving", "Groups whose replicas are changing", |_, placement| {
        placement.groups_where(|it| !it.is_settled()).len()
    }),
    ("cluster_groups_blocked", "Groups whose move keeps failing on this machine", |host, _| {
        host.problems.lock().values().filter(|(_, reported)| reported.is_some()).count()
    }),
    ("cluster_groups_under_replicated", "Groups with too few replicas", |_, placement| {
        placement.groups_where(|it| it.replicas.len() < placement.settings.replicas).len()
    }),
    (
        "cluster_groups_with_quorum_in_zone",
        "Groups whose quorum is within one zone",
        |_, placement| {
            placement.groups_where(|it| placement.zone_with_quorum(&it.replicas).is_some()).len()
        },
    ),
];

/// Adds the metrics of a machine without samples, for the table in the documentation.
#[doc(hidden)]
pub fn describe_metrics(runtime: &Runtime) {
    GAUGES
        .iter()
        .for_each(|(name, help, _)| runtime.register_metric(name, help, || Samples::gauge(None)));
}

pub(super) fn register(host: &Arc<Host>) {
    for (name, help, read) in GAUGES {
        let weak = Arc::downgrade(host);
        host.runtime.register_metric(name, help, move || {
            let read =
                |host: Arc<Host>| Some(read(&host, &*host.directory.placement.get()?) as f64);
            Samples::gauge(weak.upgrade().and_then(read))
        });
    }
    let weak = Arc::downgrade(host);
    host.runtime.set_readiness_check(move || {
        weak.upgrade()
            .map_or_else(|| vec!["this machine has stopped".into()], |it| readiness_problems(&it))
    });
}

pub(super) fn readiness_problems(host: &Host) -> Vec<String> {
    let placement = match host.directory.closed.get().map_or_else(|| host.placement(), Err) {
        Ok(placement) if placement.restoring.is_some() => {
            return vec!["a backup is being restored".into()];
        }
        Ok(placement) if placement.machines.contains_key(&host.me) => placement,
        Ok(_) => return vec!["this machine is drained".into()],
        Err(error) => return vec![error.to_string()],
    };
    let nodes = host.replicas.lock().clone();
    let problem = |(group, assignment): (_, &Assignment)| {
        let node = nodes.get(&group).and_then(Option::as_ref);
        Some(format!("{group}: {}", replica_problem(host, &placement, assignment, node)?))
    };
    placement.groups().filter_map(problem).collect()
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
    let has_left = report.removed || !voters.is_empty() && !voters.contains(&report.status.id);
    if has_left && assignment.leaving.contains(&host.me) {
        return None;
    }
    let wanted = placement.settings.replicas.min(placement.machines.len());
    let shortage =
        (voters.len() < wanted).then(|| format!("it has {} of {wanted} voters", voters.len()));
    report.failed_checks.into_values().next().or(shortage)
}
