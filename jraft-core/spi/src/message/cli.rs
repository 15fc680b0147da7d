//! What tools ask of a group: its members, leadership, snapshots (the messages of `cli.proto`).

use crate::conf::Configuration;
use crate::entity::{GroupId, PeerId};

/// A request of a tool. Nodes with the option `disable_cli` refuse all of them.
///
/// GetLeader is none of them: applications need it to find their way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliRequest {
    /// The group.
    pub group: GroupId,
    /// The addressed node; needed if several nodes of the group live in the process.
    pub peer: Option<PeerId>,
    /// What it should do.
    pub command: CliCommand,
    /// Who asks, for people: the address and the names in the certificate, as the port knows them that took the request. It is not sent.
    pub caller: String,
}

/// What a [`CliRequest`] asks for. Only leaders do it, except for the last two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CliCommand {
    /// Tell the members.
    GetPeers {
        /// Only those that have answered the leader lately.
        only_alive: bool,
    },
    /// Add a voter.
    AddPeer(PeerId),
    /// Remove a voter.
    RemovePeer(PeerId),
    /// Make these the voters.
    ChangePeers(Vec<PeerId>),
    /// Add learners.
    AddLearners(Vec<PeerId>),
    /// Remove learners.
    RemoveLearners(Vec<PeerId>),
    /// Make these the learners.
    ResetLearners(Vec<PeerId>),
    /// Hand leadership over to this peer, or to the best follower.
    TransferLeader(Option<PeerId>),
    /// Make these the members, without asking the others.
    ResetPeer(Vec<PeerId>),
    /// Save a snapshot.
    Snapshot,
}

/// The answer to a [`CliRequest`] that was carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CliResponse {
    /// TransferLeader, ResetPeer, Snapshot: done.
    Done,
    /// GetPeers: the members.
    Members(Configuration),
    /// AddPeer: the voters.
    AddPeer(PeerListChange),
    /// RemovePeer: the voters.
    RemovePeer(PeerListChange),
    /// ChangePeers: the voters.
    ChangePeers(PeerListChange),
    /// AddLearners, RemoveLearners, ResetLearners: the learners.
    Learners(PeerListChange),
}

/// The voters, or the learners, before and after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerListChange {
    /// Before.
    pub old: Vec<PeerId>,
    /// After.
    pub new: Vec<PeerId>,
}

impl CliCommand {
    /// The name of the message.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::GetPeers { .. } => "GetPeers",
            Self::AddPeer(_) => "AddPeer",
            Self::RemovePeer(_) => "RemovePeer",
            Self::ChangePeers(_) => "ChangePeers",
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
    /// Both lists.
    pub fn lists(&self) -> [&[PeerId]; 2] {
        [&self.old, &self.new]
    }
}
