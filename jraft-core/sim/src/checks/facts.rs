//! The state shared by the checks: each node as last inspected, its disk, and the committed
//! entries.

use std::sync::Arc;

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;
use jraft_core::status::Role;
use jraft_core::storage::RaftMeta;
use jraft_core::{Configuration, LogId, LogIndex, NodeOptions, PeerId, Term};
use parking_lot::Mutex;

use super::Observation;
use super::confs::{Confs, has_same_members};
use super::disk_log::Fingerprint;
use super::record::{ArchivedLog, DiskContents, DurabilityTracker};

/// The drift of a monotonic clock that the group time tolerates, in parts per million.
pub const MAX_ACCURATE_DRIFT: i64 = 1_000;

/// A node's state when it was last inspected.
pub struct NodeFacts {
    /// Whether its process is running.
    pub up: bool,

    /// Its role.
    pub role: Role,
    /// Its term, retained after the process exits.
    pub term: Term,
    /// Its vote in that term.
    pub voted_for: Option<PeerId>,
    /// The leader that it knew of.
    pub leader: Option<PeerId>,
    /// The time at which it became leader of its term, or `None` if it is not the leader.
    pub leader_since: Option<u64>,
    /// The last entry of its log.
    pub last: LogId,
    /// The configuration that it used.
    pub conf: ConfigurationEntry,
    /// Its commit index, which is reset to zero when the node starts.
    pub committed: LogIndex,
    /// Its applied index, which is reset to zero when the node starts.
    pub applied: LogIndex,
    /// The last index that its database held at the start. Zero if its state is in memory, or once
    /// it has loaded a snapshot.
    pub database_index: LogIndex,
    /// Whether its database was emptied, or replaced with a stale copy, since its last checkpoint.
    pub lost_database: bool,
    /// The history of its disk writes, which determines what is durable.
    pub durability: Arc<Mutex<DurabilityTracker>>,
    /// Whether a file in its current directory was ever corrupted.
    pub was_corrupted: bool,
    /// The simulated time at which it last started or changed its log.
    pub log_changed_at: u64,
    /// The simulated time at which its last process exited.
    pub exited_at: u64,
    /// The simulated time of its last clock jump.
    pub clock_jumped_at: Option<u64>,
    /// The furthest that its wall clock has been ahead of real time, in milliseconds.
    pub max_wall_skew_ms: i64,
}

/// A committed entry.
#[derive(Clone, Copy, Debug)]
pub struct CommittedEntry {
    /// The entry's index and term.
    pub id: LogId,
    /// The lowest term in which it was observed to be committed.
    pub commit_term: Term,
    /// Its fingerprint (its ID and a hash of its contents), once a state machine has applied it.
    pub fingerprint: Option<Fingerprint>,
    /// The state hash reported by the first state machine that applied it, or 0 until then.
    pub state_hash: u64,
}

/// What the checks know about the simulated group.
pub struct Facts {
    /// The simulated time, in nanoseconds.
    pub now: u64,
    /// The options of the nodes.
    pub options: NodeOptions,
    /// Whether crashes only kill processes, without power loss.
    pub assumes_no_power_loss: bool,
    /// Whether the state is in a database, so that the log carries the writes of commands.
    pub has_database: bool,
    /// Whether the clients of the group rarely submit a command.
    pub is_quiet: bool,
    /// The peer ID of each node.
    pub peers: Vec<PeerId>,
    /// The configurations in the logs.
    pub confs: Confs,
    /// The nodes.
    pub nodes: Vec<NodeFacts>,
    /// The committed entries, starting at index 1.
    pub committed: Vec<CommittedEntry>,
    /// The time at which the last message sent during the fault phase arrives. Until then, the
    /// network is not fully healthy: a delayed message also delays later ones on its connection.
    pub last_delayed_arrival: u64,
    /// The last time at which the uplinks of all nodes went from unlimited to limited.
    pub uplinks_limited_at: u64,
    /// Whether a monotonic clock has jumped or drifted by more than [`MAX_ACCURATE_DRIFT`], or the
    /// simulator has advanced the group time.
    pub has_inaccurate_clock: bool,
    /// The configuration that `reset_peers` has forced without consensus.
    forced_conf: Option<Configuration>,
}

