//! Effects: actions requested by the Raft handlers. The node driver executes them in order.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesResponse, InstallSnapshotResponse, RaftRequest, RaftResponse,
};
use jraft_spi::rpc::Replier;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::storage::{RaftMeta, ReadLimit};
use jraft_spi::{
    ClusterId, Configuration, ConfigurationEntry, Endpoint, LogId, LogIndex, PeerId,
    ReadOnlyOption, Status, Term,
};
use tokio::sync::oneshot;

use super::ids::{JobId, Version, WriteId};
use super::log::{EntrySlice, EntrySlices};
use super::log_event::LogEvent;
use super::reason::Reason;
use super::replication::batch::{AppendedBatch, BatchResponder};
use super::snapshot::checkpoint::SnapshotKind;
use crate::completion::{AcceptedTask, ProposedTask, Reader};

/// The reply channel of a request. Replying on it or dropping it runs transport code, which must
/// not happen under the node lock. Handlers must therefore move it into an effect.
pub type ReplyTo = Replier<RaftResponse>;

/// The context of one state transition: its time, and the effects that it has produced.
#[derive(Debug)]
pub struct Step {
    pub now: MonoTime,
    /// The wall clock time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    pub effects: Vec<Effect>,
}

impl Step {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn update_timer(&mut self, kind: TimerKind, action: TimerAction) {
        self.push(Effect::Timer(kind, action));
    }

    pub(crate) fn notify_fsm(&mut self, notice: FsmNotice) {
        self.push(Effect::Fsm(notice));
    }

    pub(crate) fn reply(&mut self, to: ReplyTo, response: RaftResponse) {
        self.push(Effect::Reply { to, result: Ok(response) });
    }

    pub(crate) fn reject(&mut self, to: ReplyTo, reason: Reason) {
        self.push(Effect::Reply { to, result: Err(reason) });
    }

    /// Reports `event` for the diagnostic log. See [`Effect::LogEvent`].
    pub(crate) fn record(&mut self, event: LogEvent) {
        self.push(Effect::LogEvent(self.now, event));
    }
}

/// An action for the node driver to execute.
#[derive(Debug)]
#[must_use]
pub enum Effect {
    /// Persists `write` after all earlier writes. Completes with `Event::Durable`.
    Write { write: Write, write_id: WriteId },
    /// Reads entries from disk for a lagging peer. Completes with `Event::LogRead`. `version` is
    /// the generation of the peer's replicator, and is used to detect a stale result.
    ReadLog { peer: PeerId, version: Version, from: LogIndex, limit: ReadLimit },
    /// Sends a request. Completes with `Event::Response`.
    Send { to: PeerId, request: RaftRequest, timeout: Duration, sent: SentRequest },
    /// Queues a snapshot transfer. Completes with `Event::Response`. `reserves_slot` is unset for a
    /// peer that may run SOFAJRaft, which does not know reservations.
    SendSnapshot { sent: SentRequest, cluster_id: ClusterId, reserves_slot: bool },
    /// Reserves a slot for a download from this leader, and then sends the response.
    ReserveFetchSlot { leader: Endpoint, reply: ReplyTo, response: InstallSnapshotResponse },
    /// Makes the state machine save a snapshot. Completes with `Event::Snapshot`.
    SaveSnapshot(JobId, SnapshotKind),
    /// Saves a full snapshot, or a checkpoint meanwhile, in the slot that a transfer holds.
    SaveSnapshotForTransfer(JobId, SnapshotKind),
    /// Makes the state machine load the latest snapshot. Completes with `Event::Snapshot`.
    LoadSnapshot(JobId),
    /// Cancels a download, or a save that still waits for a slot. A save that has started
    /// continues.
    CancelSnapshot(JobId),
    /// Runs work on the snapshot worker, which reports progress with `Event::Snapshot`.
    Snapshot(JobId, SnapshotWork),
    /// Completes a snapshot request.
    RespondSnapshot { responder: SnapshotResponder, result: Result<LogId, Reason> },
    /// Completes an admin request that returns no value.
    Respond { responder: Responder, result: Result<(), Reason> },
    /// Completes a membership change.
    RespondChange { responder: ChangeResponder, result: Result<Configuration, ChangeError> },
    /// Returns the read index to readers.
    RespondReads { responders: Vec<ReadResponder>, result: Result<LogIndex, Reason> },
    /// Compacts the log on disk: removes the entries before `first_kept`.
    Compact { first_kept: LogIndex },
    /// Responds to an RPC.
    Reply { to: ReplyTo, result: Result<RaftResponse, Reason> },
    /// Responds to a heartbeat, adding the wall clock time, which handlers cannot read.
    ReplyHeartbeat { to: ReplyTo, response: AppendEntriesResponse },
    /// Applies the committed entries up to index `upto`: first the range `from_disk`, then the
    /// in-memory `slices`.
    Commit { from_disk: Option<(LogIndex, LogIndex)>, slices: EntrySlices, upto: LogIndex },
    /// Invokes a state machine callback.
    Fsm(FsmNotice),
    /// Registers tasks (proposals) that were appended to the log. Each is completed when its entry
    /// is applied.
    Accepted(Vec<AcceptedTask>),
    /// Fails a task that was not appended.
    Rejected { task: ProposedTask, reason: Reason },
    /// Registers a batch that was appended to the log. It gets its response when it commits.
    BatchAppended(AppendedBatch),
    /// Rejects a batch that was not appended.
    BatchRejected { responder: BatchResponder, reason: Reason },
    /// Reports that this node has stepped down. The pending tasks that are not known to be
    /// committed become *orphans*: whether they commit now depends on the next leader.
    OrphanPendingTasks { reason: Reason },
    /// Drops these effects without executing them. Dropping them runs application destructors, so
    /// it is left to the node driver, which does it outside the node lock.
    DropUnexecutedEffects(Vec<Self>),
    /// Schedules `Event::EarlyCampaign`, to campaign without waiting for the election timeout. The
    /// delay grows with `rank`, so that members of higher priority campaign first.
    CampaignEarly { rank: u32 },
    /// Starts, stops or restarts a timer.
    Timer(TimerKind, TimerAction),
    /// Adds an event to the flight recorder and, depending on the event's severity, to the
    /// diagnostic log.
    LogEvent(MonoTime, LogEvent),
}

