//! What a node wants done, in order. Decisions push effects; the turn of the loop carries them out.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendEntriesResponse, RaftRequest, RaftResponse};
use jraft_spi::rpc::Replier;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::storage::{RaftMeta, ReadLimit};
use jraft_spi::{
    ClusterId, Configuration, ConfigurationEntry, LogId, LogIndex, PeerId, ReadOnlyOption, Status,
    Term,
};
use tokio::sync::oneshot;

use super::ids::{JobId, Version, WriteId};
use super::log_event::LogEvent;
use super::reason::Reason;
use crate::closure::{AcceptedTask, Reader, Task};
use crate::raft::state::log::EntrySlice;

/// Where the answer to a request goes. It runs code of the transport, also when it is dropped, so decisions hand it to an effect.
pub(crate) type ReplyTo = Replier<RaftResponse>;

/// One decision: when it is taken, and what it wants done, in the order in which that must be carried out.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) now: MonoTime,
    pub(crate) effects: Vec<Effect>,
}

impl Step {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn timer(&mut self, kind: TimerKind, action: TimerAction) {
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

    pub(crate) fn record(&mut self, event: LogEvent) {
        self.push(Effect::LogEvent(self.now, event));
    }
}

/// Something to do.
#[derive(Debug)]
#[must_use]
pub(crate) enum Effect {
    /// Write to the disk behind all that was handed over before; then say `on_durable(ticket)`.
    Write { write: Write, write_id: WriteId },
    /// Read entries for a peer that is far behind; then say `on_log_read`.
    ReadLog { peer: PeerId, version: Version, from: LogIndex, limit: ReadLimit },
    /// Send a request; then say how it ended.
    Send { to: PeerId, request: RaftRequest, timeout: Duration, sent: SentRequest },
    /// Ask a peer to fetch the newest snapshot; then say how that ended.
    SendSnapshot { to: PeerId, timeout: Duration, sent: SentRequest, cluster_id: ClusterId },
    /// Let the state machine save its state; then say `on_snapshot_event` with the same number.
    SaveState(JobId),
    /// Let the state machine load the newest snapshot; then say `on_snapshot_event` with the same number.
    LoadState(JobId),
    /// Fetch no more of a snapshot.
    StopFetch(JobId),
    /// Do something about snapshots; then say `on_snapshot_event` with the same number.
    Snapshot(JobId, SnapshotWork),
    /// Tell a caller which snapshot it has asked for, or why there is none.
    RespondSnapshot { to: SnapshotResponder, result: Result<LogId, Reason> },
    /// Tell a caller that this node has done what it was asked for, or why it has not.
    Respond { to: Responder, result: Result<(), Reason> },
    /// Tell a caller what the members are now, or why they have not changed.
    RespondChange { to: ChangeResponder, result: Result<Configuration, ChangeError> },
    /// Tell readers what they must have applied, or why nobody can tell.
    RespondReads { to: Vec<ReadResponder>, result: Result<LogIndex, Reason> },
    /// Forget the entries before this one on the disk. A snapshot holds what they did.
    Compact { first_kept: LogIndex },
    /// Answer a request.
    Reply { to: ReplyTo, result: Result<RaftResponse, Reason> },
    /// Answer a heartbeat, and add what the wall clock shows then. Decisions do not know that.
    ReplyHeartbeat { to: ReplyTo, response: AppendEntriesResponse },
    /// Apply entries that are committed: first those on the disk, then those in memory.
    Commit { from_disk: Option<(LogIndex, LogIndex)>, slices: Vec<EntrySlice>, upto: LogIndex },
    /// Tell the state machine.
    Fsm(FsmNotice),
    /// Remember whom to tell of entries.
    Accepted(Vec<AcceptedTask>),
    /// Tell that a task was not written.
    Rejected { task: Task, reason: Reason },
    /// Tell everybody whose entry is not known to be committed that its outcome is unknown.
    OrphanPending { reason: Reason },
    /// Drop what will never be carried out. An effect, since that runs destructors of the application, which must not run
    /// under the node's lock.
    Abandoned(Vec<Self>),
    /// The process of the leader has ended: stand for election soon, after so many turns of others.
    CampaignEarly { rank: u32 },
    /// The disk is full: ask it again after a while.
    RetryDisk,
    /// Start, stop or restart a timer.
    Timer(TimerKind, TimerAction),
    /// Remember what was decided at this time, and perhaps log it.
    LogEvent(MonoTime, LogEvent),
}

impl Effect {
    /// The points before and after it.
    #[cfg(feature = "sim")]
    pub(crate) const fn points(&self) -> (&'static str, &'static str) {
        match self {
            Self::Write { .. } => ("before write", "after write"),
            Self::ReadLog { .. } => ("before read log", "after read log"),
            Self::Send { .. } => ("before send", "after send"),
            Self::SendSnapshot { .. } => ("before send snapshot", "after send snapshot"),
            Self::SaveState(_) | Self::LoadState(_) | Self::StopFetch(_) | Self::Snapshot(..) => {
                ("before snapshot work", "after snapshot work")
            }
            Self::RespondSnapshot { .. } => ("before answer snapshot", "after answer snapshot"),
            Self::Respond { .. } => ("before answer", "after answer"),
            Self::RespondChange { .. } => ("before answer change", "after answer change"),
            Self::RespondReads { .. } => ("before answer reads", "after answer reads"),
            Self::Compact { .. } => ("before compact", "after compact"),
            Self::Reply { .. } | Self::ReplyHeartbeat { .. } => ("before reply", "after reply"),
            Self::Commit { .. } => ("before commit", "after commit"),
            Self::Fsm(_) => ("before notice", "after notice"),
            Self::Accepted(_) => ("before accepted", "after accepted"),
            Self::Rejected { .. } => ("before refused", "after refused"),
            Self::OrphanPending { .. } => ("before give up", "after give up"),
            Self::Abandoned(_) => ("before abandoned", "after abandoned"),
            Self::CampaignEarly { .. } => ("before early election", "after early election"),
            Self::RetryDisk => ("before pause of disk", "after pause of disk"),
            Self::Timer(..) => ("before timer", "after timer"),
            Self::LogEvent(..) => ("before note", "after note"),
        }
    }
}

/// What the state machine hears between batches.
#[derive(Debug)]
pub(crate) enum FsmNotice {
    LeaderStart(Term),
    LeaderStop(Reason),
    StartFollowing { leader: PeerId, term: Term, reason: Reason },
    StopFollowing { leader: PeerId, term: Term, reason: Reason },
    Error(Status),
}

impl FsmNotice {
    /// The method that hears it.
    pub(crate) const fn method(&self) -> &'static str {
        match self {
            Self::LeaderStart(_) => "on_leader_start",
            Self::LeaderStop(_) => "on_leader_stop",
            Self::StartFollowing { .. } => "on_start_following",
            Self::StopFollowing { .. } => "on_stop_following",
            Self::Error(_) => "on_error",
        }
    }
}