impl Facts {
    /// Creates the facts for voters that have not started yet.
    pub fn new(
        options: NodeOptions,
        peers: Vec<PeerId>,
        trackers: Vec<Arc<Mutex<DurabilityTracker>>>,
    ) -> Self {
        let new_node = |durability| NodeFacts {
            up: false,

            role: Role::Uninitialized,
            term: Term::ZERO,
            voted_for: None,
            leader: None,
            leader_since: None,
            last: LogId::NONE,
            conf: ConfigurationEntry::default(),
            committed: LogIndex::ZERO,
            applied: LogIndex::ZERO,
            database_index: LogIndex::ZERO,
            lost_database: false,
            durability,
            was_corrupted: false,
            log_changed_at: 0,
            exited_at: 0,
            clock_jumped_at: None,
            max_wall_skew_ms: 0,
        };
        let nodes = trackers.into_iter().map(new_node).collect();
        let confs = Confs::new(Configuration::new(peers.clone(), Vec::new()));
        Self {
            now: 0,
            options,
            assumes_no_power_loss: false,
            has_database: false,
            is_quiet: false,
            peers,
            confs,
            nodes,
            committed: Vec::new(),
            last_delayed_arrival: 0,
            uplinks_limited_at: 0,
            has_inaccurate_clock: false,
            forced_conf: None,
        }
    }

    /// Returns the position in `nodes` of the node with this peer ID.
    pub fn node_index(&self, peer: &PeerId) -> Option<usize> {
        self.peers.iter().position(|other| other == peer)
    }

    /// Returns the term of the node's entry at `index`, if that entry is durable.
    pub fn durable_term_at(&self, node: usize, index: LogIndex) -> Option<Term> {
        self.nodes[node].durability.lock().durable_term_at(index)
    }

    /// Returns the node's durable term and vote.
    pub fn durable_meta(&self, node: usize) -> RaftMeta {
        self.nodes[node].durability.lock().durable_meta()
    }

    /// Returns the node's durable term.
    pub fn durable_meta_term(&self, node: usize) -> Term {
        self.nodes[node].durability.lock().durable_meta_term()
    }

    /// Returns the incarnation that is durable on the node's disk.
    pub fn incarnation(&self, node: usize) -> u64 {
        self.nodes[node].durability.lock().incarnation()
    }

    /// Returns whether the incarnation of `peer` that `conf` records has persisted the entry `id`.
    /// If `conf` records none, as for a SOFAJRaft member, the peer ID alone identifies the member.
    pub fn has_member_persisted(
        &self,
        conf: &ConfigurationEntry,
        peer: &PeerId,
        id: LogId,
    ) -> bool {
        self.node_index(peer)
            .is_some_and(|node| self.has_persisted(node, conf.incarnation(peer), id))
    }

    /// Returns whether this incarnation of `node`, or any for `None`, has persisted the entry `id`.
    ///
    /// The entry counts even if a fault has destroyed it since, because the leader cannot know
    /// that. Guarantee: "An acknowledged write is never lost" needs only one member to keep it.
    pub fn has_persisted(&self, node: usize, incarnation: Option<u64>, id: LogId) -> bool {
        let is_selected = |other| incarnation.is_none_or(|selected| selected == other);
        let mut disk = self.nodes[node].durability.lock();
        if is_selected(disk.incarnation()) && self.holds_durably(&mut disk, id) {
            return true;
        }
        disk.archived_logs()
            .iter()
            .any(|archived| is_selected(archived.incarnation) && self.is_in_archive(archived, id))
    }

    fn is_in_archive(&self, archived: &ArchivedLog, id: LogId) -> bool {
        archived.log.as_slice().get(id.index).is_some_and(|entry| entry.id == id)
            || id.index <= archived.snapshot.index && self.is_committed(id)
    }

