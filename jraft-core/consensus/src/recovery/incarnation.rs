//! How a node behaves after it has lost data. `readmission` describes what the leader does.
//!
//! Each data directory has a random ID, its *incarnation*. The configuration stores the incarnation
//! of each voter. A node can lose part of its data and keep its directory: a file is corrupt or
//! missing (`node/startup/recovery.rs`), or the directory is a stale copy, such as a restored
//! backup. The node then persists a new incarnation and the flag `lost_data` before it responds to
//! any request.
//!
//! A candidate ignores a vote whose incarnation differs from the recorded one. That is not enough,
//! because the candidate may lag so far behind that it has no incarnation for the node, or it may
//! be a SOFAJRaft node. With `lost_data`, the node therefore neither votes nor campaigns until its
//! own log has a configuration with the new incarnation. A leader appended that entry after the
//! loss, so by then the node has regained every committed entry that it acknowledged before the
//! loss. The flag is cleared when the entry is committed and can no longer be truncated.
//!
//! There are two exceptions, in which the node votes although it cannot campaign:
//!
//! - The candidate's log has that configuration, and therefore those entries. A readmission can
//!   commit before the node receives it. If the leader fails then, its successor needs this vote.
//! - The election needs the votes of all voters, as after `reset_peers`. The most up-to-date log
//!   wins such an election, whichever members have lost data.
//!
//! A stale copy of a directory is detected only by a leader, and may vote until then. That also
//! holds for a copy that was taken while the node awaited its readmission.
//!
//! SOFAJRaft members have no incarnation, and are identified by their peer ID alone.

use jraft_spi::message::{AppendEntriesRequest, AppendKind};
use jraft_spi::{ConfigurationEntry, PeerId, PeerMap};

use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// The incarnations reported in one term.
#[derive(Debug, Default)]
pub(crate) struct Incarnations(PeerMap<u64>);

impl Incarnations {
    /// Records a peer's incarnation. Ignores the value 0, which means that the peer has no
    /// incarnation.
    pub(crate) fn record(&mut self, peer: &PeerId, incarnation: u64) {
        if incarnation != 0 {
            self.0.insert(peer.clone(), incarnation);
        }
    }

    /// Returns the incarnation that the peer reported last.
    pub(crate) fn get(&self, peer: &PeerId) -> Option<u64> {
        self.0.get(peer).copied()
    }

    /// Forgets the peers that have left, at whose addresses other directories may join.
    pub(crate) fn retain(&mut self, keep: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| keep(peer));
    }
}

impl NodeState {
    /// Returns whether this node has lost data, or all of its directory, and is excluded from the
    /// quorum until a leader readmits it.
    pub(crate) fn has_lost_data(&self) -> bool {
        // Configurations do not record the incarnations of learners, and a learner is not part of
        // any quorum. It keeps the flag until it is promoted.
        (self.is_barred_from_voting() && !self.conf.is_learner(self.me()))
            || !self.conf.matches_incarnation(self.me(), self.data.incarnation)
    }

    /// Returns whether this node knows that it has lost data, and its latest configuration does not
    /// record its new incarnation.
    pub(crate) fn is_barred_from_voting(&self) -> bool {
        self.data.lost_data && !self.is_recorded_in(&self.conf)
    }

    /// If the committed configuration records this node's incarnation, clears `lost_data`, and
    /// remembers that this directory has been a member.
    pub(crate) fn adopt_committed_membership(&mut self, step: &mut Step) {
        if !self.is_recorded_in(self.log.conf_at(self.committed())) {
            return;
        }
        self.confirm_membership(/* has_final_role */ true);
        if self.data.lost_data {
            self.data.lost_data = false;
            self.mark_membership_changed();
            step.record(LogEvent::Readmitted);
        }
    }

    fn is_recorded_in(&self, conf: &ConfigurationEntry) -> bool {
        conf.incarnation(self.me()) == Some(self.data.incarnation)
    }

    /// Looks up `incarnation` in the configuration, and returns the member that it belongs to,
    /// unless that member is `node`. It belongs to another member if two data directories were
    /// swapped, or if a node's address changed.
    pub(crate) fn directory_owner(&self, node: &PeerId, incarnation: u64) -> Option<PeerId> {
        for (member, recorded) in self.conf.incarnations.iter() {
            if *recorded == incarnation && member != node {
                return Some(member.clone());
            }
        }
        None
    }

    /// Fails if `request` shows that this node has lost entries. The node then generates a new
    /// incarnation, for which the leader excludes it from quorums until it is readmitted.
    pub(crate) fn check_for_lost_entries(
        &mut self,
        request: &AppendEntriesRequest,
        step: &mut Step,
    ) -> Result<(), Reason> {
        if self.has_lost_acknowledged_entries(request) {
            self.renew_incarnation(step);
            step.record(LogEvent::StaleDirectory);
            return Err(Reason::RenewingIncarnation);
        }
        Ok(())
    }

    /// Returns whether a heartbeat shows that this node lacks an entry that it acknowledged.
    ///
    /// In this library's heartbeats, `prev` is the last entry that the follower acknowledged. In
    /// three cases, a log without that entry is not evidence of a stale directory, and the result
    /// is `false`:
    ///
    /// - The heartbeat has no history ID, so it is from SOFAJRaft, whose `prev` may be any entry.
    /// - This node's incarnation already differs from the recorded one, as after losing all its
    ///   data.
    /// - The option `sync` is off, so the log is not fsynced, and a power failure is expected to
    ///   lose acknowledged entries.
    fn has_lost_acknowledged_entries(&self, request: &AppendEntriesRequest) -> bool {
        request.kind == AppendKind::Heartbeat
            && request.history_id.current != 0
            && self.is_recorded_in(&self.conf)
            && self.setup.options.raft.sync
            && !self.log.matches(request.prev)
    }

    /// Generates a new incarnation, so that the leader treats this node as having lost its data: it
    /// excludes the node from quorums, and later readmits it. This node rejects requests until the
    /// incarnation is persisted.
    pub(crate) fn renew_incarnation(&mut self, step: &Step) {
        assert_eq!(self.role, Role::Follower, "a leader or a candidate must keep its incarnation");
        self.mark_meta_changed();
        self.data.incarnation = self.generate_id(step.now);
        self.data.lost_data = true;
        self.data.incarnation_write_id = self.persist.writes.meta_write_id();
    }
}
