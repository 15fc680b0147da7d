//! The complete Raft state of a node, and the operations that all handlers share.
//!
//! [`NodeState`] corresponds to the fields of `NodeImpl` in SOFAJRaft. Its first fields are those
//! of the Raft paper: the role, the term, the vote and the log. Each of the others belongs to one
//! topic module, whose `impl NodeState` blocks contain the handlers of that topic. Any handler may
//! read such a field, but only its own topic assigns to it, which `tests/tidy` checks.
//!
//! Every handler receives a [`Step`], which holds the current time and collects the effects, such
//! as messages to send.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::{ForcedConfiguration, RaftMeta, Recovered};
use jraft_spi::{
    Ballot, Configuration, ConfigurationEntry, LogEntry, LogId, LogIndex, NodeId, PeerId, Status,
    Term,
};

use super::diagnosis::no_leader::NoLeader;
use super::effect::{Effect, FsmNotice, Step, TimerAction, TimerKind};
use super::election::ElectionState;
use super::handover::Handover;
use super::health::HealthState;
use super::leadership::Leadership;
use super::log::{EntrySlice, Log, Retention};
use super::membership::MembershipState;
use super::peer_reports::SharedState;
use super::read::ReadState;
use super::reason::Reason;
use super::recovery::DataState;
use super::recovery::own_entries::OwnEntries;
use super::replication::PersistState;
use super::setup::{Setup, Timing};
use super::snapshot::{InterruptedInstall, OpenedSnapshot, Snapshots};
use crate::node_status::{Halted, Role, SnapshotProgress};

/// The durable state that a node recovers at startup.
#[derive(Debug)]
pub struct RecoveredState {
    /// The term, the vote and the other persistent metadata.
    pub meta: RaftMeta,
    /// A summary of the recovered log.
    pub recovered: Recovered,
    /// The configuration to use while the log and the snapshot contain none. Empty for a node that
    /// waits to be added to a group.
    pub initial_conf: Configuration,
    /// The latest snapshot, and the state of the database if there is one.
    pub snapshot: OpenedSnapshot,
}

/// The Raft state of one member of one group.
#[derive(Debug)]
pub struct NodeState {
    pub(super) setup: Arc<Setup>,
    pub(super) role: Role,
    /// The current term. Only `set_term_and_vote` changes it and `voted_for`.
    pub(super) term: Term,
    pub(super) voted_for: Option<PeerId>,
    /// The leader of the current term, as far as this node knows. It may be this node.
    pub(super) leader: Option<PeerId>,
    pub(super) log: Log,
    /// The active configuration. This is normally the latest one in the log, or the initial one if
    /// the log has none. An operator can override it by forcing a configuration without consensus.
    pub(super) conf: Arc<ConfigurationEntry>,
    /// Leader-only state. `Some` exactly while the role is `Leader` or `Transferring`.
    pub(super) leadership: Option<Box<Leadership>>,
    /// The last entry of this node's latest batch of commands that the leader has committed.
    pub(super) last_confirmed_batch: LogId,
    /// The fatal error that stopped this node.
    pub(super) error: Option<Status>,
    pub(super) election: ElectionState,
    pub(super) handover: Handover,
    pub(super) no_leader: NoLeader,
    /// Tracks writes to disk, and the messages that wait for them.
    pub(super) persist: PersistState,
    pub(super) membership: MembershipState,
    pub(super) data: DataState,
    pub(super) shared: SharedState,
    pub(super) read: ReadState,
    pub(super) snapshots: Snapshots,
    pub(super) health: HealthState,
}

