//! Leader election, step down and leadership transfer.
//!
//! `docs/election.md` follows one election through these modules, and `cargo run --bin
//! election-demo` shows it on real nodes.
//!
//! # Campaigns
//!
//! After an election timeout without leader contact, a voter runs a pre-vote. If a quorum grants
//! it, the node increments its term and campaigns (module `campaign`). A voter decides on a vote
//! request in a single step, because it keeps its last log ID in memory (module `vote`); SOFAJRaft
//! instead releases its lock to read that ID from disk. A vote must be persisted before it is sent.
//! Likewise, a candidate counts its own vote only after persisting it.
//!
//! A node that granted a pre-vote rejects other candidates for a tenth of an election timeout,
//! which avoids most split votes. A follower campaigns without waiting for the timeout if the
//! leader's process is known to have exited (module `early`). After several timeouts without a
//! leader, `no_leader` reports why none was elected.
//!
//! # Bootstrap
//!
//! A candidate with an empty log needs the votes of **all** voters
//! (`NodeState::new_election_ballot`), and sets `needs_all_votes` in its request. A voter only
//! votes for a log at least as up to date as its own, so each such vote proves that the voter's log
//! is empty too. If a majority were enough, two of three members could lose their disks and then
//! bootstrap a new, empty group, although the third still has the data.
//!
//! The candidate also sends its initial configuration, and a voter with a different one rejects it.
//! The same holds after a restore from a backup.
//!
//! A node with an empty log campaigns a few milliseconds after startup, so the group forms as soon
//! as its last member is up. If the members have different election priorities, the node waits for
//! the election timeout instead, because the member with the highest priority may start last.
//!
//! After an operator forces a configuration with `reset_peers`, the first leader also needs all
//! votes. Some members may have lost data, and unanimity ensures that the member with the most
//! complete log wins. Members with `lost_data` vote only in such unanimous elections.
//!
//! SOFAJRaft nodes bootstrap with only a majority, and do not set `needs_all_votes`. Nodes of this
//! library therefore reject a SOFAJRaft candidate with an empty log. It can still win if SOFAJRaft
//! nodes form a majority by themselves.
//!
//! # Leadership
//!
//! All leader-only state is in `Leadership`, which is created in `become_leader` and dropped on
//! step down, so none of it carries over to a later term. The module `step_down` decides when a
//! leader must step down, `transfer` implements leadership transfer, and `successor` selects the
//! transfer's target.

pub(crate) mod become_leader;
pub(crate) mod campaign;
pub(crate) mod early;
pub(crate) mod no_leader;
pub(crate) mod priority;
pub(crate) mod priority_transfer;
pub(crate) mod step_down;
pub(crate) mod successor;
pub mod trace;
pub(crate) mod transfer;
pub(crate) mod vote;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Ballot, ConfigurationEntry, PeerId, Term};

use self::no_leader::NoLeader;
use self::priority::Priority;
use self::priority_transfer::PriorityTransfer;
use super::ids::WriteId;
use super::peer_reports::PeerReports;
use super::recovery::incarnation::Incarnations;
use super::setup::Setup;

/// The volatile election state of a node.
#[derive(Debug)]
pub(super) struct ElectionState {
    /// When the election timeout last restarted, which happens when this node processes a request
    /// from the leader, grants a vote or steps down.
    pub(super) last_leader_contact: MonoTime,
    /// When the last request from the leader arrived, as opposed to when it was processed.
    pub(super) last_leader_request_arrival: MonoTime,
    /// The term in which this node may campaign early: the one in which it started, or in which
    /// its leader exited.
    pub(super) early_campaign_term: Term,
    pub(super) pre_vote: Option<PreVoteRound>,
    /// The number of the latest pre-vote round.
    pub(super) pre_vote_round: u64,
    /// The latest pre-vote that this node granted, to itself or to another candidate.
    pub(super) pre_vote_grant: PreVoteGrant,
    pub(super) candidacy: Option<Candidacy>,
    /// Tracks why this node has no leader, for diagnostics.
    pub(super) no_leader: NoLeader,
    /// The last candidate with a non-empty log, and when it requested a vote. That proves that the
    /// group already exists, so a node without data must not help to bootstrap a second group.
    pub(super) candidate_with_log: Option<(PeerId, MonoTime)>,
    /// Decides in which rounds this node's election priority allows it to campaign.
    pub(super) priority: Priority,
    /// The backoff between attempts to transfer leadership to a member with a higher priority.
    pub(super) priority_transfer: PriorityTransfer,
}

impl ElectionState {
    pub(super) fn new(setup: &Setup, conf: &ConfigurationEntry, now: MonoTime) -> Self {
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
pub(super) struct PreVoteRound {
    pub(super) ballot: Ballot,
    pub(super) round: u64,
}

/// An election in progress.
#[derive(Debug)]
pub(super) struct Candidacy {
    pub(super) ballot: Ballot,
    /// The write that persists the candidate's vote for itself. That vote counts once the write is
    /// durable.
    pub(super) own_vote_write_id: WriteId,
    /// The incarnations of the voters that granted their vote.
    pub(super) incarnations: Incarnations,
    /// The supported versions and the wall-clock times that those voters reported with their votes.
    pub(super) reports: PeerReports,
    /// Whether a voter has rejected the candidate because its own log is newer.
    pub(super) is_log_stale: bool,
}

/// The latest pre-vote that this node granted. Until the grant expires, the node rejects pre-vote
/// requests from other candidates.
#[derive(Debug)]
pub(crate) struct PreVoteGrant {
    /// The candidate, which may be this node, and the time of the grant.
    candidate: Option<(PeerId, MonoTime)>,
    duration: Duration,
}

impl PreVoteGrant {
    /// Creates the state with no grant.
    ///
    /// A grant lasts a tenth of the election timeout. That is enough for the candidate's
    /// RequestVote to arrive, which takes one fsync and a few messages. If the candidate fails,
    /// other candidates are delayed by no more than this duration.
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { candidate: None, duration: election_timeout / 10 }
    }

    pub(crate) fn grant(&mut self, candidate: &PeerId, now: MonoTime) {
        self.candidate = Some((candidate.clone(), now));
    }

    pub(crate) fn withdraw(&mut self) {
        self.candidate = None;
    }

    /// Returns the candidate whose grant is still active.
    pub(crate) fn candidate(&self, now: MonoTime) -> Option<&PeerId> {
        let (candidate, granted_at) = self.candidate.as_ref()?;
        (now.since(*granted_at) < self.duration).then_some(candidate)
    }
}
