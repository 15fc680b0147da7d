//! Handles RPC responses, and advances the leader's commit index (Raft thesis 3.5 and 3.6.2).
//!
//! Corresponds to `Replicator#onRpcReturned` in SOFAJRaft. With each request, the leader stores the
//! current term and the version of the peer's replicator. That version changes whenever the
//! replicator is reset. A response is stale if the term or the version has changed since the
//! request was sent.

use std::sync::Arc;

use jraft_spi::message::{AppendEntriesResponse, ApplyProgress, EntryBatch, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogEntry, LogIndex, PeerId, RaftError, Status};

use super::replicator::Replicator;
use crate::effect::{RequestKind, SentRequest, Step};
use crate::election::no_leader::VoteResult;
use crate::ids::Version;
use crate::leadership::{LeaderOnly, Leadership};
use crate::log::{BatchSizer, Log};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::{CLUSTER_ID_MISMATCH, Reason};
use crate::setup::Timing;

/// Maximum number of times that the retry delay doubles for a peer that rejects entries.
const MAX_BACKOFF_DOUBLINGS: u32 = 5;

/// The result of AppendEntries. `Err(None)` means a response of an unexpected type.
pub(crate) type AppendResult = Result<AppendEntriesResponse, Option<RpcError>>;

impl Leadership {
    /// Updates the peer's progress. Returns its new match index, if that has increased.
    ///
    /// A follower grants a lease by echoing the number of the lease request in `response.lease`.
    fn on_response(
        &mut self,
        sent: &SentRequest,
        result: AppendResult,
        log: &Log,
        step: &mut Step,
    ) -> Option<LogIndex> {
        let new_version = self.next_replicator_version(); // Used only if the replicator is reset.
        let replicator = self.replicators.get_mut(&sent.peer)?;
        let response = result.as_ref().ok().filter(|response| response.term == self.outbound.term);
        let is_current_term = response.is_some();
        if let Some(response) = response {
            replicator.on_response(step);
            if !is_awaiting_readmission(replicator) {
                replicator.contact.record_leadership_confirmation(sent.at, response.incarnation);
                if self.outbound.lease.is_some_and(|lease| lease.number == response.lease) {
                    replicator.contact.record_lease_confirmation(sent.at);
                }
            }
        } else if let Err(error) = &result {
            replicator.contact.on_failure(error.as_ref());
        }
        match (sent.kind, result) {
            (RequestKind::Heartbeat { version }, result) => {
                replicator.clear_heartbeat_in_flight();
                replicator.is_ready = is_current_term && result.as_ref().is_ok_and(reports_ready);
                if is_current_term {
                    replicator.on_heartbeat_response(sent.at, step.now);
                }
                probe_if_heartbeat_rejected(replicator, version, new_version, result.ok()?, step);
                None
            }
            (RequestKind::Append { version, seq }, result) => {
                if replicator.version() != version || !replicator.is_in_flight(seq) {
                    return None;
                }
                match result {
                    Ok(response) if response.success && is_current_term => {
                        replicator.on_accepted(seq, step.now)
                    }
                    Ok(response) if is_current_term => {
                        let peer_last = response.last_log_index.unwrap_or_default();
                        if replicator.detect_loss_unknown_to_peer(seq, peer_last, step.now) {
                            // The peer can detect its loss only from a heartbeat, and only while
                            // the entries are still missing. Pause replication and send a new
                            // heartbeat, since one in flight may predate the peer's restart.
                            let interval = self.outbound.setup.timing.heartbeat_interval;
                            replicator.pause(new_version, step.now + interval);
                            replicator.clear_heartbeat_in_flight();
                            self.outbound.send_heartbeat(replicator, log, step);
                            return None;
                        }
                        replicator.detect_emptied_log(peer_last, log.committed());
                        replicator.on_mismatch(seq, peer_last, log.first().prev(), new_version);
                        None
                    }
                    // A peer with a lower term has not accepted this leader. Probe it again.
                    Ok(_) => {
                        replicator.reset(new_version);
                        None
                    }
                    Err(error) => {
                        back_off(replicator, new_version, error, &self.outbound.setup.timing, step);
                        None
                    }
                }
            }
            _ => None,
        }
    }

    /// Stores the progress of the peer's state machine. Only a heartbeat response can report a
    /// halt, so other responses are used only while the progress is still unknown.
    fn record_apply_progress(&mut self, sent: &SentRequest, response: &AppendEntriesResponse) {
        let Some(replicator) = self.replicators.get_mut(&sent.peer) else { return };
        let is_heartbeat = matches!(sent.kind, RequestKind::Heartbeat { .. });
        if is_heartbeat || replicator.state_machine == ApplyProgress::Unknown {
            replicator.state_machine = response.state_machine.clone();
        }
    }

