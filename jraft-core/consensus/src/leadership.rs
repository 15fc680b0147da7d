//! The state that exists only while a node is the leader.
//!
//! `Leadership` has a *replicator* for each peer, which tracks how far that peer's log matches, and
//! a *ballot box*, which computes the commit index from the peers' acknowledgements. It also holds
//! the reads, the membership change and the leadership transfer that are in progress.
//!
//! In SOFAJRaft, a replicator has its own lock and can outlive its term, so it must check its term
//! before each send. Here `Leadership` owns the replicators and the ballot box, so they are dropped
//! as soon as the node steps down.

use std::collections::VecDeque;
use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::{Cause, Configuration, ConfigurationEntry, LogIndex, PeerId, PeerMap, Term};

use super::effect::{ChangeResponder, ReadResponder, Responder, Step};
use super::handover::LeaderHandover;
use super::handover::reason::HandoverReason;
use super::health::log_hash_check::LogHashCheck;
use super::health::{PeerHealth, PeerHealthSummary};
use super::ids::Version;
use super::log::{BatchLimit, Log};
use super::membership::{is_member, list_members};
use super::peer_reports::PeerReports;
use super::recovery::incarnation::Incarnations;
use super::replication::ballot_box::BallotBox;
use super::replication::replicator::Replicator;
use super::replication::sender::Sender;
use super::setup::Setup;

/// Created when a node becomes the leader, and dropped when it steps down.
#[derive(Debug)]
pub(crate) struct Leadership {
    /// Builds and sends the requests of all replicators.
    pub(crate) outbound: Sender,
    pub(crate) replicators: PeerMap<Replicator>,
    /// What each peer last reported: the protocol and application versions that it supports, its
    /// wall clock, and whether its state machine has halted.
    pub(crate) reports: PeerReports,
    /// Compares each peer's hash of its applied entries with the leader's.
    pub(crate) log_hash_check: LogHashCheck,
    /// The number of the last [`Version`] given to a replicator in this term. A replicator gets a
    /// new version whenever it is reset, so that responses to its earlier requests can be ignored.
    last_replicator_version: u64,
    /// Counts acknowledgements to determine which entries are committed.
    pub(crate) ballot_box: BallotBox,
    /// Whether entries are being computed that a leadership transfer would discard.
    pub(crate) is_preparing_entries: bool,
    /// Whether `Effect::CheckDatabase` has yet to complete.
    pub(crate) is_checking_database: bool,
    /// The index of this leader's first entry. Set to `None` when that entry commits and the state
    /// machine is notified of the leadership.
    uncommitted_first_own_index: Option<LogIndex>,
    /// The commit index to send to the followers when the commit broadcast timer fires, or `None`
    /// if that timer is stopped.
    pub(crate) pending_commit_broadcast: Option<LogIndex>,
    /// Reads that wait for confirmation by a quorum, in arrival order.
    pub(crate) reads: VecDeque<ReadBatch>,
    /// The leadership transfer in progress.
    pub(crate) transfer: Option<Transfer>,
    /// What decides whether this leader starts a transfer on its own.
    pub(crate) handover: LeaderHandover,
    /// The membership change in progress.
    pub(crate) change: Option<Box<Change>>,
    /// The incarnations that peers reported in this term.
    pub(crate) incarnations: Incarnations,
    /// Voters that lost their data. Such a voter does not count toward a quorum until it is
    /// readmitted: the leader must first write the voter's new incarnation to a configuration
    /// entry.
    pub(crate) awaiting_readmission: Vec<PeerId>,
    /// Callers that wait for a readmission. They receive a response once `awaiting_readmission` is
    /// empty. To request a readmission, a caller submits a membership change whose target is the
    /// current configuration, for example by replacing a member with itself.
    pub(crate) readmission_waiters: Vec<ChangeResponder>,
    /// When a voter was last excluded from the quorum, or else when this leadership began.
    pub(crate) last_exclusion_at: MonoTime,
    /// The earliest time of the next readmission.
    pub(crate) earliest_readmission_at: MonoTime,
    /// The leader does not ask the voters for a leader lease before this time. After a failed
    /// leadership transfer, the target may still campaign, and a lease would stop the voters from
    /// voting for the target.
    pub(crate) earliest_lease_request_at: MonoTime,
    /// Whether the last periodic check found that no quorum responds.
    pub(crate) lacked_quorum: bool,
    /// The number of periodic lease checks that found no valid lease. Used to log a warning.
    pub(crate) checks_without_lease: u32,
}

