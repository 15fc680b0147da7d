//! Replication state: per-peer progress, flow control, the commit quorum, and pending writes.
//!
//! The protocol is described in `raft::handler::replication`.

pub(in crate::raft) mod after_persist;
pub(in crate::raft) mod ballot_box;
pub(crate) mod batch;
pub(in crate::raft) mod contact;
pub(in crate::raft) mod flow_control;
pub(in crate::raft) mod replicator;
pub(in crate::raft) mod sender;

use jraft_spi::LogIndex;

use after_persist::AfterPersist;

/// Tracks what must still be persisted, and the messages that wait for it.
#[derive(Debug, Default)]
pub(in crate::raft) struct PersistState {
    /// The IDs of the writes in flight, and the messages that wait until they are durable.
    pub(in crate::raft) writes: AfterPersist,
    /// Whether `RaftMeta` (the term, the vote and other persistent node state) changed in the
    /// current step. If so, a write ID is already allocated for it, and outgoing messages are
    /// deferred until that write is durable.
    pub(in crate::raft) meta_changed: bool,
    /// Whether a committed entry changed the cluster ID, readmitted this node, or ended a forced
    /// configuration (one that an operator set with `reset_peers`). Such a change also causes a
    /// write of `RaftMeta`, but no message waits for that write.
    pub(in crate::raft) membership_changed: bool,
    /// Set if the log on disk is unusable because it does not continue the snapshot. The log is
    /// reset to this index only before the next write to it. Until then the operator can still
    /// bring back a missing snapshot, for example by mounting its file system.
    pub(in crate::raft) pending_log_reset: Option<LogIndex>,
}
