//! The health of the peers when a leader steps down, captured before its replicators are dropped.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::rpc::RpcError;

/// The health of all peers, for the flight recorder.
#[derive(Debug)]
pub(crate) struct PeerHealthSummary {
    /// A peer is unresponsive after this long without a response.
    pub(crate) timeout: Duration,
    pub(crate) peers: Vec<PeerHealth>,
}

/// The health of one peer.
#[derive(Debug)]
pub(crate) struct PeerHealth {
    pub(crate) peer: PeerId,
    /// The time since its last response.
    pub(crate) since_contact: Duration,
    /// The number of entries that it lacked, or `None` if it had acknowledged none to this leader.
    pub(crate) lag: Option<u64>,
    /// The error of the last request, unless a response has arrived since.
    pub(crate) error: Option<RpcError>,
}

impl PeerHealthSummary {
    /// Returns the unresponsive peers.
    pub(crate) fn unresponsive(&self) -> impl Iterator<Item = &PeerHealth> {
        self.peers.iter().filter(|peer| peer.since_contact > self.timeout)
    }
}
