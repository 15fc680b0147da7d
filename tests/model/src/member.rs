//! The state of one member, and what the member concludes from that state alone.

use crate::log::{
    Address, Addresses, HistoryId, Incarnation, Incarnations, Index, Log, Term, Writes,
};
use crate::state::LeadershipId;

/// A data directory: all that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Directory {
    /// The incarnation, or 0 for a SOFAJRaft member.
    pub incarnation: Incarnation,
    /// The current term.
    pub term: Term,
    /// The vote in that term.
    pub voted_for: Option<Address>,
    /// The log.
    pub log: Log,
    /// The last index of the snapshot that the member has installed, or 0.
    pub snapshot: Index,
    /// Whether the member knows that it has lost data, until its readmission commits.
    pub lost_data: bool,
    /// Whether the database is lost or discarded.
    pub lacks_database: bool,
    /// Whether a hash check has found its state to differ, until its repair.
    pub has_diverged: bool,
    /// The committed history ID, or its child after `reset_peers`.
    pub(crate) history: HistoryId,
    pub(crate) forced_conf: Option<ForcedConf>,
}

/// The voters that an operator has forced. They apply until the log has a later term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ForcedConf {
    pub(crate) voters: Addresses,
    pub(crate) up_to_term: Term,
}

/// The votes that were granted to a candidate. They may still be in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Candidacy {
    pub(crate) votes: Addresses,
    /// The incarnation that granted each vote.
    pub(crate) incarnations: Incarnations,
    /// The acknowledged writes that the voters had then. Only the guarantees read this.
    pub(crate) writes_of_voters: Writes,
}

/// A Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// The member responds to requests.
    #[default]
    Follower,
    /// The member has requested votes.
    Candidate(Candidacy),
    /// The member has won its term.
    Leader(LeadershipId),
}

/// The process that runs at one address. Models `NodeState`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// The directory with which the process was started.
    pub disk: Directory,
    /// The role.
    pub role: Role,
    /// The commit index.
    pub committed: Index,
    /// Whether its database has a bad page, or its state has diverged.
    pub needs_repair: bool,
    /// The history of the last leader that this process has followed.
    pub(crate) leader_history: Option<u8>,
    /// The sender and the last index of the snapshot that is replacing the database.
    pub(crate) import: Option<(LeadershipId, Index)>,
}

impl Member {
    pub(crate) fn start(disk: Directory) -> Self {
        Self { committed: disk.snapshot, needs_repair: disk.has_diverged, disk, ..Self::default() }
    }

    /// Returns the forced voters, while they apply. Models `has_forced_conf`.
    pub(crate) fn forced_voters(&self) -> Option<Addresses> {
        let forced_conf = self.disk.forced_conf?;
        (self.disk.log.last_term() <= forced_conf.up_to_term).then_some(forced_conf.voters)
    }

    /// Returns whether an election of this member would bootstrap or recover the group.
    pub(crate) fn would_begin_history(&self) -> bool {
        self.disk.log.is_empty() || self.forced_voters().is_some()
    }

    /// Returns the history to which the member belongs: the one in its log, unless it has stored a
    /// later one. A fork that ended without an ID was led by SOFAJRaft. Models `history_id`.
    pub fn history(&self) -> HistoryId {
        let logged = self.disk.log.last_conf().history;
        let stored = self.disk.history;
        if logged.supersedes(stored) {
            return logged;
        }
        let is_stripped = self.forced_voters().is_none() && !self.disk.lost_data;
        if stored.current == 0 && is_stripped { HistoryId::default() } else { stored }
    }

    /// Returns the history ID in its vote requests. Models `history_id_for_candidate`.
    pub(crate) fn history_as_candidate(&self) -> HistoryId {
        match self.forced_voters() {
            Some(_) => self.history().child(self.disk.log.last_id()),
            None => self.history(),
        }
    }

    /// Returns whether the member processes a request of the history `sender`. Models
    /// `check_sender_history`.
    ///
    /// A term and an index identify an entry only within one history. The member therefore follows
    /// a child of its own history only if it has no entry after the fork. While it catches up or
    /// imports a snapshot, its log may not show its history yet, and that of its leader applies.
    pub(crate) fn accepts(&self, sender: HistoryId) -> bool {
        if self.leader_history == Some(sender.current) {
            return true;
        }
        if self.import.is_some() && self.leader_history.is_some() && sender.current != 0 {
            return false;
        }
        let own = self.history();
        let is_unknown = own.latest() == 0 || sender.latest() == 0;
        let is_same = own.current != 0 && own.current == sender.current;
        let (_, fork_index) = sender.fork;
        let is_before_fork =
            self.disk.log.last_id() <= sender.fork && self.committed <= fork_index.into();
        let is_child = sender.parent == own.latest() && (sender.current == 0 || is_before_fork);
        is_unknown || is_same || is_child
    }

    /// Records the history of the current leader. Models `follow_history`.
    pub(crate) fn follow_history(&mut self, history: HistoryId) {
        self.leader_history = (history.current != 0).then_some(history.current);
        let (fork_term, _) = history.fork;
        if self.forced_voters().is_some()
            && let Some(forced_conf) = &mut self.disk.forced_conf
        {
            forced_conf.up_to_term = forced_conf.up_to_term.max(fork_term);
        }
    }

    /// Advances the commit index of the member at `address`. Models `commit`.
    pub(crate) fn commit(&mut self, address: Address, index: Index) {
        let commits_conf = (self.committed + 1..=index).contains(&self.disk.log.last_conf_index());
        self.committed = index;
        if commits_conf {
            self.adopt_committed_conf(address);
        }
    }

    /// Models `adopt_committed_history_id` and `adopt_committed_membership`.
    pub(crate) fn adopt_committed_conf(&mut self, address: Address) {
        let disk = &mut self.disk;
        let conf = disk.log.conf_at(self.committed);
        let term = disk.log.term_at(self.committed);
        disk.forced_conf.take_if(|forced_conf| Some(forced_conf.up_to_term) < term);
        if conf.history.supersedes(disk.history) {
            disk.history = conf.history;
        }
        if conf.incarnations[address] == disk.incarnation {
            disk.lost_data = false;
        }
    }
}