impl NodeState {
    /// Creates a node that has not started yet.
    ///
    /// # Panics
    /// Panics if `setup` and `recovered_state` disagree on whether there is a database.
    pub fn new(setup: Setup, recovered_state: RecoveredState, now: MonoTime) -> Self {
        let RecoveredState { meta, mut recovered, initial_conf, snapshot } = recovered_state;
        // The *incarnation* that the log storage reports is the random ID of the data directory.
        let directory_id = recovered.incarnation;
        let is_opened = snapshot.database.is_some();
        assert_eq!(is_opened, setup.has_database(), "exactly a `StoredApp` must have a database");
        let database_state = snapshot.database.as_ref().map(|database| &database.state);
        let mut data = DataState::new(&meta, directory_id, database_state);

        let mut interrupted_install =
            snapshot.is_install_interrupted.then_some(InterruptedInstall::LogMatches);
        let mut persist = PersistState::default();
        if !recovered.continues(snapshot.last.id) {
            // The log on disk does not follow the snapshot, so it must be reset.
            recovered = Recovered::empty_after(snapshot.last.id.index);
            match &mut interrupted_install {
                Some(install) => *install = InterruptedInstall::LogNeedsReset,
                None => persist.pending_log_reset = Some(recovered.first),
            }
        }

        let log = Log::new(&recovered, &snapshot.last);
        data.own_entries = OwnEntries::at_start(&setup.id.peer, &meta, log.last());
        let retention = Retention::new(&recovered, now);
        let conf = Self::active_conf(&log, &initial_conf, meta.forced_conf.as_ref());
        Self {
            election: ElectionState::new(&setup, &conf, now),
            handover: Handover::default(),
            no_leader: NoLeader::default(),
            persist,
            membership: MembershipState::new(initial_conf, &meta),
            health: HealthState::new(data.diverged.halt_at_start()),
            data,
            shared: SharedState::new(&meta),
            read: ReadState::new(meta.longest_lease_ms, now),
            snapshots: Snapshots::new(snapshot, retention, interrupted_install, now),
            setup: Arc::new(setup),
            role: Role::Uninitialized,
            term: meta.term,
            voted_for: meta.voted_for,
            leader: None,
            log,
            conf: Arc::new(conf),
            leadership: None,
            last_confirmed_batch: LogId::NONE,
            error: None,
        }
    }

    /// Returns the configuration in effect: a forced one, or else the latest one in the log, or
    /// else the initial one.
    fn active_conf(
        log: &Log,
        initial_conf: &Configuration,
        forced_conf: Option<&ForcedConfiguration>,
    ) -> ConfigurationEntry {
        let last_conf = log.last_conf();
        // A forced configuration records no incarnations, so every member counts toward the quorum
        // even if its data directory was replaced.
        if let Some(forced_conf) = forced_conf
            && is_forced_conf_active(forced_conf, log)
        {
            let conf = forced_conf.members.clone();
            let old_conf = Configuration::default();
            return ConfigurationEntry::new(last_conf.id, conf, old_conf);
        }
        if last_conf.id == LogId::NONE {
            return ConfigurationEntry {
                conf: initial_conf.clone(),
                ..ConfigurationEntry::default()
            };
        }
        last_conf.clone()
    }

    /// Activates the latest configuration in the log, after an append or a truncation.
    pub(super) fn activate_latest_conf(&mut self, step: &mut Step) {
        if self.log.last_conf().id != self.conf.id {
            self.reload_conf(step);
        }
    }

    pub(super) fn reload_conf(&mut self, step: &mut Step) {
        let conf = Self::active_conf(
            &self.log,
            &self.membership.initial_conf,
            self.membership.forced_conf.as_ref(),
        );
        let old_conf = std::mem::replace(&mut self.conf, Arc::new(conf));
        self.on_conf_changed(&old_conf, step);
    }

    /// Updates timers, priorities and replicators after a configuration change.
    fn on_conf_changed(&mut self, old_conf: &ConfigurationEntry, step: &mut Step) {
        let was_learner = old_conf.is_learner(self.me());
        let is_learner = self.conf.is_learner(self.me());
        if was_learner && !is_learner && self.role == Role::Follower {
            // A learner was promoted, and has no election timer yet.
            self.restart_election_timer(step);
        } else if !was_learner && is_learner {
            step.update_timer(TimerKind::Election, TimerAction::Stop);
        }

        self.election.reset_priority(&self.setup, &self.conf, /* lost_leader */ None);
        let last = self.log.last().index;
        if let Some(leadership) = &mut self.leadership {
            leadership.add_member_replicators(&self.conf, last, step.now);
            self.update_common_version();
        }
    }

    /// Returns the Raft role, or the stage of the life cycle if the node is not active.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns the current term, which may not be durable yet.
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Returns the name of the group and this node's peer ID.
    #[inline]
    pub fn id(&self) -> &NodeId {
        &self.setup.id
    }

    pub(super) fn setup(&self) -> &Setup {
        &self.setup
    }

    pub(super) fn me(&self) -> &PeerId {
        self.setup.me()
    }

    pub(super) fn timing(&self) -> &Timing {
        &self.setup.timing
    }