/// A change of what is on the disk.
#[derive(Debug)]
pub(crate) enum Write {
    /// Term and vote.
    Meta(RaftMeta),
    /// The log.
    Log(LogChange),
}

/// See [`Write::Log`].
#[derive(Debug)]
pub(crate) enum LogChange {
    /// Entries behind the last one.
    Append(EntrySlice),
    /// Forget everything after this index.
    TruncateSuffix(LogIndex),
    /// Forget all entries. The next one has this index: it follows a snapshot.
    Reset(LogIndex),
}

impl Write {
    /// Whether `earlier`, the write just before this one, need not be made: of two saves of term and vote in a row only the
    /// newer one counts. So terms that rise while a disk hangs or is full take no memory.
    pub(crate) const fn replaces(&self, earlier: &Self) -> bool {
        matches!((earlier, self), (Self::Meta(_), Self::Meta(_)))
    }

    /// The first entries are in the log already.
    pub(crate) fn skip(&mut self, entries: usize) {
        if let Self::Log(LogChange::Append(slice)) = self
            && entries > 0
        {
            let first = LogIndex(slice.first().0 + entries as u64);
            *slice = slice.between(first, slice.last()).expect("the last one found no room");
        }
    }
}

/// Something to do about snapshots. All of it may take long.
#[derive(Debug)]
pub(crate) enum SnapshotWork {
    /// Fetch a snapshot into a draft.
    Fetch { last: ConfigurationEntry, uri: SnapshotUri },
    /// Make the draft the newest snapshot. `installed`: the log does not reach its end yet.
    Publish { installed: bool },
    /// The draft is not wanted any more.
    Discard,
    /// The log on the disk goes on behind the newest snapshot.
    ClearMarker,
}

/// What came of it.
#[derive(Debug)]
pub(crate) enum SnapshotEvent {
    /// The state machine has no snapshots.
    NotSupported,
    /// All files of the draft are on the disk. The snapshot ends here.
    Written(LogIndex),
    /// This is the newest snapshot now, of so many bytes.
    Published { last: ConfigurationEntry, bytes: u64 },
    /// The state machine has loaded the newest snapshot.
    Loaded,
    /// It failed. Whatever was there before is still there.
    Failed(Status),
}

/// Who asked what a read must have seen.
#[derive(Debug)]
pub(crate) enum ReadResponder {
    /// A reader of this node, who waits until that is applied here.
    Local(Reader),
    /// Another member, for its own readers.
    Remote(ReplyTo),
}

impl ReadResponder {
    /// How the reader wants to know that this is the newest state. Other members say so in their requests.
    pub(crate) const fn option(&self) -> ReadOnlyOption {
        match self {
            Self::Local(reader) => reader.option(),
            Self::Remote(_) => ReadOnlyOption::Safe,
        }
    }
}

/// Who asked for a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotResponder(pub(crate) oneshot::Sender<Result<LogId, Status>>);

/// Who asked for something that is done or refused.
#[derive(Debug)]
pub(crate) struct Responder(pub(crate) oneshot::Sender<Result<(), Status>>);

/// Who asked for a change of members.
#[derive(Debug)]
pub(crate) struct ChangeResponder(pub(crate) oneshot::Sender<Result<Configuration, ChangeError>>);

/// Why members have not changed.
#[derive(Debug)]
pub(crate) enum ChangeError {
    /// And they will not.
    Rejected(Reason),
    /// They may change nevertheless.
    Unknown(Reason),
}

/// What was sent, to recognise its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentRequest {
    pub(crate) peer: PeerId,
    pub(crate) term: Term,
    pub(crate) at: MonoTime,
    pub(crate) kind: RequestKind,
}

/// See [`SentRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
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
    /// A question of a follower for its readers.
    ReadIndex {
        number: u64,
    },
    /// The turn fills in the last index of the snapshot that it sends.
    Snapshot {
        version: Version,
        last: LogIndex,
    },
}

/// The timers of a node: one role, one timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKind {
    /// Followers: no leader was heard.
    Election,
    /// Candidates: no majority was found.
    Vote,
    /// Leaders: is the majority alive.
    StepDown,
    /// Leaders: say that they live.
    Heartbeat,
    /// Leaders: tell idle followers what is committed.
    CommitBroadcast,
}

impl TimerKind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Election, Self::Vote, Self::StepDown, Self::Heartbeat, Self::CommitBroadcast];
}

/// See [`Effect::Timer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimerAction {
    Stop,
    Restart,
    /// The next delay began so long ago.
    RestartSince(Duration),
}