    /// Sends entries that were read from disk for a lagging peer. Returns `false` if they do not
    /// match the leader's log.
    fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        mut entries: Vec<LogEntry>,
        log: &Log,
        step: &mut Step,
    ) -> bool {
        let is_current = |replicator: &&mut Replicator| replicator.version() == version;
        let Some(replicator) = self.replicators.get_mut(peer).filter(is_current) else {
            return true;
        };
        replicator.end_log_read();
        if replicator.next_index() < log.first() {
            replicator.mark_needs_snapshot();
            return true;
        }
        let mut sizer =
            BatchSizer::new(self.outbound.batch_limit(replicator.flow_control().request_bytes()));
        let matching_entries =
            (replicator.next_index().0..).zip(&entries).take_while(|&(index, entry)| {
                let is_in_log = log.term_at(entry.id.index) == Some(entry.id.term);
                entry.id.index.0 == index && is_in_log && sizer.try_add(entry)
            });
        let count = matching_entries.count();
        entries.truncate(count);
        if count > 0 {
            self.outbound.send_entries(replicator, EntryBatch::new(entries), log, step);
        }
        count > 0
    }
}

/// Returns whether the peer is a voter that lost its data and does not count toward the quorum yet.
const fn is_awaiting_readmission(replicator: &Replicator) -> bool {
    // A node gets a new incarnation number when it loses its data. That number is pending until the
    // configuration records it, and 0 means that none is pending.
    replicator.pending_incarnation() != 0
}

/// Returns whether the peer accepted a heartbeat, and reported no failed readiness check.
fn reports_ready(response: &AppendEntriesResponse) -> bool {
    response.success && !response.report.is_unready
}

/// If the peer rejected the heartbeat, probes for the last entry that the two logs share.
fn probe_if_heartbeat_rejected(
    replicator: &mut Replicator,
    version: Version,
    new_version: Version,
    response: AppendEntriesResponse,
    step: &mut Step,
) {
    if let Some(peer_last) = response.last_log_index.filter(|_| !response.success)
        && replicator.version() == version
        && replicator.on_heartbeat_mismatch(new_version, peer_last)
    {
        step.record(LogEvent::FollowerLostEntries { peer: replicator.peer.clone(), peer_last });
    }
}

/// Pauses replication to a peer after a failed request, and logs repeated failures with decreasing
/// frequency.
pub(crate) fn back_off(
    replicator: &mut Replicator,
    new_version: Version,
    error: Option<RpcError>,
    timing: &Timing,
    step: &mut Step,
) {
    replicator.contact.replication_error.clone_from(&error);
    // An error response usually means that the peer's log is full, so back off exponentially.
    let is_rejected = matches!(error, Some(RpcError::Remote(_)));
    let doublings =
        if is_rejected { replicator.error_count().min(MAX_BACKOFF_DOUBLINGS) } else { 0 };
    let max_backoff = timing.election_timeout.max(timing.heartbeat_interval);
    replicator.pause_after_failure(
        new_version,
        step.now + (timing.heartbeat_interval * (1 << doublings)).min(max_backoff),
    );
    let failures = replicator
        .contact
        .count_failure_of_same_kind(&error.as_ref().map_or_else(String::new, ToString::to_string));
    if failures.is_power_of_two() {
        step.record(LogEvent::ReplicationFailed { peer: replicator.peer.clone(), failures, error });
    }
}

