//! Raft RPC messages, independent of their encoding.
//!
//! The RPC layer encodes them, and rejects malformed input before it reaches a node.
//!
//! Fields marked as an *extension* do not exist in SOFAJRaft, which neither sends nor reads them.

mod cli;
mod report;
mod term_ids;

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use crate::cause::Cause;
use crate::conf::{Configuration, ConfigurationEntry, HistoryId};
use crate::entity::{GroupId, LogEntry, LogId, LogIndex, PeerId, Term};
use crate::option::ReadOnlyOption;
use crate::snapshot::SnapshotUri;

pub use cli::{CliCommand, CliRequest, CliResponse, PeerListChange};
pub use report::{
    AppliedHash, ApplyProgress, Fitness, MemberReport, StartMethod, SupportedVersions, TimeEstimate,
};
pub use term_ids::TermIds;

/// A request to a node, from another node or from an admin client.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftRequest {
    /// Checks that the process is alive. SOFAJRaft sends it when it connects.
    Ping,
    /// Requests a vote or pre-vote.
    RequestVote(RequestVoteRequest),
    /// Replicates entries, probes the follower's log, or sends a heartbeat.
    AppendEntries(AppendEntriesRequest),
    /// Makes the receiver campaign immediately.
    TimeoutNow(TimeoutNowRequest),
    /// Requests the ID of the group's leader.
    GetLeader(GetLeaderRequest),
    /// Requests the index up to which a follower must apply the log before it serves a linearizable
    /// read.
    ReadIndex(ReadIndexRequest),
    /// Makes the receiver fetch and install a snapshot.
    InstallSnapshot(InstallSnapshotRequest),
    /// Reads a chunk of a snapshot file.
    GetFile(GetFileRequest),
    /// An admin request.
    Cli(CliRequest),
}

/// The response to the [`RaftRequest`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftResponse {
    /// The process is alive.
    Ping,
    /// The result of a vote or pre-vote.
    RequestVote(RequestVoteResponse),
    /// The result of a heartbeat, probe or append.
    AppendEntries(AppendEntriesResponse),
    /// Whether the receiver campaigns.
    TimeoutNow(TimeoutNowResponse),
    /// The current leader.
    GetLeader(PeerId),
    /// The read index.
    ReadIndex(ReadIndexResponse),
    /// The result of a snapshot installation.
    InstallSnapshot(InstallSnapshotResponse),
    /// A chunk of a snapshot file.
    GetFile(GetFileResponse),
    /// The result of an admin request.
    Cli(CliResponse),
}

impl RaftRequest {
    /// Returns the name of the RPC, for logs and errors.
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

