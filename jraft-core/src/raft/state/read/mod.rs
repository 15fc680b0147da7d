//! A node's state for linearizable reads: the lease that it has granted to a leader, and its
//! pending ReadIndex requests.
//!
//! The protocol is described in `raft::handler::read`.

pub(in crate::raft) mod granted_lease;
pub(in crate::raft) mod pending_reads;

use jraft_spi::env::MonoTime;

use granted_lease::GrantedLease;
use pending_reads::PendingReads;

/// The read state that a node keeps in every role.
#[derive(Debug)]
pub(in crate::raft) struct ReadState {
    pub(in crate::raft) lease: GrantedLease,
    /// The maximum lease duration recorded in `RaftMeta`. A restarted node assumes that it has just
    /// granted a lease of this duration.
    pub(in crate::raft) persisted_lease_ms: u64,
    pub(in crate::raft) pending: PendingReads,
}

impl ReadState {
    pub(in crate::raft) fn new(persisted_lease_ms: u64, now: MonoTime) -> Self {
        let lease = GrantedLease::new(persisted_lease_ms, now);
        Self { lease, persisted_lease_ms, pending: PendingReads::default() }
    }
}
