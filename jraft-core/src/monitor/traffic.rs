//! The metrics of ports, and of calls to other members.

use jraft_spi::Endpoint;
use jraft_spi::stats::{PortStats, TlsStats};

use super::text::{escaped, header, line};
use crate::node::Node;

/// For each port some numbers, each with a label and its value; the label is empty if there is one number alone.
type ReadValues = fn(&PortStats) -> Vec<(&'static str, u64)>;

/// Name, kind, label, meaning.
const PORTS: &[(&str, &str, &str, &str, ReadValues)] = &[
    ("connections", "gauge", "who", "Open connections, by what their clients have shown", |port| {
        let open = port.connections;
        vec![("member", open.members), ("client", open.clients), ("stranger", open.unidentified)]
    }),
    ("received_bytes_total", "counter", "", "Bytes that came in", |port| {
        vec![("", port.received_bytes)]
    }),
    ("sent_bytes_total", "counter", "", "Bytes that went out", |port| vec![("", port.sent_bytes)]),
    ("bad_requests_total", "counter", "why", "Requests that were refused at the port", |port| {
        let bad = port.bad_requests;
        vec![
            ("frame", bad.frame),
            ("unknown", bad.unknown),
            ("too_large", bad.too_large),
            ("stuck", bad.stalled),
            ("forbidden", bad.forbidden),
            ("busy", bad.busy),
        ]
    }),
    ("tls_handshakes_total", "counter", "result", "Connections with TLS that began", |port| {
        tls(port, |tls| vec![("ok", tls.handshakes), ("failed", tls.failed_handshakes)])
    }),
    ("tls_reloads_total", "counter", "result", "Changes of the certificates", |port| {
        tls(port, |tls| vec![("ok", tls.reloads), ("failed", tls.failed_reloads)])
    }),
    ("tls_expires_timestamp_seconds", "gauge", "what", "When certificates end", |port| {
        tls(port, |tls| vec![("own", tls.cert_expires), ("ca", tls.ca_expires)])
    }),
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

/// Calls of nodes that brought no answer.
pub(super) fn rpc_failures(text: &mut String, nodes: &[Node]) {
    let name = "calls_failed_total";
    header(text, name, "Calls to other members without an answer", "counter");
    for node in nodes {
        let group = escaped(node.group().as_str());
        let me = escaped(&node.id().to_string());
        for to in node.inner().client.stats() {
            let peer = escaped(&to.to.to_string());
            for (reason, count) in
                [("refused", to.not_connected), ("timeout", to.timed_out), ("lost", to.lost)]
            {
                let labels =
                    format!("group=\"{group}\",node=\"{me}\",peer=\"{peer}\",why=\"{reason}\"");
                line(text, name, &labels, count as f64);
            }
        }
    }
}
