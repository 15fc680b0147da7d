//! Handles AppendEntries responses, and advances the commit index (Raft thesis 3.5 and 3.6.2).
//!
//! Corresponds to `Replicator#onRpcReturned` in SOFAJRaft. With each request, the leader stores the
//! current term and the version of the peer's replicator. That version changes whenever the
//! replicator is reset. A response is stale if the term or the version has changed since the
//! request was sent.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendEntriesResponse, ApplyProgress};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, PeerId};

use super::replicator::Replicator;
use super::sender::Sender;
use crate::effect::{RequestKind, SentRequest, Step};
use crate::ids::Version;
use crate::leadership::{LeaderOnly, Leadership};
use crate::log::Log;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::recovery::readmission::IncarnationCheck;
use crate::setup::Timing;

/// Maximum number of times that the retry delay doubles for a peer that rejects entries.
const MAX_BACKOFF_DOUBLINGS: u32 = 5;

/// The result of AppendEntries. `Err(None)` means a response of an unexpected type.
pub(crate) type AppendResult = Result<AppendEntriesResponse, Option<RpcError>>;

impl NodeState {
    /// Handles the response to a heartbeat, a probe or entries, or the failure of such a request.
    ///
    /// The steps are those of the Raft paper:
    ///
    /// 1. Ignore the response to a request of an earlier term, and step down at a higher term.
    /// 2. Advance the peer's match index after a success, or lower its next index after a rejection
    ///    (`Leadership::on_response`).
    /// 3. Commit the entries that a quorum now has (`acknowledge`).
    pub(crate) fn on_append_response(
        &mut self,
        sent: &SentRequest,
        result: AppendResult,
        step: &mut Step,
    ) {
        if self.leadership.is_none() || sent.term != self.term {
            return;
        }
        // A higher term forces a step down, regardless of the age of the request.
        if let Ok(response) = &result
            && response.term > self.term
        {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }
        let counts_toward_quorum = match self.check_incarnation(sent, &result, step) {
            IncarnationCheck::Current => true,
            IncarnationCheck::AwaitingReadmission => false,
            IncarnationCheck::Stale => return,
        };
        if let Ok(response) = &result {
            self.record_peer_report(sent, response, step);
        }

        let Some(leadership) = &mut self.leadership else { return };
        match leadership.on_response(sent, result, &self.log, step) {
            Some(last) if counts_toward_quorum => {
                self.compare_disk_with_peer(last, sent, step.now);
                self.acknowledge(last, &sent.peer, step);
            }
            Some(_) => {}
            None => self.append_no_op_if_only_probed(&sent.peer, step),
        }
    }

    /// Records that `peer` has persisted the log up to `last`, and commits what has reached a
    /// quorum.
    fn acknowledge(&mut self, last: LogIndex, peer: &PeerId, step: &mut Step) {
        assert!(last <= self.log.last().index, "an acknowledged entry must be in the leader's log");
        let leadership = self.leadership.required_mut();
        let new_quorum_index = leadership.ballot_box.commit_at(last, peer, &self.conf);
        if new_quorum_index.is_some_and(|index| index > self.log.durable()) {
            self.health.disk.record_commit_without_own_disk(step.now);
        }

        let quorum_index = leadership.ballot_box.committed();
        let committed = self.committable(quorum_index);
        if committed > self.committed() {
            let is_of_own_term = self.log.term_at(quorum_index) == Some(self.term);
            assert!(is_of_own_term, "a leader must count replicas only for entries of its term");
            self.commit(committed, step);
        }
    }

    /// Counts the leader's own durable entries toward the quorum.
    pub(super) fn acknowledge_own_entries(&mut self, step: &mut Step) {
        if self.leadership.is_some() {
            let setup = Arc::clone(&self.setup);
            self.acknowledge(self.log.durable(), setup.me(), step);
        }
    }

    /// Gives a voter an entry to acknowledge if a probe found that it has the whole log. A probe
    /// does not raise the match index, which would otherwise stay behind while the group is idle.
    fn append_no_op_if_only_probed(&mut self, peer: &PeerId, step: &mut Step) {
        let last = self.log.last().index;
        let Some(replicator) = self.leadership.required().replicators.get(peer) else { return };
        let is_only_probed = replicator.matched() < last && replicator.position() == Some(last);
        // The log must not grow while a successor takes over.
        if is_only_probed && self.conf.contains(peer) && self.role == Role::Leader {
            self.append_no_op(step);
        }
    }

    /// Records what a peer adds to its responses: its versions and clocks, and the state of its
    /// state machine and database.
    fn record_peer_report(
        &mut self,
        sent: &SentRequest,
        response: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        if response.term == self.term {
            self.record_heartbeat_report(sent, response, step);
            self.repair_database_of_peer(sent, response, step);
        }
        if response.state_machine != ApplyProgress::Unknown
            && let Some(leadership) = &mut self.leadership
        {
            leadership.record_apply_progress(sent, response);
        }
    }
}

