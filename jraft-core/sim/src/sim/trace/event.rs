//! The JSON schema of a trace, documented in `tests/sim/TRACE.md`.
//!
//! It avoids `null`, which the TLA+ `Json` module does not support.

use std::collections::BTreeMap;

use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};
use serde::{Deserialize, Serialize};

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The simulated time in microseconds.
    pub us: u64,
    /// The node on which the event occurred. Absent in the first and the last line of a trace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

/// An event of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The first line, which describes the group.
    Group {
        /// The seed of the run.
        seed: u64,
        /// The initial voters.
        voters: Vec<String>,
        /// The initial learners.
        learners: Vec<String>,
        /// The node options that are set in the plan (the description of the run's options and
        /// faults).
        options: BTreeMap<String, String>,
    },
    /// The last line.
    End {
        /// The message of the invariant violation that ended the run, or an empty string.
        violation: String,
    },
    /// A process of the node started.
    Boot {
        /// Counts the processes that have been started on this node, starting at 1.
        pid: u64,
    },
    /// The process was killed, lost power or shut down.
    Exit,
    /// The node recovered its log at startup.
    LogRead {
        /// The index of the first entry. Earlier entries have been compacted.
        first: u64,
        /// The term of each entry.
        terms: Vec<u64>,
    },
    /// The node recovered its term and vote at startup.
    VoteRead {
        /// The term, or 0 if none was persisted.
        term: u64,
        /// The candidate voted for in that term, or an empty string.
        vote: String,
    },
    /// Entries became durable.
    LogAppended {
        /// The index of the first entry.
        first: u64,
        /// The term of each entry.
        terms: Vec<u64>,
    },
    /// A truncation of the log suffix became durable.
    LogTruncated {
        /// The index of the last remaining entry.
        last: u64,
    },
    /// A compaction of the log prefix became durable.
    LogCompacted {
        /// The index of the first remaining entry.
        first: u64,
    },
    /// A removal of all entries became durable.
    LogReset {
        /// The index of the next entry.
        next: u64,
    },
    /// A snapshot became durable.
    SnapshotSaved {
        /// The last included index.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// The state machine loaded a snapshot.
    SnapshotLoaded {
        /// The last included index.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// The term and vote became durable.
    VoteSaved {
        /// The term.
        term: u64,
        /// The candidate voted for in that term, or an empty string.
        vote: String,
    },
    /// The in-memory state of the node changed.
    State(State),
    /// The node sent a request.
    RequestSent {
        /// The receiver.
        to: String,
        /// The request.
        request: Request,
    },
    /// The node received a request.
    RequestReceived {
        /// The sender.
        from: String,
        /// The request.
        request: Request,
    },
    /// The node sent a response.
    ResponseSent {
        /// The sender of the request.
        to: String,
        /// The request.
        request: Request,
        /// The response.
        response: Response,
    },
    /// The node received a response.
    ResponseReceived {
        /// The sender of the response.
        from: String,
        /// The request.
        request: Request,
        /// The response.
        response: Response,
    },
    /// The state machine applied a client entry.
    Applied {
        /// Its index.
        index: u64,
        /// Its term.
        term: u64,
    },
}

/// The in-memory Raft state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The display name of a `jraft_core::status::Role`, such as `leader`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The candidate voted for in this term, or an empty string.
    pub vote: String,
    /// The index of the last entry in memory.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The commit index.
    pub committed: u64,
}

/// A Raft request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Request {
    /// A pre-vote request.
    PreVote(VoteRequest),
    /// A vote request.
    Vote(VoteRequest),
    /// A heartbeat.
    Heartbeat(Append),
    /// An empty AppendEntries that checks whether the follower's log matches at `previous_index`.
    Probe(Append),
    /// AppendEntries with entries.
    Entries(Append),
    /// A request to campaign immediately, for a leadership transfer.
    TimeoutNow {
        /// The term of the leader.
        term: u64,
    },
}

/// The fields of a vote or pre-vote request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's term; for a pre-vote, the term in which it would campaign.
    pub term: u64,
    /// The index of its last entry.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
}

/// The fields of an AppendEntries request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The term of the leader.
    pub term: u64,
    /// The index of the entry before the first one sent.
    pub previous_index: u64,
    /// The term of that entry.
    pub previous_term: u64,
    /// The term of each entry sent.
    pub terms: Vec<u64>,
    /// The commit index of the leader.
    pub committed: u64,
}

/// A response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// Whether the vote was granted or the request accepted.
    pub granted: bool,
    /// The term of the responder.
    pub term: u64,
}

/// A request with its sender and receiver.
pub(super) struct Message {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) request: Request,
}

impl Message {
    /// Converts a request. Returns `None` for kinds that traces omit.
    pub(super) fn from_request(request: &RaftRequest) -> Option<Self> {
        // As in SOFAJRaft, a request's `server` is its sender and its `peer` is its receiver.
        let (from, to, request) = match request {
            RaftRequest::RequestVote(vote) => {
                let (term, last) = (vote.term.0, vote.last_log);
                let vote_request =
                    VoteRequest { term, last_index: last.index.0, last_term: last.term.0 };
                let variant = if vote.pre_vote { Request::PreVote } else { Request::Vote };
                (&vote.server, &vote.peer, variant(vote_request))
            }
            RaftRequest::AppendEntries(append) => {
                let append_fields = Append {
                    term: append.term.0,
                    previous_index: append.prev.index.0,
                    previous_term: append.prev.term.0,
                    terms: append.entries.entries().iter().map(|entry| entry.id.term.0).collect(),
                    committed: append.committed.0,
                };
                let variant = match append.kind {
                    AppendKind::Heartbeat => Request::Heartbeat,
                    AppendKind::Probe => Request::Probe,
                    AppendKind::Entries => Request::Entries,
                };
                (&append.server, &append.peer, variant(append_fields))
            }
            RaftRequest::TimeoutNow(timeout_now) => (
                &timeout_now.server,
                &timeout_now.peer,
                Request::TimeoutNow { term: timeout_now.term.0 },
            ),
            RaftRequest::Ping
            | RaftRequest::GetLeader(_)
            | RaftRequest::ReadIndex(_)
            | RaftRequest::InstallSnapshot(_)
            | RaftRequest::GetFile(_)
            | RaftRequest::Cli(_) => return None,
        };
        Some(Self { from: from.to_string(), to: to.to_string(), request })
    }
}

impl Response {
    /// Converts a response. Returns `None` for kinds that traces omit.
    pub(super) const fn from_response(response: &RaftResponse) -> Option<Self> {
        let (granted, term) = match response {
            RaftResponse::RequestVote(vote) => (vote.granted, vote.term),
            RaftResponse::AppendEntries(append) => (append.success, append.term),
            RaftResponse::TimeoutNow(timeout_now) => (timeout_now.success, timeout_now.term),
            RaftResponse::Ping
            | RaftResponse::GetLeader(_)
            | RaftResponse::ReadIndex(_)
            | RaftResponse::InstallSnapshot(_)
            | RaftResponse::GetFile(_)
            | RaftResponse::Cli(_) => return None,
        };
        Some(Self { granted, term: term.0 })
    }
}