    /// Returns the leader that this node knows, which may be the node itself.
    pub const fn leader(&self) -> Option<&PeerId> {
        self.leader.as_ref()
    }

    /// Returns the active configuration, which may be joint and need not be committed. The `Arc` is
    /// replaced with every change, so a pointer comparison detects one.
    pub const fn conf(&self) -> &Arc<ConfigurationEntry> {
        &self.conf
    }

    /// Returns the ID of the last entry, whether or not it is durable. If the log is empty, this is
    /// the last entry of the snapshot, or `LogId::NONE`.
    #[inline]
    pub fn last_log(&self) -> LogId {
        self.log.last()
    }

    /// Returns the first index that has not been compacted.
    pub const fn first_log_index(&self) -> LogIndex {
        self.log.first()
    }

    /// Returns the first index whose entry is in memory, or the last index plus one if there is
    /// none. Earlier entries must be read from disk.
    pub fn first_index_in_memory(&self) -> LogIndex {
        self.log.first_in_memory()
    }

    /// Returns the entry at `index` if it is in memory.
    pub fn entry_in_memory(&self, index: LogIndex) -> Option<LogEntry> {
        self.log.slices(index, index).first().map(|slice| slice.entries()[0].clone())
    }

    /// Returns the commit index. It is not persisted, so it can be lower after a restart.
    #[inline]
    pub const fn committed(&self) -> LogIndex {
        self.log.committed()
    }

