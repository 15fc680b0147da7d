//! Collects the Prometheus metrics of a runtime.
//!
//! The labels of a series depend only on the runtime's [`MetricsLevel`], never on which groups are
//! running. Groups can share a log or an RPC client, so those series never have the label `group`.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::{Endpoint, GroupId};

use super::family::{Family, Labels, Samples, with_label};
use super::metrics::{GROUP_STATES, METRICS, Metric, Reader, Scope};
use super::{process, traffic};
use crate::node::Node;
use crate::report::NodeReport;
use crate::service::{MetricsLevel, Runtime};

/// A report, with the labels of the series that are read from it.
type Labelled = (Labels, NodeReport);

impl Runtime {
    /// Returns a report for each node of this runtime.
    pub fn reports(&self) -> Vec<NodeReport> {
        self.nodes().iter().map(|node| node.report()).collect()
    }

    /// Returns the metrics of this runtime and its nodes in the Prometheus text format.
    ///
    /// Use this to export the metrics from your own HTTP server, with the content type
    /// `text/plain; version=0.0.4`. `docs/monitoring/README.md` lists all metrics.
    /// [`RuntimeBuilder::metrics`](crate::RuntimeBuilder::metrics) selects between series for each
    /// group and totals.
    pub fn prometheus_text(&self) -> String {
        let mut text = render(&self.metric_families());
        process::render(&mut text);
        text
    }

    /// Returns the series of one group in the Prometheus text format, at any [`MetricsLevel`].
    ///
    /// Omits what groups share: the metrics of logs, connections and the process. The result has no
    /// samples if this runtime has no node of `group`.
    pub fn prometheus_text_of(&self, group: &GroupId) -> String {
        render(&group_families(&self.nodes_of(group), &[]))
    }

    pub(super) fn metric_families(&self) -> Vec<Family> {
        let (nodes, removed_counters) = self.node_manager().all_with_removed_counters();
        let logs = log_reports(&nodes);
        let mut families = match self.metrics_level() {
            MetricsLevel::PerGroup => {
                group_families(&nodes, &logs).into_iter().chain([group_counts(&[])]).collect()
            }
            MetricsLevel::Totals => total_families(&nodes, removed_counters, &logs),
        };
        families.extend(traffic::port_families(&self.port_stats()));
        let clients = one_node_per(|node| Arc::as_ptr(&node.inner().client).addr(), &nodes);
        let clients = clients.map(|node| (address_label(node.id().endpoint()), node));
        families.push(traffic::rpc_failures(clients));
        let lags = self.event_loop_lag().into_iter().enumerate();
        families.push(Family::new(
            "event_loop_lag_seconds",
            "Delay with which timers fire on each event loop",
            Samples::Histogram(lags.map(|(i, lag)| (vec![("loop", i.to_string())], lag)).collect()),
        ));
        families.push(Family::new(
            "build_info",
            "Always 1. The `version` label is the jraft version",
            Samples::Gauge(vec![(vec![("version", env!("CARGO_PKG_VERSION").to_owned())], 1.0)]),
        ));
        families
    }
}

fn render(families: &[Family]) -> String {
    families.iter().map(Family::to_string).collect()
}

/// Returns the series of each node and of each log.
fn group_families(nodes: &[Node], logs: &[Labelled]) -> Vec<Family> {
    let reports: Vec<_> =
        nodes.iter().map(|node| (group_labels(node), node.group_report())).collect();
    let source = |metric: &Metric| if metric.scope == Scope::Log { logs } else { &reports };
    METRICS.iter().map(|metric| read_family(metric, source(metric))).collect()
}

/// Returns the series of each address, combined over its groups, and those of each log. `sums`
/// starts with the counters of the nodes that have stopped.
fn total_families(
    nodes: &[Node],
    mut sums: BTreeMap<Endpoint, NodeReport>,
    logs: &[Labelled],
) -> Vec<Family> {
    let mut reports = Vec::new();
    for node in nodes {
        let (address, report) = (node.id().endpoint(), node.group_report());
        let empty = || NodeReport::new(report.status.clone());
        sums.entry(address.clone()).or_insert_with(empty).add_counters(&report);
        reports.push((address_label(address), report));
    }
    let sums: Vec<_> =
        sums.into_iter().map(|(address, sum)| (address_label(&address), sum)).collect();
    let mut families = Vec::new();
    for metric in METRICS {
        let reports = match (metric.scope, &metric.read) {
            (Scope::Group, _) => continue,
            (Scope::Log, _) => logs,
            (_, Reader::Counter(_) | Reader::Counters(..) | Reader::Histogram(_)) => &sums,
            _ => &reports,
        };
        families.push(read_family(metric, reports));
    }
    families.push(group_counts(&reports));
    families
}

