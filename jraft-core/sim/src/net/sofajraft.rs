//! Emulates a SOFAJRaft member by stripping this library's protocol extensions from the messages
//! that it sends and receives.

use std::sync::Arc;

use jraft_core::storage::LogEntry;
use jraft_spi::HistoryId;
use jraft_spi::message::{EntryBatch, RaftRequest, RaftResponse};

/// Removes the extension fields from a request.
pub fn strip_request(mut request: RaftRequest) -> RaftRequest {
    match &mut request {
        RaftRequest::RequestVote(vote) => {
            vote.history_id = HistoryId::UNKNOWN;
            vote.needs_all_votes = false;
            vote.initial_conf = None;
            vote.voter_incarnation = None;
        }
        RaftRequest::AppendEntries(append) => {
            append.history_id = HistoryId::UNKNOWN;
            append.term_ids = Default::default();
            append.lease = None;
            append.is_peer_unhealthy = false;
            append.is_voter_of_other_history = false;
            append.commit_latency_ms = 0;
            if append.entries.entries().iter().any(has_incarnations) {
                let entries = append.entries.entries().iter().cloned().map(strip_entry);
                append.entries = EntryBatch::new(entries.collect());
            }
        }
        RaftRequest::TimeoutNow(request) => {
            request.history_id = HistoryId::UNKNOWN;
            request.cause = Default::default();
        }
        RaftRequest::InstallSnapshot(request) => request.history_id = HistoryId::UNKNOWN,
        _ => {}
    }
    request
}

fn has_incarnations(entry: &LogEntry) -> bool {
    entry.conf.as_ref().is_some_and(|conf| !conf.incarnations.is_empty())
}

fn strip_entry(mut entry: LogEntry) -> LogEntry {
    if let Some(conf) = &mut entry.conf {
        Arc::make_mut(conf).incarnations.clear();
    }
    entry
}

/// Removes the extension fields from a request that the emulated member receives, but sets
/// `needs_all_votes` in a vote request.
///
/// With that flag, a candidate with an empty log promises to become leader only if all voters vote
/// for it. A real SOFAJRaft member does not require the flag. The emulated member, however, runs
/// this library, and would reject such a candidate if the flag were missing.
pub fn strip_inbound_request(request: RaftRequest) -> RaftRequest {
    let mut request = strip_request(request);
    if let RaftRequest::RequestVote(vote) = &mut request {
        vote.needs_all_votes = true;
    }
    request
}

/// Removes the extension fields from a response.
pub fn strip_response(mut response: RaftResponse) -> RaftResponse {
    match &mut response {
        RaftResponse::RequestVote(vote) => {
            vote.incarnation = 0;
            vote.rejection = None;
        }
        RaftResponse::AppendEntries(append) => {
            append.incarnation = 0;
            append.lease = 0;
            append.report.is_unready = false;
            append.report.fitness = None;
            append.report.is_quarantined = false;
            append.state_machine = Default::default();
        }
        _ => {}
    }
    response
}
