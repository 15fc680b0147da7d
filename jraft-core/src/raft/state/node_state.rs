//! `NodeState`: everything a node decides with, and what all its duties share.
//!
//! The fields of the reference's `NodeImpl`. Each duty is an `impl NodeState` block in a file of its own; all of it is
//! pure: same state, same event, same time, same effects.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::{ForcedConfiguration, LogDivergence, RaftMeta, Recovered};
use jraft_spi::{
    Ballot, ClusterId, Configuration, ConfigurationEntry, LogEntry, LogId, LogIndex, NodeId,
    PeerId, Status, Term,
};

use super::effect::{Effect, FsmNotice, ReplyTo, Step, TimerAction, TimerKind};
use super::election::no_leader::NoLeader;
use super::election::pre_vote_grant::Support;
use super::election::priority::Priority;
use super::election::priority_transfer::PriorityTransfer;
use super::health::applied_hashes::AppliedHashes;
use super::health::disk_watchdog::DiskWatchdog;
use super::health::fsm_watchdog::FsmWatchdog;
use super::health::halt::Halt;
use super::ids::WriteId;
use super::leadership::Leadership;
use super::log::{EntrySlice, Log, Retention};
use super::membership::cluster_version::{GroupFacts, Told};
use super::membership::data_loss::DataLossHistory;
use super::membership::incarnations::Incarnations;
use super::membership::peer_reports::Reports;
use super::read::granted_lease::GrantedLease;
use super::read::pending_reads::PendingReads;
use super::reason::Reason;
use super::replication::after_persist::AfterPersist;
use super::setup::{Setup, Timing};
use super::snapshot::{OpenedSnapshot, Snapshots};
use crate::node_status::{Halted, Role, SnapshotProgress};

/// A pre-vote under way.
#[derive(Debug)]
pub(in crate::raft) struct PreVoteRound {
    pub(in crate::raft) ballot: Ballot,
    pub(in crate::raft) round: u64,
}

/// A candidacy.
#[derive(Debug)]
pub(in crate::raft) struct Candidacy {
    pub(in crate::raft) ballot: Ballot,
    /// The own vote counts when this is durable.
    pub(in crate::raft) own_vote: WriteId,
    /// Those who voted for this node.
    pub(in crate::raft) known: Incarnations,
    /// What they said of themselves.
    pub(in crate::raft) reports: Reports,
}

/// What a node learns from its disk before it starts.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) meta: RaftMeta,
    pub(crate) recovered: Recovered,
    pub(crate) initial_conf: Configuration,
    pub(crate) snapshot: OpenedSnapshot,
}

