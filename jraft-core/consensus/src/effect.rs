//! Effects: the outputs of the Raft core.
//!
//! A handler performs no I/O. It adds an [`Effect`] to the current [`Step`] instead, and the node
//! driver executes the effects in that order once it has released the node's lock. An effect that
//! takes time reports its result with an [`Event`](crate::event::Event).

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesResponse, InstallSnapshotResponse, RaftRequest, RaftResponse,
};
use jraft_spi::rpc::Replier;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::storage::{RaftMeta, ReadLimit};
use jraft_spi::{
    Configuration, ConfigurationEntry, Endpoint, HistoryId, LogId, LogIndex, PeerId,
    ReadOnlyOption, Status, Term,
};
use tokio::sync::oneshot;

use super::ids::{JobId, Version, WriteId};
use super::log::{EntrySlice, EntrySlices};
use super::log_event::LogEvent;
use super::reason::Reason;
use crate::completion::{AcceptedTask, ProposedTask, Reader};
use crate::node_status::Halted;
use crate::setup::Timing;

/// The reply channel of a request. Replying on it or dropping it runs transport code, which must
/// not happen under the node lock. Handlers must therefore move it into an effect.
pub type ReplyTo = Replier<RaftResponse>;

/// The time of one step of the node driver, and the effects that its handlers have produced.
#[derive(Debug)]
pub struct Step {
    /// The monotonic time, which is the same for all handlers of the step.
    pub now: MonoTime,
    /// The wall clock time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The effects so far, in the order in which they must be executed.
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
    // The log on disk.
    /// Persists a change after all earlier ones. Completes with `Event::Durable`.
    Write {
        /// The change to the metadata or to the log.
        write: Write,
        /// Identifies this write in `Event::Durable` and `Event::DiskFull`.
        write_id: WriteId,
    },
    /// Reads entries that are no longer in memory. Completes with `Event::LogRead` or
    /// `Event::RetryLogRead`.
    ReadLog {
        /// The lagging peer that needs the entries.
        peer: PeerId,
        /// The version of the peer's replicator, which the event repeats so that a stale result
        /// can be detected.
        version: Version,
        /// The index of the first entry to read.
        from: LogIndex,
        /// The size of one AppendEntries request to that peer.
        limit: ReadLimit,
    },
    /// Compacts the log on disk.
    Compact {
        /// The entries before this index are removed. A snapshot covers them.
        first_kept: LogIndex,
    },

    // The network.
    /// Sends a request. Completes with `Event::Response`.
    Send {
        /// The recipient.
        to: PeerId,
        /// RequestVote, AppendEntries, TimeoutNow or ReadIndex.
        request: RaftRequest,
        /// The request fails if no response has arrived within this time.
        timeout: Duration,
        /// Is returned with the response, so that the handler knows what it answers.
        sent: SentRequest,
    },
    /// Responds to an RPC.
    Reply {
        /// The reply channel of the request.
        to: ReplyTo,
        /// The response, or the reason for an error response.
        result: Result<RaftResponse, Reason>,
    },
    /// Responds to a heartbeat.
    ReplyHeartbeat {
        /// The reply channel of the heartbeat.
        to: ReplyTo,
        /// The response, to which the node driver adds the progress of the state machine.
        response: AppendEntriesResponse,
    },

    // The state machine.
    /// Passes newly committed entries to the state machine: first `from_disk`, then `slices`.
    Commit {
        /// The first and the last index of the entries that are not in memory, if there are any.
        from_disk: Option<(LogIndex, LogIndex)>,
        /// The entries that are in memory.
        slices: EntrySlices,
        /// The index of the last entry to apply.
        upto: LogIndex,
    },
    /// Invokes a state machine callback, after the entries of all earlier `Commit` effects.
    Fsm(FsmNotice),

    // Snapshots.
    /// Makes the state machine save a snapshot, once the runtime has a slot for it. Slots limit how
    /// many snapshots a process saves, sends and downloads at a time. Completes with
    /// `Event::Snapshot`.
    SaveSnapshot(JobId),
    /// Makes the state machine load the latest snapshot. Completes with `Event::Snapshot`.
    LoadSnapshot(JobId),
    /// Lets the state machine replace its database with the one that this job is downloading.
    ImportDatabase(JobId),
    /// Reads the whole database of the leader of this term. Completes with
    /// `Event::DatabaseChecked`.
    CheckDatabase(Term),
    /// Has the state machine do its part in the repair of a diverged state.
    Repair(RepairStep),
    /// Cancels a download, or a save that still waits for a slot. A save that has started
    /// continues.
    CancelSnapshot(JobId),
    /// Runs work on the snapshot worker, which reports progress with `Event::Snapshot`.
    Snapshot(JobId, SnapshotWork),
    /// Queues a snapshot transfer to a peer. Once the transfer has its slots, it proposes a
    /// snapshot with `Event::TransferReady`. Completes with `Event::Response`.
    SendSnapshot {
        /// Names the peer and identifies the transfer. Is returned with the response.
        sent: SentRequest,
        /// The leader's history ID, for the InstallSnapshot request.
        history_id: HistoryId,
        /// Whether to ask the peer for a download slot first. `false` for a peer that may run
        /// SOFAJRaft, which does not support reservations.
        reserves_slot: bool,
    },
    /// Reserves a slot for the download of a snapshot, and then responds to the leader.
    ReserveFetchSlot {
        /// The address from which the snapshot will be downloaded.
        leader: Endpoint,
        /// The reply channel of the leader's reservation request.
        reply: ReplyTo,
        /// The response to send once the slot is reserved.
        response: InstallSnapshotResponse,
    },

