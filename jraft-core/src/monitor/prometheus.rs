//! Collects the Prometheus metrics of a runtime.
//!
//! The labels of a series depend only on the runtime's [`MetricsLevel`], never on which groups are
//! running. Groups can share a log or an RPC client, so those series never have the label `group`.
//!
//! Names are not unique: staging and production often use the same. The labels `history` and
//! `cluster_id` therefore identify a group and a cluster, once the process has joined one.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_consensus::health::report::new_report;
use jraft_consensus::{NodeMetrics, NodeStatus};
use jraft_spi::{Endpoint, GroupId, HistoryId};

use super::family::{Family, Labels, Samples, with_label};
use super::metrics::{GROUP_STATES, METRICS, Metric, Reader, Scope, Source};
use super::{process, traffic};
use crate::node::Node;
use crate::node::metrics::sum::add_counters;
use crate::service::{MetricsLevel, Runtime};

/// A source, with the labels of the series that are read from it.
type Labelled = (Labels, Source);

impl Runtime {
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
        let logs = read_logs(&nodes);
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
        for (name, metric) in self.custom_monitoring().metrics {
            families.push(Family::new(name, metric.help, (metric.read)()));
        }
        if let Some(id) = self.cluster_monitor().and_then(|monitor| monitor.cluster_id()) {
            for family in families.iter_mut().filter(|family| describes_cluster(family)) {
                family.add_label("cluster_id", &id);
            }
        }
        families
    }
}

/// Returns whether the series of `family` are combined over the machines of a cluster.
fn describes_cluster(family: &Family) -> bool {
    ["groups", "archive_age_seconds"].contains(&family.name) || family.name.starts_with("cluster_")
}

fn render(families: &[Family]) -> String {
    families.iter().map(Family::to_string).collect()
}

/// Returns the series of each node and of each log.
fn group_families(nodes: &[Node], logs: &[Labelled]) -> Vec<Family> {
    let sources = nodes.iter().map(read_node);
    let groups: Vec<_> =
        sources.map(|source| (group_labels(&source.report.status), source)).collect();
    let source = |metric: &Metric| if metric.scope == Scope::Log { logs } else { &groups };
    METRICS.iter().map(|metric| read_family(metric, source(metric))).collect()
}

/// Returns the series of each address, combined over its groups, and those of each log. `sums`
/// starts with the counters of the nodes that have stopped.
fn total_families(
    nodes: &[Node],
    mut sums: BTreeMap<Endpoint, NodeMetrics>,
    logs: &[Labelled],
) -> Vec<Family> {
    let mut groups = Vec::new();
    for node in nodes {
        let address = node.id().endpoint();
        let source = read_node(node);
        add_counters(sums.entry(address.clone()).or_default(), &source.metrics);
        groups.push((address_label(address), source));
    }
    let sums: Vec<_> =
        sums.into_iter().map(|(address, sum)| (address_label(&address), totals(sum))).collect();

    let mut families = Vec::new();
    for metric in METRICS {
        let sources = match (metric.scope, &metric.read) {
            (Scope::Group, _) => continue,
            (Scope::Log, _) => logs,
            (_, Reader::Counter(_) | Reader::Counters(..)) => &sums,
            (_, Reader::Histogram(_) | Reader::Histograms(..)) => &sums,
            _ => &groups,
        };
        families.push(read_family(metric, sources));
    }
    families.push(group_counts(&groups));
    families
}

fn read_node(node: &Node) -> Source {
    // An archiver reports only to leaders.
    let archive_age = node.inner().archive_age().filter(|_| node.is_leader());
    Source { report: node.report(), metrics: node.group_metrics(), archive_age }
}

/// Returns a source for the sums of several nodes. No series is read from its report.
fn totals(metrics: NodeMetrics) -> Source {
    let group = "totals".parse().expect("the name is valid");
    let status = NodeStatus::new(group, Endpoint::new("", 0).into());
    Source { report: new_report(status), metrics, archive_age: None }
}

fn group_counts(sources: &[Labelled]) -> Family {
    let states = GROUP_STATES.map(|(state, _)| state).join(", ");
    let help = format!("Number of groups, if the runtime exports totals, by `state`: {states}");
    let mut counts = BTreeMap::<Labels, f64>::new();
    for (state, is_in_state) in GROUP_STATES {
        for (labels, source) in sources {
            let count = counts.entry(with_label(labels, "state", state)).or_default();
            *count += f64::from(is_in_state(&source.report));
        }
    }
    Family::new("groups", &help, Samples::Gauge(counts.into_iter().collect()))
}