/// One Raft participant of one group.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(in crate::raft) setup: Arc<Setup>,
    pub(in crate::raft) role: Role,
    pub(in crate::raft) term: Term,
    pub(in crate::raft) voted_for: Option<PeerId>,
    pub(in crate::raft) longest_lease_ms: u64,
    pub(in crate::raft) meta_changed: bool,
    /// The node has learnt which group this is. No promise stands on that.
    pub(in crate::raft) learnt_group: bool,
    pub(in crate::raft) leader: Option<PeerId>,
    /// Followers: the last word of a leader, or a vote granted.
    pub(in crate::raft) last_leader_contact: MonoTime,
    /// When the last request of a leader arrived. Its decision may be later.
    pub(in crate::raft) leader_heard: MonoTime,
    /// What was committed when this node first heard a leader. Only reports ask for it.
    pub(in crate::raft) first_committed: Option<LogIndex>,
    pub(in crate::raft) lease: GrantedLease,
    pub(in crate::raft) log: Log,
    /// The number of the data directory; 0 if there is none.
    pub(in crate::raft) directory: u64,
    /// The same, unless the directory was an old copy.
    pub(in crate::raft) incarnation: u64,
    /// The node says nothing before this is durable: its incarnation is new.
    pub(in crate::raft) new_life: WriteId,
    /// Which group this is, as far as that is committed.
    pub(in crate::raft) cluster_id: ClusterId,
    /// Which group the leader belongs to that this node has followed last.
    pub(in crate::raft) leader_cluster_id: ClusterId,
    /// Members that an operator has named by hand, until the log names them.
    pub(in crate::raft) reset: Option<ForcedConfiguration>,
    /// This group has two histories, and a person must choose one.
    pub(in crate::raft) divergence: Option<LogDivergence>,
    /// How many requests of other groups were refused.
    pub(in crate::raft) refused_strangers: u64,
    /// The configuration in force: the newest in the log, or the initial one.
    pub(in crate::raft) conf: Arc<ConfigurationEntry>,
    pub(in crate::raft) initial_conf: Configuration,
    pub(in crate::raft) gate: AfterPersist,
    pub(in crate::raft) disk: DiskWatchdog,
    pub(in crate::raft) machine: FsmWatchdog,
    pub(in crate::raft) pre_vote: Option<PreVoteRound>,
    pub(in crate::raft) rounds: u64,
    pub(in crate::raft) support: Support,
    pub(in crate::raft) candidacy: Option<Candidacy>,
    pub(in crate::raft) no_leader: NoLeader,
    pub(in crate::raft) losses: DataLossHistory,
    /// When a candidate with a log was last heard of. Then there is a group, and a node without data must not help to found another one.
    pub(in crate::raft) heard_of_log: Option<MonoTime>,
    /// What the state machine has applied, for comparisons with other members.
    pub(in crate::raft) applied_hashes: AppliedHashes,
    /// What all members can read, as the last leader said.
    pub(in crate::raft) told: Told,
    /// What follows from heartbeats for the whole group.
    pub(in crate::raft) facts: Arc<GroupFacts>,
    pub(in crate::raft) priority: Priority,
    pub(in crate::raft) hand_back: PriorityTransfer,
    /// What readers wait for that the leader is asked.
    pub(in crate::raft) pending_reads: PendingReads,
    /// All that only a leader has.
    pub(in crate::raft) leadership: Option<Box<Leadership>>,
    pub(in crate::raft) error: Option<Status>,
    /// The state machine has halted.
    pub(in crate::raft) halt: Option<Halt>,
    /// Where members were found to have different states.
    pub(in crate::raft) differed_at: LogIndex,
    pub(in crate::raft) snapshots: Snapshots,
    pub(in crate::raft) retention: Retention,
    /// When to look next whether the log is too long.
    pub(in crate::raft) next_look: MonoTime,
    /// The log on the disk must begin anew behind a snapshot that was installed before the last end of the process.
    pub(in crate::raft) unsettled: Option<Unsettled>,
}

/// An install that the end of the process has interrupted between the snapshot and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum Unsettled {
    /// The log fits already.
    LogFits,
    /// The log ends before the snapshot, or contradicts it.
    LogMustGo,
}

impl NodeState {
    /// A node before its start.
    pub(crate) fn new(setup: Setup, opened: Opened, now: MonoTime) -> Self {
        let mut recovered = opened.recovered;
        let snapshot = opened.snapshot;
        let mut unsettled = None;
        let directory = recovered.incarnation;
        let incarnation =
            Some(opened.meta.incarnation).filter(|own| *own != 0).unwrap_or(directory);
        if snapshot.installed {
            unsettled = Some(Unsettled::LogFits);
            if !recovered.continues(snapshot.last.id) {
                unsettled = Some(Unsettled::LogMustGo);
                recovered = Recovered::empty_after(snapshot.last.id.index);
            }
        }
        let log = Log::new(&recovered, &snapshot.last);
        let reset = opened.meta.forced_conf.as_ref();
        let conf = Self::conf_of(&log, &opened.initial_conf, reset);
        Self {
            priority: Priority::new(&setup, &conf, None),
            hand_back: PriorityTransfer::new(now),
            support: Support::new(setup.timing.election_timeout),
            snapshots: Snapshots::new(snapshot, now),
            retention: Retention::new(&recovered, now),
            next_look: now,
            unsettled,
            setup: Arc::new(setup),
            role: Role::Uninitialized,
            term: opened.meta.term,
            voted_for: opened.meta.voted_for,
            longest_lease_ms: opened.meta.longest_lease_ms,
            meta_changed: false,
            learnt_group: false,
            leader: None,
            last_leader_contact: now,
            leader_heard: now,
            first_committed: None,
            lease: GrantedLease::new(opened.meta.longest_lease_ms, now),
            directory,
            incarnation,
            new_life: WriteId::default(),
            cluster_id: opened.meta.cluster_id,
            leader_cluster_id: ClusterId::UNKNOWN,
            reset: opened.meta.forced_conf,
            divergence: opened.meta.divergence,
            differed_at: LogIndex::ZERO,
            refused_strangers: 0,
            conf: Arc::new(conf),
            initial_conf: opened.initial_conf,
            log,
            gate: AfterPersist::default(),
            disk: DiskWatchdog::default(),
            machine: FsmWatchdog::default(),
            pre_vote: None,
            rounds: 0,
            candidacy: None,
            no_leader: NoLeader::default(),
            losses: DataLossHistory::default(),
            heard_of_log: None,
            applied_hashes: AppliedHashes::default(),
            told: Told::default(),
            facts: Arc::default(),
            pending_reads: PendingReads::default(),
            leadership: None,
            error: None,
            halt: None,
        }
    }

