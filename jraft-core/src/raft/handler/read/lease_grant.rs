//! Granting leases: for a while this node neither votes nor stands for election, so that its leader can answer reads without asking
//! the other members (Raft thesis 6.4.1).
//!
//! In SOFAJRaft the leader assumes a lease, and its followers know nothing of it. They may vote for another candidate before it ends. Here
//! the leader asks for the lease, and each voter that grants it keeps it. `leader/lease.rs` is the leader's side.
//!
//! A voter that restarts does not know what it has granted. It neither votes nor stands for the length of the longest lease that it may have
//! granted. `raft_meta` holds that length, which is durable before the voter answers. So a group that restarts as a whole elects its leader up
//! to an election timeout later.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::AppendEntriesRequest;

use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// The leader wants a lease, or gives it back. The number that this node answers with; 0 if it does not obey.
    ///
    /// Nothing is granted for longer than this node waits for a leader that is silent. So a lease delays an election only after a restart.
    pub(in crate::raft) fn grant_lease(
        &mut self,
        request: &AppendEntriesRequest,
        now: MonoTime,
    ) -> u64 {
        let Some(lease) = request.lease else { return 0 };
        let length = Duration::from_millis(lease.ms);
        let newest = (request.term, lease.number);
        if length > self.timing().election_timeout || newest < self.read.lease.newest {
            return 0;
        }
        self.read.lease.newest = newest;
        self.read.lease.until = now + length;
        self.read.lease.longest_ms = self.read.lease.longest_ms.max(lease.ms);
        self.persist_lease_duration(lease.ms);
        // This node stays bound by what it granted before its start, even if the leader gives the lease back. The answer 0 says so.
        if self.read.lease.is_active_from_restart(now) { 0 } else { lease.number }
    }
}