    /// Returns the target group and node. The node is optional in some requests; `Ping` and
    /// `GetFile` have no target.
    pub const fn target(&self) -> Option<(&GroupId, Option<&PeerId>)> {
        match self {
            // GetFile is routed by its reader ID.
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

/// A candidate's request for a vote or pre-vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestVoteRequest {
    /// The target group.
    pub group: GroupId,
    /// The candidate.
    pub server: PeerId,
    /// The target node.
    pub peer: PeerId,
    /// The candidate's term. In a pre-vote, this is its current term plus one.
    pub term: Term,
    /// The sender's history ID (extension).
    pub history_id: HistoryId,
    /// The ID of the candidate's last log entry.
    pub last_log: LogId,
    /// Whether this is a pre-vote.
    pub pre_vote: bool,
    /// Whether the candidate considers itself elected only if all voters vote for it. This applies
    /// if its log is empty, so that it would bootstrap a new group, or if an operator has forced
    /// its configuration (extension).
    pub needs_all_votes: bool,
    /// The candidate's initial configuration, if it would bootstrap or restore a group with it
    /// (extension).
    pub initial_conf: Option<Configuration>,
    /// The [incarnation](ConfigurationEntry::incarnation) that the candidate's configuration
    /// records for the target node, if any (extension). It shows a node that has lost data whether
    /// the candidate's log has its readmission.
    pub voter_incarnation: Option<u64>,
}

/// The response to a [`RequestVoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVoteResponse {
    /// The responder's current term.
    pub term: Term,
    /// Whether the vote is granted.
    pub granted: bool,
    /// The responder's [incarnation](ConfigurationEntry::incarnation), which identifies its data
    /// directory, or 0 if not reported (extension).
    pub incarnation: u64,
    /// The reason for a rejection, for diagnostics (extension).
    pub rejection: Option<VoteRejection>,
    /// The responder's versions and health (extension).
    pub report: MemberReport,
}

/// The reason why a node rejected a vote request. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteRejection {
    /// The node is in contact with a leader.
    HasLeader = 1,
    /// The node's log is more up to date than the candidate's.
    NewerLog = 2,
    /// The candidate is not in the node's configuration.
    NotMember = 3,
    /// The node has granted a leader lease that has not expired, or it has just started and may
    /// have granted one before the restart.
    LeaseActive = 4,
    /// The node has already voted in this term, or is in a later term.
    AlreadyVoted = 5,
    /// The candidate has an empty log and would bootstrap a new group. The node rejects this if it
    /// knows that the group already has data, or if the request does not set
    /// [`RequestVoteRequest::needs_all_votes`].
    BootstrapDenied = 6,
    /// The node has lost data, and no leader has readmitted it to the quorum yet.
    DataLoss = 7,
    /// The node is still persisting its term or vote, so the election of that term can succeed.
    PersistingVote = 8,
}

impl VoteRejection {
    /// All reasons, in wire order.
    pub const ALL: [Self; 8] = [
        Self::HasLeader,
        Self::NewerLog,
        Self::NotMember,
        Self::LeaseActive,
        Self::AlreadyVoted,
        Self::BootstrapDenied,
        Self::DataLoss,
        Self::PersistingVote,
    ];

    /// Returns the reason for a wire value, or `None` if this version does not know it.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|rejection| *rejection as u32 == number)
    }
}

/// The purpose of an AppendEntries request. On the wire, it is implied by which fields are present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendKind {
    /// Asserts leadership. Has no entries, and is never queued behind entries.
    Heartbeat,
    /// Tests whether the follower's log contains the entry [`AppendEntriesRequest::prev`]. Has no
    /// entries.
    Probe,
    /// Replicates at least one entry.
    Entries,
}

/// A leader's request to append entries, or a probe or heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct AppendEntriesRequest {
    /// The target group.
    pub group: GroupId,
    /// The leader.
    pub server: PeerId,
    /// The target node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// The sender's history ID (extension).
    pub history_id: HistoryId,
    /// The IDs of the latest terms. Only set in probes, and in heartbeats before the logs have
    /// matched (extension).
    pub term_ids: TermIds,
    /// The ID of the entry that precedes `entries`.
    pub prev: LogId,
    /// The leader's commit index.
    pub committed: LogIndex,
    /// Whether this is a heartbeat, a probe or an append.
    pub kind: AppendKind,
    /// The entries, in order, starting at index `prev.index + 1`. Empty unless `kind` is `Entries`.
    pub entries: EntryBatch,
    /// Whether the leader considers the target node unhealthy, for example because its responses
    /// do not arrive. Only set in heartbeats (extension).
    pub is_peer_unhealthy: bool,
    /// Whether the target node is a voter that has rejected the leader's history ID. It may have
    /// created a second group. Only set in heartbeats (extension).
    pub is_voter_of_other_history: bool,
    /// Whether the leader's database has just passed a full check, and may replace the corrupt one
    /// of the target node. Only set in heartbeats (extension).
    pub offers_repair: bool,
    /// The leader's estimate of the time that the links and disks take to commit an entry and to
    /// persist it on the target node, in milliseconds. Only set in heartbeats (extension).
    pub commit_latency_ms: u32,
    /// Asks the follower to grant the leader lease, or releases the lease (extension).
    pub lease: Option<LeaseRequest>,
    /// The common version: the highest protocol version and the highest application version that
    /// every member supports, as far as the leader knows. Only set in heartbeats (extension).
    pub versions: SupportedVersions,
    /// The leader's group time in microseconds since the Unix epoch, or 0 if the leader has not
    /// initialized it yet. Only set in the heartbeats and probes of forwarding groups (extension).
    pub group_time_us: Option<u64>,
    /// How the leader was started (extension).
    pub start_method: StartMethod,
}