    /// Returns whether `id` is durable in the log or covered by a durable snapshot.
    pub fn holds_durably(&self, disk: &mut DurabilityTracker, id: LogId) -> bool {
        disk.durable_term_at(id.index) == Some(id.term)
            || id.index < disk.durable_snapshot().index && self.is_committed(id)
    }

    /// Returns whether `conf` is the configuration that `reset_peers` has forced, and not an entry
    /// that a leader has appended since.
    pub fn is_forced(&self, conf: &ConfigurationEntry) -> bool {
        let Some(forced) = &self.forced_conf else { return false };
        let has_forced_members =
            |conf: &ConfigurationEntry| conf.is_stable() && has_same_members(forced, &conf.conf);
        has_forced_members(conf) && !self.confs.get(conf.id).is_some_and(has_forced_members)
    }

    /// Returns whether acknowledged writes must be durable. They need not be if fsync is disabled
    /// and power can fail. Guarantee: "An acknowledged write is never lost" assumes `sync`.
    pub const fn guarantees_durability(&self) -> bool {
        self.options.raft.sync || self.assumes_no_power_loss
    }

    /// Resets a node whose disk was wiped. Its next process reuses the peer ID without any state.
    fn wipe(&mut self, node: usize) {
        let facts = &mut self.nodes[node];
        facts.term = Term::ZERO;
        facts.voted_for = None;
        facts.was_corrupted = false;
        let mut disk = facts.durability.lock();
        disk.archive_log();
        disk.replace_contents(DiskContents::default());
    }

    /// Declares that no machine will lose power, so a write that has reached the operating system
    /// counts as durable even without fsync.
    pub fn assume_no_power_loss(&mut self) {
        if !self.options.raft.sync {
            self.assumes_no_power_loss = true;
            for node in &self.nodes {
                node.durability.lock().assume_no_power_loss();
            }
        }
    }

    /// Returns the hash of the state machine's state after the entry at `index`, or `None` if no
    /// application command at or before `index` has been applied.
    pub fn state_hash_at(&self, index: LogIndex) -> Option<u64> {
        let prefix_len = self.committed.len().min(index.0 as usize);
        let newest =
            self.committed[..prefix_len].iter().rev().find(|entry| entry.fingerprint.is_some());
        newest.map(|entry| entry.state_hash)
    }

    /// Returns the committed entry at `index`.
    pub fn committed_at(&self, index: LogIndex) -> Option<&CommittedEntry> {
        self.committed.get((index.0 as usize).checked_sub(1)?)
    }

    /// Returns the newest configuration up to `index` in a node's log.
    pub fn newest_conf_up_to(&self, view: &dyn NodeView, index: LogIndex) -> &ConfigurationEntry {
        let is_in_node_log = |id: LogId| match view.term_at(id.index) {
            // The entry was compacted, so it was in this node's log only if it is committed.
            None if id.index < view.first_log_index() => self.is_committed(id),
            term => term == Some(id.term),
        };
        self.confs.newest(index, is_in_node_log)
    }

    /// Returns the configuration in effect after the committed entry at `index`.
    pub fn committed_conf(&self, index: LogIndex) -> &ConfigurationEntry {
        self.confs.newest(index, |id| self.is_committed(id))
    }

    fn is_committed(&self, id: LogId) -> bool {
        self.committed_at(id.index).is_some_and(|entry| entry.id == id)
    }

