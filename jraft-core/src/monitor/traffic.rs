//! Metrics of RPC listeners and outgoing RPCs.

use std::collections::BTreeMap;

use jraft_spi::Endpoint;
use jraft_spi::stats::{PortStats, TlsStats};

use super::family::{Family, Labels, Samples, with_label};
use crate::node::Node;

/// A function that returns one metric's samples for one port, as `(label value, sample value)`
/// pairs. The label value is empty if the metric has no label other than `port`.
type ReadSamples = fn(&PortStats) -> Vec<(&'static str, u64)>;

type Kind = fn(Vec<(Labels, f64)>) -> Samples;

/// A metric that each port has.
struct PortMetric {
    /// The name without the `jraft_` prefix.
    name: &'static str,
    kind: Kind,
    /// The name of its label other than `port`, if it has one.
    label: Option<&'static str>,
    help: &'static str,
    read: ReadSamples,
}

const PORT_METRICS: &[PortMetric] = &[
    PortMetric {
        name: "connections",
        kind: Samples::Gauge,
        label: Some("kind"),
        help: "Number of open connections, by `kind` of client",
        read: |port| {
            let connections = port.connections;
            vec![
                ("member", connections.members),
                ("client", connections.clients),
                // Not authenticated yet, or waiting because of the connection limit.
                ("unidentified", connections.unidentified),
            ]
        },
    },
    PortMetric {
        name: "received_bytes_total",
        kind: Samples::Counter,
        label: None,
        help: "Total bytes received",
        read: |port| vec![("", port.received_bytes)],
    },
    PortMetric {
        name: "sent_bytes_total",
        kind: Samples::Counter,
        label: None,
        help: "Total bytes sent",
        read: |port| vec![("", port.sent_bytes)],
    },
    PortMetric {
        name: "bad_requests_total",
        kind: Samples::Counter,
        label: Some("reason"),
        help: "Total number of requests rejected by the transport, by `reason`",
        read: |port| {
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
    },
    PortMetric {
        name: "tls_handshakes_total",
        kind: Samples::Counter,
        label: Some("result"),
        help: "Total number of TLS handshakes, by `result`",
        read: |port| {
            tls_samples(port, |tls| vec![("ok", tls.handshakes), ("failed", tls.failed_handshakes)])
        },
    },
    PortMetric {
        name: "tls_reloads_total",
        kind: Samples::Counter,
        label: Some("result"),
        help: "Total number of certificate reloads, by `result`",
        read: |port| {
            tls_samples(port, |tls| vec![("ok", tls.reloads), ("failed", tls.failed_reloads)])
        },
    },
    PortMetric {
        name: "tls_expires_timestamp_seconds",
        kind: Samples::Gauge,
        label: Some("kind"),
        help: "Earliest certificate expiry as a Unix time, by `kind`: own (the chain) or ca",
        read: |port| {
            tls_samples(port, |tls| vec![("own", tls.cert_expires), ("ca", tls.ca_expires)])
        },
    },
    PortMetric {
        name: "tls_lifetime_seconds",
        kind: Samples::Gauge,
        label: Some("kind"),
        help: "Whole period of validity of the certificate that expires first, by `kind`",
        read: |port| {
            tls_samples(port, |tls| {
                vec![("own", tls.cert_lifetime_secs), ("ca", tls.ca_lifetime_secs)]
            })
        },
    },
];

fn tls_samples(
    port: &PortStats,
    values: fn(&TlsStats) -> Vec<(&'static str, u64)>,
) -> Vec<(&'static str, u64)> {
    port.tls.as_ref().map(values).unwrap_or_default()
}

pub(super) fn port_families(ports: &[(Endpoint, PortStats)]) -> Vec<Family> {
    let mut families = Vec::new();
    for &PortMetric { name, kind, label, help, read } in PORT_METRICS {
        let mut samples = Vec::new();
        for (address, port) in ports {
            for (label_value, sample) in read(port) {
                let mut labels = vec![("port", address.to_string())];
                if let Some(label) = label {
                    labels.push((label, label_value.to_owned()));
                }
                samples.push((labels, sample as f64));
            }
        }
        families.push(Family::new(name, help, kind(samples)));
    }
    families
}

/// Returns the number of RPCs that got no response, by peer and reason. `clients` has one node for
/// each RPC client, with the labels of that client. Clients with equal labels are summed.
pub(super) fn rpc_failures<'a>(clients: impl Iterator<Item = (Labels, &'a Node)>) -> Family {
    let mut sums = BTreeMap::<Labels, f64>::new();
    for (labels, node) in clients {
        for stats in node.inner().client.stats() {
            let labels = with_label(&labels, "peer", &stats.to.to_string());
            for (reason, count) in [
                ("not_connected", stats.not_connected),
                ("timeout", stats.timed_out),
                // The connection closed before the response arrived.
                ("lost", stats.lost),
            ] {
                *sums.entry(with_label(&labels, "reason", reason)).or_default() += count as f64;
            }
        }
    }
    let help = "Total number of RPCs that got no response, by `reason`";
    Family::new("rpc_failures_total", help, Samples::Counter(sums.into_iter().collect()))
}
