//! Reports as the text that Prometheus reads (exposition format 0.0.4).

use std::fmt::Write;

use super::metrics::{METRICS, Metric, Read};
use super::text::{escaped, header, histogram, line};
use super::{process, traffic};
use crate::report::NodeReport;
use crate::service::Runtime;

impl Runtime {
    /// How the nodes of this runtime are.
    pub fn reports(&self) -> Vec<NodeReport> {
        self.node_manager().all().iter().map(|node| node.report()).collect()
    }

    /// The metrics of all nodes of this runtime, as Prometheus reads them. For programs with an HTTP server of their own; serve it as
    /// `text/plain; version=0.0.4`.
    pub fn prometheus_text(&self) -> String {
        let mut text = render(&self.reports());
        traffic::ports(&mut text, &self.port_stats());
        traffic::rpc_failures(&mut text, &self.node_manager().all());
        let timers = self.event_loop_lag();
        header(
            &mut text,
            "loop_late_seconds",
            "How late the loops of this process woke up",
            "histogram",
        );
        for (number, late) in timers.iter().enumerate() {
            histogram(&mut text, "loop_late_seconds", &format!("loop=\"{number}\""), late);
        }
        header(&mut text, "build_info", "The version of jraft", "gauge");
        let _ = writeln!(text, "jraft_build_info{{version=\"{}\"}} 1", env!("CARGO_PKG_VERSION"));
        process::render(&mut text);
        text
    }
}

/// Writes to a `String` cannot fail, so their results are dropped here.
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
