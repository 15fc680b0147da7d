//! The follower's side of AppendEntries (Raft thesis 3.5).
//!
//! Corresponds to `NodeImpl#handleAppendEntriesRequest` in SOFAJRaft.

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, AppendKind, ApplyProgress, MemberReport,
    RaftResponse,
};
use jraft_spi::{HistoryId, LogEntry, LogId, LogIndex, PeerId, RaftError, Status, Term};

use super::deferred::{AppendAck, Deferred};
use crate::effect::{Effect, LogChange, ReplyTo, Step, Write};
use crate::log::EntrySlice;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Validates the entries of a request. Runs before the request is queued, so checksums are not
/// computed under the node lock.
///
/// # Errors
///
/// Returns `EINVAL` if the indexes do not continue from `request.prev`, if a term decreases or
/// exceeds the leader's, or if `verify_checksums` is set and a checksum is wrong.
pub fn validate_append_entries(
    request: &AppendEntriesRequest,
    verify_checksums: bool,
) -> Result<(), Status> {
    let invalid_request = |message: String| Err(Status::new(RaftError::EINVAL, message));
    let mut index = request.prev.index;
    let mut term = request.prev.term;
    for entry in request.entries.entries() {
        index = index.next();
        let LogEntry { id, .. } = entry;
        if id.index != index {
            return invalid_request(format!(
                "non-contiguous entries: expected index {index}, got {}",
                id.index
            ));
        }
        if id.term < term || id.term > request.term {
            let min_term = term;
            let max_term = request.term;
            return invalid_request(format!(
                "invalid term in entry {index}: expected {min_term} to {max_term}, got {}",
                id.term
            ));
        }
        term = id.term;
        if verify_checksums && let Err(mismatch) = entry.verify_checksum() {
            return invalid_request(mismatch.to_string());
        }
    }
    Ok(())
}

impl NodeState {
    /// Handles an AppendEntries request: a heartbeat, a probe for the match index, or a batch of
    /// entries. The request has passed [`validate_append_entries`].
    ///
    /// The steps are those of the Raft paper:
    ///
    /// 1. Reject a request of an earlier term. Otherwise follow its sender, and restart the
    ///    election timeout.
    /// 2. Reject the request if the log does not contain the entry `prev`.
    /// 3. Truncate the entries that conflict with the new ones, and append those that are missing.
    /// 4. Once they are durable, advance the commit index and respond (`deferred.rs`).
    pub(crate) fn on_append_entries(
        &mut self,
        request: &AppendEntriesRequest,
        reply: ReplyTo,
        arrived_at: MonoTime,
        step: &mut Step,
    ) {
        if let Err(reason) = self.check_leader(request, step) {
            step.reject(reply, reason);
            return;
        }
        if request.term < self.term || !self.check_step_down(request.term, &request.server, step) {
            self.reject_append(request, reply, /* last_log_index */ None, step);
            return;
        }
        if let Err(index) = self.adopt_term_ids(&request.term_ids) {
            self.on_log_divergence(&request.server, index, reply, step);
            return;
        }
        self.on_leader_contact(request.history_id, arrived_at, step.now);

        self.record_announcements(request, step.now);
        if let Err(reason) = self.check_for_lost_entries(request, step) {
            step.reject(reply, reason);
            return;
        }

        if !self.log.matches(request.prev) {
            self.reject_mismatched_append(request, reply, step);
            return;
        }
        match request.kind {
            AppendKind::Heartbeat | AppendKind::Probe => {
                self.accept_heartbeat_or_probe(request, reply, step)
            }
            AppendKind::Entries => self.accept_entries(request, reply, step),
        }
    }

    /// Makes this node a follower of `server`, the sender of a request in `term`, and returns
    /// `true`. If this node already knows a different leader in that term, returns `false` and
    /// moves to the next term instead, which makes both leaders step down.
    pub(crate) fn check_step_down(&mut self, term: Term, server: &PeerId, step: &mut Step) -> bool {
        assert!(term >= self.term, "a node must not follow a leader of an earlier term");
        let is_newer_term = term > self.term;
        if !is_newer_term
            && let Some(leader) = &self.leader
            && leader != server
        {
            let reason = Reason::LeaderConflict(leader.clone(), server.clone());
            self.step_down(term.next(), reason, step);
            return false;
        }
        if is_newer_term || self.role != Role::Follower {
            self.step_down(term, Reason::NewLeader(server.clone()), step);
        }
        if self.leader.is_none() {
            self.follow_leader(server.clone(), step);
        }

        assert_eq!(self.role, Role::Follower, "a node that accepts a leader must be a follower");
        assert_eq!(self.term, term, "a follower must have the term of its leader");
        true
    }

