//! Admin requests: membership changes, leadership transfer and snapshots (see `cli.proto`).

use crate::conf::Configuration;
use crate::entity::{GroupId, PeerId};

/// An admin request. A node with the `disable_cli` option rejects all admin requests.
///
/// The `GetLeader` RPC is not an admin request and stays available, because applications need it to
/// find the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliRequest {
    /// The target group.
    pub group: GroupId,
    /// The target node. Required if the process hosts several nodes of the group.
    pub peer: Option<PeerId>,
    /// The operation to perform.
    pub command: CliCommand,
    /// The caller's address and the names in its TLS certificate, for logging. Set by the receiving
    /// transport; not sent over the wire.
    pub caller: String,
}

/// The operation of a [`CliRequest`]. All operations except `ResetPeer` and `Snapshot` must be sent
/// to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CliCommand {
    /// List the members.
    GetPeers {
        /// Whether to list only the members that have responded to the leader recently.
        only_alive: bool,
    },
    /// Add a voter.
    AddPeer(PeerId),
    /// Remove a voter.
    RemovePeer(PeerId),
    /// Replace the voters.
    ChangePeers(Vec<PeerId>),
    /// Replace the voters if the configuration is as expected, and otherwise fail with `ESTALE`.
    /// SOFAJRaft ignores the condition.
    ChangePeersIf {
        /// The new voters.
        peers: Vec<PeerId>,
        /// The configuration that the leader must have.
        expected: Configuration,
    },
    /// Add learners.
    AddLearners(Vec<PeerId>),
    /// Remove learners.
    RemoveLearners(Vec<PeerId>),
    /// Replace the learners.
    ResetLearners(Vec<PeerId>),
    /// Transfer leadership to this peer, or to the most suitable follower if `None`.
    TransferLeader(Option<PeerId>),
    /// Force this configuration on the target node, without consensus.
    ResetPeer(Vec<PeerId>),
    /// Save a snapshot.
    Snapshot,
}

/// The response to a successful [`CliRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CliResponse {
    /// The response to `TransferLeader`, `ResetPeer` and `Snapshot`.
    Done,
    /// The response to `GetPeers`.
    Members(Configuration),
    /// The voters before and after `AddPeer`.
    AddPeer(PeerListChange),
    /// The voters before and after `RemovePeer`.
    RemovePeer(PeerListChange),
    /// The voters before and after `ChangePeers` or `ChangePeersIf`.
    ChangePeers(PeerListChange),
    /// The learners before and after `AddLearners`, `RemoveLearners` or `ResetLearners`.
    Learners(PeerListChange),
}

/// The voters or learners before and after a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerListChange {
    /// The list before the change.
    pub old: Vec<PeerId>,
    /// The list after the change.
    pub new: Vec<PeerId>,
}

impl CliCommand {
    /// Returns the name of the RPC, for example `AddPeer`.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::GetPeers { .. } => "GetPeers",
            Self::AddPeer(_) => "AddPeer",
            Self::RemovePeer(_) => "RemovePeer",
            Self::ChangePeers(_) | Self::ChangePeersIf { .. } => "ChangePeers",
            Self::AddLearners(_) => "AddLearners",
            Self::RemoveLearners(_) => "RemoveLearners",
            Self::ResetLearners(_) => "ResetLearners",
            Self::TransferLeader(_) => "TransferLeader",
            Self::ResetPeer(_) => "ResetPeer",
            Self::Snapshot => "Snapshot",
        }
    }
}

impl PeerListChange {
    /// Returns `[old, new]`.
    pub fn lists(&self) -> [&[PeerId]; 2] {
        [&self.old, &self.new]
    }
}
