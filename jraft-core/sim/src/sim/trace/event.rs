//! The events of a trace, as they stand in its lines. `tests/sim/TRACE.md` describes them for readers.
//!
//! There is no `null`: the module of TLA+ that reads JSON does not support it.

use std::collections::BTreeMap;

use jraft_core::message::{AppendKind, RaftRequest, RaftResponse};
use serde::{Deserialize, Serialize};

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The simulated time in microseconds.
    pub us: u64,
    /// The node to which it happened; none for the first and the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What happened.
    #[serde(flatten)]
    pub event: Event,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The first line: the group.
    Group {
        /// The seed of the run.
        seed: u64,
        /// The members that vote.
        voters: Vec<String>,
        /// The members that do not.
        learners: Vec<String>,
        /// The options of the nodes that differ from the defaults.
        options: BTreeMap<String, String>,
    },
    /// The last line.
    End {
        /// The rule that was broken; empty if none was.
        violation: String,
    },
    /// A process of the node starts.
    Boot {
        /// 1 for the first process of the node, 2 for the next one.
        pid: u64,
    },
    /// The process ended: killed, without power, or shut down.
    Exit,
    /// The starting node has read its log.
    LogRead {
        /// The index of the first entry; those before it are in the snapshot.
        first: u64,
        /// The term of each entry.
        terms: Vec<u64>,
    },
    /// The starting node has read its term and vote.
    VoteRead {
        /// The term; 0 if nothing was ever saved.
        term: u64,
        /// The candidate that it voted for in that term; empty if there is none.
        vote: String,
    },
    /// Entries are on the disk for good.
    LogAppended {
        /// The index of the first one.
        first: u64,
        /// The term of each.
        terms: Vec<u64>,
    },
    /// The end of the log is gone from the disk for good.
    LogTruncated {
        /// The index of the last entry that is left.
        last: u64,
    },
    /// The beginning of the log is gone from the disk for good.
    LogCompacted {
        /// The index of the first entry that is left.
        first: u64,
    },
    /// All entries are gone from the disk for good.
    LogReset {
        /// The index of the next entry.
        next: u64,
    },
    /// A new snapshot is on the disk for good.
    SnapshotSaved {
        /// The index of the last entry that it holds.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// The state machine of the node has replaced its state by that of a snapshot.
    SnapshotLoaded {
        /// The index of the last entry that the snapshot holds.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// Term and vote are on the disk for good.
    VoteSaved {
        /// The term.
        term: u64,
        /// The candidate that the node votes for in that term; empty if there is none.
        vote: String,
    },
    /// The node has decided something: this is its state in memory now.
    State(State),
    /// A request leaves the node.
    RequestSent {
        /// The addressed node.
        to: String,
        /// The request.
        request: Request,
    },
    /// A request has arrived.
    RequestReceived {
        /// The sender.
        from: String,
        /// The request.
        request: Request,
    },
    /// The answer to a request leaves the node.
    ResponseSent {
        /// The sender of the request.
        to: String,
        /// The request that is answered.
        request: Request,
        /// The answer.
        response: Response,
    },
    /// The answer to a request of the node has arrived.
    ResponseReceived {
        /// The node that answers.
        from: String,
        /// The request that is answered.
        request: Request,
        /// The answer.
        response: Response,
    },
    /// The state machine of the node applies an entry of a client.
    Applied {
        /// Its index.
        index: u64,
        /// Its term.
        term: u64,
    },
}

/// What a node decides with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// `leader`, `candidate`, `follower` or another word of `jraft_core::status::Role`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The candidate that it votes for in this term; empty if there is none.
    pub vote: String,
    /// The index of the last entry in memory.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The commit index.
    pub committed: u64,
}

/// A request of Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Request {
    /// Would you vote for me?
    PreVote(VoteRequest),
    /// Vote for me.
    Vote(VoteRequest),
    /// The leader is alive.
    Heartbeat(Append),
    /// Do you have this entry?
    Probe(Append),
    /// Take these entries.
    Entries(Append),
    /// Stand for election at once.
    TimeoutNow {
        /// The term of the leader.
        term: u64,
    },
}

/// What a candidate says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The term in which it stands; for a pre-vote, in which it would stand.
    pub term: u64,
    /// The index of its last entry.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
}

/// What a leader sends.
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

/// The answer to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The vote is granted, or the request accepted.
    pub granted: bool,
    /// The term of the node that answers.
    pub term: u64,
}

/// A request with the nodes between which it travels.
pub(super) struct Message {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) request: Request,
}

impl Message {
    /// A request as the trace tells it; none for requests that are not Raft's.
    pub(super) fn of(request: &RaftRequest) -> Option<Self> {
        let (from, to, request) = match request {
            RaftRequest::RequestVote(vote) => {
                let (term, last) = (vote.term.0, vote.last_log);
                let vote_request =
                    VoteRequest { term, last_index: last.index.0, last_term: last.term.0 };
                let kind = if vote.pre_vote { Request::PreVote } else { Request::Vote };
                (&vote.server, &vote.peer, kind(vote_request))
            }
            RaftRequest::AppendEntries(append) => {
                let sent = Append {
                    term: append.term.0,
                    previous_index: append.prev.index.0,
                    previous_term: append.prev.term.0,
                    terms: append.entries.entries().iter().map(|entry| entry.id.term.0).collect(),
                    committed: append.committed.0,
                };
                let kind = match append.kind {
                    AppendKind::Heartbeat => Request::Heartbeat,
                    AppendKind::Probe => Request::Probe,
                    AppendKind::Entries => Request::Entries,
                };
                (&append.server, &append.peer, kind(sent))
            }
            RaftRequest::TimeoutNow(now) => {
                (&now.server, &now.peer, Request::TimeoutNow { term: now.term.0 })
            }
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
    /// An answer as the trace tells it.
    pub(super) const fn of(response: &RaftResponse) -> Option<Self> {
        let (granted, term) = match response {
            RaftResponse::RequestVote(vote) => (vote.granted, vote.term),
            RaftResponse::AppendEntries(append) => (append.success, append.term),
            RaftResponse::TimeoutNow(now) => (now.success, now.term),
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