/// A leader's request that a voter neither vote nor campaign for a period.
///
/// While a quorum has granted the lease, the leader serves reads without contacting other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// A sequence number that starts at 1 in each term. Voters ignore a request whose number is
    /// below the highest they have received.
    pub number: u64,
    /// The lease duration in milliseconds, measured from receipt. 0 releases the lease.
    pub ms: u64,
}

/// The response to an [`AppendEntriesRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntriesResponse {
    /// The responder's term.
    pub term: Term,
    /// Whether the responder's log contains the request's `prev` entry, and the responder has
    /// persisted the request's entries, if there are any.
    pub success: bool,
    /// The responder's last log index. Set if its log does not contain the request's `prev` entry,
    /// and when it accepts a heartbeat or probe.
    pub last_log_index: Option<LogIndex>,
    /// The responder's [incarnation](ConfigurationEntry::incarnation), which identifies its data
    /// directory, or 0 if not reported (extension).
    pub incarnation: u64,
    /// The [`LeaseRequest::number`] that the responder has accepted, or 0 if none (extension).
    pub lease: u64,
    /// The responder's versions and health. Only set for heartbeats (extension).
    pub report: MemberReport,
    /// The progress of the responder's state machine. Only set for heartbeats and probes
    /// (extension).
    pub state_machine: ApplyProgress,
}

/// A leader's request that a follower campaign immediately, to complete a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeoutNowRequest {
    /// The target group.
    pub group: GroupId,
    /// The current leader.
    pub server: PeerId,
    /// The target node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// The sender's history ID (extension).
    pub history_id: HistoryId,
    /// The reason for the transfer, for diagnostics (extension).
    pub cause: Cause,
}

/// The response to a [`TimeoutNowRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNowResponse {
    /// The term in which the responder is about to campaign, or its current term if it rejects the
    /// request.
    pub term: Term,
    /// Whether the responder starts an election.
    pub success: bool,
}

/// A request for the ID of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetLeaderRequest {
    /// The target group.
    pub group: GroupId,
    /// The node to query, if the process hosts several nodes of the group.
    pub peer: Option<PeerId>,
}

/// A follower's request for the read index (Raft thesis, section 6.4). One request covers a batch
/// of pending reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadIndexRequest {
    /// The target group.
    pub group: GroupId,
    /// The requesting node.
    pub server: PeerId,
    /// The target node. Older SOFAJRaft versions omit it.
    pub peer: Option<PeerId>,
    /// How the leader confirms its leadership.
    pub option: ReadOnlyOption,
    /// The history ID of the leader that the sender follows (extension).
    pub history_id: HistoryId,
    /// The sender's term, or 0 if unknown (extension).
    pub term: Term,
    /// The ID of the sender's data directory, or 0 if unknown (extension).
    pub incarnation: u64,
}

/// The response to a [`ReadIndexRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The index up to which the requester must apply the log before it serves the reads.
    pub index: LogIndex,
    /// Whether the leader confirmed its leadership. If `false`, `index` is meaningless.
    pub success: bool,
}

/// A leader's request to install a snapshot (Raft paper, section 7).
///
/// The receiver fetches the files with [`GetFileRequest`], and responds after it has loaded them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallSnapshotRequest {
    /// The target group.
    pub group: GroupId,
    /// The leader.
    pub server: PeerId,
    /// The target node.
    pub peer: PeerId,
    /// The leader's term.
    pub term: Term,
    /// The sender's history ID (extension).
    pub history_id: HistoryId,
    /// The ID of the snapshot's last entry, and the configuration at that entry.
    pub last: Box<ConfigurationEntry>,
    /// Where to fetch the files.
    pub uri: SnapshotUri,
    /// Whether the request only reserves one of the receiver's download slots, before the leader
    /// chooses a snapshot (extension). It succeeds once the slot is reserved. The receiver ignores
    /// `last` and the reader ID.
    pub is_reservation: bool,
}