impl Effect {
    /// Returns the names of the simulator's crash points before and after this effect.
    #[cfg(feature = "sim")]
    pub const fn crash_points(&self) -> (&'static str, &'static str) {
        match self {
            Self::Write { .. } => ("before write", "after write"),
            Self::ReadLog { .. } => ("before read log", "after read log"),
            Self::Send { .. } => ("before send", "after send"),
            Self::SendSnapshot { .. } => ("before send snapshot", "after send snapshot"),
            Self::SaveSnapshot(..)
            | Self::SaveSnapshotForTransfer(..)
            | Self::ReserveFetchSlot { .. }
            | Self::LoadSnapshot(_)
            | Self::CancelSnapshot(_)
            | Self::Snapshot(..) => ("before snapshot effect", "after snapshot effect"),
            Self::RespondSnapshot { .. } => ("before respond snapshot", "after respond snapshot"),
            Self::Respond { .. } => ("before respond", "after respond"),
            Self::RespondChange { .. } => ("before respond change", "after respond change"),
            Self::RespondReads { .. } => ("before respond reads", "after respond reads"),
            Self::Compact { .. } => ("before compact", "after compact"),
            Self::Reply { .. } | Self::ReplyHeartbeat { .. } => ("before reply", "after reply"),
            Self::Commit { .. } => ("before commit", "after commit"),
            Self::Fsm(_) => ("before fsm notice", "after fsm notice"),
            Self::Accepted(_) | Self::BatchAppended(_) => ("before accepted", "after accepted"),
            Self::Rejected { .. } | Self::BatchRejected { .. } => {
                ("before rejected", "after rejected")
            }
            Self::OrphanPendingTasks { .. } => ("before orphan pending", "after orphan pending"),
            Self::DropUnexecutedEffects(_) => ("before abandoned", "after abandoned"),
            Self::CampaignEarly { .. } => ("before early election", "after early election"),
            Self::Timer(..) => ("before timer", "after timer"),
            Self::LogEvent(..) => ("before log event", "after log event"),
        }
    }
}

/// A state machine callback, invoked between batches of entries.
#[derive(Debug)]
pub enum FsmNotice {
    LeaderStart(Term),
    LeaderStop(Reason),
    StartFollowing { leader: PeerId, term: Term, reason: Reason },
    StopFollowing { leader: PeerId, term: Term, reason: Reason },
    Error(Status),
}

impl FsmNotice {
    /// Returns the name of the `StateMachine` method.
    pub const fn method(&self) -> &'static str {
        match self {
            Self::LeaderStart(_) => "on_leader_start",
            Self::LeaderStop(_) => "on_leader_stop",
            Self::StartFollowing { .. } => "on_start_following",
            Self::StopFollowing { .. } => "on_stop_following",
            Self::Error(_) => "on_error",
        }
    }
}

/// A change to persist.
#[derive(Debug)]
pub enum Write {
    /// The term, the vote and the other metadata.
    Meta(RaftMeta),
    Log(LogChange),
}

/// A change to the log on disk.
#[derive(Debug)]
pub enum LogChange {
    /// Appends entries.
    Append(EntrySlice),
    /// Removes all entries after this index.
    TruncateSuffix(LogIndex),
    /// Removes all entries because a snapshot replaces them. The next entry will have this index.
    Reset(LogIndex),
}

impl Write {
    /// Returns whether `previous`, the write directly before this one, can be skipped.
    ///
    /// Only the last of consecutive metadata writes matters. Skipping the others keeps the queue
    /// from growing if the term keeps rising while the disk is stalled or full.
    pub const fn makes_obsolete(&self, previous: &Self) -> bool {
        matches!((previous, self), (Self::Meta(_), Self::Meta(_)))
    }

