//! Detects a data directory that belongs to another member, or that is a stale copy.
//!
//! Each data directory has a random ID, its *incarnation*. The configuration stores the incarnation
//! of each member. A node that runs on a stale copy, such as a restored backup, no longer has the
//! votes and entries that it persisted after the copy was made. It must therefore be treated like a
//! node that lost its data.

use jraft_spi::PeerId;
use jraft_spi::message::{AppendEntriesRequest, AppendKind};

use crate::raft::state::effect::Step;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Looks up `incarnation` in the configuration, and returns the member that it belongs to,
    /// unless that member is `node`. It belongs to another member if two data directories were
    /// swapped, or if a node's address changed.
    pub(in crate::raft) fn directory_owner(
        &self,
        node: &PeerId,
        incarnation: u64,
    ) -> Option<PeerId> {
        let as_owner = |(peer, recorded): (&PeerId, &u64)| {
            (*recorded == incarnation && peer != node).then(|| peer.clone())
        };
        self.conf.incarnations.iter().find_map(as_owner)
    }

    /// Returns whether a heartbeat shows that this node lacks an entry that it acknowledged.
    ///
    /// In this library's heartbeats, `prev` is the last entry that the follower acknowledged. In
    /// three cases, a log without that entry is not evidence of a stale directory, and the result
    /// is `false`:
    ///
    /// - The heartbeat has no cluster ID, so it is from SOFAJRaft, whose `prev` may be any entry.
    /// - This node's incarnation already differs from the recorded one, as after losing all its
    ///   data.
    /// - The option `sync` is off, so the log is not fsynced, and a power failure is expected to
    ///   lose acknowledged entries.
    pub(in crate::raft::handler) fn has_lost_acknowledged_entries(
        &self,
        request: &AppendEntriesRequest,
    ) -> bool {
        request.kind == AppendKind::Heartbeat
            && request.cluster_id.current != 0
            && self.conf.incarnation(self.me()) == Some(self.membership.incarnation)
            && self.setup.options.raft.sync
            && !self.log.matches(request.prev)
    }

    /// Generates a new incarnation, so that the leader treats this node as having lost its data: it
    /// excludes the node from quorums, and later readmits it. This node rejects requests until the
    /// incarnation is persisted.
    pub(in crate::raft::handler) fn renew_incarnation(&mut self, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.incarnation = self.generate_id(step.now);
        self.membership.incarnation_write_id = self.persist.writes.meta_write_id();
        step.record(LogEvent::StaleDirectory);
    }
}
