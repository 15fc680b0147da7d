//! The health of a leader's peers at the time that it steps down. It is captured before the leader
//! drops its replication state.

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
    /// The time since the peer's last response.
    pub(crate) since_contact: Duration,
    /// How many of the leader's entries the peer lacked, or `None` if the leader did not know.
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
