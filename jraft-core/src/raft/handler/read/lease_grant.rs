//! The voter's side of leases (Raft thesis 6.4.1): it neither votes nor campaigns until the lease
//! expires.
//!
//! In SOFAJRaft the leader only assumes a lease, and its followers may vote for another candidate
//! before it expires. Here the leader requests the lease, and each voter that grants it honors it.
//!
//! A restarted voter does not know which leases it granted, so it waits for the duration of the
//! longest lease that it may have granted. That duration is persisted in `raft_meta` before the
//! voter responds. After a restart of the whole group, the election is therefore delayed by up to
//! an election timeout.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::AppendEntriesRequest;

use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Grants or releases the lease as requested. Returns the lease number for the response, or 0
    /// if the request is not honored.
    ///
    /// A lease longer than this node's election timeout is not granted, so a lease can delay an
    /// election only after a restart.
    pub(in crate::raft::handler) fn grant_lease(
        &mut self,
        request: &AppendEntriesRequest,
        now: MonoTime,
    ) -> u64 {
        let Some(lease) = request.lease else { return 0 };
        let duration = Duration::from_millis(lease.ms);
        let latest_request = (request.term, lease.number);
        if duration > self.timing().election_timeout
            || latest_request < self.read.lease.latest_request
        {
            return 0;
        }
        self.read.lease.latest_request = latest_request;
        self.read.lease.expires_at = now + duration;
        self.read.lease.longest_ms = self.read.lease.longest_ms.max(lease.ms);
        self.persist_lease_duration(lease.ms);
        // A lease granted before the restart still applies, even if the leader releases its own.
        if self.read.lease.is_active_from_restart(now) { 0 } else { lease.number }
    }
}