/// Gives the functions that only a leader calls access to its state. The handler of an event checks
/// the role once, so a call on another node is a bug, and stops that node.
pub(crate) trait LeaderOnly {
    fn required(&self) -> &Leadership;
    fn required_mut(&mut self) -> &mut Leadership;
}

impl LeaderOnly for Option<Box<Leadership>> {
    #[track_caller]
    fn required(&self) -> &Leadership {
        self.as_deref().expect("the node must be the leader")
    }

    #[track_caller]
    fn required_mut(&mut self) -> &mut Leadership {
        self.as_deref_mut().expect("the node must be the leader")
    }
}

impl Leadership {
    /// Creates the state of a leader whose first entry will follow `last_index`.
    pub(crate) fn new(
        setup: Arc<Setup>,
        term: Term,
        conf: &ConfigurationEntry,
        last_index: LogIndex,
        now: MonoTime,
    ) -> Self {
        let mut leadership = Self {
            replicators: PeerMap::new(),
            reports: PeerReports::default(),
            log_hash_check: LogHashCheck::default(),
            last_replicator_version: 0,
            ballot_box: BallotBox::new(last_index.next()),
            uncommitted_first_own_index: Some(last_index.next()),
            is_preparing_entries: false,
            is_checking_database: false,
            pending_commit_broadcast: None,
            reads: VecDeque::new(),
            transfer: None,
            handover: LeaderHandover::default(),
            change: None,
            incarnations: Incarnations::default(),
            awaiting_readmission: Vec::new(),
            readmission_waiters: Vec::new(),
            last_exclusion_at: now,
            earliest_readmission_at: now + setup.timing.election_timeout,
            earliest_lease_request_at: now,
            lacked_quorum: false,
            checks_without_lease: 0,
            outbound: Sender::new(setup, term),
        };
        leadership.add_member_replicators(conf, last_index, now);
        leadership
    }

    /// Adds replicators for all other members, including learners. The replicators of removed
    /// members remain until the configuration commits, because those members must receive the entry
    /// that removes them.
    pub(crate) fn add_member_replicators(
        &mut self,
        conf: &ConfigurationEntry,
        last_index: LogIndex,
        now: MonoTime,
    ) {
        self.add_replicators(list_members(conf), last_index, now);
    }

    /// Adds a replicator for each of `peers` that has none.
    pub(crate) fn add_replicators(
        &mut self,
        peers: Vec<PeerId>,
        last_index: LogIndex,
        now: MonoTime,
    ) {
        for peer in peers {
            if peer != *self.outbound.setup.me() && !self.replicators.contains_key(&peer) {
                let replicator =
                    Replicator::new(peer.clone(), self.next_replicator_version(), last_index, now);
                self.replicators.insert(peer, replicator);
            }
        }
    }

    /// Sends the commit index to the members that `conf` removes. They stop campaigning once they
    /// know that their removal is committed.
    pub(crate) fn send_commit_index_to_removed_members(
        &mut self,
        conf: &ConfigurationEntry,
        log: &Log,
        step: &mut Step,
    ) {
        for replicator in self.replicators.values_mut() {
            if !is_member(conf, &replicator.peer) {
                self.outbound.send_heartbeat(replicator, log, step);
            }
        }
    }

    /// Drops the replicators of peers that are neither in `conf` nor joining in the current change.
    pub(crate) fn drop_replicators_of_non_members(&mut self, conf: &ConfigurationEntry) {
        let new_conf = self.change.as_ref().map(|change| &change.new_conf);
        self.replicators.retain(|peer, _| {
            let is_joining = new_conf
                .is_some_and(|new_conf| new_conf.contains(peer) || new_conf.is_learner(peer));
            is_joining || is_member(conf, peer)
        });
        self.reports.retain(|peer| self.replicators.contains_key(peer));
        self.incarnations.retain(|peer| self.replicators.contains_key(peer));
        self.log_hash_check.retain(|peer| self.replicators.contains_key(peer));
    }

    pub(crate) const fn next_replicator_version(&mut self) -> Version {
        self.last_replicator_version += 1;
        Version { term: self.outbound.term, number: self.last_replicator_version }
    }

