//! Leader election, step down and leadership transfer.
//!
//! `docs/concepts/election.md` follows one election through these files, and `cargo run --bin
//! election-demo` shows it on real nodes.
//!
//! | file | topic |
//! | --- | --- |
//! | `campaign.rs` | the candidate: timeouts, the pre-vote, and counting votes |
//! | `vote.rs` | the voter: granting or rejecting a vote |
//! | `latency.rs` | how long a candidate waits for slow votes |
//! | `become_leader.rs` | entering and leaving the leader role |
//! | `step_down.rs` | the leader's periodic check of its quorum |
//! | `transfer.rs`, `successor.rs` | leadership transfer, and the choice of its target |
//! | `priority.rs` | election priorities |
//! | `early.rs` | campaigning at once when the leader's process has exited |
//! | `reset_timeout.rs` | changing the election timeout of a running node |
//!
//! [`handover`](crate::handover) decides when a leader transfers its leadership on its own, and
//! [`diagnosis`](crate::diagnosis) explains elections to the operator.
//!
//! # Campaigns
//!
//! 1. A voter that has had no leader contact for an election timeout starts a *pre-vote*: it asks
//!    the other voters whether they would vote for it. No term changes, so a node that cannot win
//!    does not disrupt the group (Raft thesis 9.6).
//! 2. Once a quorum has granted the pre-vote, the node increments its term, votes for itself and
//!    requests votes.
//! 3. A voter grants one vote per term, and only to a candidate whose log is at least as up to date
//!    as its own (Raft thesis 3.6.1). It decides at once, because it keeps its last log ID in
//!    memory; SOFAJRaft instead releases its lock to read that ID from disk.
//! 4. A candidate with the votes of a quorum becomes the leader.
//!
//! A vote must be persisted before it is sent. Likewise, a candidate counts its own vote only after
//! persisting it (tests `votes::vote_is_granted_once_it_is_persisted` and
//! `elections::own_vote_counts_only_when_durable`).
//!
//! A node that granted a pre-vote rejects the pre-votes of other candidates for a tenth of an
//! election timeout, which avoids most split votes.
//!
//! # Slow disks
//!
//! An fsync can take longer than the election timeout. While a node persists its term or its vote,
//! it therefore neither campaigns nor grants a pre-vote. A voter's election timeout begins when its
//! vote is sent. A candidate waits for its votes twice as long as votes have taken (`latency.rs`).
//!
//! # Leadership
//!
//! All leader-only state is in [`leadership`](crate::leadership). It is created in `become_leader`
//! and dropped on step down, so none of it carries over to a later term. A leader steps down when
//! it sees a higher term, when no quorum responds to it, or when its disk stalls.
//!
//! # Bootstrap
//!
//! A candidate with an empty log needs the votes of **all** voters
//! (`NodeState::new_election_ballot`), and sets `needs_all_votes` in its request. A voter only
//! votes for a log at least as up to date as its own, so each such vote proves that the voter's log
//! is empty too. If a majority were enough, two of three members could lose their disks and then
//! bootstrap a new, empty group, although the third still has the data (test
//! `data_loss::wiped_majority_does_not_bootstrap_second_group`).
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
//! complete log wins. Members that know that they have [lost data](crate::recovery) vote in such
//! an election even before they are readmitted.
//!
//! SOFAJRaft nodes bootstrap with only a majority, and do not set `needs_all_votes`. Nodes of this
//! library therefore reject a SOFAJRaft candidate with an empty log. It can still win if SOFAJRaft
//! nodes form a majority by themselves.

pub(crate) mod become_leader;
pub(crate) mod campaign;
pub(crate) mod early;
pub(crate) mod latency;
pub(crate) mod priority;
mod reset_timeout;
pub(crate) mod step_down;
pub(crate) mod successor;
pub(crate) mod transfer;
pub(crate) mod vote;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::RequestVoteResponse;
use jraft_spi::{Ballot, ConfigurationEntry, PeerId, Term};