    /// Records a request from the current leader, which restarts the election timeout.
    pub(crate) fn on_leader_contact(
        &mut self,
        history_id: HistoryId,
        arrived_at: MonoTime,
        now: MonoTime,
    ) {
        self.follow_history(history_id);
        self.election.on_leader_request(arrived_at, now);
    }

    fn accept_entries(&mut self, request: &AppendEntriesRequest, reply: ReplyTo, step: &mut Step) {
        if self.is_log_full() {
            step.reject(reply, self.log_full_reason());
            return;
        }
        let entries = EntrySlice::new(request.entries.clone());
        assert_eq!(entries.first(), request.prev.index.next(), "the entries must follow `prev`");
        if let Err(index) = self.merge_entries(&entries, &request.server, step) {
            self.on_log_divergence(&request.server, index, reply, step);
            return;
        }
        assert!(entries.last() <= self.log.last().index, "acknowledged entries must be in the log");

        let ack = AppendAck {
            term: request.term,
            commit: request.committed.min(entries.last()),
            last_log_index: None,
            is_heartbeat: false,
            lease: self.grant_lease(request, step.now),
            reply,
        };
        // Delay the response until all earlier writes are durable, even if every entry was a
        // duplicate, because the first copy may not be durable yet.
        self.defer_until_persisted(
            self.persist.writes.last_write_id(),
            Deferred::AcknowledgeAppend(ack),
            step,
        );
    }

    /// Skips duplicate entries, truncates the local log at the first conflict, and appends the
    /// remaining entries. If the conflicting local entry is committed, changes nothing and returns
    /// that entry's index as the error.
    fn merge_entries(
        &mut self,
        entries: &EntrySlice,
        leader: &PeerId,
        step: &mut Step,
    ) -> Result<(), LogIndex> {
        let last = self.log.last().index;
        let committed = self.committed();
        let is_new_or_conflicting = |entry: &&LogEntry| {
            // Compacted entries were committed, so they match.
            entry.id.index >= self.log.first()
                && self.log.term_at(entry.id.index) != Some(entry.id.term)
        };
        let Some(entry) = entries.entries().iter().find(is_new_or_conflicting) else {
            return Ok(());
        };
        let first_new = entry.id.index;
        if first_new <= committed {
            return Err(first_new);
        }

        if first_new <= last {
            self.truncate_conflicting_entries(first_new, leader, step);
        }
        if let Some(new_entries) = entries.between(first_new, entries.last()) {
            self.log.append(new_entries);
            self.persist_new_entries(step);
        }
        self.activate_latest_conf(step);
        Ok(())
    }

    /// Removes the entries from index `from` on, which conflict with the log of `leader`.
    fn truncate_conflicting_entries(&mut self, from: LogIndex, leader: &PeerId, step: &mut Step) {
        assert_eq!(self.role, Role::Follower, "only a follower may remove entries");
        let first = LogId::new(from, self.log.term_at(from).unwrap_or_default());
        let last = self.log.last();
        step.record(LogEvent::LogTruncated { first, last, leader: leader.clone() });

        let last_kept = from.prev();
        self.log.truncate_suffix(last_kept);
        self.persist_log_change(Write::Log(LogChange::TruncateSuffix(last_kept)), last_kept, step);
    }

    /// Accepts a heartbeat or a probe. The response confirms that the log matches at
    /// `request.prev`, but acknowledges no entries.
    fn accept_heartbeat_or_probe(
        &mut self,
        request: &AppendEntriesRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        assert!(
            request.prev.index <= self.log.last().index,
            "a confirmed entry must be in the log"
        );
        let ack = AppendAck {
            term: request.term,
            commit: request.committed.min(request.prev.index),
            last_log_index: Some(self.log.last().index),
            is_heartbeat: request.kind == AppendKind::Heartbeat,
            lease: self.grant_lease(request, step.now),
            reply,
        };
        self.defer_until_persisted(
            self.persist.writes.meta_write_id(),
            Deferred::AcknowledgeAppend(ack),
            step,
        );
    }

