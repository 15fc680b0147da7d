//! What a node may hear: all that makes it decide. The next turn takes it.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppliedHash, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{
    Cause, Configuration, ConfigurationChange, Endpoint, LogEntry, LogIndex, PeerId, Status,
};

use super::effect::{
    ChangeResponder, ReadResponder, ReplyTo, Responder, SentRequest, SnapshotEvent,
    SnapshotResponder, TimerKind,
};
use super::ids::{JobId, Version, WriteId};
use crate::node_status::Halted;

/// See the [module](self).
#[derive(Debug)]
pub(crate) enum Event {
    /// The node takes part from now on.
    Start,
    /// It takes part no longer.
    Shutdown,
    /// Something outside the decisions failed for good.
    Failed(Status),
    /// The state machine has halted.
    Halted(Halted),
    /// The state machine has applied these entries.
    Applied(AppliedHash),
    /// A timer has fired.
    Timer(TimerKind),
    /// Tasks wait in the queue of proposals.
    Tasks,

    /// Another member asks for something. The request arrived at this time, and may have waited for the turn since.
    Request { request: RaftRequest, reply: ReplyTo, arrived: MonoTime },
    /// How a request of this node ended.
    Response(SentRequest, Result<RaftResponse, RpcError>),
    /// The machine of the leader has refused a connection at this time: its process has ended.
    LeaderExited(Endpoint, MonoTime),
    /// There was no leader at this time, and it is this node's turn to stand for election.
    EarlyCampaign(MonoTime),

    /// Everything up to here is on the disk.
    Durable(WriteId),
    /// There is no room on the disk for what has this ticket. It is tried again.
    DiskFull(WriteId, String),
    /// Entries for a peer that is far behind.
    LogRead { peer: PeerId, version: Version, entries: Result<Vec<LogEntry>, Status> },
    /// What came of work on a snapshot.
    Snapshot(JobId, SnapshotEvent),
    /// The application has been in this method for so long; zero if it has returned.
    LongCall(&'static str, Duration),

    /// Readers of this node want to know what they must have seen.
    Reads(Vec<ReadResponder>),
    /// Somebody wants a snapshot of what is applied, which is everything up to here.
    SaveSnapshot(SnapshotResponder, LogIndex),
    /// Somebody wants another leader: this one, or the best one.
    Transfer { to: Option<PeerId>, within: Duration, cause: Cause, responder: Responder },
    /// Somebody wants other members.
    ChangeMembers(ConfigurationChange, ChangeResponder),
    /// Somebody does not want them any more.
    CancelChange(Responder),
    /// Somebody names the members by hand.
    ResetPeers(Configuration, Responder),
    /// The members have different states at this entry.
    StateDiverged(LogIndex),
}

impl Event {
    /// Takes the readers of `next` in, if both are reads.
    pub(crate) fn join(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Reads(responders), Self::Reads(more)) => {
                responders.extend(more);
                None
            }
            (_, next) => Some(next),
        }
    }
}
