//! Log replication and persistence.
//!
//! An entry takes this path (Raft thesis 3.5):
//!
//! 1. The leader appends a proposal to its in-memory log (`propose.rs`).
//! 2. At the end of the step, the leader sends the new entries to its own disk (`persist.rs`) and,
//!    in parallel, to its peers (`sender.rs`). A *replicator* tracks what each peer has and what is
//!    in flight to it (`replicator.rs`), and when it last responded (`contact.rs`). Entries that
//!    are no longer in memory are read from disk (`log_read.rs`).
//! 3. A follower checks that its log matches the leader's before those entries, and appends them
//!    (`append.rs`). It responds once they are durable (`deferred.rs`).
//! 4. The leader counts the acknowledgements (`responses.rs`), and commits an entry of its term
//!    once a quorum has persisted it (`ballot_box.rs`).
//! 5. The followers learn the commit index from the next request (`commit_broadcast.rs`).
//!
//! # Disk ordering
//!
//! All writes (changes of term or vote, appends and truncations) reach the log worker in the order
//! in which the node made the changes, each with a `WriteId` (`persist.rs`). The worker finishes
//! persisting the term and vote before it starts any later write. A crash therefore leaves a prefix
//! of the writes, and no entry on disk has a term above the persisted term. If a node finds such an
//! entry at startup, or finds a log but no persisted term, it has lost a file and could vote twice,
//! so it does not vote until a leader has repaired it (`node/startup/recovery.rs` in `jraft-core`).
//! The test `deferred::entries_are_written_only_after_term_is_durable` checks the order.
//!
//! # Persist before responding
//!
//! A granted vote, a successful AppendEntries response and this node's own RequestVote are deferred
//! until the write that they depend on is durable (`deferred.rs`):
//!
//! - Granted votes, RequestVote requests, and responses to heartbeats and probes (empty
//!   AppendEntries requests that look for the matching index) wait for the last change of term or
//!   vote. They acknowledge no entries, so they do not wait for log writes.
//! - Responses that acknowledge entries wait for the latest write, even if the entries were
//!   duplicates: the first copy may not be durable yet.
//!
//! A deferred message is validated again before it is sent, and becomes a rejection if the term has
//! changed. A node's own vote and its own copy of an entry also count toward a quorum only once
//! they are durable. The invariants `durable_vote`, `durable_ack` and `commit_rule` in
//! `src/tests/invariants.rs` check all of this.
//!
//! These rules were checked with a model of three nodes that can crash at any point. In that model,
//! each of the following shortcuts lost entries or elected two leaders: deferring only the first
//! response of a term, granting a duplicate RequestVote immediately, and counting a heartbeat
//! response as an acknowledgement of entries.
//!
//! # Backpressure
//!
//! The event and effect queues are unbounded, so limits apply where work enters:
//!
//! - The proposal queue is bounded (`node/proposal_queue.rs` in `jraft-core`).
//! - Proposals and entries are rejected while the in-memory log exceeds `max_logs_in_memory_bytes`,
//!   or the disk is full (`is_log_full`). If a peer rejects entries, the leader retries with
//!   exponential backoff.
//! - A leader that evaluates commands queues at most 16 MiB of them (`admission/rounds.rs`).
//! - Each peer has a window of requests and bytes in flight (`flow_control.rs`).
//! - Heartbeats for reads, and a follower's requests to the leader, have a window that grows with
//!   the round trip (`window.rs`).
//! - At most 8,192 messages are deferred. Beyond that the oldest is rejected, and the peer retries.

pub mod append;
pub(crate) mod ballot_box;
pub(crate) mod commit_broadcast;
pub(crate) mod contact;
pub(crate) mod deferred;
pub(crate) mod flow_control;
pub(crate) mod heartbeats;
mod log_read;
pub(crate) mod persist;
pub(crate) mod propose;
pub(crate) mod replicator;
pub(crate) mod responses;
pub(crate) mod sender;
pub mod window;

use jraft_spi::LogIndex;

use self::deferred::AfterPersist;

/// Tracks what must still be persisted, and the messages that wait for it.
#[derive(Debug, Default)]
pub(super) struct PersistState {
    /// The IDs of the writes in flight, and the messages that wait until they are durable.
    pub(super) writes: AfterPersist,
    /// Whether the current handler has changed `RaftMeta` (the term, the vote and other persistent
    /// node state). If so, a write ID is already allocated for it, and outgoing messages are
    /// deferred until that write is durable.
    pub(super) meta_changed: bool,
    /// Whether a committed entry changed the history ID, readmitted this node, or ended a forced
    /// configuration (one that an operator set with `reset_peers`). Such a change also causes a
    /// write of `RaftMeta`, but no message waits for that write.
    membership_changed: bool,
    /// Whether the term IDs have changed. They are written with the next change of the log, and so
    /// need no fsync of their own.
    term_ids_changed: bool,
    /// Set if the log on disk is unusable because it does not continue the snapshot. The log is
    /// reset to this index only before the next write to it. Until then the operator can still
    /// bring back a missing snapshot, for example by mounting its file system.
    pub(super) pending_log_reset: Option<LogIndex>,
}
