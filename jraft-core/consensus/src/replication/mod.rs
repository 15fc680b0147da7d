//! Log replication and persistence.
//!
//! The leader appends proposals to its in-memory log (`propose`). At the end of each event loop
//! iteration, it sends the new entries to its own disk and to its peers in parallel. A follower
//! checks and appends them (`append`). An entry commits once a quorum has persisted it
//! (`responses`, and `ballot_box`).
//!
//! # Disk ordering
//!
//! All writes (changes of term or vote, appends and truncations) reach the log worker in the order
//! in which the node made the changes, each with a `WriteId` (`persist`). The worker finishes
//! persisting the term and vote before it starts any later write. A crash therefore leaves a prefix
//! of the writes, and no entry on disk has a term above the persisted term. If a node finds such an
//! entry at startup, or finds a log but no persisted term, it has lost a file and could vote twice,
//! so it does not vote until a leader has repaired it (`node/startup/recovery.rs`).
//!
//! # Persist before responding
//!
//! A granted vote, a successful AppendEntries response and this node's own RequestVote are deferred
//! until the write that they depend on is durable (`deferred`):
//!
//! - Granted votes, RequestVote requests, and responses to heartbeats and probes (empty
//!   AppendEntries requests that look for the matching index) wait for the last change of term or
//!   vote. They acknowledge no entries, so they do not wait for log writes.
//! - Responses that acknowledge entries wait for the latest write, even if the entries were
//!   duplicates: the first copy may not be durable yet.
//!
//! A deferred message is validated again before it is sent, and becomes a rejection if the term has
//! changed. A node's own vote and its own copy of an entry also count toward a quorum only once
//! they are durable.
//!
//! These rules were checked with a model of three nodes that can crash at any point. In that model,
//! each of the following shortcuts lost entries or elected two leaders: deferring only the first
//! response of a term, answering a duplicate RequestVote immediately, and counting a heartbeat
//! response as an acknowledgement of entries.
//!
//! # Backpressure
//!
//! The event and effect queues are unbounded, so limits apply where work enters:
//!
//! - The proposal queue is bounded (`node/proposal_queue.rs`).
//! - Proposals and entries are rejected while the in-memory log exceeds `max_logs_in_memory_bytes`,
//!   or the disk is full (`is_log_full`). If a peer rejects entries, the leader retries with
//!   exponential backoff.
//! - Each peer has a window of requests and bytes in flight (`flow_control`).
//! - At most 8,192 messages are deferred. Beyond that the oldest is rejected, and the peer retries.

pub mod append;
pub(crate) mod ballot_box;
pub mod batch;
pub(crate) mod commit_broadcast;
pub(crate) mod contact;
pub(crate) mod deferred;
pub(crate) mod flow_control;
pub(crate) mod persist;
pub(crate) mod propose;
pub(crate) mod replicator;
pub(crate) mod responses;
pub(crate) mod sender;

use jraft_spi::LogIndex;

use self::deferred::AfterPersist;

/// Tracks what must still be persisted, and the messages that wait for it.
#[derive(Debug, Default)]
pub(super) struct PersistState {
    /// The IDs of the writes in flight, and the messages that wait until they are durable.
    pub(super) writes: AfterPersist,
    /// Whether `RaftMeta` (the term, the vote and other persistent node state) changed in the
    /// current step. If so, a write ID is already allocated for it, and outgoing messages are
    /// deferred until that write is durable.
    pub(super) meta_changed: bool,
    /// Whether a committed entry changed the cluster ID, readmitted this node, or ended a forced
    /// configuration (one that an operator set with `reset_peers`). Such a change also causes a
    /// write of `RaftMeta`, but no message waits for that write.
    pub(super) membership_changed: bool,
    /// Set if the log on disk is unusable because it does not continue the snapshot. The log is
    /// reset to this index only before the next write to it. Until then the operator can still
    /// bring back a missing snapshot, for example by mounting its file system.
    pub(super) pending_log_reset: Option<LogIndex>,
}