use self::latency::VoteLatency;
use self::priority::Priority;
use super::effect::SentRequest;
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
    /// its leader exited. `None` once it has granted a vote.
    pub(super) early_campaign_term: Option<Term>,
    /// The pre-vote in progress. The node remains a follower meanwhile.
    pub(super) pre_vote: Option<PreVoteRound>,
    /// The latest pre-vote that this node granted, to itself or to another candidate.
    pub(super) pre_vote_grant: PreVoteGrant,
    /// The election in progress, while the node is a candidate.
    pub(super) candidacy: Option<Candidacy>,
    /// How long votes have taken, and therefore how long a candidate waits for them.
    pub(super) vote_latency: VoteLatency,
    /// The last candidate with a non-empty log, and when it requested a vote. That proves that the
    /// group already exists, so a node without data must not help to bootstrap a second group.
    pub(super) candidate_with_log: Option<(PeerId, MonoTime)>,
    /// Decides in which rounds this node's election priority allows it to campaign.
    pub(super) priority: Priority,
}

impl ElectionState {
    pub(super) fn new(setup: &Setup, conf: &ConfigurationEntry, now: MonoTime) -> Self {
        Self {
            last_leader_contact: now,
            last_leader_request_arrival: now,
            early_campaign_term: None,
            pre_vote: None,
            pre_vote_grant: PreVoteGrant::new(setup.timing.election_timeout),
            candidacy: None,
            vote_latency: VoteLatency::default(),
            candidate_with_log: None,
            priority: Priority::new(setup, conf, /* lost_leader */ None),
        }
    }

    /// Makes the election timeout count from `now`.
    pub(super) const fn restart_timeout(&mut self, now: MonoTime) {
        self.last_leader_contact = now;
    }

    /// Records a request from the current leader, which restarts the election timeout.
    pub(super) const fn on_leader_request(&mut self, arrived_at: MonoTime, now: MonoTime) {
        self.restart_timeout(now);
        self.last_leader_request_arrival = arrived_at;
    }

    /// Lets this node campaign before its election timeout, until an election begins in `term`.
    pub(super) const fn allow_early_campaign(&mut self, term: Term) {
        self.early_campaign_term = Some(term);
    }

    /// Abandons the pre-vote or the election that is in progress.
    pub(super) fn end_campaign(&mut self) {
        self.candidacy = None;
        self.pre_vote = None;
    }

    /// Records that this node has begun to follow a leader.
    pub(super) fn on_new_leader(&mut self, setup: &Setup, conf: &ConfigurationEntry) {
        // Late pre-vote responses must not start an election.
        self.pre_vote = None;
        self.vote_latency = VoteLatency::default();
        self.reset_priority(setup, conf, /* lost_leader */ None);
    }

    /// Starts the rounds of the election priorities again, without waiting for `lost_leader`.
    pub(super) fn reset_priority(
        &mut self,
        setup: &Setup,
        conf: &ConfigurationEntry,
        lost_leader: Option<&PeerId>,
    ) {
        self.priority = Priority::new(setup, conf, lost_leader);
    }
}

/// A pre-vote in progress.
#[derive(Debug)]
pub(super) struct PreVoteRound {
    pub(super) ballot: Ballot,
    /// When this round began, or the first of the failed rounds that directly precede it. The
    /// responses to all requests since then count, because a round trip can outlast a round.
    pub(super) since: MonoTime,
}

/// An election in progress.
#[derive(Debug)]
pub(super) struct Candidacy {
    pub(super) ballot: Ballot,
    /// The write that persists the candidate's vote for itself. That vote counts once the write is
    /// durable.
    pub(super) own_vote_write_id: WriteId,
    /// When that write began, or, once it is durable, when the other votes were requested.
    waiting_since: MonoTime,
    /// The incarnations of the voters that granted their vote.
    pub(super) incarnations: Incarnations,
    /// The supported versions and the wall-clock times that those voters reported with their votes.
    pub(super) reports: PeerReports,
    /// Whether a voter has rejected the candidate because its own log is newer.
    pub(super) is_log_stale: bool,
}

impl Candidacy {
    fn new(ballot: Ballot, own_vote_write_id: WriteId, now: MonoTime) -> Self {
        Self {
            ballot,
            own_vote_write_id,
            waiting_since: now,
            incarnations: Incarnations::default(),
            reports: PeerReports::default(),
            is_log_stale: false,
        }
    }

    /// Keeps what a voter has sent with its vote, for the leader that this node may become.
    fn record_voter_report(
        &mut self,
        sent: &SentRequest,
        vote: &RequestVoteResponse,
        now: MonoTime,
    ) {
        self.incarnations.record(&sent.peer, vote.incarnation);
        self.reports.record(sent.peer.clone(), vote.report, sent.at, now);
    }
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
