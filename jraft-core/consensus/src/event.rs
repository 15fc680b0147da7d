//! Events: the inputs of the Raft core.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppliedHash, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{
    Cause, Configuration, ConfigurationChange, Endpoint, LogEntry, LogId, LogIndex, PeerId, Status,
    Term,
};

use super::effect::{
    ChangeResponder, ReadResponder, ReplyTo, Responder, SentRequest, SnapshotEvent,
    SnapshotResponder, TimerKind,
};
use super::ids::{JobId, Version, WriteId};
use super::log::LogShare;
use super::replication::batch::CommandBatch;
use super::snapshot::SnapshotPurpose;
use crate::node_status::Halted;

/// An input that the node driver handles in its next iteration.
#[derive(Debug)]
pub enum Event {
    /// Starts the node.
    Start,
    /// Begins the shutdown.
    Shutdown,
    /// A fatal error occurred outside the Raft core.
    Failed(Status),
    /// The state machine has halted.
    Halted(Halted),
    /// The state machine worker reports a running hash of the applied entries. The leader compares
    /// the members' hashes to detect diverging logs.
    Applied(AppliedHash),
    /// A timer has fired.
    Timer(TimerKind),
    /// The proposal queue is not empty.
    Tasks,
    /// A batch of commands from a member of a forwarding group, which may be this node.
    Batch(Box<CommandBatch>),
    /// The leader has committed a batch of this node, which ends with this entry.
    BatchConfirmed(LogId),

    /// An RPC from another member. `arrived_at` is the time at which it was received, which may be
    /// well before this event is handled.
    Request { request: RaftRequest, reply: ReplyTo, arrived_at: MonoTime },
    /// The response to a request from this node, or its failure.
    Response(SentRequest, Result<RaftResponse, RpcError>),
    /// A connection to the leader's endpoint was refused at the given time. This means that the
    /// leader's process has exited.
    LeaderExited(Endpoint, MonoTime),
    /// Starts an election before the election timeout, after `LeaderExited`. Ignored if a request
    /// from a leader has arrived since the given time.
    EarlyCampaign(MonoTime),

    /// The write with this ID and all earlier writes are durable.
    Durable(WriteId),
    /// This write failed because the disk is full, and will be retried. The string is the error
    /// message.
    DiskFull(WriteId, String),
    /// The log that this group shares with others has exceeded its budget, or is within it again.
    LogShare(Option<LogShare>),
    /// Whether the disk of the database is almost full.
    LowSpace(bool),
    /// The database can delete stored replies once a checkpoint covers this index.
    CheckpointNeeded(LogIndex),
    /// The backup is needed for this much longer.
    KeepBackupFor(Duration),
    /// The log engine has found this entry to be corrupt.
    LogCorrupt(LogIndex),
    /// Entries were read from disk for a lagging peer. `version` is the generation of the
    /// replicator that requested them, and is used to detect a stale result.
    LogRead { peer: PeerId, version: Version, entries: Result<Vec<LogEntry>, Status> },
    /// Replaces `LogRead` if the read has failed temporarily.
    RetryLogRead { peer: PeerId, version: Version },
    /// A snapshot job made progress or ended.
    Snapshot(JobId, SnapshotEvent),
    /// A peer could not download the snapshot that ends at this index, because a local file is
    /// corrupt or unreadable. The text names the file and the problem.
    SnapshotCorrupt(LogIndex, String),
    /// The watchdog reports that the named state machine method has been running for the given
    /// duration. An empty name with a duration of zero means that the reported call has returned.
    StuckCall(&'static str, Duration),

    /// Local readers need a read index.
    Reads(Vec<ReadResponder>),
    /// A request for a snapshot, with the applied index at that time.
    SaveSnapshot(SnapshotPurpose, SnapshotResponder, LogIndex),
    /// A request to transfer leadership to `target`, or to the best successor.
    Transfer { target: Option<PeerId>, timeout: Duration, cause: Cause, responder: Responder },
    /// A request for a membership change.
    ChangeMembers(ConfigurationChange, ChangeResponder),
    /// A request to cancel the current membership change.
    CancelChange(Responder),
    /// A request to force a configuration.
    ResetPeers(Configuration, Responder),
    /// A comparison of the members' state hashes found a mismatch at this index.
    StateDiverged(LogIndex),
    /// The state machine has applied all entries before `term`, in which this node is leader.
    /// `time_ms` is the highest group time in them.
    LogTimeKnown { term: Term, time_ms: u64 },
}

impl Event {
    /// Merges `next` into this event if both are `Reads`. Otherwise returns `next`.
    pub fn merge(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Reads(responders), Self::Reads(more)) => {
                responders.extend(more);
                None
            }
            (_, next) => Some(next),
        }
    }
}
