//! Events: the inputs of the Raft core.
//!
//! Timers, RPCs, workers and API calls all send an [`Event`] to the node driver, which passes it to
//! [`NodeState::handle_event`](crate::node_state::NodeState::handle_event). Many events report the
//! completion of an [`Effect`](crate::effect::Effect). Such an event may be stale by the time it
//! arrives, so it carries an [ID](crate::ids) that its handler checks.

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
use super::handover::fitness::RoundTrips;
use super::health::{Blocker, SlowCall};
use super::ids::{JobId, Version, WriteId};
use super::log::LogShare;
use super::membership::join::JoinProgress;
use super::snapshot::SnapshotPurpose;
use super::snapshot::activity::SaveActivity;
use crate::node_status::Halted;
use crate::recovery::diverged_state::Evidence;
use crate::setup::Timing;

/// An input that the node driver handles in its next step.
#[derive(Debug)]
pub enum Event {
    // The life cycle and the timers.
    /// Starts the node as a follower. If it is the only voter, it campaigns at once.
    Start,
    /// Begins the shutdown: the node steps down, and rejects further requests.
    Shutdown,
    /// A fatal error occurred outside the Raft core, such as a failed fsync. The node stops
    /// participating until it is restarted.
    Failed(Status),
    /// A timer has fired.
    Timer(TimerKind),
    /// The application has changed the election timeout, from which these durations are derived.
    ResetTiming(Box<Timing>, Responder),

    // Proposals.
    /// Wakes the node driver because it can take tasks from the proposal queue. The driver passes
    /// them to [`NodeState::on_proposals`](crate::node_state::NodeState::on_proposals).
    Tasks,
    /// The leader has committed a batch of this node, which ends with this entry.
    BatchConfirmed(LogId),

    // The network.
    /// An RPC from another member.
    Request {
        /// RequestVote, AppendEntries, InstallSnapshot, TimeoutNow or ReadIndex. All other requests
        /// are handled outside the Raft core.
        request: RaftRequest,
        /// Receives the response, possibly in a later step.
        reply: ReplyTo,
        /// When the request was received, which may be well before this event is handled.
        arrived_at: MonoTime,
    },
    /// The response to a request from this node, or its failure.
    Response(SentRequest, Result<RaftResponse, RpcError>),
    /// A connection to the leader's endpoint was refused at the given time. This means that the
    /// leader's process has probably exited.
    LeaderExited(Endpoint, MonoTime),
    /// Starts a pre-vote before the election timeout, as `Effect::CampaignEarly` has requested.
    /// Ignored if a request from a leader has arrived since the given time.
    EarlyCampaign(MonoTime),
    /// The latest results of this node's pings. Sent when they change, and every second while a
    /// voter does not respond.
    Pings(RoundTrips),

    // The log on disk.
    /// The write with this ID and all earlier writes are durable.
    Durable(WriteId),
    /// This write failed because the disk is full, and will be retried. The string is the error
    /// message.
    DiskFull(WriteId, String),
    /// The log that this group shares with others has exceeded its budget, and the group is limited
    /// to this share. `None` means that the log is within its budget again.
    LogShare(Option<LogShare>),
    /// The log engine has found the entry at this index to be corrupt.
    LogCorrupt(LogIndex),
    /// The result of `Effect::ReadLog`.
    LogRead {
        /// The lagging peer for which the entries were read.
        peer: PeerId,
        /// The version of the peer's replicator when it requested the entries. If that version has
        /// changed, the result is stale.
        version: Version,
        /// The entries from the requested index on, or the reason why they are unreadable.
        entries: Result<Vec<LogEntry>, Status>,
    },
    /// `Effect::ReadLog` has failed temporarily, so the leader must request the entries again.
    RetryLogRead {
        /// The lagging peer that needs the entries.
        peer: PeerId,
        /// The version of the peer's replicator when it requested the entries.
        version: Version,
    },

    // Snapshots.
    /// A request for a snapshot, with the applied index at that time.
    SaveSnapshot(SnapshotPurpose, SnapshotResponder, LogIndex),
    /// A queued transfer has its slots, and can send the snapshot that ends at this entry. It does
    /// so if the response is `Ok`.
    TransferReady(Box<SentRequest>, LogId, SnapshotResponder),
    /// A snapshot job made progress or ended.
    Snapshot(JobId, SnapshotEvent),
    /// A peer could not download the snapshot that ends at this index, because a local file is
    /// corrupt or unreadable. The text names the file and the problem.
    SnapshotCorrupt(LogIndex, String),
    /// Keeps the snapshot that serves as the backup for this long from now, and then releases it.
    KeepBackupFor(Duration),
    /// The state of the running saves and exports has changed.
    SaveActivity(SaveActivity),
    /// The state machine could not write a streamed snapshot.
    ExportFailed(Status),

    // The state machine.
    /// The state machine has failed to apply an entry, and applies no more until a restart.
    Halted(Halted),
    /// The state machine has halted because its state differs from the group's.
    StateDiffers(Halted, Evidence),
    /// The database has the bad page that this describes.
    DatabaseCorrupt(String),
    /// Completes `Effect::CheckDatabase`.
    DatabaseChecked(Term, Result<(), Status>),
    /// The state machine has loaded a snapshot into its database or after a halt, and runs.
    StateReplaced,
    /// The state machine worker reports a running hash of the applied entries. The leader compares
    /// the members' hashes to detect diverging logs.
    Applied(AppliedHash),
    /// The watchdog reports a state machine call that is still running.
    StuckCall(SlowCall, Blocker),
    /// The call that `StuckCall` reported has returned.
    CallReturned,
    /// Whether the log or the database is almost out of disk space.
    LowSpace(DiskUser, bool),
    /// A comparison of the members' state hashes found a mismatch at this index, or none.
    StateDiverged(Option<LogIndex>),
    /// The state machine of a new leader has applied all entries of earlier terms. The group time
    /// must not continue from below the times in those entries.
    LogTimeKnown {
        /// The term in which this node became the leader.
        term: Term,
        /// The highest group time in those entries, in milliseconds.
        time_ms: u64,
    },

    // Requests from the application or an operator.
    /// Local readers need a read index.
    Reads(Vec<ReadResponder>),
    /// A request to transfer leadership.
    Transfer {
        /// The voter that should take over, or `None` to let the leader choose the best one.
        target: Option<PeerId>,
        /// How long the transfer may take before the leader aborts it and resumes serving.
        timeout: Duration,
        /// Why leadership is transferred. Both nodes record it as the cause of the leader change.
        cause: Cause,
        /// Receives success once this node has stepped down, or the reason for the failure.
        responder: Responder,
    },
    /// A request for a membership change.
    ChangeMembers(ConfigurationChange, ChangeResponder),
    /// A request to cancel the current membership change, if it is not in the log yet.
    CancelChange(Responder),
    /// A request to force a configuration without consensus, after the quorum was lost for good.
    ResetPeers(Configuration, Responder),
    /// A request to create a group, for a node that has seeds.
    Init {
        /// The voters and learners, all of which get this request.
        members: Configuration,
        /// The incarnation that this node must have.
        incarnation: u64,
        /// Receives success once this node takes part in the bootstrap.
        responder: Responder,
    },
    /// This node has asked the leader about its membership, or has failed to.
    Join(JoinProgress),
}

/// What can run low on disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskUser {
    /// Its disk has less free space than the option `min_free_disk_bytes`.
    Database,
    /// It cannot grow, and has almost filled the space that it has preallocated.
    Log,
}
