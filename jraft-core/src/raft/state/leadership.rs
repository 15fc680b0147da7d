//! `Leadership`: all that a leader has and others have not.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::{Cause, Configuration, ConfigurationEntry, LogIndex, PeerId, Term};

use super::health::log_hash_check::LogHashCheck;
use super::membership::peer_reports::PeerReports;
use super::replication::ballot_box::BallotBox;
use super::replication::replicator::Replicator;
use super::replication::sender::Sender;
use crate::raft::state::effect::{ChangeResponder, ReadResponder, Responder, Step};
use crate::raft::state::health::peer_health::{PeerHealth, PeerHealthSummary};
use crate::raft::state::ids::Version;
use crate::raft::state::log::{BatchLimit, Log};
use crate::raft::state::membership::incarnations::Incarnations;
use crate::raft::state::setup::Setup;

/// Made when a node becomes leader, dropped when it steps down.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) sender: Sender,
    pub(crate) replicators: BTreeMap<PeerId, Replicator>,
    pub(crate) reports: PeerReports,
    pub(crate) log_hash_check: LogHashCheck,
    /// Numbers replicators and their resets.
    versions: u64,
    pub(crate) ballot_box: BallotBox,
    /// The first entry of this leadership, until it is committed and the state machine is told.
    start_at: Option<LogIndex>,
    /// What idle followers are told when the timer for news fires; nothing if it does not run.
    pub(crate) commit_broadcast: Option<LogIndex>,
    /// Reads that wait for a majority, in the order in which they came.
    pub(crate) reads: VecDeque<ReadBatch>,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) change: Option<Box<Change>>,
    /// What the peers said in this term.
    pub(crate) known: Incarnations,
    /// Voters that lost their data, until they count again.
    pub(crate) restoring: Vec<PeerId>,
    /// Callers that asked to replace a member by itself: they hear when all have their data.
    pub(crate) restore_waiters: Vec<ChangeResponder>,
    /// When a member that lost its data may count again.
    pub(crate) next_readmission: MonoTime,
    /// After a transfer that failed: until then, the successor may stand nevertheless, and needs votes.
    pub(crate) no_lease_before: MonoTime,
    /// How often this leader has looked for its lease, and had none.
    pub(crate) checks_without_lease: u32,
}

impl Leadership {
    /// A leadership whose first entry will follow `last`.
    pub(crate) fn new(
        setup: Arc<Setup>,
        term: Term,
        conf: &ConfigurationEntry,
        last: LogIndex,
        now: MonoTime,
    ) -> Self {
        let mut new = Self {
            replicators: BTreeMap::new(),
            reports: PeerReports::default(),
            log_hash_check: LogHashCheck::default(),
            versions: 0,
            ballot_box: BallotBox::new(last.next()),
            start_at: Some(last.next()),
            commit_broadcast: None,
            reads: VecDeque::new(),
            transfer: None,
            change: None,
            known: Incarnations::default(),
            restoring: Vec::new(),
            restore_waiters: Vec::new(),
            next_readmission: now + setup.timing.election_timeout,
            no_lease_before: now,
            checks_without_lease: 0,
            sender: Sender::new(setup, term),
        };
        new.sync_conf(conf, last, now);
        new
    }

    /// Replicates to all other members, learners included. Removed ones stay until the configuration is committed: they must
    /// get it, too.
    pub(crate) fn sync_conf(&mut self, conf: &ConfigurationEntry, last: LogIndex, now: MonoTime) {
        self.replicate_to([conf.list_peers(), conf.list_learners()].concat(), last, now);
    }

    /// Replicates to these, too.
    pub(crate) fn replicate_to(&mut self, peers: Vec<PeerId>, last: LogIndex, now: MonoTime) {
        for peer in peers {
            if peer != *self.sender.setup.me() && !self.replicators.contains_key(&peer) {
                let new = Replicator::new(peer.clone(), self.next_version(), last, now);
                self.replicators.insert(peer, new);
            }
        }
    }

    /// Tells the members that `conf` removes that it is committed: then they know that nobody needs them.
    pub(crate) fn notify_removed(&mut self, conf: &ConfigurationEntry, log: &Log, step: &mut Step) {
        let keep = |peer: &PeerId| conf.contains(peer) || conf.is_learner(peer);
        for to in self.replicators.values_mut().filter(|to| !keep(&to.peer)) {
            self.sender.send_heartbeat(to, log, step);
        }
    }

