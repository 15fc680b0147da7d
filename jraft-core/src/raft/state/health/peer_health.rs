//! `PeerHealthSummary`: how its peers were when a leader stepped down. The replicators, which knew it, are gone then.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::rpc::RpcError;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct PeerHealthSummary {
    /// A peer counts as gone after so long without an answer.
    pub(crate) limit: Duration,
    pub(crate) peers: Vec<PeerHealth>,
}

/// See [`PeerHealthSummary`].
#[derive(Debug)]
pub(crate) struct PeerHealth {
    pub(crate) peer: PeerId,
    /// How long ago its last answer came.
    pub(crate) silent: Duration,
    /// How many entries it lacked. None: it had not told this leader what it has.
    pub(crate) lag: Option<u64>,
    /// Why the last request failed, if none was answered since.
    pub(crate) error: Option<RpcError>,
}

impl PeerHealthSummary {
    /// Those that had been silent for too long.
    pub(crate) fn silent(&self) -> impl Iterator<Item = &PeerHealth> {
        self.peers.iter().filter(|peer| peer.silent > self.limit)
    }
}
