//! Election state: campaigns in progress, priorities, and why there is no leader.
//!
//! The protocol is described in `raft::handler::election`.

pub(in crate::raft) mod no_leader;
pub(in crate::raft) mod pre_vote_grant;
pub(in crate::raft) mod priority;
pub(in crate::raft) mod priority_transfer;

use jraft_spi::env::MonoTime;
use jraft_spi::{Ballot, ConfigurationEntry, PeerId, Term};

use super::ids::WriteId;
use super::membership::incarnations::Incarnations;
use super::membership::peer_reports::PeerReports;
use super::setup::Setup;
use no_leader::NoLeader;
use pre_vote_grant::PreVoteGrant;
use priority::Priority;
use priority_transfer::PriorityTransfer;

/// The volatile election state of a node.
#[derive(Debug)]
pub(in crate::raft) struct ElectionState {
    /// When the election timeout last restarted, which happens when this node processes a request
    /// from the leader, grants a vote or steps down.
    pub(in crate::raft) last_leader_contact: MonoTime,
    /// When the last request from the leader arrived, as opposed to when it was processed.
    pub(in crate::raft) last_leader_request_arrival: MonoTime,
    /// The term in which this node may campaign early: the one in which it started, or in which
    /// its leader exited.
    pub(in crate::raft) early_campaign_term: Term,
    pub(in crate::raft) pre_vote: Option<PreVoteRound>,
    /// The number of the latest pre-vote round.
    pub(in crate::raft) pre_vote_round: u64,
    /// The latest pre-vote that this node granted, to itself or to another candidate.
    pub(in crate::raft) pre_vote_grant: PreVoteGrant,
    pub(in crate::raft) candidacy: Option<Candidacy>,
    /// Tracks why this node has no leader, for diagnostics.
    pub(in crate::raft) no_leader: NoLeader,
    /// The last candidate with a non-empty log, and when it requested a vote. That proves that the
    /// group already exists, so a node without data must not help to bootstrap a second group.
    pub(in crate::raft) candidate_with_log: Option<(PeerId, MonoTime)>,
    /// Decides in which rounds this node's election priority allows it to campaign.
    pub(in crate::raft) priority: Priority,
    /// The backoff between attempts to transfer leadership to a member with a higher priority.
    pub(in crate::raft) priority_transfer: PriorityTransfer,
}

impl ElectionState {
    pub(in crate::raft) fn new(setup: &Setup, conf: &ConfigurationEntry, now: MonoTime) -> Self {
        Self {
            last_leader_contact: now,
            last_leader_request_arrival: now,
            early_campaign_term: Term::default(),
            pre_vote: None,
            pre_vote_round: 0,
            pre_vote_grant: PreVoteGrant::new(setup.timing.election_timeout),
            candidacy: None,
            no_leader: NoLeader::default(),
            candidate_with_log: None,
            priority: Priority::new(setup, conf, /* lost_leader */ None),
            priority_transfer: PriorityTransfer::new(now),
        }
    }
}

/// A pre-vote in progress.
#[derive(Debug)]
pub(in crate::raft) struct PreVoteRound {
    pub(in crate::raft) ballot: Ballot,
    pub(in crate::raft) round: u64,
}

/// An election in progress.
#[derive(Debug)]
pub(in crate::raft) struct Candidacy {
    pub(in crate::raft) ballot: Ballot,
    /// The write that persists the candidate's vote for itself. That vote counts once the write is
    /// durable.
    pub(in crate::raft) own_vote_write_id: WriteId,
    /// The incarnations of the voters that granted their vote.
    pub(in crate::raft) incarnations: Incarnations,
    /// The supported versions and the wall-clock times that those voters reported with their votes.
    pub(in crate::raft) reports: PeerReports,
}