    /// The configuration is committed: who is no member, and will not be one by a change that is under way, is left alone.
    pub(crate) fn drop_removed(&mut self, conf: &ConfigurationEntry) {
        let new = self.change.as_ref().map(|change| &change.new);
        self.replicators.retain(|peer, _| {
            let is_joining = new.is_some_and(|new| new.contains(peer) || new.is_learner(peer));
            is_joining || conf.contains(peer) || conf.is_learner(peer)
        });
        self.reports.retain(|peer| self.replicators.contains_key(peer));
        self.log_hash_check.retain(|peer| self.replicators.contains_key(peer));
    }

    pub(crate) const fn next_version(&mut self) -> Version {
        self.versions += 1;
        Version { term: self.sender.term, number: self.versions }
    }

    /// What fits into one request to any peer.
    pub(crate) fn batch_limit(&self) -> BatchLimit {
        let limits = self
            .replicators
            .values()
            .map(|to| self.sender.batch_limit(to.flow_control().request()));
        let smallest = limits.min_by_key(|limit| limit.bytes);
        smallest.unwrap_or_else(|| self.sender.batch_limit(usize::MAX))
    }

    /// The first entry of this leadership, if it is among those up to `committed` for the first time.
    pub(crate) fn take_start_index(&mut self, committed: LogIndex) -> Option<LogIndex> {
        self.start_at.take_if(|start| *start <= committed)
    }

    /// Whether the first entry of this leadership is committed.
    pub(crate) const fn has_started(&self) -> bool {
        self.start_at.is_none()
    }

    /// The first entry of this leadership, until it is committed.
    pub(crate) const fn first_uncommitted(&self) -> Option<LogIndex> {
        self.start_at
    }

    /// How its peers are. `last` is the last entry of its log.
    pub(crate) fn peer_health(&self, last: LogIndex, now: MonoTime) -> PeerHealthSummary {
        let peers = self.replicators.values().map(|to| PeerHealth {
            peer: to.peer.clone(),
            silent: now.since(to.contact.last_response()),
            lag: (to.matched() > LogIndex::ZERO).then(|| last.0.saturating_sub(to.matched().0)),
            error: to.contact.last_error(),
        });
        PeerHealthSummary { limit: self.sender.setup.timing.leader_lease, peers: peers.collect() }
    }

    /// Whether reads wait.
    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// The peers that this leader replicates to.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn replicators(&self) -> impl Iterator<Item = &Replicator> {
        self.replicators.values()
    }
}

/// A change of members that is under way (`NodeImpl.ConfigurationCtx`). When the leadership ends, the next leader finds the configuration in its log, and finishes the change.
#[derive(Debug)]
pub(crate) struct Change {
    /// What the members shall be.
    pub(crate) new: Configuration,
    pub(crate) stage: ChangeStage,
    /// Whether it is made even if most of the new voters do not answer.
    pub(crate) forced: bool,
    pub(crate) responder: ChangeResponder,
}

/// How far a change is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeStage {
    /// The new voters lack entries. Nothing is in the log yet.
    CatchingUp,
    /// The change is in the log.
    Logged,
}

/// A transfer of leadership that is under way.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) to: PeerId,
    pub(crate) stage: TransferStage,
    /// The end of the log when the transfer began.
    pub(crate) catch_up_index: LogIndex,
    pub(crate) started: MonoTime,
    pub(crate) deadline: MonoTime,
    /// Why it hands over.
    pub(crate) cause: Cause,
    /// Nobody, if this node transfers of its own accord.
    pub(crate) responder: Option<Responder>,
}

/// How far a transfer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferStage {
    /// The successor lacks entries that were there when the transfer began, or that have not even left. This node serves as before.
    CatchingUp,
    /// This node takes no tasks. What it has taken is committed, and reaches the successor. That and the rest may take an
    /// election timeout.
    Draining,
    /// The successor was asked to stand.
    TimeoutNowSent,
}

/// Reads that came at the same time, and wait for a majority.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    pub(crate) at: MonoTime,
    /// What they must see.
    pub(crate) index: LogIndex,
    pub(crate) responders: Vec<ReadResponder>,
}