/// The response to an [`InstallSnapshotRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallSnapshotResponse {
    /// The responder's term.
    pub term: Term,
    /// Whether the responder has persisted everything up to the snapshot's last entry.
    pub success: bool,
}

/// A request for a chunk of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetFileRequest {
    /// The reader ID from the [`SnapshotUri`], which identifies an open snapshot.
    pub reader_id: i64,
    /// The file name, or [`TABLE_NAME`](crate::snapshot::TABLE_NAME) to read the snapshot table,
    /// which lists the snapshot's files.
    pub name: String,
    /// The offset of the chunk, in bytes.
    pub offset: u64,
    /// The maximum length of the chunk, in bytes.
    pub count: u64,
}

/// The response to a [`GetFileRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetFileResponse {
    /// The chunk. Shorter than requested at the end of the file, or if the sender is throttled.
    pub data: Bytes,
    /// Whether the chunk reaches the end of the file.
    pub eof: bool,
}

/// A reference-counted batch of entries, shared by the log writer and the requests to all peers.
///
/// A transport can cache the encoded entries in the batch, so that entries sent to several peers
/// are encoded only once.
#[derive(Clone, Debug, Default)]
pub struct EntryBatch(
    /// `None` if there are no entries, so that a heartbeat allocates nothing.
    Option<NonEmptyBatch>,
);

#[derive(Clone, Debug)]
struct NonEmptyBatch {
    entries: Arc<Vec<LogEntry>>,
    /// `Some` in a batch from `for_request`.
    encoded: Option<Arc<OnceLock<EncodedBatch>>>,
}

/// A weak reference to a batch's cached encoding. See [`EntryBatch::for_request`].
#[derive(Clone, Debug, Default)]
pub struct SharedEncoding(Weak<OnceLock<EncodedBatch>>);

/// The encoded parts of an AppendEntries request that are the same for every peer.
#[derive(Clone, Debug)]
pub struct EncodedBatch {
    /// The `EntryMeta` messages, each with its protobuf tag and length.
    pub metas: Bytes,
    /// The payloads, concatenated.
    pub data: Bytes,
}

impl EntryBatch {
    /// Creates a batch of `entries`.
    pub fn new(entries: Vec<LogEntry>) -> Self {
        let entries = Some(entries).filter(|entries| !entries.is_empty()).map(Arc::new);
        Self(entries.map(|entries| NonEmptyBatch { entries, encoded: None }))
    }

    /// Returns a clone of the batch for use in a request.
    ///
    /// Concurrent requests share one cached encoding through `shared`. The encoding is freed when
    /// the last of these requests is dropped. It is not kept with the original batch, which may
    /// stay in memory much longer.
    pub fn for_request(&self, shared: &mut SharedEncoding) -> Self {
        let encoded = shared.0.upgrade().unwrap_or_else(|| {
            let encoding = Arc::default();
            shared.0 = Arc::downgrade(&encoding);
            encoding
        });
        let entries = self.0.as_ref().map(|batch| Arc::clone(&batch.entries));
        Self(entries.map(|entries| NonEmptyBatch { entries, encoded: Some(encoded) }))
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[LogEntry] {
        self.0.as_ref().map_or(&[], |batch| &batch.entries)
    }

    /// Returns whether the batch has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries().len()
    }

    /// Returns the cached encoding, calling `encode` if there is none yet. Only a batch from
    /// [`for_request`](Self::for_request) has a cache.
    pub fn encoded(&self, encode: impl FnOnce(&[LogEntry]) -> EncodedBatch) -> EncodedBatch {
        match self.0.as_ref().and_then(|batch| batch.encoded.as_ref()) {
            Some(cache) => cache.get_or_init(|| encode(self.entries())).clone(),
            None => encode(self.entries()),
        }
    }
}

impl PartialEq for EntryBatch {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries()
    }
}
