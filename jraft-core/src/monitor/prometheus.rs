//! Renders metrics in the Prometheus text exposition format, version 0.0.4.

use std::fmt::Write;

use super::metrics::{METRICS, Metric, Reader};
use super::text::{escape_label, write_header, write_histogram, write_sample};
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
        traffic::write_port_metrics(&mut text, &self.port_stats());
        traffic::write_rpc_failures(&mut text, &self.node_manager().all());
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
}

/// Renders the per-node metrics.
fn render(reports: &[NodeReport]) -> String {
    let mut text = String::new();
    let labels: Vec<String> = reports.iter().map(labels).collect();
    for Metric { name, help, read } in METRICS {
        // `read` extracts the metric's values from a report. `Gauges` and `Counters` yield one
        // sample for each value of a label, and `Peers` yields one for each peer.
        let kind = match read {
            Reader::Gauge(_) | Reader::Gauges(..) | Reader::Peers(_) => "gauge",
            Reader::Counter(_) | Reader::Counters(..) => "counter",
            Reader::Histogram(_) => "histogram",
        };
        write_header(&mut text, name, help, kind);
        for (report, labels) in reports.iter().zip(&labels) {
            match read {
                Reader::Gauge(read) | Reader::Counter(read) => {
                    write_sample(&mut text, name, labels, read(report))
                }
                Reader::Gauges(label, read) => {
                    for (label_value, number) in read(report) {
                        write_sample(
                            &mut text,
                            name,
                            &with_label(labels, label, label_value),
                            number,
                        );
                    }
                }
                Reader::Counters(label, read) => {
                    for (label_value, count) in read(report) {
                        write_sample(
                            &mut text,
                            name,
                            &with_label(labels, label, label_value),
                            count as f64,
                        );
                    }
                }
                Reader::Histogram(read) => write_histogram(&mut text, name, labels, read(report)),
                Reader::Peers(read) => {
                    for peer in &report.peers {
                        write_sample(
                            &mut text,
                            name,
                            &with_label(labels, "peer", &peer.peer),
                            read(peer),
                        );
                    }
                }
            }
        }
    }
    text
}

fn with_label(labels: &str, label: &str, value: &str) -> String {
    format!("{labels},{label}=\"{}\"", escape_label(value))
}

fn labels(report: &NodeReport) -> String {
    format!(
        "group=\"{}\",node=\"{}\"",
        escape_label(report.status.group.as_ref()),
        escape_label(&report.status.id.to_string())
    )
}