fn group_counts(reports: &[Labelled]) -> Family {
    let states = GROUP_STATES.map(|(state, _)| state).join(", ");
    let help = format!("Number of groups, if the runtime exports totals, by `state`: {states}");
    let mut counts = BTreeMap::<Labels, f64>::new();
    for (state, is_in_state) in GROUP_STATES {
        for (labels, report) in reports {
            let count = counts.entry(with_label(labels, "state", state)).or_default();
            *count += f64::from(is_in_state(report));
        }
    }
    Family::new("groups", &help, Samples::Gauge(counts.into_iter().collect()))
}

/// Reads one metric. Samples with equal labels are combined according to the metric's scope.
fn read_family(metric: &Metric, reports: &[Labelled]) -> Family {
    let Metric { name, help, read, scope } = metric;
    let (mut samples, mut histograms) = (BTreeMap::<Labels, f64>::new(), Vec::new());
    // NaN means that the value is unknown.
    let mut add = |labels: Labels, value: f64| match samples.entry(labels).or_insert(f64::NAN) {
        _ if value.is_nan() => {}
        combined if combined.is_nan() => *combined = value,
        combined if *scope == Scope::Sum => *combined += value,
        combined if value.abs() > combined.abs() => *combined = value,
        _ => {}
    };
    for (labels, report) in reports {
        match read {
            Reader::Gauge(read) | Reader::Counter(read) => add(labels.clone(), read(report)),
            Reader::Gauges(label, read) => {
                for (label_value, number) in read(report) {
                    add(with_label(labels, label, label_value), number);
                }
            }
            Reader::Counters(label, read) => {
                for (label_value, count) in read(report) {
                    add(with_label(labels, label, label_value), count as f64);
                }
            }
            Reader::Peers(read) => {
                for peer in &report.peers {
                    add(with_label(labels, "peer", &peer.peer), read(peer));
                }
            }
            Reader::Histogram(read) => histograms.push((labels.clone(), read(report).clone())),
        }
    }
    let samples = samples.into_iter().filter(|(_, value)| !value.is_nan()).collect();
    let samples = match read {
        Reader::Gauge(_) | Reader::Gauges(..) | Reader::Peers(_) => Samples::Gauge(samples),
        Reader::Counter(_) | Reader::Counters(..) => Samples::Counter(samples),
        Reader::Histogram(_) => Samples::Histogram(histograms),
    };
    Family::new(name, help, samples)
}

/// Returns the metrics of each log. Logs with equal labels, which have no directory, are summed.
fn log_reports(nodes: &[Node]) -> Vec<Labelled> {
    let mut sums = BTreeMap::new();
    for node in one_node_per(|node| Arc::as_ptr(&node.inner().storage.log).addr(), nodes) {
        let metrics = &node.inner().storage.log.metrics;
        let directory = metrics.directory.get().map_or("", String::as_str);
        let labels = with_label(&address_label(node.id().endpoint()), "dir", directory);
        let mut report = NodeReport::new(node.status());
        metrics.add_to_report(node.inner().env.clock.now(), &mut report.log);
        let sum = sums.entry(labels).or_insert_with(|| NodeReport::new(node.status()));
        sum.add_counters(&report);
        sum.log.disk_stall_ms = sum.log.disk_stall_ms.max(report.log.disk_stall_ms);
    }
    sums.into_iter().collect()
}

/// Returns the first node that uses each `resource`.
fn one_node_per(resource: impl Fn(&Node) -> usize, nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let mut users = BTreeMap::new();
    for node in nodes {
        users.entry(resource(node)).or_insert(node);
    }
    users.into_values()
}

fn group_labels(node: &Node) -> Labels {
    vec![("group", node.group().as_str().to_owned()), ("node", node.id().to_string())]
}

fn address_label(address: &Endpoint) -> Labels {
    vec![("node", address.to_string())]
}
