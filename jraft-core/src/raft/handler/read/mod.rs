//! Linearizable reads without log entries (Raft thesis 6.4).
//!
//! # ReadIndex
//!
//! A read that arrives at time *t* must observe everything committed by *t*.
//!
//! 1. The leader records its commit index (`leader`). A new leader uses the index of its first
//!    entry instead: until that commits, an earlier leader may have committed more.
//! 2. It confirms its leadership: a quorum must respond, in the current term, to a request **sent
//!    after *t***. A response to an older request is not a confirmation, even if it arrives after
//!    *t*.
//! 3. The read completes when that index is applied on the reader's node.
//!
//! A follower obtains the index from the leader (`read_index`), with at most four requests in
//! flight. A read never joins a request that was already sent, whose result could be stale.
//!
//! # Leases
//!
//! With `read_only_options = lease_based`, the leader skips step 2 while it holds a lease. A voter
//! that grants the lease neither votes nor campaigns for one election timeout. While a quorum has
//! granted it, no other leader can be elected, so the leader's commit index is current.
//! `leader_lease` is the leader's side, and `lease_grant` the voter's.

mod leader;
mod leader_lease;
mod lease_grant;
mod read_index;
