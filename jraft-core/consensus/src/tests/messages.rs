//! Helpers that build requests from simulated peers and summarize the responses.

use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, AppendKind, EntryBatch, RaftRequest, RaftResponse,
    RequestVoteRequest, RequestVoteResponse, TimeoutNowRequest, TimeoutNowResponse,
};
use jraft_spi::{LogEntry, LogId, LogIndex, Term};

use super::support::{Group, PendingResponse, peer};

pub(super) fn vote_request(
    from: usize,
    to: usize,
    term: u64,
    last_log: LogId,
    pre_vote: bool,
) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        history_id: Default::default(),
        group: "g".parse().unwrap(),
        server: peer(from),
        peer: peer(to),
        term: Term(term),
        last_log,
        pre_vote,
        // A candidate with an empty log would bootstrap the group, which requires all votes.
        needs_all_votes: last_log == LogId::NONE,
        initial_conf: None,
        voter_incarnation: None,
    })
}

/// Builds an AppendEntries request. `from` and `to` are node numbers.
pub(super) fn append(
    (from, to): (usize, usize),
    term: u64,
    prev: LogId,
    entries: &[LogEntry],
    committed: u64,
) -> AppendEntriesRequest {
    AppendEntriesRequest {
        history_id: Default::default(),
        group: "g".parse().unwrap(),
        server: peer(from),
        peer: peer(to),
        term: Term(term),
        prev,
        committed: LogIndex(committed),
        kind: if entries.is_empty() { AppendKind::Heartbeat } else { AppendKind::Entries },
        entries: EntryBatch::new(entries.to_vec()),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    }
}

impl Group {
    /// Sends a RequestVote request from node `from` to node `to`.
    pub(super) fn vote(
        &mut self,
        from: usize,
        to: usize,
        term: u64,
        last_log: LogId,
    ) -> PendingResponse {
        self.request(to, vote_request(from, to, term, last_log, /* pre_vote */ false))
    }

    pub(super) fn pre_vote(
        &mut self,
        from: usize,
        to: usize,
        term: u64,
        last_log: LogId,
    ) -> PendingResponse {
        self.request(to, vote_request(from, to, term, last_log, /* pre_vote */ true))
    }

    pub(super) fn append(&mut self, request: AppendEntriesRequest) -> PendingResponse {
        let to = self.members.iter().position(|member| member.id == request.peer).unwrap();
        self.request(to, RaftRequest::AppendEntries(request))
    }

    pub(super) fn heartbeat(&mut self, from: usize, to: usize, term: u64) -> PendingResponse {
        self.append(append((from, to), term, LogId::NONE, &[], /* committed */ 0))
    }

    pub(super) fn timeout_now(&mut self, from: usize, to: usize, term: u64) -> PendingResponse {
        let request = TimeoutNowRequest {
            history_id: Default::default(),
            cause: Default::default(),
            group: "g".parse().unwrap(),
            server: peer(from),
            peer: peer(to),
            term: Term(term),
        };
        self.request(to, RaftRequest::TimeoutNow(request))
    }
}

impl PendingResponse {
    /// Returns `(term, granted)`, or `None` if there is no response yet.
    pub(super) fn vote_result(&mut self) -> Option<(u64, bool)> {
        match self.get()? {
            Ok(RaftResponse::RequestVote(RequestVoteResponse { term, granted, .. })) => {
                Some((term.0, granted))
            }
            other => panic!("expected a RequestVote response, got {other:?}"),
        }
    }

    /// Returns `(term, success, last index)`, or `None` if there is no response yet.
    pub(super) fn append_result(&mut self) -> Option<(u64, bool, Option<u64>)> {
        match self.get()? {
            Ok(RaftResponse::AppendEntries(response)) => {
                let AppendEntriesResponse { term, success, last_log_index, .. } = response;
                Some((term.0, success, last_log_index.map(|last| last.0)))
            }
            other => panic!("expected an AppendEntries response, got {other:?}"),
        }
    }

    /// Returns `(term, success)` of a TimeoutNow response, or `None` if there is none yet.
    pub(super) fn timeout_now_result(&mut self) -> Option<(u64, bool)> {
        match self.get()? {
            Ok(RaftResponse::TimeoutNow(TimeoutNowResponse { term, success })) => {
                Some((term.0, success))
            }
            other => panic!("expected a TimeoutNow response, got {other:?}"),
        }
    }
}

pub(super) fn vote_response(term: u64, granted: bool) -> RaftResponse {
    RaftResponse::RequestVote(RequestVoteResponse {
        term: Term(term),
        granted,
        incarnation: 0,
        rejection: None,
        report: Default::default(),
    })
}

/// Builds an AppendEntries response. `last` is the responder's last log index.
pub(super) fn append_response(term: u64, success: bool, last: Option<u64>) -> RaftResponse {
    let last_log_index = last.map(LogIndex);
    RaftResponse::AppendEntries(AppendEntriesResponse {
        term: Term(term),
        success,
        last_log_index,
        incarnation: 0,
        lease: 0,
        report: Default::default(),
        state_machine: Default::default(),
    })
}