    /// Removes the first `entries` entries from an append, because they are already written.
    pub fn skip_entries(&mut self, entries: usize) {
        if let Self::Log(LogChange::Append(slice)) = self
            && entries > 0
        {
            let first = LogIndex(slice.first().0 + entries as u64);
            *slice = slice
                .between(first, slice.last())
                .expect("a partial append must leave at least one entry");
        }
    }
}

/// A potentially slow operation of the snapshot worker.
#[derive(Debug)]
pub enum SnapshotWork {
    /// Downloads a snapshot into a draft (an unpublished snapshot). `last` holds the ID of the
    /// snapshot's last entry and the configuration at that entry.
    Fetch { last: Box<ConfigurationEntry>, uri: SnapshotUri },
    /// Publishes the draft as the latest snapshot. `is_from_leader` means that the draft came from
    /// the leader. In that case the worker first writes a file, the *install marker*. If crash
    /// recovery finds the marker, it accepts that the snapshot may be ahead of the local log.
    Publish { is_from_leader: bool },
    /// Deletes the draft.
    Discard,
    /// Removes the install marker, because the log on disk now continues from the snapshot.
    ClearInstallMarker,
    /// Stops keeping the full snapshot that ends at this index beside the checkpoints.
    Release(LogIndex),
    /// Keeps the latest full snapshot as the backup, in place of the previous one.
    KeepBackup,
    /// Stops keeping the backup.
    ReleaseBackup,
}

/// The progress or the outcome of a snapshot job.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// The state machine does not support snapshots.
    NotSupported,
    /// All files of the draft are written. The index is that of the last entry that the draft
    /// covers.
    Written(LogIndex),
    /// The draft is now the latest snapshot.
    Published { last: ConfigurationEntry, bytes: u64 },
    /// The state machine has loaded the latest snapshot.
    Loaded,
    /// The job failed. Existing snapshots are unaffected.
    Failed(Status),
}

/// The recipient of a read index.
#[derive(Debug)]
pub enum ReadResponder {
    /// A local reader, which then waits for the index to be applied.
    Local(Reader),
    /// Another member that sent ReadIndex.
    Remote(ReplyTo),
}

impl ReadResponder {
    /// Returns the read mode of a local reader. Returns `Safe` for a remote reader, whose actual
    /// mode is in its ReadIndex request.
    pub(crate) const fn read_mode(&self) -> ReadOnlyOption {
        match self {
            Self::Local(reader) => reader.option(),
            Self::Remote(_) => ReadOnlyOption::Safe,
        }
    }
}

/// Receives the result of a snapshot request.
#[derive(Debug)]
pub struct SnapshotResponder(pub oneshot::Sender<Result<LogId, Status>>);

/// Receives the result of an admin request that returns no value.
#[derive(Debug)]
pub struct Responder(pub oneshot::Sender<Result<(), Status>>);

/// Receives the result of a membership change.
#[derive(Debug)]
pub struct ChangeResponder(pub oneshot::Sender<Result<Configuration, ChangeError>>);

/// The failure of a membership change.
#[derive(Debug)]
pub enum ChangeError {
    /// The change did not and will not take effect.
    Rejected(Reason),
    /// The change may still commit.
    Unknown(Reason),
}

/// Identifies a request that was sent, so that its response can be matched and checked for
/// staleness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentRequest {
    pub peer: PeerId,
    pub term: Term,
    pub(crate) at: MonoTime,
    pub kind: RequestKind,
}

/// The type of a [`SentRequest`].
///
/// - `round` numbers the pre-vote rounds.
/// - `seq` numbers the AppendEntries requests.
/// - `number` numbers the ReadIndex requests.
/// - `version` is the generation of the peer's replicator when the request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    PreVote {
        round: u64,
    },
    Vote,
    Heartbeat {
        version: Version,
    },
    Append {
        version: Version,
        seq: u64,
    },
    TimeoutNow,
    ReadIndex {
        number: u64,
    },
    /// InstallSnapshot. The node driver sets `last` to the last index of the snapshot that it
    /// actually sends.
    Snapshot {
        version: Version,
        last: LogIndex,
    },
}

/// The timers of a node. Each timer runs in only one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKind {
    /// Follower: the election timeout. SOFAJRaft's `electionTimer`.
    Election,
    /// Candidate: the time limit for collecting a quorum of votes. SOFAJRaft's `voteTimer`.
    Vote,
    /// Leader: checks the quorum and the local disk. SOFAJRaft's `stepDownTimer`.
    StepDown,
    /// Leader: sends heartbeats.
    Heartbeat,
    /// Leader: sends the commit index to idle followers.
    CommitBroadcast,
}

impl TimerKind {
    pub const ALL: [Self; 5] =
        [Self::Election, Self::Vote, Self::StepDown, Self::Heartbeat, Self::CommitBroadcast];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Vote => "vote",
            Self::StepDown => "step-down",
            Self::Heartbeat => "heartbeat",
            Self::CommitBroadcast => "commit broadcast",
        }
    }
}

/// An operation on a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerAction {
    Stop,
    Restart,
    /// Restarts the timer as if it had started this long ago.
    RestartWithElapsed(Duration),
}
