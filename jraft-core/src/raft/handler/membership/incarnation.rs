//! The data directory of a node: whose it is, and whether it is an old copy. Then the node has forgotten what it promised since the copy was made.

use jraft_spi::PeerId;
use jraft_spi::message::{AppendEntriesRequest, AppendKind};

use crate::raft::state::effect::Step;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// The member whose data directory a node has, if it is another one: two directories were swapped, or the node has a new address.
    pub(in crate::raft) fn directory_owner(&self, of: &PeerId, incarnation: u64) -> Option<PeerId> {
        let named = |(peer, number): (&PeerId, &u64)| {
            (*number == incarnation && peer != of).then(|| peer.clone())
        };
        self.conf.incarnations.iter().find_map(named)
    }

    /// Whether this node lacks an entry that it has acknowledged. A heartbeat names the last one that its leader knows of. A leader that
    /// runs SOFAJRaft may name any other. A node that lost all its data has a new number already. Without `sync` a power failure takes acknowledged entries, and the group must bear it.
    pub(in crate::raft) fn lacks_acknowledged(&self, request: &AppendEntriesRequest) -> bool {
        request.kind == AppendKind::Heartbeat
            && request.cluster_id.current != 0
            && self.conf.incarnation_of(self.me()) == Some(self.membership.incarnation)
            && self.setup.options.raft.sync
            && !self.log.holds(request.prev)
    }

    /// The group must not count this node as the member that it was. It takes a new number, with which its leader restores it, and says
    /// nothing before that number is on the disk.
    pub(in crate::raft) fn renew_incarnation(&mut self, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.incarnation = self.generate_id(step.now);
        self.membership.incarnation_write = self.persist.writes.meta_write_id();
        step.record(LogEvent::StaleDirectory);
    }
}
