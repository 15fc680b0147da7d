//! `NodeState`: everything a node decides with, and what all its duties share.
//!
//! The fields of the reference's `NodeImpl`. Each duty is an `impl NodeState` block in a file of its own; all of it is
//! pure: same state, same event, same time, same effects.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::{ForcedConfiguration, RaftMeta, Recovered};
use jraft_spi::{
    Ballot, Configuration, ConfigurationEntry, LogEntry, LogId, LogIndex, NodeId, PeerId, Status,
    Term,
};

use super::effect::{Effect, FsmNotice, ReplyTo, Step, TimerAction, TimerKind};
use super::election::ElectionState;
use super::election::priority::Priority;
use super::health::HealthState;
use super::leadership::Leadership;
use super::log::{EntrySlice, Log, Retention};
use super::membership::MembershipState;
use super::read::ReadState;
use super::reason::Reason;
use super::replication::PersistState;
use super::setup::{Setup, Timing};
use super::snapshot::{InterruptedInstall, OpenedSnapshot, Snapshots};
use crate::node_status::{Halted, Role, SnapshotProgress};

/// What a node learns from its disk before it starts.
#[derive(Debug)]
pub(crate) struct RecoveredState {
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
    pub(in crate::raft) leader: Option<PeerId>,
    pub(in crate::raft) log: Log,
    /// The active configuration: the latest one in the log, a forced one, or the initial one.
    pub(in crate::raft) conf: Arc<ConfigurationEntry>,
    /// Leader-only state. `Some` exactly while the role is `Leader` or `Transferring`.
    pub(in crate::raft) leadership: Option<Box<Leadership>>,
    /// The fatal error that stopped this node.
    pub(in crate::raft) error: Option<Status>,
    pub(in crate::raft) election: ElectionState,
    pub(in crate::raft) persist: PersistState,
    pub(in crate::raft) membership: MembershipState,
    pub(in crate::raft) read: ReadState,
    pub(in crate::raft) snapshots: Snapshots,
    pub(in crate::raft) health: HealthState,
}

impl NodeState {
    /// A node before its start.
    pub(crate) fn new(setup: Setup, opened: RecoveredState, now: MonoTime) -> Self {
        let RecoveredState { meta, mut recovered, initial_conf, snapshot } = opened;
        let directory_id = recovered.incarnation;
        let mut interrupted_install = None;
        if snapshot.installed {
            interrupted_install = Some(InterruptedInstall::LogMatches);
            if !recovered.continues(snapshot.last.id) {
                interrupted_install = Some(InterruptedInstall::LogNeedsReset);
                recovered = Recovered::empty_after(snapshot.last.id.index);
            }
        }
        let log = Log::new(&recovered, &snapshot.last);
        let retention = Retention::new(&recovered, now);
        let conf = Self::active_conf(&log, &initial_conf, meta.forced_conf.as_ref());
        Self {
            election: ElectionState::new(&setup, &conf, now),
            persist: PersistState::default(),
            membership: MembershipState::new(&meta, directory_id, initial_conf),
            read: ReadState::new(meta.longest_lease_ms, now),
            snapshots: Snapshots::new(snapshot, retention, interrupted_install, now),
            health: HealthState::default(),
            setup: Arc::new(setup),
            role: Role::Uninitialized,
            term: meta.term,
            voted_for: meta.voted_for,
            leader: None,
            log,
            conf: Arc::new(conf),
            leadership: None,
            error: None,
        }
    }