    /// Applies an observation that has passed the checks.
    pub(super) fn update(&mut self, observation: &Observation<'_>) {
        match observation {
            Observation::Started { node } => {
                let node = &mut self.nodes[*node];
                node.up = true;
                node.log_changed_at = self.now;
                node.role = Role::Uninitialized;
                node.leader = None;
                node.committed = LogIndex::ZERO;
                node.applied = LogIndex::ZERO;
                node.last = LogId::NONE;
                node.voted_for = None;
                node.leader_since = None;
                node.durability.lock().clear_failures();
            }
            Observation::Exited { node } => {
                self.nodes[*node].durability.lock().clear_failures();
                self.nodes[*node].up = false;
                self.nodes[*node].exited_at = self.now;
            }
            Observation::Corrupted { node } => {
                let node = &mut self.nodes[*node];
                node.durability.lock().archive_log();
                node.was_corrupted = true;
            }
            Observation::DatabaseReplaced { node } | Observation::DiscardsDatabase { node } => {
                self.nodes[*node].lost_database = true
            }
            Observation::PersistsDatabase { node } => self.nodes[*node].lost_database = false,
            Observation::OpensDatabase { node, last } => {
                self.nodes[*node].database_index = last.index;
            }
            Observation::Wiped { node } => self.wipe(*node),
            Observation::ForcedConfiguration { conf } => self.forced_conf = Some((*conf).clone()),
            Observation::Inspected { node, view } => self.inspect(*node, *view),
            Observation::Applies { node, fingerprint, state_hash } => {
                self.nodes[*node].applied = fingerprint.id.index;
                let entry = self.committed.get_mut(fingerprint.id.index.0 as usize - 1);
                if let Some(entry) = entry.filter(|entry| entry.fingerprint.is_none()) {
                    entry.fingerprint = Some(*fingerprint);
                    entry.state_hash = *state_hash;
                }
            }
            // The state machine has loaded a snapshot, whose last included entry is `last`.
            Observation::LoadsSnapshot { node, last, .. } => {
                let node = &mut self.nodes[*node];
                node.applied = last.index;
                node.database_index = LogIndex::ZERO;
            }
            Observation::ClockJumps { node } => {
                self.nodes[*node].clock_jumped_at = Some(self.now);
                self.has_inaccurate_clock = true;
            }
            Observation::Compacts { node, .. }
            | Observation::Resets { node, .. }
            | Observation::SavesMeta { node }
            | Observation::Truncates { node, .. } => self.nodes[*node].log_changed_at = self.now,
            Observation::Appends { node, entries, .. } => {
                self.nodes[*node].log_changed_at = self.now;
                for conf in entries.iter().filter_map(ConfigurationEntry::from_entry) {
                    self.confs.record(&conf);
                }
            }
            _ => {}
        }
    }

    /// Updates the node's facts, the known configurations and the committed entries from `view`.
    fn inspect(&mut self, node: usize, view: &dyn NodeView) {
        let conf = view.conf();
        // A configuration loaded from a snapshot has the ID of the snapshot's last entry, which
        // need not be a configuration entry. Record only configurations that come from the log.
        if conf.id.index > view.snapshot().index && self.confs.get(conf.id).is_none() {
            self.confs.record(conf);
        }

        let previous_commit = self.nodes[node].committed;
        for index in previous_commit.next().0..=view.committed().0 {
            let Some(term) = view.term_at(LogIndex(index)) else { continue };
            let id = LogId::new(LogIndex(index), term);
            let commit_term = view.term();
            let committed_len = self.committed.len() as u64;
            match self.committed.get_mut(index as usize - 1) {
                Some(entry) => entry.commit_term = entry.commit_term.min(commit_term),
                None if committed_len + 1 == index => {
                    self.committed.push(CommittedEntry {
                        id,
                        commit_term,
                        fingerprint: None,
                        state_hash: 0,
                    });
                }
                None => {}
            }
        }

        let facts = &mut self.nodes[node];
        // `is_leader_like` also covers a leader that is transferring its leadership.
        let is_still_leader = facts.role.is_leader_like() && facts.term == view.term();
        if !view.role().is_leader_like() {
            facts.leader_since = None;
        } else if !is_still_leader || facts.leader_since.is_none() {
            facts.leader_since = Some(self.now);
        }
        facts.role = view.role();
        facts.term = view.term();
        if facts.voted_for.as_ref() != view.voted_for() {
            facts.voted_for = view.voted_for().cloned();
        }
        if facts.leader.as_ref() != view.leader() {
            facts.leader = view.leader().cloned();
        }
        if facts.conf != *conf {
            facts.conf = conf.clone();
        }
        facts.last = view.last_log();
        facts.committed = view.committed();
    }
}
