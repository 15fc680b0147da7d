//! The messages of the protocol as plain values. Adapters turn them into bytes and refuse bytes that make no message.
//!
//! Not `non_exhaustive` on purpose: an adapter must handle every message, so a new one must not compile silently.

mod cli;
mod report;

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use crate::cause::Cause;
use crate::conf::{ClusterId, ConfigurationEntry};
use crate::entity::{GroupId, LogEntry, LogId, LogIndex, PeerId, Term};
use crate::option::ReadOnlyOption;
use crate::snapshot::SnapshotUri;

pub use cli::{CliCommand, CliRequest, CliResponse, PeerListChange};
pub use report::{AppliedHash, MemberReport, SupportedVersions};

/// A request from one node, or one tool, to another.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftRequest {
    /// Asks whether the process answers; part of the reference's connection procedure.
    Ping,
    /// Vote or pre-vote.
    RequestVote(RequestVoteRequest),
    /// Heartbeat, probe or entries.
    AppendEntries(AppendEntriesRequest),
    /// Start an election at once.
    TimeoutNow(TimeoutNowRequest),
    /// Asks for the leader of this group.
    GetLeader(GetLeaderRequest),
    /// Asks the leader up to where a follower must have applied its log before it may answer a read.
    ReadIndex(ReadIndexRequest),
    /// Fetch a snapshot and continue from it.
    InstallSnapshot(InstallSnapshotRequest),
    /// Read a part of a file of a snapshot.
    GetFile(GetFileRequest),
    /// What a tool asks for.
    Cli(CliRequest),
}

/// The answer to the request of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftResponse {
    /// Alive.
    Ping,
    /// Answer to a vote or a pre-vote.
    RequestVote(RequestVoteResponse),
    /// Answer to a heartbeat, a probe or entries.
    AppendEntries(AppendEntriesResponse),
    /// Answer to TimeoutNow.
    TimeoutNow(TimeoutNowResponse),
    /// The leader.
    GetLeader(PeerId),
    /// Answer to ReadIndex.
    ReadIndex(ReadIndexResponse),
    /// Answer to InstallSnapshot.
    InstallSnapshot(InstallSnapshotResponse),
    /// The part of the file.
    GetFile(GetFileResponse),
    /// Answer to a tool.
    Cli(CliResponse),
}

impl RaftRequest {
    /// The name of the message, for log lines and errors.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Ping => "Ping",
            Self::RequestVote(request) if request.pre_vote => "PreVote",
            Self::RequestVote(_) => "RequestVote",
            Self::AppendEntries(_) => "AppendEntries",
            Self::TimeoutNow(_) => "TimeoutNow",
            Self::GetLeader(_) => "GetLeader",
            Self::ReadIndex(_) => "ReadIndex",
            Self::InstallSnapshot(_) => "InstallSnapshot",
            Self::GetFile(_) => "GetFile",
            Self::Cli(request) => request.command.name(),
        }
    }

    /// The group and the addressed node, where the request names them.
    pub const fn target(&self) -> Option<(&GroupId, Option<&PeerId>)> {
        match self {
            // The reader id of a GetFile tells which node it is for.
            Self::Ping | Self::GetFile(_) => None,
            Self::RequestVote(request) => Some((&request.group, Some(&request.peer))),
            Self::AppendEntries(request) => Some((&request.group, Some(&request.peer))),
            Self::TimeoutNow(request) => Some((&request.group, Some(&request.peer))),
            Self::GetLeader(request) => Some((&request.group, request.peer.as_ref())),
            Self::ReadIndex(request) => Some((&request.group, request.peer.as_ref())),
            Self::InstallSnapshot(request) => Some((&request.group, Some(&request.peer))),
            Self::Cli(request) => Some((&request.group, request.peer.as_ref())),
        }
    }
}

/// RequestVote, and pre-vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestVoteRequest {
    /// The group.
    pub group: GroupId,
    /// The candidate.
    pub server: PeerId,
    /// The addressed node.
    pub peer: PeerId,
    /// The candidate's term; for a pre-vote its current term plus one.
    pub term: Term,
    /// Which group the sender belongs to. SOFAJRaft does not say.
    pub cluster_id: ClusterId,
    /// The candidate's last log id.
    pub last_log: LogId,
    /// Whether this is a pre-vote.
    pub pre_vote: bool,
    /// The candidate would found a new group, and does so only with the votes of all. SOFAJRaft's candidates never say this.
    pub needs_all_votes: bool,
}