    // Proposals.
    /// Registers tasks (proposals) that were appended to the log. Each is completed when its entry
    /// is applied.
    Accepted(Vec<AcceptedTask>),
    /// Fails a task that was not appended.
    Rejected {
        /// The whole task, so that the application's destructors run outside the node lock.
        task: ProposedTask,
        /// Why this node did not accept it.
        reason: Reason,
    },
    /// Reports that this node has stepped down. The pending tasks that are not known to be
    /// committed become *orphans*: whether they commit now depends on the next leader.
    OrphanPendingTasks {
        /// The error for the tasks whose outcome remains unknown.
        reason: Reason,
    },

    // Results for other callers.
    /// Completes reads.
    RespondReads {
        /// The readers, which all get the same result.
        responders: Vec<ReadResponder>,
        /// The read index. A read may run once its node has applied that index.
        result: Result<LogIndex, Reason>,
    },
    /// Completes a snapshot request.
    RespondSnapshot {
        /// The sender of `Event::SaveSnapshot` or `Event::TransferReady`.
        responder: SnapshotResponder,
        /// The ID of the last entry that the snapshot covers.
        result: Result<LogId, Reason>,
    },
    /// Completes a membership change.
    RespondChange {
        /// The sender of `Event::ChangeMembers`.
        responder: ChangeResponder,
        /// The configuration that results from the change.
        result: Result<Configuration, ChangeError>,
    },
    /// Completes an admin request that returns no value.
    Respond {
        /// The sender of an event such as `Event::Transfer` or `Event::ResetPeers`.
        responder: Responder,
        /// Success, or the reason for the failure.
        result: Result<(), Reason>,
    },

    // Timers and diagnostics.
    /// Stops or restarts a timer. A running timer sends `Event::Timer` periodically.
    Timer(TimerKind, TimerAction),
    /// Changes the periods of all timers, and restarts those that are running.
    ResetTimers(Box<Timing>),
    /// Schedules `Event::EarlyCampaign`, to campaign without waiting for the election timeout.
    CampaignEarly {
        /// The delay grows with this number, so that members of higher priority campaign first.
        rank: u32,
        /// The time until that delay begins.
        after: Duration,
    },
    /// Adds an event to the flight recorder and, depending on the event's severity, to the
    /// diagnostic log.
    LogEvent(MonoTime, LogEvent),
    /// Drops these effects without executing them, after an invariant violation. Dropping them runs
    /// application destructors, which must not happen under the node lock.
    DropUnexecutedEffects(Vec<Self>),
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
            | Self::ReserveFetchSlot { .. }
            | Self::LoadSnapshot(_)
            | Self::ImportDatabase(_)
            | Self::CheckDatabase(_)
            | Self::Repair(_)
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
            Self::Accepted(_) => ("before accepted", "after accepted"),
            Self::Rejected { .. } => ("before rejected", "after rejected"),
            Self::OrphanPendingTasks { .. } => ("before orphan pending", "after orphan pending"),
            Self::DropUnexecutedEffects(_) => ("before abandoned", "after abandoned"),
            Self::CampaignEarly { .. } => ("before early election", "after early election"),
            Self::Timer(..) | Self::ResetTimers(_) => ("before timer", "after timer"),
            Self::LogEvent(..) => ("before log event", "after log event"),
        }
    }
}

/// The part of the state machine in the [repair](crate::recovery::diverged_state) of its state.
#[derive(Debug)]
pub enum RepairStep {
    /// Halts, because the state hash differs. Completes with `Event::StateDiffers`.
    Halt(Halted),
    /// Keeps a copy of the state. Completes with [`SnapshotEvent::SetAside`].
    SetAside(JobId),
    /// Lets the next snapshot from the leader end the halt.
    AllowLoad,
}