impl Leadership {
    /// Updates the peer's progress. Returns its new match index, if that has increased.
    fn on_response(
        &mut self,
        sent: &SentRequest,
        result: AppendResult,
        log: &Log,
        step: &mut Step,
    ) -> Option<LogIndex> {
        let new_version = self.next_replicator_version(); // Used only if the replicator is reset.
        let replicator = self.replicators.get_mut(&sent.peer)?;
        // The timeout of a lost heartbeat says nothing about a peer that has responded since.
        let is_heartbeat = matches!(sent.kind, RequestKind::Heartbeat { .. });
        if is_heartbeat && result.is_err() && replicator.heartbeats.is_overtaken(sent.at) {
            return None;
        }

        let response = result.as_ref().ok().filter(|response| response.term == self.outbound.term);
        let is_current_term = response.is_some();
        if let Some(response) = response {
            self.outbound.record_contact(replicator, sent, response, step);
        } else if let Err(error) = &result {
            replicator.contact.on_failure(error.as_ref());
        }

        match sent.kind {
            RequestKind::Heartbeat { version } => {
                self.outbound.record_heartbeat_result(replicator, sent, response, log, step.now);
                if let Ok(response) = result {
                    probe_if_heartbeat_rejected(replicator, version, new_version, response, step);
                }
                None
            }
            RequestKind::Append { version, seq } => {
                if replicator.version() != version || !replicator.is_in_flight(seq) {
                    return None;
                }
                match result {
                    Ok(response) if response.success && is_current_term => {
                        replicator.on_accepted(seq, step.now)
                    }
                    Ok(response) if is_current_term => {
                        let peer_last = response.last_log_index.unwrap_or_default();
                        self.outbound.on_rejected(
                            replicator,
                            seq,
                            peer_last,
                            new_version,
                            log,
                            step,
                        );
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
}

impl Sender {
    /// Records a response of the current term, which the quorum check and reads rely on. A follower
    /// grants a lease by echoing the number of the lease request in `response.lease`.
    fn record_contact(
        &self,
        replicator: &mut Replicator,
        sent: &SentRequest,
        response: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        replicator.on_response(step);
        if matches!(sent.kind, RequestKind::Heartbeat { .. }) {
            replicator.contact.on_report(sent.at);
        }
        if replicator.is_awaiting_readmission() {
            return;
        }
        replicator.contact.record_leadership_confirmation(sent.at, response.incarnation);
        if self.lease.is_some_and(|lease| lease.number == response.lease) {
            replicator.contact.record_lease_confirmation(sent.at);
        }
    }

    /// Records the end of a heartbeat. `response` is `None` unless it has one of the current term.
    fn record_heartbeat_result(
        &self,
        replicator: &mut Replicator,
        sent: &SentRequest,
        response: Option<&AppendEntriesResponse>,
        log: &Log,
        now: MonoTime,
    ) {
        replicator.heartbeats.record_completed(sent.at);
        replicator.is_ready = response.is_some_and(reports_ready);
        let Some(response) = response else { return };

        replicator.on_heartbeat_response(sent.at, now);
        let timeout = self.setup.timing.election_timeout;
        replicator.record_peer_last(response, log.last().index, timeout, now);
    }

    /// Handles the rejection of request `seq` by a peer whose log does not match, and ends at
    /// `peer_last`.
    fn on_rejected(
        &self,
        replicator: &mut Replicator,
        seq: u64,
        peer_last: LogIndex,
        new_version: Version,
        log: &Log,
        step: &mut Step,
    ) {
        if replicator.detect_loss_unknown_to_peer(seq, peer_last, step.now) {
            // The peer can detect its loss only from a heartbeat, and only while the entries are
            // still missing. Pause replication and send a new heartbeat, since one in flight may
            // predate the peer's restart.
            replicator.pause(new_version, step.now + self.setup.timing.heartbeat_interval);
            self.send_heartbeat(replicator, log, step);
            return;
        }
        replicator.detect_emptied_log(peer_last, log.committed());
        replicator.on_mismatch(seq, peer_last, log.first().prev(), new_version);
    }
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
    if !response.success
        && let Some(peer_last) = response.last_log_index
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
    let backoff = (timing.heartbeat_interval * (1 << doublings)).min(max_backoff);
    replicator.pause_after_failure(new_version, step.now + backoff);

    let message = error.as_ref().map_or_else(String::new, ToString::to_string);
    let failures = replicator.contact.count_failure_of_same_kind(&message);
    if failures.is_power_of_two() {
        step.record(LogEvent::ReplicationFailed { peer: replicator.peer.clone(), failures, error });
    }
}
