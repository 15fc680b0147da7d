//! Exports a status as Prometheus metrics.

use std::collections::BTreeSet;

use jraft_core::Runtime;
use jraft_core::status::{Samples, Verdict};

use super::details::ClusterStatus;

pub(super) struct Gauge {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) read: fn(&ClusterStatus) -> Samples,
}

pub(super) const GAUGES: [Gauge; 7] = [
    Gauge {
        name: "cluster_verdict",
        help: "The verdict of `status`: 0 healthy, 1 at risk, 2 unavailable, 3 inconsistent",
        read: |status| single(status.verdict as usize),
    },
    Gauge {
        name: "cluster_problem",
        help: "1 for each `kind` of problem that `status` lists",
        read: problems,
    },
    Gauge { name: "cluster_shards", help: "Number of shards, by `verdict`", read: shards },
    Gauge {
        name: "cluster_machines",
        help: "Number of machines, by `state`: up or down",
        read: machines,
    },
    Gauge {
        name: "cluster_groups_moving",
        help: "Number of groups whose replicas are changing",
        read: |status| single(status.moves().count()),
    },
    Gauge {
        name: "cluster_spare_room",
        help: "1 if the other machines have the space to rebuild the replicas of a lost one",
        read: |status| {
            let is_known = !status.groups.is_empty();
            Samples::gauge(is_known.then(|| f64::from(u8::from(status.has_spare_room))))
        },
    },
    Gauge {
        name: "cluster_can_restart",
        help: "1 if any one machine can be stopped without the loss of a quorum",
        read: |status| single(status.restart_problems(/* machine */ None).is_empty().into()),
    },
];

/// Adds the metrics of a machine without samples, for the table in the documentation.
#[doc(hidden)]
pub fn describe_metrics(runtime: &Runtime) {
    for Gauge { name, help, .. } in GAUGES {
        runtime.register_metric(name, help, || Samples::gauge(None));
    }
}

fn problems(status: &ClusterStatus) -> Samples {
    let kinds: BTreeSet<_> = status.problems.iter().map(|problem| problem.kind).collect();
    labelled("kind", kinds.into_iter().map(|kind| (kind.name(), 1)))
}

fn shards(status: &ClusterStatus) -> Samples {
    let verdicts = [Verdict::Healthy, Verdict::AtRisk, Verdict::Unavailable, Verdict::Inconsistent];
    labelled("verdict", verdicts.map(|verdict| (verdict.name(), status.count_shards(verdict))))
}

fn machines(status: &ClusterStatus) -> Samples {
    let up = status.machines.iter().filter(|machine| machine.is_up).count();
    labelled("state", [("up".to_owned(), up), ("down".to_owned(), status.machines.len() - up)])
}

fn single(value: usize) -> Samples {
    Samples::gauge(Some(value as f64))
}

fn labelled(label: &'static str, counts: impl IntoIterator<Item = (String, usize)>) -> Samples {
    let samples = counts.into_iter().map(|(value, count)| (vec![(label, value)], count as f64));
    Samples::Gauge(samples.collect())
}