/// Reads one metric. Samples with equal labels are combined according to the metric's scope.
fn read_family(metric: &Metric, sources: &[Labelled]) -> Family {
    let Metric { name, help, read, scope } = metric;
    let mut samples = BTreeMap::<Labels, f64>::new();
    let mut histograms = Vec::new();
    let mut add = |labels: Labels, value: f64| {
        let combined = samples.entry(labels).or_insert(f64::NAN);
        *combined = combine(*scope, *combined, value);
    };
    for (labels, source) in sources {
        match read {
            Reader::Gauge(read) | Reader::Counter(read) => add(labels.clone(), read(source)),
            Reader::Gauges(label, read) => {
                for (label_value, number) in read(source) {
                    add(with_label(labels, label, label_value), number);
                }
            }
            Reader::Counters(label, read) => {
                for (label_value, count) in read(source) {
                    add(with_label(labels, label, label_value), count as f64);
                }
            }
            Reader::Set(label, read) => {
                for label_value in read(source) {
                    add(with_label(labels, label, &label_value), 1.0);
                }
            }
            Reader::Peers(read) => {
                for (id, peer) in &source.report.peers {
                    add(with_label(labels, "peer", &id.to_string()), read(peer));
                }
            }
            Reader::Histogram(read) => histograms.push((labels.clone(), read(source).clone())),
            Reader::Histograms(label, read) => {
                for (label_value, histogram) in read(source) {
                    histograms.push((with_label(labels, label, label_value), histogram.clone()));
                }
            }
        }
    }

    let samples = samples.into_iter().filter(|(_, value)| !value.is_nan()).collect();
    let samples = match read {
        Reader::Gauge(_) | Reader::Gauges(..) | Reader::Set(..) | Reader::Peers(_) => {
            Samples::Gauge(samples)
        }
        Reader::Counter(_) | Reader::Counters(..) => Samples::Counter(samples),
        Reader::Histogram(_) | Reader::Histograms(..) => Samples::Histogram(histograms),
    };
    Family::new(name, help, samples)
}

/// Combines two samples with equal labels. NaN means that a value is unknown.
fn combine(scope: Scope, current: f64, new: f64) -> f64 {
    if new.is_nan() {
        current
    } else if current.is_nan() {
        new
    } else if scope == Scope::Sum {
        current + new
    } else if new.abs() > current.abs() {
        new
    } else {
        current
    }
}

/// Returns the metrics of each log. Logs with equal labels, which have no directory, are summed.
fn read_logs(nodes: &[Node]) -> Vec<Labelled> {
    let mut sums = BTreeMap::<Labels, NodeMetrics>::new();
    for node in one_node_per(|node| Arc::as_ptr(&node.inner().storage.log).addr(), nodes) {
        let counters = &node.inner().storage.log.metrics;
        let directory = counters.directory.get().map_or("", String::as_str);
        let labels = with_label(&address_label(node.id().endpoint()), "dir", directory);
        let mut log = NodeMetrics::default();
        counters.add_to(node.inner().env.clock.now(), &mut log.log);
        let sum = sums.entry(labels).or_default();
        add_counters(sum, &log);
        sum.log.disk_stall_ms = sum.log.disk_stall_ms.max(log.log.disk_stall_ms);
        sum.log.database_bytes = sum.log.database_bytes.max(log.log.database_bytes);
        sum.log.disk_free_bytes = sum.log.disk_free_bytes.max(log.log.disk_free_bytes);
        sum.log.reusable_bytes = sum.log.reusable_bytes.max(log.log.reusable_bytes);
    }
    sums.into_iter().map(|(labels, sum)| (labels, totals(sum))).collect()
}

/// Returns the first node that uses each `resource`.
fn one_node_per(resource: impl Fn(&Node) -> usize, nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let mut users = BTreeMap::new();
    for node in nodes {
        users.entry(resource(node)).or_insert(node);
    }
    users.into_values()
}

fn group_labels(status: &NodeStatus) -> Labels {
    let mut labels = vec![("group", status.group.to_string()), ("node", status.id.to_string())];
    if status.history_id != HistoryId::UNKNOWN {
        labels.push(("history", format!("{:016x}", status.history_id.current)));
    }
    labels
}

fn address_label(address: &Endpoint) -> Labels {
    vec![("node", address.to_string())]
}