    /// Returns the progress of the running snapshot job, if there is one.
    #[inline]
    pub fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        self.snapshots.progress()
    }

    /// Returns the priority that a member currently needs to campaign.
    #[inline]
    pub fn target_priority(&self) -> i32 {
        self.election.priority.target()
    }

    /// Returns the last entry of the latest snapshot.
    pub const fn last_snapshot_id(&self) -> LogId {
        self.snapshots.last
    }

    /// Returns whether the state is in a database.
    #[inline]
    pub fn has_database(&self) -> bool {
        self.setup.has_database()
    }

    /// Returns how far this node may commit if the group has committed up to `index`.
    ///
    /// A database must never be ahead of the durable log. Otherwise a crash would leave it with
    /// entries that the log lacks, which could not be distinguished from a lost log. Without
    /// its database, a node has no state to which it could apply entries.
    pub(super) fn committable(&self, index: LogIndex) -> LogIndex {
        if self.awaits_database() {
            return index.min(self.committed());
        }
        if self.has_database() { index.min(self.log.durable()) } else { index }
    }

    /// Returns the fatal error that stopped this node, if there was one.
    pub const fn error(&self) -> Option<&Status> {
        self.error.as_ref()
    }

    /// Returns where and why the state machine halted, if it did.
    #[inline]
    pub fn halted(&self) -> Option<&Halted> {
        self.health.halt.as_ref()
    }

    /// If the state machine has halted, returns the reason with which requests are rejected.
    pub(super) fn halt_reason(&self) -> Option<Reason> {
        self.halted().map(|halted| Reason::Halted(halted.reason.clone()))
    }

    /// Returns the other voters. In a joint configuration, these are the old and the new ones.
    pub(super) fn other_voters(&self) -> Vec<PeerId> {
        self.conf.list_peers().into_iter().filter(|peer| peer != self.me()).collect()
    }

    /// If this node has had no leader for a long time, returns the likely cause.
    #[inline]
    pub const fn no_leader_diagnosis(&self) -> Option<&Status> {
        self.no_leader.diagnosis()
    }

    /// Returns whether this node has entries or a snapshot. A node with neither may campaign only
    /// to bootstrap a new group.
    pub(super) fn has_log(&self) -> bool {
        self.log.last() != LogId::NONE
    }

    /// Returns a candidate with a non-empty log that requested a vote recently, which shows that
    /// the group has already bootstrapped.
    pub(super) fn recent_candidate_with_log(&self, now: MonoTime) -> Option<&PeerId> {
        let (candidate, seen_at) = self.election.candidate_with_log.as_ref()?;
        (now.since(*seen_at) < self.timing().election_timeout * 10).then_some(candidate)
    }

    /// Returns the initial configuration, if this node would bootstrap or restore a group with it.
    pub(super) fn bootstrap_conf(&self) -> Option<&Configuration> {
        let initial_conf = &self.membership.initial_conf;
        let is_active = self.needs_all_votes() && self.conf.conf.has_same_members(initial_conf);
        (is_active && !initial_conf.is_empty()).then_some(initial_conf)
    }

    /// Returns whether the active configuration is a forced one that is not in the log yet.
    pub(super) fn has_forced_conf(&self) -> bool {
        self.membership
            .forced_conf
            .as_ref()
            .is_some_and(|forced_conf| is_forced_conf_active(forced_conf, &self.log))
    }

    /// Returns the ballot for an election. It normally needs a quorum, but in two cases it needs
    /// the votes of all voters:
    ///
    /// - At bootstrap, the candidate's log is empty. Each vote proves that the voter's log is empty
    ///   too, so the new group overwrites no data.
    /// - In a forced configuration, any member may have lost data, and there are no recorded
    ///   incarnations to reveal which. Requiring every vote ensures that the member with the most
    ///   up-to-date log wins.
    pub(super) fn new_election_ballot(&self) -> Ballot {
        let old_conf = (!self.conf.is_stable()).then_some(&self.conf.old_conf);
        if self.needs_all_votes() {
            return Ballot::unanimous(&self.conf.conf, old_conf);
        }
        Ballot::new(&self.conf.conf, old_conf)
    }

    /// Returns whether [`Self::new_election_ballot`] needs the votes of all voters.
    pub(super) fn needs_all_votes(&self) -> bool {
        !self.has_log() || self.has_forced_conf()
    }

    /// Persists the metadata if it changed, and checks the invariants. The node driver calls this
    /// after every handler.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    #[inline]
    pub fn finish_step(&mut self, step: &mut Step) {
        self.persist_meta(step);
        self.check_invariants();
    }

    /// Checks the invariants that are cheap enough to check after every event, even in release
    /// builds. Skips an inactive node: after a failure the invariants may not hold, and a panic
    /// here would prevent it from shutting down.
    fn check_invariants(&self) {
        if !self.role.is_active() {
            return;
        }

        let last = self.log.last();
        assert!(self.committed() <= last.index, "commit index must not exceed the last index");
        assert!(last.term <= self.term, "last log term must not exceed the current term");

        let is_leader = self.role.is_leader_like();
        assert!(
            !is_leader || self.leader.as_ref() == Some(self.me()),
            "a leader must record itself as the leader"
        );
        assert!(
            is_leader == self.leadership.is_some(),
            "leadership must exist exactly in the leader roles"
        );

        let is_candidate = self.role == Role::Candidate;
        assert!(
            !is_candidate || self.voted_for.as_ref() == Some(self.me()),
            "a candidate must have voted for itself"
        );
    }

    pub(super) fn check_active(&self) -> Result<(), Reason> {
        if !self.role.is_active() {
            return Err(Reason::NotActive(self.id().clone(), self.role));
        }
        Ok(())
    }

    /// Advances the commit index, and passes the newly committed entries to the state machine. If
    /// they include the first entry of this leader's term, the state machine receives
    /// `on_leader_start` right after that entry.
    pub(super) fn commit(&mut self, upto: LogIndex, step: &mut Step) {
        let mut from = self.committed().next();
        self.log.commit(upto);
        let conf_index = self.conf.id.index;
        let commits_conf = from <= conf_index && conf_index <= upto;

        let leader_first_index = self
            .leadership
            .as_mut()
            .and_then(|leadership| leadership.take_first_own_index_if_committed(upto));
        if let Some(leader_first_index) = leader_first_index {
            self.commit_range(from, leader_first_index, step);
            step.notify_fsm(FsmNotice::LeaderStart(self.term));
            from = leader_first_index.next();
        }
        self.commit_range(from, upto, step);

        if commits_conf {
            self.adopt_committed_history_id();
            self.adopt_committed_membership(step);
            self.on_conf_committed(step);
        }
    }

    fn commit_range(&self, from: LogIndex, upto: LogIndex, step: &mut Step) {
        if from > upto {
            return;
        }
        let slices = self.log.slices(from, upto);
        let first_in_memory = slices.first().map_or_else(|| upto.next(), EntrySlice::first);
        let from_disk = (from < first_in_memory).then(|| (from, first_in_memory.prev()));
        step.push(Effect::Commit { from_disk, slices, upto });
    }
}

/// Returns whether a forced configuration still applies, which it does until a leader of a later
/// term appends a configuration.
fn is_forced_conf_active(forced_conf: &ForcedConfiguration, log: &Log) -> bool {
    log.last_conf().id.term <= forced_conf.up_to_term
}
