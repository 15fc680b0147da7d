//! Renders metrics in the Prometheus text exposition format, version 0.0.4.
//!
//! The labels of a series depend only on the runtime's [`MetricsLevel`], never on which groups are
//! running. Groups can share a log or an RPC client, so those series never have the label `group`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use jraft_spi::{Endpoint, GroupId};

use super::metrics::{GROUP_STATES, METRICS, Metric, Reader, Scope};
use super::text::{escape_label, write_header, write_histogram, write_sample};
use super::{process, traffic};
use crate::node::Node;
use crate::report::NodeReport;
use crate::service::{MetricsLevel, Runtime};

/// A report, with the labels of the series that are read from it.
type Labelled = (String, NodeReport);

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
        let (nodes, removed_counters) = self.node_manager().all_with_removed_counters();
        let logs = log_reports(&nodes);
        let mut text = String::new();
        match self.metrics_level() {
            MetricsLevel::PerGroup => {
                write_groups(&mut text, &nodes, &logs);
                write_group_counts(&mut text, &[]);
            }
            MetricsLevel::Totals => write_totals(&mut text, &nodes, removed_counters, &logs),
        }
        traffic::write_port_metrics(&mut text, &self.port_stats());
        let clients = one_node_per(|node| Arc::as_ptr(&node.inner().client).addr(), &nodes);
        let clients = clients.map(|node| (address_label(node.id().endpoint()), node));
        traffic::write_rpc_failures(&mut text, &clients.collect::<Vec<_>>());
        let loop_lags = self.event_loop_lag();
        write_header(
            &mut text,
            "event_loop_lag_seconds",
            "Delay with which timers fire on each event loop",
            "histogram",
        );
        for (number, lag) in loop_lags.iter().enumerate() {
            write_histogram(
                &mut text,
                "event_loop_lag_seconds",
                &format!("loop=\"{number}\""),
                lag,
            );
        }
        write_header(
            &mut text,
            "build_info",
            "Always 1. The `version` label is the jraft version",
            "gauge",
        );
        let _ = writeln!(text, "jraft_build_info{{version=\"{}\"}} 1", env!("CARGO_PKG_VERSION"));
        process::render(&mut text);
        text
    }

    /// Returns the series of one group in the Prometheus text format, at any [`MetricsLevel`].
    ///
    /// Omits what groups share: the metrics of logs, connections and the process. The result has no
    /// samples if this runtime has no node of `group`.
    pub fn prometheus_text_of(&self, group: &GroupId) -> String {
        let mut text = String::new();
        write_groups(&mut text, &self.nodes_of(group), &[]);
        text
    }
}

/// Writes the series of each node and of each log.
fn write_groups(text: &mut String, nodes: &[Node], logs: &[Labelled]) {
    let reports: Vec<_> =
        nodes.iter().map(|node| (group_labels(node), node.group_report())).collect();
    for metric in METRICS {
        write_metric(text, metric, if metric.scope == Scope::Log { logs } else { &reports });
    }
}

/// Writes the series of each address, combined over its groups, and those of each log. `sums`
/// starts with the counters of the nodes that have stopped.
fn write_totals(
    text: &mut String,
    nodes: &[Node],
    mut sums: BTreeMap<Endpoint, NodeReport>,
    logs: &[Labelled],
) {
    let mut reports = Vec::new();
    for node in nodes {
        let (address, report) = (node.id().endpoint(), node.group_report());
        let empty = || NodeReport::new(report.status.clone());
        sums.entry(address.clone()).or_insert_with(empty).add_counters(&report);
        reports.push((address_label(address), report));
    }
    let sums: Vec<_> =
        sums.into_iter().map(|(address, sum)| (address_label(&address), sum)).collect();
    for metric in METRICS {
        let reports = match (metric.scope, &metric.read) {
            (Scope::Group, _) => continue,
            (Scope::Log, _) => logs,
            (_, Reader::Counter(_) | Reader::Counters(..) | Reader::Histogram(_)) => &sums,
            _ => &reports,
        };
        write_metric(text, metric, reports);
    }
    write_group_counts(text, &reports);
}

fn write_group_counts(text: &mut String, reports: &[Labelled]) {
    let states = GROUP_STATES.map(|(state, _)| state).join(", ");
    let help = format!("Number of groups, if the runtime exports totals, by `state`: {states}");
    write_header(text, "groups", &help, "gauge");
    for (state, is_in_state) in GROUP_STATES {
        let mut counts = BTreeMap::<&str, u32>::new();
        for (labels, report) in reports {
            *counts.entry(labels).or_default() += u32::from(is_in_state(report));
        }
        for (labels, count) in counts {
            write_sample(text, "groups", &with_label(labels, "state", state), count.into());
        }
    }
}

/// Writes one metric. Samples with equal labels are combined according to the metric's scope.
fn write_metric(text: &mut String, metric: &Metric, reports: &[Labelled]) {
    let Metric { name, help, read, scope } = metric;
    let kind = match read {
        Reader::Gauge(_) | Reader::Gauges(..) | Reader::Peers(_) => "gauge",
        Reader::Counter(_) | Reader::Counters(..) => "counter",
        Reader::Histogram(_) => "histogram",
    };
    write_header(text, name, help, kind);
    let mut samples = BTreeMap::<String, f64>::new();
    // NaN means that the value is unknown.
    let mut add = |labels: String, value: f64| match samples.entry(labels).or_insert(f64::NAN) {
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
            Reader::Histogram(read) => write_histogram(text, name, labels, read(report)),
        }
    }
    for (labels, value) in samples {
        write_sample(text, name, labels, *value);
    }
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

fn with_label(labels: &str, label: &str, value: &str) -> String {
    format!("{labels},{label}=\"{}\"", escape_label(value))
}

fn group_labels(node: &Node) -> String {
    let group = escape_label(node.group().as_str());
    with_label(&format!("group=\"{group}\""), "node", &node.id().to_string())
}

fn address_label(address: &Endpoint) -> String {
    format!("node=\"{}\"", escape_label(&address.to_string()))
}