    fn conf_of(
        log: &Log,
        initial: &Configuration,
        reset: Option<&ForcedConfiguration>,
    ) -> ConfigurationEntry {
        let newest = log.last_conf();
        // Whom people name is a member with the directory that it has now.
        if let Some(reset) = reset.filter(|reset| is_in_force(reset, log)) {
            let conf = reset.members.clone();
            let old = Configuration::default();
            return ConfigurationEntry::new(newest.id, conf, old);
        }
        if newest.id == LogId::NONE {
            return ConfigurationEntry { conf: initial.clone(), ..ConfigurationEntry::default() };
        }
        newest.clone()
    }

    /// The configuration follows the log: taken over when appended, given back when truncated.
    pub(in crate::raft) fn follow_conf(&mut self, step: &mut Step) {
        if self.log.last_conf().id != self.conf.id {
            self.take_conf(step);
        }
    }

    fn take_conf(&mut self, step: &mut Step) {
        let conf = Self::conf_of(&self.log, &self.initial_conf, self.reset.as_ref());
        let old = std::mem::replace(&mut self.conf, Arc::new(conf));
        self.conf_changed(&old, step);
    }

    /// Starts and stops timers and replicators after any change of the configuration.
    fn conf_changed(&mut self, old: &ConfigurationEntry, step: &mut Step) {
        match (old.is_learner(self.me()), self.conf.is_learner(self.me())) {
            // A learner became a voter. Its election timer does not run yet.
            (true, false) if self.role == Role::Follower => self.restart_election_timer(step),
            (false, true) => step.timer(TimerKind::Election, TimerAction::Stop),
            _ => {}
        }
        self.priority = Priority::new(&self.setup, &self.conf, None);
        let last = self.log.last().index;
        if let Some(leadership) = &mut self.leadership {
            leadership.follow_conf(&self.conf, last, step.now);
            self.sum_up(step.now);
        }
    }

    /// Puts a configuration in force that is not in the log.
    pub(in crate::raft) fn force_conf(&mut self, members: Configuration, step: &mut Step) {
        self.change_meta();
        self.reset = Some(ForcedConfiguration { members, up_to_term: self.term });
        self.take_conf(step);
    }

    pub(crate) const fn role(&self) -> Role {
        self.role
    }

    pub(crate) const fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn id(&self) -> &NodeId {
        &self.setup.id
    }

    pub(in crate::raft) fn me(&self) -> &PeerId {
        self.setup.me()
    }

    pub(in crate::raft) fn timing(&self) -> &Timing {
        &self.setup.timing
    }

    pub(crate) const fn leader(&self) -> Option<&PeerId> {
        self.leader.as_ref()
    }

    pub(crate) const fn conf(&self) -> &Arc<ConfigurationEntry> {
        &self.conf
    }

    pub(crate) fn last_log(&self) -> LogId {
        self.log.last()
    }

    /// The first index that has not been compacted.
    pub(crate) const fn first_log_index(&self) -> LogIndex {
        self.log.first()
    }

    /// The entry at `index`, unless it is only on disk or not in the log.
    pub(crate) fn entry_in_memory(&self, index: LogIndex) -> Option<LogEntry> {
        self.log.slices(index, index).first().map(|slice| slice.entries()[0].clone())
    }

    pub(crate) const fn committed(&self) -> LogIndex {
        self.log.committed()
    }