    /// Returns the size limit for a batch of entries: the smallest of the peers' request limits, so
    /// that the batch fits into one request to every peer.
    pub(crate) fn batch_limit(&self) -> BatchLimit {
        let limits = self
            .replicators
            .values()
            .map(|replicator| self.outbound.batch_limit(replicator.flow_control().request_bytes()));
        let smallest_limit = limits.min_by_key(|limit| limit.bytes);
        smallest_limit.unwrap_or_else(|| self.outbound.batch_limit(usize::MAX))
    }

    /// Returns the index of this leader's first entry if `committed` has reached it. The index is
    /// returned only once; all other calls return `None`.
    pub(crate) fn take_first_own_index_if_committed(
        &mut self,
        committed: LogIndex,
    ) -> Option<LogIndex> {
        self.uncommitted_first_own_index.take_if(|start| *start <= committed)
    }

    /// Returns whether this leader's first entry is committed.
    pub(crate) const fn is_first_entry_committed(&self) -> bool {
        self.uncommitted_first_own_index.is_none()
    }

    /// Returns the index of this leader's first entry, or `None` if that entry is committed.
    pub(crate) const fn first_own_index_if_uncommitted(&self) -> Option<LogIndex> {
        self.uncommitted_first_own_index
    }

    /// Summarizes the health of the peers. `last_index` is the leader's last log index.
    pub(crate) fn peer_health(&self, last_index: LogIndex, now: MonoTime) -> PeerHealthSummary {
        let peers = self.replicators.values().map(|replicator| PeerHealth {
            peer: replicator.peer.clone(),
            since_contact: now.since(replicator.contact.last_response()),
            lag: replicator.position().map(|position| last_index.0.saturating_sub(position.0)),
            error: replicator.contact.last_error(),
        });
        PeerHealthSummary {
            timeout: self.outbound.setup.timing.leader_lease,
            peers: peers.collect(),
        }
    }

    /// Returns whether a membership change or a leadership transfer is in progress.
    pub(crate) const fn is_changing_or_transferring(&self) -> bool {
        self.change.is_some() || self.transfer.is_some()
    }

    pub(crate) fn has_pending_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn replicators(&self) -> impl Iterator<Item = &Replicator> {
        self.replicators.values()
    }
}

/// A membership change in progress (`NodeImpl.ConfigurationCtx` in SOFAJRaft).
///
/// If the leader steps down, the next leader completes the change, provided that its log contains
/// the joint configuration.
#[derive(Debug)]
pub(crate) struct Change {
    /// The target configuration.
    pub(crate) new_conf: Configuration,
    pub(crate) stage: ChangeStage,
    /// The commit index when the change began. New voters must apply the log up to this index.
    pub(crate) apply_target: LogIndex,
    /// Whether to proceed even if no quorum of the new voters is responsive, or their state
    /// machines have halted.
    pub(crate) forced: bool,
    pub(crate) responder: ChangeResponder,
}

/// The stage of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeStage {
    /// The new voters are catching up. Nothing is in the log yet.
    CatchingUp,
    /// The change is in the log.
    Logged,
}

/// A leadership transfer in progress.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) target: PeerId,
    pub(crate) stage: TransferStage,
    /// The leader's last index when the transfer began. The target must first catch up to it.
    pub(crate) catch_up_index: LogIndex,
    pub(crate) started: MonoTime,
    pub(crate) deadline: MonoTime,
    pub(crate) cause: Cause,
    /// The reason, if the transfer is a handover.
    pub(crate) handover: Option<HandoverReason>,
    /// `None` if this node started the transfer itself.
    pub(crate) responder: Option<Responder>,
}

/// The stage of a [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferStage {
    /// The target has not yet reached `catch_up_index`, or the entries after that index have not
    /// all been sent to it. The leader still accepts proposals.
    CatchingUp,
    /// The leader rejects new proposals, and waits until the pending entries are committed and have
    /// reached the target. This stage and the next are limited to one election timeout in total.
    Draining,
    /// The target has been sent TimeoutNow.
    TimeoutNowSent,
}

/// Reads that arrived at the same time, and wait for confirmation by a quorum.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    /// When the reads arrived.
    pub(crate) at: MonoTime,
    /// The read index.
    pub(crate) index: LogIndex,
    pub(crate) responders: Vec<ReadResponder>,
}
