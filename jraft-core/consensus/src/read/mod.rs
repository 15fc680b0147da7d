//! Linearizable reads without log entries (Raft thesis 6.4).
//!
//! A read that arrives at time *t* must observe everything committed by *t*. The local state
//! machine alone cannot guarantee that: a follower may lag, and a leader may have been replaced
//! without knowing it. This module determines the *read index*, which a node must apply before it
//! reads.
//!
//! # ReadIndex
//!
//! 1. The leader records its commit index as the read index (`leader.rs`). A new leader uses the
//!    index of the first entry of its term instead: until that entry commits, its commit index may
//!    be behind that of an earlier leader (test
//!    `reads::new_leader_serves_reads_after_committing_in_own_term`).
//! 2. It confirms its leadership: a quorum must respond, in the current term, to a request **sent
//!    after *t***. A response to an older request is not a confirmation, even if it arrives after
//!    *t* (test `reads::read_is_confirmed_only_by_later_requests`).
//! 3. The read completes when the read index is applied on the reader's node.
//!
//! A follower requests the read index from the leader (`read_index.rs`), with a limited number
//! of requests in flight. Several reads can share one request. A read never joins a request that
//! has already been sent, because that request's result could be stale (test
//! `reads::follower_batches_read_index_requests`).
//!
//! # Leases
//!
//! With `read_only_options = lease_based`, the leader skips step 2 while it holds a lease. A voter
//! that grants the lease neither votes nor campaigns for one election timeout. While the grants of
//! a quorum are valid, no other leader can be elected, so the leader's commit index is current
//! (invariant `lease_safety` in `tests/invariants.rs`). `leader_lease.rs` implements the leader's
//! side, and `lease_grant.rs` the voter's.

pub(crate) mod leader;
pub(crate) mod leader_lease;
pub(crate) mod lease_grant;
pub(crate) mod read_index;

use jraft_spi::env::MonoTime;

use self::lease_grant::GrantedLease;
use self::read_index::PendingReads;

/// The read state that a node keeps in every role.
#[derive(Debug)]
pub(super) struct ReadState {
    pub(super) lease: GrantedLease,
    /// The maximum lease duration recorded in `RaftMeta`. A restarted node assumes that it has just
    /// granted a lease of this duration.
    pub(super) persisted_lease_ms: u64,
    pub(super) pending: PendingReads,
}

impl ReadState {
    pub(super) fn new(persisted_lease_ms: u64, now: MonoTime) -> Self {
        let lease = GrantedLease::new(persisted_lease_ms, now);
        Self { lease, persisted_lease_ms, pending: PendingReads::default() }
    }

    /// Lowers the duration to persist to that of the longest lease granted since the restart, once
    /// all earlier leases have expired.
    pub(super) fn lower_persisted_lease(&mut self, now: MonoTime) {
        if !self.lease.is_active_from_before_restart(now) {
            self.persisted_lease_ms = self.lease.longest_ms;
        }
    }
}
