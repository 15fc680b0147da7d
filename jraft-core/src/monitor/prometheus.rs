//! Renders metrics in the Prometheus text exposition format, version 0.0.4.

use std::fmt::Write;

use super::metrics::{METRICS, Metric, Read};
use super::text::{escaped, header, histogram, line};
use super::{process, traffic};
use crate::report::NodeReport;
use crate::service::Runtime;

impl Runtime {
    /// Returns a report for each node of this runtime.
    pub fn reports(&self) -> Vec<NodeReport> {
        self.node_manager().all().iter().map(|node| node.report()).collect()
    }

    /// Returns the metrics of this runtime and its nodes in the Prometheus text format.
    ///
    /// Use this to export the metrics from your own HTTP server, with the content type
    /// `text/plain; version=0.0.4`. `docs/monitoring/README.md` lists all metrics.
    pub fn prometheus_text(&self) -> String {
        let mut text = render(&self.reports());
        traffic::ports(&mut text, &self.port_stats());
        traffic::rpc_failures(&mut text, &self.node_manager().all());
        let timers = self.event_loop_lag();
        header(
            &mut text,
            "event_loop_lag_seconds",
            "Delay with which timers fire on each event loop",
            "histogram",
        );
        for (number, late) in timers.iter().enumerate() {
            histogram(&mut text, "event_loop_lag_seconds", &format!("loop=\"{number}\""), late);
        }
        header(
            &mut text,
            "build_info",
            "Always 1. The `version` label is the jraft version",
            "gauge",
        );
        let _ = writeln!(text, "jraft_build_info{{version=\"{}\"}} 1", env!("CARGO_PKG_VERSION"));
        process::render(&mut text);
        text
    }
}

/// Renders the per-node metrics.
fn render(reports: &[NodeReport]) -> String {
    let mut text = String::new();
    let labels: Vec<String> = reports.iter().map(labels).collect();
    for Metric { name, help, read } in METRICS {
        let kind = match read {
            Read::Gauge(_) | Read::Gauges(..) | Read::Peers(_) => "gauge",
            Read::Counter(_) | Read::Counters(..) => "counter",
            Read::Histogram(_) => "histogram",
        };
        header(&mut text, name, help, kind);
        for (report, labels) in reports.iter().zip(&labels) {
            match read {
                Read::Gauge(read) | Read::Counter(read) => {
                    line(&mut text, name, labels, read(report))
                }
                Read::Gauges(label, read) => {
                    for (value, number) in read(report) {
                        line(&mut text, name, &labelled(labels, label, value), number);
                    }
                }
                Read::Counters(label, read) => {
                    for (value, count) in read(report) {
                        line(&mut text, name, &labelled(labels, label, value), count as f64);
                    }
                }
                Read::Histogram(read) => histogram(&mut text, name, labels, read(report)),
                Read::Peers(read) => {
                    for peer in &report.peers {
                        line(&mut text, name, &labelled(labels, "peer", &peer.peer), read(peer));
                    }
                }
            }
        }
    }
    text
}

fn labelled(labels: &str, label: &str, value: &str) -> String {
    format!("{labels},{label}=\"{}\"", escaped(value))
}

fn labels(report: &NodeReport) -> String {
    format!(
        "group=\"{}\",node=\"{}\"",
        escaped(report.status.group.as_ref()),
        escaped(&report.status.id.to_string())
    )
}
