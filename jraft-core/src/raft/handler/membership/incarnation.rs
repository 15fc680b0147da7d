//! Detects a data directory that belongs to another member, or that is a stale copy.
//!
//! A node that runs on a stale copy has lost the votes and acknowledgements that it sent since the
//! copy was made, so it must be treated like one that lost its data.

use jraft_spi::PeerId;
use jraft_spi::message::{AppendEntriesRequest, AppendKind};

use crate::raft::state::effect::Step;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Returns the other member for which `incarnation` is recorded, if any. That happens when two
    /// directories were swapped, or a node's address changed.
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
    /// This library's heartbeats carry the match index as `prev`. SOFAJRaft's heartbeats, which
    /// have no cluster ID, may carry any entry. A node that lost all its data already has a new
    /// incarnation. With `sync` disabled, a power failure is expected to lose acknowledged entries.
    pub(in crate::raft::handler) fn lacks_acknowledged(
        &self,
        request: &AppendEntriesRequest,
    ) -> bool {
        request.kind == AppendKind::Heartbeat
            && request.cluster_id.current != 0
            && self.conf.incarnation(self.me()) == Some(self.membership.incarnation)
            && self.setup.options.raft.sync
            && !self.log.matches(request.prev)
    }

    /// Generates a new incarnation, so that the leader excludes this node and later readmits it.
    /// Requests are rejected until the incarnation is persisted.
    pub(in crate::raft::handler) fn renew_incarnation(&mut self, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.incarnation = self.generate_id(step.now);
        self.membership.incarnation_write = self.persist.writes.meta_write_id();
        step.record(LogEvent::StaleDirectory);
    }
}
