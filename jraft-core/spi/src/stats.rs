//! What ports and clients have counted: plain data, for reports. The transport owns the meters behind it.

use serde::{Deserialize, Serialize};

use crate::entity::Endpoint;

/// What a port has counted since it was opened. All zero if the transport has no meters.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStats {
    /// Connections that are open now.
    pub connections: Connections,
    /// Bytes that were read from its connections. With TLS, what was in them.
    pub received_bytes: u64,
    /// Bytes that were written to its connections. With TLS, what was in them.
    pub sent_bytes: u64,
    /// Requests that were refused before a node or the application saw them, and bytes that are no requests.
    pub bad_requests: BadRequests,
    /// None without TLS.
    pub tls: Option<TlsStats>,
}

/// Open connections, by what their clients have shown so far.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Connections {
    /// The certificate is listed as a member, or a granted vote or an accepted append has passed.
    pub members: u64,
    /// All other authenticated connections. Without TLS, those that have sent a complete frame.
    pub clients: u64,
    /// Connections that have not authenticated yet, or that wait for a free place.
    pub unidentified: u64,
}

/// Why requests were refused, and how often.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BadRequests {
    /// The bytes are no frame, or no message of its kind.
    pub frame: u64,
    /// Nobody answers requests of this name.
    pub unknown: u64,
    /// A frame was longer than the option `max_frame_bytes`.
    pub too_large: u64,
    /// A frame stopped in the middle.
    pub stalled: u64,
    /// The certificate of the client does not allow the request.
    pub forbidden: u64,
    /// Too many connections waited for the application.
    pub busy: u64,
}

/// What TLS adds to the traffic of a port. Reloads and certificates are those of the runtime, and so the same for all its ports.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsStats {
    /// Connections that were let in.
    pub handshakes: u64,
    /// Connections that were refused, or gave up.
    pub failed_handshakes: u64,
    /// Connections without TLS that were let in, during a migration.
    pub plaintext: u64,
    /// How often changed files were taken over.
    pub reloads: u64,
    /// How often changed files were not taken over, since they did not fit together.
    pub failed_reloads: u64,
    /// When our own certificate ends (seconds since 1970).
    pub cert_expires: u64,
    /// When the first of the certificate authorities ends (seconds since 1970).
    pub ca_expires: u64,
}

/// What a client has counted for one endpoint since it first called it.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStats {
    /// Whom it calls.
    pub to: Endpoint,
    /// Bytes that were read from its connections.
    pub received_bytes: u64,
    /// Bytes that were written to its connections.
    pub sent_bytes: u64,
    /// Calls that were not sent: there was no connection.
    pub not_connected: u64,
    /// Calls without an answer in time.
    pub timed_out: u64,
    /// Calls whose connection was lost before the answer.
    pub lost: u64,
}

impl PeerStats {
    /// Nothing yet.
    pub const fn new(to: Endpoint) -> Self {
        Self { to, received_bytes: 0, sent_bytes: 0, not_connected: 0, timed_out: 0, lost: 0 }
    }
}