    /// Advances the commit index to `index`, up to which the log is known to match the leader's.
    pub(crate) fn commit_as_follower(&mut self, index: LogIndex, step: &mut Step) {
        let index = self.committable(index.min(self.log.last().index));
        if index > self.committed() {
            self.commit(index, step);
        }
    }

    /// Rejects a request whose `prev` entry is not in the log.
    ///
    /// A compacted entry is assumed to match the leader's entry, but that assumption holds only
    /// within one history. A leader of another history is therefore directed to probe at the commit
    /// index next. If the logs differ there too, the divergence is detected before the leader
    /// probes a compacted entry.
    fn reject_mismatched_append(
        &mut self,
        request: &AppendEntriesRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        let prev = request.prev.index;
        let last = self.log.last().index;
        let committed = self.committed();
        if prev <= committed {
            self.on_log_divergence(&request.server, prev, reply, step);
            return;
        }

        let is_other_history = request.history_id.parent != 0
            && request.history_id.current != self.history_id().current;
        let hint = if is_other_history && prev <= last { committed } else { last };
        self.reject_append(request, reply, Some(hint), step);
    }

    /// Responds with `success: false`. `last_log_index` is `Some` only after a log mismatch, as a
    /// hint for the leader's next attempt.
    fn reject_append(
        &self,
        request: &AppendEntriesRequest,
        reply: ReplyTo,
        last_log_index: Option<LogIndex>,
        step: &mut Step,
    ) {
        let response = AppendEntriesResponse {
            term: self.term,
            success: false,
            last_log_index,
            incarnation: self.data.incarnation,
            // This field echoes the number of an accepted lease request. 0 means none.
            lease: 0,
            report: MemberReport::default(),
            state_machine: ApplyProgress::Unknown,
        };
        self.respond_to_append(reply, response, request.kind == AppendKind::Heartbeat, step);
    }

    /// Responds to AppendEntries. A heartbeat response also carries this member's report.
    pub(crate) fn respond_to_append(
        &self,
        reply: ReplyTo,
        mut response: AppendEntriesResponse,
        is_heartbeat: bool,
        step: &mut Step,
    ) {
        if !is_heartbeat {
            step.reply(reply, RaftResponse::AppendEntries(response));
            return;
        }
        response.report = self.heartbeat_report(step);
        step.push(Effect::ReplyHeartbeat { to: reply, response });
    }

    /// Commits up to the last entry that the leader has confirmed in the response to a batch.
    /// Called in every step, because the response can overtake the entries.
    pub(crate) fn commit_confirmed_batches(&mut self, step: &mut Step) {
        let confirmed = self.last_confirmed_batch;
        // A log that ends in an entry of this term is a prefix of the log of this term's leader.
        if confirmed.index > self.committed()
            && self.role == Role::Follower
            && self.leader.is_some()
            && confirmed.term == self.term
            && self.log.last().term == confirmed.term
        {
            self.commit_as_follower(confirmed.index, step);
        }
    }

    /// Fails if this node must not follow the sender, whatever its term: the node is inactive, or
    /// the sender belongs to another history or was started with another method.
    fn check_leader(
        &mut self,
        request: &AppendEntriesRequest,
        step: &mut Step,
    ) -> Result<(), Reason> {
        if request.is_voter_of_other_history {
            self.detect_second_group(&request.server, request.history_id, step);
        }
        self.check_leader_history(&request.server, request.history_id, step)?;
        self.check_start_method(request)
    }

    /// Fails if this node could not apply the leader's entries. It must not store them either, so
    /// that it can be restarted with the right method.
    fn check_start_method(&mut self, request: &AppendEntriesRequest) -> Result<(), Reason> {
        let own = self.setup.start_method;
        let leader = request.start_method;
        if own == leader {
            return Ok(());
        }
        let reason = Reason::StartMethodMismatch { node: self.id().clone(), own, leader };
        if self.leader.is_none() {
            self.no_leader.on_leader_rejected(&request.server, &reason.status());
        }
        Err(reason)
    }

    /// Records what the leader adds to its requests: its view of this node's health, the common
    /// version and the group time.
    fn record_announcements(&mut self, request: &AppendEntriesRequest, now: MonoTime) {
        if request.kind == AppendKind::Heartbeat {
            self.record_health_from_heartbeat(request, now);
            self.record_announced_common_version(request);
            self.set_repair_offered(request.offers_repair, now);
        }
        self.follow_group_time(request, now);
    }
}