/// Answer to [`RequestVoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVoteResponse {
    /// The responder's own current term.
    pub term: Term,
    /// Whether the vote is granted.
    pub granted: bool,
    /// The incarnation of the responder; 0 if it does not say.
    pub incarnation: u64,
    /// Why not, for the log of the candidate. SOFAJRaft does not say.
    pub rejection: Option<VoteRejection>,
    /// What it says of itself.
    pub report: MemberReport,
}

/// Why a node does not vote for a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteRejection {
    /// It hears a leader.
    HasLeader = 1,
    /// Its log has entries that the candidate lacks.
    NewerLog = 2,
    /// The candidate is no member, as far as it knows.
    NotMember = 3,
    /// It has just started, or has granted a lease to a leader.
    LeaseActive = 4,
    /// It has voted for another candidate, or is in a later term.
    AlreadyVoted = 5,
    /// The candidate would found a new group, and it has heard of one that has data, or the candidate does not ask all.
    BootstrapDenied = 6,
}

impl VoteRejection {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::HasLeader,
        Self::NewerLog,
        Self::NotMember,
        Self::LeaseActive,
        Self::AlreadyVoted,
        Self::BootstrapDenied,
    ];

    /// That of a number on the wire; none for one of a later version.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| *refusal as u32 == number)
    }
}

/// The three forms of AppendEntries, told apart by shape on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendKind {
    /// No entries: the leader is alive. Never waits behind entries.
    Heartbeat,
    /// No entries: does the previous log id match.
    Probe,
    /// At least one entry.
    Entries,
}

/// AppendEntries in all its forms.
#[derive(Clone, Debug, PartialEq)]
pub struct AppendEntriesRequest {
    /// The group.
    pub group: GroupId,
    /// The leader.
    pub server: PeerId,
    /// The addressed node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// Which group the sender belongs to. SOFAJRaft does not say.
    pub cluster_id: ClusterId,
    /// The log id before the first entry.
    pub prev: LogId,
    /// The leader's commit index.
    pub committed: LogIndex,
    /// The form.
    pub kind: AppendKind,
    /// The entries, in order, the first at `prev.index + 1`; empty unless `kind` is `Entries`.
    pub entries: EntryBatch,
    /// The lease that the leader wants, if it wants any. SOFAJRaft neither sends nor reads this.
    pub lease: Option<LeaseRequest>,
    /// What all members can read, as far as the leader knows. Only heartbeats say it.
    pub versions: SupportedVersions,
}

/// A leader asks a voter for a promise: neither to vote nor to stand for election for a while. If a majority promises that, the leader can
/// answer reads without asking the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// Rises within a term, from 1. Voters ignore requests with a lower number than the highest that they have seen.
    pub number: u64,
    /// For how long, from when the voter gets the request, in milliseconds. With 0 the voter is free again.
    pub ms: u64,
}

/// Answer to [`AppendEntriesRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendEntriesResponse {
    /// The responder's term.
    pub term: Term,
    /// Whether the request fitted and, for entries, is on the responder's disk.
    pub success: bool,
    /// The responder's last log index: with a mismatch, and with an accepted request without entries.
    pub last_log_index: Option<LogIndex>,
    /// The incarnation of the responder; 0 if it does not say.
    pub incarnation: u64,
    /// The number of the [`LeaseRequest`] that the responder obeys; 0 if there is none.
    pub lease: u64,
    /// What the responder says of itself. Only answers to heartbeats do.
    pub report: MemberReport,
}

/// TimeoutNow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeoutNowRequest {
    /// The group.
    pub group: GroupId,
    /// The leader that hands over.
    pub server: PeerId,
    /// The addressed node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// Which group the sender belongs to. SOFAJRaft does not say.
    pub cluster_id: ClusterId,
    /// Why the leader hands over, for people. SOFAJRaft does not say.
    pub cause: Cause,
}