    fn active_conf(
        log: &Log,
        initial: &Configuration,
        reset: Option<&ForcedConfiguration>,
    ) -> ConfigurationEntry {
        let newest = log.last_conf();
        // Whom people name is a member with the directory that it has now.
        if let Some(reset) = reset.filter(|reset| is_forced_conf_active(reset, log)) {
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
    pub(in crate::raft) fn sync_conf(&mut self, step: &mut Step) {
        if self.log.last_conf().id != self.conf.id {
            self.reload_conf(step);
        }
    }

    fn reload_conf(&mut self, step: &mut Step) {
        let conf = Self::active_conf(
            &self.log,
            &self.membership.initial_conf,
            self.membership.forced_conf.as_ref(),
        );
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
        self.election.priority = Priority::new(&self.setup, &self.conf, None);
        let last = self.log.last().index;
        if let Some(leadership) = &mut self.leadership {
            leadership.sync_conf(&self.conf, last, step.now);
            self.update_group_info(step.now);
        }
    }

    /// Puts a configuration in force that is not in the log.
    pub(in crate::raft) fn force_conf(&mut self, members: Configuration, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.forced_conf = Some(ForcedConfiguration { members, up_to_term: self.term });
        self.reload_conf(step);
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
        self.election.priority.target()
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
        self.health.halt.as_ref().map(|halt| &halt.halted)
    }

    /// Why this node cannot serve its callers, though it takes part.
    pub(in crate::raft) fn halt_reason(&self) -> Option<Reason> {
        self.halted().map(|halted| Reason::Halted(halted.reason.clone()))
    }

    /// The other voters, of both configurations.
    pub(in crate::raft) fn other_voters(&self) -> Vec<PeerId> {
        self.conf.list_peers().into_iter().filter(|peer| peer != self.me()).collect()
    }

    /// Why there has been no leader for some time.
    pub(crate) const fn no_leader(&self) -> Option<&Status> {
        self.election.no_leader.diagnosis()
    }

    /// Whether this node has entries or a snapshot. One without could only found a new group.
    pub(in crate::raft) fn has_log(&self) -> bool {
        self.log.last() != LogId::NONE
    }

    /// Whether a candidate that has a log asked for a vote not long ago.
    pub(in crate::raft) fn has_seen_nonempty_log(&self, now: MonoTime) -> bool {
        let max_age = self.timing().election_timeout * 10;
        self.election.nonempty_log_seen_at.is_some_and(|seen_at| now.since(seen_at) < max_age)
    }

    /// Whether the members in force are named by hand, and not in the log yet.
    pub(in crate::raft) fn has_forced_conf(&self) -> bool {
        self.membership
            .forced_conf
            .as_ref()
            .is_some_and(|reset| is_forced_conf_active(reset, &self.log))
    }

    /// A node without a log would found a group, and needs the votes of all. Each of them proves that the voter's log is empty, too. So
    /// there are no data that the new group could forget.
    ///
    /// The same holds for members that were named by hand: some of them may have lost their data, or have only a part of it back. Nobody knows
    /// which: the log may name other data directories than they have. But only the most complete log gets all votes.
    pub(in crate::raft) fn ballot(&self) -> Ballot {
        let old = (!self.conf.is_stable()).then_some(&self.conf.old_conf);
        if !self.has_log() || self.has_forced_conf() {
            return Ballot::unanimous(&self.conf.conf, old);
        }
        Ballot::new(&self.conf.conf, old)
    }

    /// Ends every step: saves term and vote if they changed, checks what must always hold.
    pub(crate) fn finish_step(&mut self, step: &mut Step) {
        self.persist_meta(step);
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
    pub(in crate::raft) fn check_active(&self, reply: ReplyTo, step: &mut Step) -> Option<ReplyTo> {
        if self.role.is_active() {
            return Some(reply);
        }
        step.reject(reply, Reason::NotActive(self.id().clone(), self.role));
        None
    }

    /// Moves the commit index and hands what became committed to the state machine.
    pub(in crate::raft) fn commit(&mut self, upto: LogIndex, step: &mut Step) {
        let mut from = self.committed().next();
        self.log.commit(upto);
        let conf_index = self.conf.id.index;
        let has_conf = from <= conf_index && conf_index <= upto;
        let start =
            self.leadership.as_mut().and_then(|leadership| leadership.take_start_index(upto));
        if let Some(start) = start {
            self.commit_range(from, start, step);
            step.notify_fsm(FsmNotice::LeaderStart(self.term));
            from = start.next();
        }
        self.commit_range(from, upto, step);
        if has_conf {
            self.adopt_committed_cluster_id();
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
fn is_forced_conf_active(reset: &ForcedConfiguration, log: &Log) -> bool {
    log.last_conf().id.term <= reset.up_to_term
}
