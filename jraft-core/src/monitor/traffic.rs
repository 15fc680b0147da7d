//! Metrics of RPC listeners and outgoing RPCs.

use jraft_spi::Endpoint;
use jraft_spi::stats::{PortStats, TlsStats};

use super::text::{escaped, header, line};
use crate::node::Node;

/// Returns the samples of one port as pairs of label value and number. The label value is empty for
/// a metric without an extra label.
type ReadValues = fn(&PortStats) -> Vec<(&'static str, u64)>;

/// Name, type, label, help text and reader of each per-port metric.
const PORTS: &[(&str, &str, &str, &str, ReadValues)] = &[
    ("connections", "gauge", "kind", "Number of open connections, by `kind` of client", |port| {
        let open = port.connections;
        vec![
            ("member", open.members),
            ("client", open.clients),
            ("unidentified", open.unidentified),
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
            let bad = port.bad_requests;
            vec![
                ("frame", bad.frame),
                ("unknown", bad.unknown),
                ("too_large", bad.too_large),
                ("stalled", bad.stalled),
                ("forbidden", bad.forbidden),
                ("busy", bad.busy),
            ]
        },
    ),
    (
        "tls_handshakes_total",
        "counter",
        "result",
        "Total number of TLS handshakes, by `result`",
        |port| tls(port, |tls| vec![("ok", tls.handshakes), ("failed", tls.failed_handshakes)]),
    ),
    (
        "tls_reloads_total",
        "counter",
        "result",
        "Total number of certificate reloads, by `result`",
        |port| tls(port, |tls| vec![("ok", tls.reloads), ("failed", tls.failed_reloads)]),
    ),
    (
        "tls_expires_timestamp_seconds",
        "gauge",
        "kind",
        "Certificate expiry as a Unix time, by `kind`: own or ca",
        |port| tls(port, |tls| vec![("own", tls.cert_expires), ("ca", tls.ca_expires)]),
    ),
];

fn tls(
    port: &PortStats,
    values: fn(&TlsStats) -> Vec<(&'static str, u64)>,
) -> Vec<(&'static str, u64)> {
    port.tls.as_ref().map(values).unwrap_or_default()
}

pub(super) fn ports(text: &mut String, ports: &[(Endpoint, PortStats)]) {
    for (name, kind, label, help, values) in PORTS {
        header(text, name, help, kind);
        for (at, port) in ports {
            let at = escaped(&at.to_string());
            for (value, number) in values(port) {
                let extra_label =
                    if label.is_empty() { String::new() } else { format!(",{label}=\"{value}\"") };
                line(text, name, &format!("port=\"{at}\"{extra_label}"), number as f64);
            }
        }
    }
}

/// Writes the number of RPCs that got no response, by node, peer and reason.
pub(super) fn rpc_failures(text: &mut String, nodes: &[Node]) {
    let name = "rpc_failures_total";
    header(text, name, "Total number of RPCs that got no response, by `reason`", "counter");
    for node in nodes {
        let group = escaped(node.group().as_str());
        let me = escaped(&node.id().to_string());
        for to in node.inner().client.stats() {
            let peer = escaped(&to.to.to_string());
            for (reason, count) in
                [("not_connected", to.not_connected), ("timeout", to.timed_out), ("lost", to.lost)]
            {
                let labels =
                    format!("group=\"{group}\",node=\"{me}\",peer=\"{peer}\",reason=\"{reason}\"");
                line(text, name, &labels, count as f64);
            }
        }
    }
}