/// A state machine callback, invoked between batches of entries.
#[derive(Debug)]
pub enum FsmNotice {
    /// This node is the leader in this term, and the state machine has applied all entries of
    /// earlier terms. Is sent again after a failed leadership transfer.
    LeaderStart(Term),
    /// This node no longer accepts proposals, because it has stepped down or is transferring its
    /// leadership.
    LeaderStop(Reason),
    /// This node has accepted a request from a leader that it did not follow before.
    StartFollowing {
        /// The sender of that request.
        leader: PeerId,
        /// The term of that leader.
        term: Term,
        /// Always [`Reason::NewLeader`].
        reason: Reason,
    },
    /// This node no longer follows its leader.
    StopFollowing {
        /// The former leader.
        leader: PeerId,
        /// The term of that leader.
        term: Term,
        /// For example, an election timeout or a higher term.
        reason: Reason,
    },
    /// A fatal error has stopped this node.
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
    Meta(Box<RaftMeta>),
    /// An append, a truncation or a reset of the log.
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

    /// Removes the first `entries` entries from an append, because they are already written. Does
    /// nothing to any other write.
    ///
    /// # Panics
    ///
    /// Panics if no entry would remain.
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
    /// Downloads a snapshot into a *draft*, which is a snapshot that is not published yet.
    Fetch {
        /// The ID of the snapshot's last entry, and the configuration at that entry.
        last: Box<ConfigurationEntry>,
        /// Where the leader serves the files.
        uri: SnapshotUri,
        /// Whether the node has a database that it should keep until the download is complete.
        has_own_database: bool,
    },
    /// Publishes the draft as the latest snapshot.
    Publish {
        /// Whether the draft came from the leader. In that case the worker first writes a file, the
        /// *install marker*. If crash recovery finds the marker, it accepts that the snapshot may
        /// be ahead of the local log.
        is_from_leader: bool,
    },
    /// Deletes the draft.
    Discard,
    /// Removes the install marker, because the log on disk now continues from the snapshot.
    ClearInstallMarker,
    /// Keeps the latest snapshot as the backup, in place of the previous one.
    KeepBackup,
    /// Stops keeping the backup.
    ReleaseBackup,
}

/// The progress or the outcome of a snapshot job.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// The state machine does not support snapshots.
    NotSupported,
    /// A streamed download has reached the database, and waits for [`Effect::ImportDatabase`].
    ReadyToImport,
    /// All files of the draft are written. The index is that of the last entry that the draft
    /// covers.
    Written(LogIndex),
    /// The draft is now the latest snapshot.
    Published {
        /// The ID of the snapshot's last entry, and the configuration at that entry.
        last: ConfigurationEntry,
        /// The total size of its files.
        bytes: u64,
    },
    /// The state machine has loaded the latest snapshot.
    Loaded,
    /// The job has copied a diverged state, or has failed to.
    SetAside(Result<(), Status>),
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

impl Responder {
    pub(crate) fn respond(self, result: Result<(), Reason>, step: &mut Step) {
        step.push(Effect::Respond { responder: self, result });
    }
}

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
    /// The recipient.
    pub peer: PeerId,
    /// This node's term when it sent the request.
    pub term: Term,
    /// When the request was sent.
    pub(crate) at: MonoTime,
    /// The type of the request, which determines the handler of the response.
    pub kind: RequestKind,
}

/// The type of a [`SentRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// RequestVote in a pre-vote.
    PreVote,
    /// RequestVote in an election.
    Vote,
    /// AppendEntries as a heartbeat.
    Heartbeat {
        /// The version of the peer's replicator when the request was sent.
        version: Version,
    },
    /// AppendEntries with entries, or as a probe for the last entry that the logs share.
    Append {
        /// The version of the peer's replicator when the request was sent.
        version: Version,
        /// Distinguishes the requests that are in flight to the peer.
        seq: u64,
    },
    /// TimeoutNow, which ends a leadership transfer.
    TimeoutNow,
    /// ReadIndex, from a follower to its leader.
    ReadIndex {
        /// Distinguishes the ReadIndex requests that are in flight.
        number: u64,
    },
    /// InstallSnapshot.
    Snapshot {
        /// Identifies the transfer.
        version: Version,
        /// The last index of the snapshot. The node driver updates it once the snapshot that is
        /// actually sent has been chosen.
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
    /// Every timer, in the order of declaration.
    pub const ALL: [Self; 5] =
        [Self::Election, Self::Vote, Self::StepDown, Self::Heartbeat, Self::CommitBroadcast];

    /// Returns the name of the timer in log lines.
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
    /// Stops the timer, if it is running.
    Stop,
    /// Starts a full period, whether or not the timer is running.
    Restart,
    /// Restarts the timer as if it had started this long ago.
    RestartWithElapsed(Duration),
}
