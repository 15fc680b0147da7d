//! The voter's side of leader leases (Raft thesis 6.4.1). A voter that has granted a lease neither
//! votes nor campaigns until the lease expires.
//!
//! In SOFAJRaft, the leader assumes that it holds a lease without asking its followers, and they
//! may vote for another candidate before the lease expires. In this library, the leader requests
//! the lease explicitly, and each voter that grants it is bound by it.
//!
//! A restarted voter does not know which leases it granted. Before it votes or campaigns, it
//! therefore waits for the duration of the longest lease that it may have granted. The voter
//! persists that duration in its `RaftMeta` before it confirms a lease. After a restart of
//! the whole group, this wait delays the election by up to an election timeout.

use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use jraft_spi::message::AppendEntriesRequest;

use crate::node_state::NodeState;

/// A promise not to help elect another leader. While the lease is active, this node neither votes
/// nor campaigns.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    /// The latest lease request, or the default if there was none. Older requests are ignored.
    latest_request: LeaseRequestId,
    pub(crate) expires_at: MonoTime,
    /// The longest lease that this node has granted since its last restart, in milliseconds.
    pub(crate) longest_ms: u64,
    /// The time by which every lease granted before the last restart has expired. A leader that
    /// releases its lease does not shorten this time, because the node cannot determine whether the
    /// released lease is the one that it granted before the restart.
    pre_restart_lease_expires_at: MonoTime,
}

/// Orders the lease requests of all leaders: by term, and then by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LeaseRequestId {
    term: Term,
    /// Starts at 1 in each term.
    number: u64,
}

impl GrantedLease {
    /// Creates the state at startup. `longest_ms` is the persisted duration of the longest lease
    /// that was granted before the restart.
    pub(crate) fn new(longest_ms: u64, now: MonoTime) -> Self {
        let pre_restart_lease_expires_at = now + Duration::from_millis(longest_ms);
        Self {
            latest_request: LeaseRequestId::default(),
            expires_at: now,
            longest_ms: 0,
            pre_restart_lease_expires_at,
        }
    }

    /// Returns whether this node has received a lease request from the leader of `term`.
    pub(crate) fn is_requested_in_term(&self, term: Term) -> bool {
        self.latest_request.term == term && self.latest_request.number > 0
    }

    /// Returns whether this node must neither vote nor campaign.
    pub(crate) fn is_active(&self, now: MonoTime) -> bool {
        now < self.expires_at.max(self.pre_restart_lease_expires_at)
    }

    /// Returns whether a lease granted before the restart may still be active.
    pub(crate) fn is_active_from_before_restart(&self, now: MonoTime) -> bool {
        now < self.pre_restart_lease_expires_at
    }
}

impl NodeState {
    /// Grants the lease that `request` asks for, or releases the current one if the requested
    /// duration is zero. Returns the number of the request, if the response may confirm it. The
    /// leader relies only on confirmed requests. This node may record a lease without confirming
    /// it.
    ///
    /// A lease longer than this node's election timeout is declined. A running voter waits for an
    /// election timeout before it campaigns anyway, so a lease delays an election only if the voter
    /// has restarted.
    pub(crate) fn grant_lease(
        &mut self,
        request: &AppendEntriesRequest,
        now: MonoTime,
    ) -> Option<u64> {
        let lease = request.lease?;
        let duration = Duration::from_millis(lease.ms);
        let this_request = LeaseRequestId { term: request.term, number: lease.number };
        if duration > self.timing().election_timeout
            || this_request < self.read.lease.latest_request
        {
            return None;
        }

        self.read.lease.latest_request = this_request;
        self.read.lease.expires_at = now + duration;
        self.read.lease.longest_ms = self.read.lease.longest_ms.max(lease.ms);
        self.persist_lease_duration(lease.ms);
        // A lease granted before this node restarted stays in force even if the leader now requests
        // a release. Until that lease expires, this node confirms no request.
        if self.read.lease.is_active_from_before_restart(now) { None } else { Some(lease.number) }
    }

    /// Persists `duration_ms` as the duration of the longest lease that this node has granted, if
    /// it exceeds the persisted value. The node sends its next response only after that write is
    /// durable.
    fn persist_lease_duration(&mut self, duration_ms: u64) {
        if duration_ms > self.read.persisted_lease_ms {
            self.mark_meta_changed();
            self.read.persisted_lease_ms = duration_ms;
        }
    }
}