/// Answer to [`TimeoutNowRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNowResponse {
    /// The responder's term, or the term of its coming election.
    pub term: Term,
    /// Whether it starts an election.
    pub success: bool,
}

/// GetLeader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetLeaderRequest {
    /// The group.
    pub group: GroupId,
    /// Which node to ask, if several nodes of the group live in the process.
    pub peer: Option<PeerId>,
}

/// ReadIndex (Raft thesis 6.4): asked for all reads that wait at the asking node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadIndexRequest {
    /// The group.
    pub group: GroupId,
    /// The node that asks.
    pub server: PeerId,
    /// The addressed node. Old versions of the reference leave it out.
    pub peer: Option<PeerId>,
    /// How the leader should make sure that it leads.
    pub option: ReadOnlyOption,
}

/// Answer to [`ReadIndexRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// What the asking node must have applied.
    pub index: LogIndex,
    /// Whether the leader is sure that it leads. If not, the index is worth nothing.
    pub success: bool,
}

/// InstallSnapshot (Raft paper 7). The receiver fetches the files itself, and answers when it has loaded them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallSnapshotRequest {
    /// The group.
    pub group: GroupId,
    /// The leader.
    pub server: PeerId,
    /// The addressed node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// Which group the sender belongs to. SOFAJRaft does not say.
    pub cluster_id: ClusterId,
    /// The last entry of the snapshot, and the members after it.
    pub last: Box<ConfigurationEntry>,
    /// Where the files are.
    pub uri: SnapshotUri,
}

/// Answer to [`InstallSnapshotRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallSnapshotResponse {
    /// The responder's term.
    pub term: Term,
    /// Whether the responder now has everything up to the end of the snapshot on its disk.
    pub success: bool,
}

/// GetFile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetFileRequest {
    /// Names an open snapshot: the last part of its [`SnapshotUri`].
    pub reader_id: i64,
    /// The name of the file; [`TABLE_NAME`](crate::snapshot::TABLE_NAME) for the table of the snapshot.
    pub name: String,
    /// The first byte that is wanted.
    pub offset: u64,
    /// How many bytes are wanted.
    pub count: u64,
}

/// Answer to [`GetFileRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetFileResponse {
    /// The bytes; fewer than were asked for if the file ends or the sender is throttled.
    pub data: Bytes,
    /// Whether the file ends here.
    pub eof: bool,
}

/// Entries that several peers and the disk share: cloning it copies none of them.
///
/// An adapter may leave its encoded form in it, so that entries sent to several peers are encoded once.
#[derive(Clone, Debug, Default)]
pub struct EntryBatch {
    entries: Arc<Vec<LogEntry>>,
    encoded: Arc<OnceLock<EncodedBatch>>,
}

/// Finds the encoded form of a batch as long as a request holds it.
#[derive(Clone, Debug, Default)]
pub struct SharedEncoding(Weak<OnceLock<EncodedBatch>>);

/// The parts of a request that do not depend on the peer.
#[derive(Clone, Debug)]
pub struct EncodedBatch {
    /// The metas, each with its tag and length.
    pub metas: Bytes,
    /// The payloads, concatenated.
    pub data: Bytes,
}

impl EntryBatch {
    /// A batch of these entries.
    pub fn new(entries: Vec<LogEntry>) -> Self {
        Self { entries: Arc::new(entries), encoded: Arc::default() }
    }

    /// The same entries for a request. Requests that exist at the same time share one encoded form through `shared`. It
    /// is freed with the last of them, although the entries may stay in memory for long.
    pub fn for_request(&self, shared: &mut SharedEncoding) -> Self {
        let encoded = shared.0.upgrade().unwrap_or_else(|| {
            let fresh = Arc::default();
            shared.0 = Arc::downgrade(&fresh);
            fresh
        });
        Self { entries: Arc::clone(&self.entries), encoded }
    }

    /// The entries.
    pub fn entries(&self) -> &[LogEntry] {
        &self.entries
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The encoded form, made by `encode` the first time.
    pub fn encoded(&self, encode: impl FnOnce(&[LogEntry]) -> EncodedBatch) -> &EncodedBatch {
        self.encoded.get_or_init(|| encode(&self.entries))
    }
}

impl PartialEq for EntryBatch {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries()
    }
}
