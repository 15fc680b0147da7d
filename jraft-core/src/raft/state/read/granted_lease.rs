//! The lease that this voter has granted to a leader.

use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;

/// A promise not to help elect another leader. While the lease is active, this node neither votes
/// nor campaigns.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    /// The leader's term and the sequence number of the latest lease request, or zeros if there was
    /// none. Older requests are ignored.
    pub(crate) latest_request: (Term, u64),
    pub(crate) expires_at: MonoTime,
    /// The longest lease that this node has granted since its last restart, in milliseconds.
    pub(crate) longest_ms: u64,
    /// The time by which every lease granted before the last restart has expired. A leader that
    /// releases its lease does not shorten this time, because the node cannot determine whether the
    /// released lease is the one that it granted before the restart.
    pre_restart_lease_expires_at: MonoTime,
}

impl GrantedLease {
    /// Creates the state at startup. `longest_ms` is the persisted duration of the longest lease
    /// that was granted before the restart.
    pub(crate) fn new(longest_ms: u64, now: MonoTime) -> Self {
        let pre_restart_lease_expires_at = now + Duration::from_millis(longest_ms);
        Self {
            latest_request: (Term(0), 0),
            expires_at: now,
            longest_ms: 0,
            pre_restart_lease_expires_at,
        }
    }

    /// Returns whether this node has received a lease request from the leader of `term`.
    pub(crate) fn is_requested_in_term(&self, term: Term) -> bool {
        self.latest_request.0 == term && self.latest_request.1 > 0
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
