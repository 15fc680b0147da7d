//! Transport statistics: point-in-time copies of the metrics that a transport owns.

use serde::{Deserialize, Serialize};

use crate::entity::Endpoint;

/// A listener's statistics since it was opened. All zero if the transport collects none.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStats {
    /// The currently open connections.
    pub connections: Connections,
    /// Bytes received. With TLS, counts plaintext bytes.
    pub received_bytes: u64,
    /// Bytes sent. With TLS, counts plaintext bytes.
    pub sent_bytes: u64,
    /// Requests that were malformed, or were rejected before they reached a handler.
    pub bad_requests: BadRequests,
    /// TLS statistics, or `None` if TLS is disabled.
    pub tls: Option<TlsStats>,
}

/// The number of open connections, by kind of client.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Connections {
    /// Connections from group members. A connection counts as a member's if it presented a member
    /// certificate, or if a vote was granted or an AppendEntries request was accepted on it.
    pub members: u64,
    /// Other authenticated connections. Without TLS, a connection counts as authenticated once it
    /// has sent a complete frame.
    pub clients: u64,
    /// Connections that have not authenticated yet, or that are waiting to be admitted because the
    /// connection limit is reached.
    pub unidentified: u64,
}

/// The number of requests that the transport rejected, by reason.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BadRequests {
    /// The frame or its message was malformed.
    pub frame: u64,
    /// No processor is registered for the request name.
    pub unknown: u64,
    /// The frame exceeded the `max_frame_bytes` option, or the limit of its request type.
    pub too_large: u64,
    /// The client stopped sending in the middle of a frame.
    pub stalled: u64,
    /// The client's certificate does not grant the required access.
    pub forbidden: u64,
    /// A request exceeded its share of the connection or its client's share of memory, or arrived
    /// while too many other connections each had an application request in flight.
    pub busy: u64,
}

/// A listener's TLS statistics. Reload counts and expiry times are shared by all listeners of a
/// runtime.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsStats {
    /// Successful handshakes.
    pub handshakes: u64,
    /// Handshakes that were rejected or aborted.
    pub failed_handshakes: u64,
    /// Connections accepted without TLS, during a migration to TLS.
    pub plaintext: u64,
    /// Successful reloads of changed certificate files.
    pub reloads: u64,
    /// Reloads that failed, for example because the new key did not match the certificate.
    pub failed_reloads: u64,
    /// The earliest expiry time in this node's certificate chain, in seconds since the Unix epoch.
    pub cert_expires: u64,
    /// The earliest expiry time of a CA certificate, in seconds since the Unix epoch.
    pub ca_expires: u64,
    /// The whole period of validity of the certificate that expires at `cert_expires`.
    pub cert_lifetime_secs: u64,
    /// The whole period of validity of the CA certificate that expires at `ca_expires`.
    pub ca_lifetime_secs: u64,
}

/// A client's statistics for one endpoint, since its first call to that endpoint.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStats {
    /// The remote endpoint.
    pub to: Endpoint,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Calls that were not sent because there was no connection.
    pub not_connected: u64,
    /// Calls that timed out.
    pub timed_out: u64,
    /// Calls whose connection closed before the response arrived.
    pub lost: u64,
}

impl PeerStats {
    /// Creates statistics for `to` with all counts zero.
    pub const fn new(to: Endpoint) -> Self {
        Self { to, received_bytes: 0, sent_bytes: 0, not_connected: 0, timed_out: 0, lost: 0 }
    }
}
