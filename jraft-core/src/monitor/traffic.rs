//! Metrics of RPC listeners and outgoing RPCs.

use std::collections::BTreeMap;

use jraft_spi::Endpoint;
use jraft_spi::stats::{PortStats, TlsStats};

use super::text::{escape_label, write_header, write_sample};
use crate::node::Node;

/// A function that returns one metric's samples for one port, as `(label value, sample value)`
/// pairs. The label value is empty if the metric has no label other than `port`.
type ReadSamples = fn(&PortStats) -> Vec<(&'static str, u64)>;

/// The per-port metrics, as `(name, type, extra label, help text, function that reads the
/// samples)`.
const PORT_METRICS: &[(&str, &str, &str, &str, ReadSamples)] = &[
    ("connections", "gauge", "kind", "Number of open connections, by `kind` of client", |port| {
        let connections = port.connections;
        vec![
            ("member", connections.members),
            ("client", connections.clients),
            // Not authenticated yet, or waiting because of the connection limit.
            ("unidentified", connections.unidentified),
        ]
    }),
    ("received_bytes_total", "counter", "", "Total bytes received", |port| {
        vec![("", port.received_bytes)]
    }),
    ("sent_bytes_total", "counter", "", "Total bytes sent", |port| vec![("", port.sent_bytes)]),
    (
        "bad_requests_total",
        "counter",
        "reason",
        "Total number of requests rejected by the transport, by `reason`",
        |port| {
            let requests = port.bad_requests;
            vec![
                // The frame or its message is malformed.
                ("frame", requests.frame),
                // No processor is registered for the request's name.
                ("unknown", requests.unknown),
                ("too_large", requests.too_large),
                // The client stopped sending in the middle of a frame.
                ("stalled", requests.stalled),
                // The client's certificate does not grant the required access.
                ("forbidden", requests.forbidden),
                // Too many other connections had an application request in flight.
                ("busy", requests.busy),
            ]
        },
    ),
    (
        "tls_handshakes_total",
        "counter",
        "result",
        "Total number of TLS handshakes, by `result`",
        |port| {
            tls_samples(port, |tls| vec![("ok", tls.handshakes), ("failed", tls.failed_handshakes)])
        },
    ),
    (
        "tls_reloads_total",
        "counter",
        "result",
        "Total number of certificate reloads, by `result`",
        |port| tls_samples(port, |tls| vec![("ok", tls.reloads), ("failed", tls.failed_reloads)]),
    ),
    (
        "tls_expires_timestamp_seconds",
        "gauge",
        "kind",
        "Earliest certificate expiry as a Unix time, by `kind`: own (the chain) or ca",
        |port| tls_samples(port, |tls| vec![("own", tls.cert_expires), ("ca", tls.ca_expires)]),
    ),
];

fn tls_samples(
    port: &PortStats,
    values: fn(&TlsStats) -> Vec<(&'static str, u64)>,
) -> Vec<(&'static str, u64)> {
    port.tls.as_ref().map(values).unwrap_or_default()
}

pub(super) fn write_port_metrics(text: &mut String, ports: &[(Endpoint, PortStats)]) {
    for (name, kind, label, help, values) in PORT_METRICS {
        write_header(text, name, help, kind);
        for (address, port) in ports {
            let address = escape_label(&address.to_string());
            for (label_value, sample) in values(port) {
                let extra_label = if label.is_empty() {
                    String::new()
                } else {
                    format!(",{label}=\"{label_value}\"")
                };
                write_sample(
                    text,
                    name,
                    &format!("port=\"{address}\"{extra_label}"),
                    sample as f64,
                );
            }
        }
    }
}

/// Writes the number of RPCs that got no response, by peer and reason. `clients` has one node for
/// each RPC client, with the labels of that client. Clients with equal labels are summed.
pub(super) fn write_rpc_failures(text: &mut String, clients: &[(String, &Node)]) {
    let name = "rpc_failures_total";
    write_header(text, name, "Total number of RPCs that got no response, by `reason`", "counter");
    let mut sums = BTreeMap::<String, u64>::new();
    for (labels, node) in clients {
        for stats in node.inner().client.stats() {
            let peer = escape_label(&stats.to.to_string());
            for (reason, count) in [
                ("not_connected", stats.not_connected),
                ("timeout", stats.timed_out),
                // The connection closed before the response arrived.
                ("lost", stats.lost),
            ] {
                let labels = format!("{labels},peer=\"{peer}\",reason=\"{reason}\"");
                *sums.entry(labels).or_default() += count;
            }
        }
    }
    for (labels, sum) in &sums {
        write_sample(text, name, labels, *sum as f64);
    }
}