    /// The snapshot that is under way.
    pub(crate) fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        self.snapshots.progress()
    }

    /// What a member needs at the moment to stand for election.
    pub(crate) fn target_priority(&self) -> i32 {
        self.priority.target()
    }

    /// The last entry of the newest snapshot.
    pub(crate) const fn snapshot(&self) -> LogId {
        self.snapshots.last
    }

    pub(crate) const fn error(&self) -> Option<&Status> {
        self.error.as_ref()
    }

    /// The entry at which the state machine has halted.
    pub(crate) fn halted(&self) -> Option<&Halted> {
        self.halt.as_ref().map(|halt| &halt.halted)
    }

    /// Why this node cannot serve its callers, though it takes part.
    pub(in crate::raft) fn why_halted(&self) -> Option<Reason> {
        self.halted().map(|halted| Reason::Halted(halted.reason.clone()))
    }

    /// The other voters, of both configurations.
    pub(in crate::raft) fn other_voters(&self) -> Vec<PeerId> {
        self.conf.list_peers().into_iter().filter(|peer| peer != self.me()).collect()
    }

    /// Why there has been no leader for some time.
    pub(crate) const fn no_leader(&self) -> Option<&Status> {
        self.no_leader.told()
    }

    /// Whether this node has entries or a snapshot. One without could only found a new group.
    pub(in crate::raft) fn has_log(&self) -> bool {
        self.log.last() != LogId::NONE
    }

    /// Whether a candidate that has a log asked for a vote not long ago.
    pub(in crate::raft) fn knows_of_log(&self, now: MonoTime) -> bool {
        let patience = self.timing().election_timeout * 10;
        self.heard_of_log.is_some_and(|heard| now.since(heard) < patience)
    }

    /// Whether the members in force are named by hand, and not in the log yet.
    pub(in crate::raft) fn is_reset(&self) -> bool {
        self.reset.as_ref().is_some_and(|reset| is_in_force(reset, &self.log))
    }

    /// A node without a log would found a group, and needs the votes of all. Each of them proves that the voter's log is empty, too. So
    /// there are no data that the new group could forget.
    ///
    /// The same holds for members that were named by hand: some of them may have lost their data, or have only a part of it back. Nobody knows
    /// which: the log may name other data directories than they have. But only the most complete log gets all votes.
    pub(in crate::raft) fn ballot(&self) -> Ballot {
        let old = (!self.conf.is_stable()).then_some(&self.conf.old_conf);
        if !self.has_log() || self.is_reset() {
            return Ballot::unanimous(&self.conf.conf, old);
        }
        Ballot::new(&self.conf.conf, old)
    }

    /// Ends every step: saves term and vote if they changed, checks what must always hold.
    pub(crate) fn finish_step(&mut self, step: &mut Step) {
        self.save_meta(step);
        self.check_invariants();
    }

    /// Cheap enough for every step of every build. A node that broke down is not asked again: it must still shut down.
    fn check_invariants(&self) {
        if !self.role.is_active() {
            return;
        }
        let last = self.log.last();
        assert!(self.committed() <= last.index, "nothing is committed that is not in the log");
        assert!(last.term <= self.term, "no entry is newer than the term");
        let leads = self.role.is_leader_like();
        assert!(!leads || self.leader.as_ref() == Some(self.me()), "a leader knows that it leads");
        assert!(leads == self.leadership.is_some(), "only leaders replicate");
        let candidate = self.role == Role::Candidate;
        assert!(
            !candidate || self.voted_for.as_ref() == Some(self.me()),
            "candidates vote for themselves"
        );
    }

    /// Where the answer to a request goes; nothing if this node takes no part any more: then that is the answer.
    pub(in crate::raft) fn if_active(&self, reply: ReplyTo, step: &mut Step) -> Option<ReplyTo> {
        if self.role.is_active() {
            return Some(reply);
        }
        step.refuse(reply, Reason::NotActive(self.id().clone(), self.role));
        None
    }

    /// Moves the commit index and hands what became committed to the state machine.
    pub(in crate::raft) fn commit(&mut self, upto: LogIndex, step: &mut Step) {
        let mut from = self.committed().next();
        self.log.commit(upto);
        let conf_index = self.conf.id.index;
        let has_conf = from <= conf_index && conf_index <= upto;
        let start = self.leadership.as_mut().and_then(|leadership| leadership.starts(upto));
        if let Some(start) = start {
            self.commit_range(from, start, step);
            step.tell(FsmNotice::LeaderStart(self.term));
            from = start.next();
        }
        self.commit_range(from, upto, step);
        if has_conf {
            self.follow_group();
            self.conf_committed(step);
        }
    }

    fn commit_range(&self, from: LogIndex, upto: LogIndex, step: &mut Step) {
        if from > upto {
            return;
        }
        let slices = self.log.slices(from, upto);
        let in_memory = slices.first().map_or_else(|| upto.next(), EntrySlice::first);
        let from_disk = (from < in_memory).then(|| (from, in_memory.prev()));
        step.push(Effect::Commit { from_disk, slices, upto });
    }
}

/// Members that were named by hand count until a later leader has written down who they are.
fn is_in_force(reset: &ForcedConfiguration, log: &Log) -> bool {
    log.last_conf().id.term <= reset.up_to_term
}