impl NodeState {
    /// Handles the response to a request from this node, or its failure.
    pub(crate) fn on_response(
        &mut self,
        sent: &SentRequest,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        if !self.role.is_active() {
            return;
        }
        match (sent.kind, result) {
            (RequestKind::PreVote { round }, Ok(RaftResponse::RequestVote(result))) => {
                self.on_pre_vote_response(sent, round, result, step);
            }
            (RequestKind::Vote, Ok(RaftResponse::RequestVote(result))) => {
                self.on_vote_response(sent, result, step);
            }
            (RequestKind::Snapshot { version, last }, result) => {
                self.on_snapshot_response(sent, version, last, result, step);
            }
            (RequestKind::ReadIndex { number }, result) => {
                self.on_read_index_response(number, result, step);
            }
            (RequestKind::TimeoutNow, result) => self.on_timeout_now_response(sent, result, step),
            // A failed request counts as a vote that was not granted. `no_leader` keeps the cause,
            // to explain why the group has no leader.
            (RequestKind::PreVote { .. } | RequestKind::Vote, other) => {
                let result = match other {
                    Err(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {
                        let reason = status.message();
                        VoteResult::Error(format!("not a member of this group: {reason}"))
                    }
                    Err(RpcError::Remote(status)) if status.is(CLUSTER_ID_MISMATCH) => {
                        VoteResult::ClusterIdMismatch(status.message().to_owned())
                    }
                    Err(RpcError::Remote(status)) => VoteResult::Error(status.message().to_owned()),
                    Err(error) => VoteResult::Unreachable(error.to_string()),
                    Ok(_) => VoteResult::Error("unexpected response type".to_owned()),
                };
                self.election.no_leader.record(&sent.peer, result);
            }
            (_, Ok(RaftResponse::AppendEntries(result))) => {
                self.on_append_response(sent, Ok(result), step);
            }
            (_, other) => self.on_append_response(sent, Err(other.err()), step),
        }
    }

    fn on_append_response(&mut self, sent: &SentRequest, result: AppendResult, step: &mut Step) {
        if self.leadership.is_none() || sent.term != self.term {
            return;
        }
        // A higher term forces a step down, regardless of the age of the request.
        if let Some(response) = result.as_ref().ok().filter(|result| result.term > self.term) {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }
        // `check_incarnation` returns `None` if the request was sent before the peer lost its data.
        // The response is then ignored.
        let Some(counts_toward_quorum) = self.check_incarnation(sent, &result, step) else {
            return;
        };
        if let Some(response) = result.as_ref().ok().filter(|response| response.term == self.term) {
            // A heartbeat response includes the peer's supported versions, its wall clock time and
            // a hash of its applied entries.
            self.record_heartbeat_report(sent, response, step);
            self.repair_database_of_peer(sent, response, step);
        }
        let Some(leadership) = &mut self.leadership else { return };
        if let Ok(response) = &result
            && response.state_machine != ApplyProgress::Unknown
        {
            leadership.record_apply_progress(sent, response);
        }
        match leadership.on_response(sent, result, &self.log, step) {
            Some(last) if counts_toward_quorum => self.acknowledge(last, &sent.peer, step),
            Some(_) => {}
            None => self.append_no_op_if_only_probed(&sent.peer, step),
        }
    }

    /// Gives a voter an entry to acknowledge if a probe found that it has the whole log. A probe
    /// does not raise the match index, which would otherwise stay behind while the group is idle.
    fn append_no_op_if_only_probed(&mut self, peer: &PeerId, step: &mut Step) {
        let last = self.log.last().index;
        let is_only_probed = self
            .leadership
            .required()
            .replicators
            .get(peer)
            .is_some_and(|peer| peer.matched() < last && peer.position() == Some(last));
        // The log must not grow while a successor takes over.
        if is_only_probed && self.conf.contains(peer) && self.role == Role::Leader {
            self.append_no_op(step);
        }
    }

    /// Handles entries that were read from disk for a lagging peer.
    pub(crate) fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        entries: Vec<LogEntry>,
        step: &mut Step,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        if !leadership.on_log_read(peer, version, entries, &self.log, step) {
            let message = format!("the entries read from disk for {peer} do not match the log");
            self.on_error(&Status::new(RaftError::EIO, message), step);
        }
    }

    /// Lets the replicator of `peer` request its entries again.
    pub(crate) fn retry_log_read(&mut self, peer: &PeerId, version: Version) {
        if let Some(leadership) = &mut self.leadership
            && let Some(replicator) = leadership.replicators.get_mut(peer)
            && replicator.version() == version
        {
            replicator.end_log_read();
        }
    }

    /// Handles a failed read of the entries for a lagging peer. The peer gets a snapshot in their
    /// place.
    ///
    /// The node stops if no snapshot can cover the entries, because they are not committed or
    /// snapshots cannot be saved. At the next start, recovery then detects a corrupt entry as data
    /// loss, and another leader repairs this node.
    pub(crate) fn on_log_read_failed(
        &mut self,
        peer: &PeerId,
        version: Version,
        error: Status,
        step: &mut Step,
    ) {
        let committed = self.committed();
        let coverable_index =
            if self.can_save_snapshot(step.now) { committed } else { self.snapshots.last.index };
        let Some(leadership) = &mut self.leadership else { return };
        let is_current = |replicator: &&mut Replicator| replicator.version() == version;
        let Some(replicator) = leadership.replicators.get_mut(peer).filter(is_current) else {
            return;
        };
        if replicator.next_index() > coverable_index {
            self.on_error(&error, step);
            return;
        }
        // Any entry of the batch may be the unreadable one, so cover as many as possible.
        replicator.end_log_read();
        replicator.require_snapshot(coverable_index);
        step.record(LogEvent::UnreadableEntries { peer: peer.clone(), error });
    }

    /// Counts the leader's own durable entries toward the quorum.
    pub(super) fn acknowledge_own_entries(&mut self, step: &mut Step) {
        if self.leadership.is_some() {
            let setup = Arc::clone(&self.setup);
            self.acknowledge(self.log.durable(), setup.me(), step);
        }
    }

    /// Records that `peer` has persisted the log up to `last`, and commits what has reached a
    /// quorum.
    fn acknowledge(&mut self, last: LogIndex, peer: &PeerId, step: &mut Step) {
        let leadership = self.leadership.required_mut();
        if last > self.log.durable() && self.conf.contains(peer) {
            self.health.disk.record_lag(step.now);
        }
        // `commit_at` records the acknowledgement, and returns the commit index if it advanced.
        if leadership.ballot_box.commit_at(last, peer) > Some(self.log.durable()) {
            self.health.disk.record_commit_without_own_disk(step.now);
        }
        let quorum_index = leadership.ballot_box.committed();
        let committed = self.committable(quorum_index);
        if committed > self.committed() {
            self.commit(committed, step);
        }
    }
}
